"""Keeps this server's copy of the published keys, and answers the requests of local programs for them."""

import base64
import contextlib
import functools
import pwd
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator
from typing import Protocol

import anyio
import anyio.to_thread
import msgspec

from nodeagent.servershell import core
from nodeagent.servershell.local import kept_keys
from nodeagent.supervision import default_user
from tiercast import errors
from tiercast.api import kept_values, kv, readers
from tiercast.common import key_names, limits, settings, wording
from tiercast_core.document import expansion, published_keys, references, topology
from tiercast_core.hop import driver
from tiercast_core.hop.keys import follower, replica
from tiercast_core.propagation.keys import hash_tree, messages, snapshot

FIRST_COPY_S = 3.0  # how long a read waits for keys that were published a moment ago
INLINE_KEYS = 1000  # a larger response is built in a thread
_AFTER_EVERY_KEY = b"\xff" * limits.STORE_KEY_BYTES


class Selection(msgspec.Struct, frozen=True):
    """The published key, or the prefix of keys, that a local program wants to read or watch."""

    key: bytes
    prefix: bool
    allowed: Callable[[], tuple[bytes, ...]]
    """Returns the prefixes that the program may currently read."""

    def overlaps(self, prefixes: Iterable[bytes]) -> bool:
        return any(self.key.startswith(other) or (self.prefix and other.startswith(self.key)) for other in prefixes)

    @property
    def bounds(self) -> tuple[bytes, bytes]:
        """Return the selected keys as a range. The first key is inclusive, and the second key is exclusive."""
        return self.key, self.key + (_AFTER_EVERY_KEY if self.prefix else b"\0")


class Reader:
    """Reads and watches the server's local copy of the published keys. `published` returns the key prefixes that
    the document publishes to this server.
    """

    def __init__(self, copy: replica.Replica, published: Callable[[], tuple[bytes, ...]]) -> None:
        self._copy = copy
        self._published = published
        self._kept = kept_keys.KeptKeys(lambda key: copy.entries(copy.index_range(key, key + _AFTER_EVERY_KEY)))

    @property
    def withdrawals(self) -> tuple[messages.Withdrawal, ...]:
        return () if self._copy.current is None else self._copy.current.head.withdrawals

    async def read(self, selection: Selection) -> kv.LocalKeys:
        """Return the selected keys. Raises `UsageError` if they are not published to this server,
        `NotAllowedError` if the user may not read them, and `UnreachableError` if the server has no copy yet.
        """
        await self._copy.loaded.wait()
        current = None
        with anyio.move_on_after(FIRST_COPY_S):
            current = await self._wait_for_snapshot(selection)
        if current is None and (folder := _withheld_folder(self._copy.current, selection)):
            raise errors.UnreachableError(
                f"this site has no valid values for {_printable_key(folder)} yet",
                hint=f"run `tiercast kv readers {_printable_key(folder.removeprefix(published_keys.ROOT))}` to see why",
            )
        if current is None:
            raise errors.UnreachableError(
                "this server has not received the requested published keys yet",
                hint=(
                    "the keys come from the site relay or the coordinator; run `tiercast status` to check this "
                    "server's connection"
                ),
            )
        keys, allowed = self._copy.keys(self._copy.index_range(*selection.bounds)), selection.allowed()
        items = await _build_without_blocking(len(keys), lambda: tuple(map(to_item, _entries(current, keys, allowed))))
        markers = tuple(item for item in items if key_names.is_type_marker(item.key))
        return kv.LocalKeys(
            generation=current.generation,
            revision=current.revision,
            age_s=self._age_s(current),
            items=tuple(item for item in items if not key_names.is_type_marker(item.key)) if markers else items,
            types=markers or msgspec.UNSET,
            is_development=settings.is_development_server() or msgspec.UNSET,
        )

    def note_report(self, uid: int, pid: int, ack: readers.Ack) -> None:
        self._kept.note(uid, pid, ack, self._copy.clock.monotonic())

    def read_kept(self, uid: int, pid: int, folder: str, program: str, allowed: tuple[bytes, ...]) -> kept_values.Kept:
        """Return the keys that the user's other processes of a program keep, if the user may still read them."""
        record = self._kept.find(uid, pid, prefix := key_names.absolute(folder), program, self._copy.clock.monotonic())
        if record is None or not all(map(prefix.encode().startswith, (allowed, self._published()))):
            return kept_values.Kept()
        return kept_values.Kept(revision=record.revision, items=tuple(map(to_item, record.entries)))

    async def watch(self, selection: Selection) -> AsyncGenerator[kv.LocalChanges]:
        """Yield the selected keys, and then their changes. Raises `UsageError` if they are not published to this
        server, and `NotAllowedError` if the user may not read them.
        """
        await self._copy.loaded.wait()
        previous: snapshot.Snapshot | None = None
        allowed: tuple[bytes, ...] = ()
        while True:
            current, changed = await self._wait_for_snapshot(selection), self._copy.change_event
            before, allowed = allowed, selection.allowed()
            if previous is None or before != allowed or previous.generation != current.generation:
                keys = self._copy.keys(self._copy.index_range(*selection.bounds))
                present = ((entry.key, entry) for entry in _entries(current, keys, allowed))
                events = await _build_without_blocking(
                    len(keys), functools.partial(_events, present, allowed, current.revision)
                )
                yield self._changes(current, events, reset=True)
            elif changes := await self._copy.changes_between(previous, current, *selection.bounds):
                events = await _build_without_blocking(
                    len(changes), functools.partial(_events, changes, allowed, current.revision)
                )
                if events:
                    yield self._changes(current, events, reset=False)
            previous = current
            await changed.wait()

    async def _wait_for_snapshot(self, selection: Selection) -> snapshot.Snapshot:
        """Wait until the server's copy of the published keys includes the selected keys, and return a snapshot of
        that copy.
        """
        slash_hint = key_names.leading_slash_hint(_printable_key(selection.key))
        while True:
            if not selection.overlaps(selection.allowed()):
                raise errors.NotAllowedError(
                    f"this program's user may not read the key {_printable_key(selection.key)}",
                    hint=slash_hint or "add the prefix to the `keys` parameter of the program's role",
                )
            current = self._copy.current
            if current is not None and selection.overlaps(current.trees):
                return current
            if not selection.overlaps(published := self._published()):
                listed = ", ".join(map(_printable_key, published)) or "none"
                raise errors.UsageError(
                    f"{_printable_key(selection.key)} is not published to this server (published prefixes: {listed})",
                    hint=slash_hint
                    or "add the prefix to `keys.publish` in the document, or read the key from the coordinator",
                )
            if current is not None and current.head.withheld and not _withheld_folder(current, selection):
                enclosing = [
                    one for one in published if any(folder.startswith(one) for folder in current.head.withheld)
                ]
                if selection.key.startswith(
                    tuple(enclosing)
                ):  # around a withheld folder, a head omits the empty prefixes
                    return current
            await self._copy.change_event.wait()

    def _age_s(self, current: snapshot.Snapshot) -> float:
        return round(current.age_s(self._copy.clock.monotonic()), 3)

    def _changes(self, current: snapshot.Snapshot, events: tuple[kv.Event, ...], *, reset: bool) -> kv.LocalChanges:
        markers = tuple(event for event in events if key_names.is_type_marker(event.item.key))
        return kv.LocalChanges(
            generation=current.generation,
            revision=current.revision,
            age_s=self._age_s(current),
            events=tuple(one for one in events if not key_names.is_type_marker(one.item.key)) if markers else events,
            types=markers or msgspec.UNSET,
            reset=reset,
        )


class Keys(Protocol):
    """The interface through which the socket for local programs reads the published keys."""

    reader: Reader
    listed: anyio.Event
    """An event that is set as soon as a role on this server has a `keys` parameter."""

    def granted_prefixes(self, uid: int) -> tuple[bytes, ...]: ...


class PublishedKeysReplica:
    """Keeps one server's copy of the published keys up to date, and determines which local users may read which
    prefixes.
    """

    def __init__(self, layout: settings.ServerDirectoryLayout, shell: core.Shell, ground: driver.DriverEnv) -> None:
        self._shell = shell
        self._published: tuple[bytes, ...] = ()
        self._granted: dict[int, tuple[bytes, ...]] = {}
        self.listed = anyio.Event()
        copy = self.copy = replica.Replica(layout.published, ground.clock, tries_settings=True)
        self.reader = Reader(copy, lambda: self._published)
        self._follower = follower.Follower(copy, ground, shell.me.cluster)
        self.adopt = self._follower.adopt

    async def run(self, on_failed_write: Callable[[], None] = lambda: None) -> None:
        """Keep this server's copy of the published keys up to date until the task is cancelled."""
        self.copy.on_problem = lambda: on_failed_write() if self.copy.problem else None
        self.notify()
        await self._follower.run()

    def notify(self) -> None:
        """Update which published keys this server keeps, after its configuration has changed."""
        shell, self._granted = self._shell, {}
        own, expanded = shell.content.admissions.get(shell.me.server_id), shell.expanded
        if own is None or expanded is None:
            return
        if any(placed.params.get("keys") for placed in expanded.by_server.get(own.content.name, ())):
            self.listed.set()
        place = topology.placement_of(expanded.document, own.content.name)
        self._published = () if place is None else published_keys.prefixes_for_site(expanded.document, place.site)
        if not self._published:
            self._follower.follow(None)
            return
        self._follower.follow(
            follower.KeySources(own, lambda: shell.content.trust.content, shell.subscriber.stream_parents)
        )

    def granted_prefixes(self, uid: int) -> tuple[bytes, ...]:
        """Return the key prefixes that the local user `uid` may read. These are the prefixes in the `keys`
        parameter of the roles on this server that run as that user.
        """
        if uid not in self._granted:
            own, expanded = self._shell.admission, self._shell.expanded
            roles = () if own is None or expanded is None else expanded.by_server.get(own.name, ())
            self._granted[uid] = published_keys.drop_nested_prefixes(
                published_keys.absolute_key(prefix)
                for placed in roles
                if placed.type in references.PROGRAMS and placed.enabled and runs_as(placed) == uid
                for prefix in placed.params.get("keys", ())
            )
        return self._granted[uid]


def _withheld_folder(current: snapshot.Snapshot | None, selection: Selection) -> bytes:
    """Return a selected folder that the site does not get, if there is one."""
    return next((one for one in (current.head.withheld if current else ()) if selection.overlaps([one])), b"")


async def _build_without_blocking[T](keys: int, build: Callable[[], T]) -> T:
    """Call `build` to create a response that contains `keys` keys. A large response is built in a thread, so that
    it does not block the event loop.
    """
    return build() if keys <= INLINE_KEYS else await anyio.to_thread.run_sync(build)


def _entries(current: snapshot.Snapshot, keys: list[bytes], allowed: tuple[bytes, ...]) -> Iterator[hash_tree.Entry]:
    return (entry for key in keys if key.startswith(allowed) and (entry := current.get(key)) is not None)


def _events(changes: Iterable[snapshot.Change], allowed: tuple[bytes, ...], revision: int) -> tuple[kv.Event, ...]:
    return tuple(
        kv.Event(
            type="delete" if entry is None else "put",
            item=to_item(entry or hash_tree.Entry(key, b"", 0, revision, 0)),
        )
        for key, entry in changes
        if key.startswith(allowed)
    )


def runs_as(placed: expansion.PlacedRole) -> int | None:
    """Return the ID of a program's user, or None if that is the agent's user or does not exist."""
    user = placed.params.get("user") or default_user.of_agent()
    with contextlib.suppress(KeyError):
        if isinstance(user, str):
            return int(user) if user.isdecimal() else pwd.getpwnam(user).pw_uid
    return None


def _printable_key(key: bytes) -> str:
    return wording.escape_line_breaks(key[:200].decode(errors="backslashreplace"))


def to_item(entry: hash_tree.Entry) -> kv.Item:
    try:
        key, value, encoding = entry.key.decode(), entry.value.decode(), ""
    except UnicodeDecodeError:
        key = base64.b64encode(entry.key).decode()
        value = base64.b64encode(entry.value).decode()
        encoding = "base64"
    return kv.Item(
        key=key,
        value=value,
        encoding=encoding,
        create_revision=entry.create_revision,
        mod_revision=entry.mod_revision,
        version=entry.version,
        lease=entry.lease,
    )
