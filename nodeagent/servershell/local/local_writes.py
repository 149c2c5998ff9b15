"""Accepts the reported keys and outbox entries of local programs, and has them delivered to the coordinator."""

import base64
import contextlib
import functools
import socket
from collections.abc import Callable, Mapping, Sequence
from typing import Literal

import anyio
import msgspec

from nodeagent.servershell import core
from nodeagent.servershell.local import local_keys, send_bursts
from nodeagent.servershell.outbox import log, spool, uplink
from tiercast import errors
from tiercast.api import kv
from tiercast.common import limits, settings, units, wording
from tiercast_core.document import published_keys, topology, upward_keys
from tiercast_core.hop import credentials, driver
from tiercast_core.propagation.keys import hash_tree

Kind = Literal["put", "delete", "send"]
ID_CHARACTERS = 200
BATCH_ENTRIES = 1000  # which keep the server agent busy for some tens of milliseconds
_NO_ORIGIN = log.SendIdentity()


class LocalWrites:
    """The server's side of `keys.report` and `keys.outbox`."""

    def __init__(self, layout: settings.ServerDirectoryLayout, shell: core.Shell, ground: driver.DriverEnv) -> None:
        self._shell, self._own, self._clock = shell, ground.own, ground.clock
        self._spool = spool.Spool(layout.outbox, ground.clock, ground.random)
        self._uplink = uplink.Uplink(self._spool, ground)
        self._reports: Mapping[bytes, str] = {}
        self._outboxes: Mapping[bytes, str] = {}
        self._prefix: Callable[[str], bytes] = str.encode
        self.backlog = self._uplink.pending_backlog

    async def run(self, on_failed_write: Callable[[], None] = lambda: None) -> None:
        """Deliver what programs have written, until the task is cancelled."""
        self._spool.on_failed_write = on_failed_write
        self.notify()
        await self._uplink.run()

    def notify(self) -> None:
        """Update the prefixes and the route after the configuration or the leader may have changed."""
        shell, own = self._shell, self._own
        self._spool.interrupt()  # a burst has checked its prefix and its permission against the old configuration
        admission, expanded = shell.content.admissions.get(shell.me.server_id), shell.expanded
        place = admission and expanded and topology.placement_of(expanded.document, admission.content.name)
        if admission is None or expanded is None or not place or not isinstance(own, credentials.Credentials):
            self._reports = self._outboxes = {}
            self._uplink.set_route(None)
            return
        templates = upward_keys.of_document(expanded.document)
        self._prefix = functools.partial(upward_keys.prefix, site=place.site, server=admission.content.name)
        self._reports, self._outboxes = ({self._prefix(one): one for one in part} for part in templates)
        self._spool.listed = templates.outbox
        generation = max(shell.content.version.generation, shell.content.numbers.trust.generation)
        leader = max(shell.subscriber.freshness.order[:2], (generation, 0))
        self._uplink.set_route(
            uplink.Route(
                admission,
                templates,
                leader,
                lambda: own.identity,
                lambda: shell.content.trust.content,
                shell.subscriber.stream_parents,
                shell.me,
            )
        )

    async def write(
        self,
        kind: Kind,
        name: str,
        value: bytes,
        allowed: tuple[bytes, ...],
        origin: log.SendIdentity = _NO_ORIGIN,
    ) -> tuple[kv.LocalWrite, Callable[[], bool]]:
        """Write to the server's disk. Return the result, and a function that says whether the coordinator has committed
        the write. `allowed` are the prefixes that the program may write.

        Raises `UsageError` if the key is not this server's, `NotAllowedError` if it is not the program's,
        `TooLargeError`, and the errors of `Spool`.
        """
        _check_sizes(value, origin.id)
        key, stored = published_keys.absolute_key(name), self._spool
        if origin.id and kind != "send":
            raise errors.UsageError("only an outbox entry can have an ID")
        if kind == "send":
            ((result, appended),) = await self._append(key, [(value, origin)], allowed)
            return result, lambda: stored.logs[appended.template].is_delivered(appended.position)
        prefix = self._report_prefix_for(key)
        template = self._reports[prefix]
        _check_permission(key, allowed)
        version, existed = await stored.report(template, key.removeprefix(prefix), value if kind == "put" else None)
        result = kv.LocalWrite(key=key.decode(), deleted=int(existed and kind == "delete"))
        return result, lambda: template in stored.confirmed and stored.confirmed[template].version >= version

    async def send_many(
        self, name: str, entries: Sequence[tuple[str, bytes]], allowed: tuple[bytes, ...]
    ) -> list[kv.LocalWrite]:
        """Append several entries, each with the sender's ID, in one write. Raises the errors of `write`."""
        if len(entries) > BATCH_ENTRIES:
            raise errors.TooLargeError(f"too many entries in one request: {len(entries)} (limit {BATCH_ENTRIES})")
        for sender_id, value in entries:
            if not sender_id:
                raise errors.UsageError("every entry of a batch must have an ID")
            _check_sizes(value, sender_id)
        writes = [(value, log.SendIdentity(sender_id)) for sender_id, value in entries]
        return [result for result, _ in await self._append(published_keys.absolute_key(name), writes, allowed)]

    async def _append(
        self, key: bytes, entries: Sequence[tuple[bytes, log.SendIdentity]], allowed: tuple[bytes, ...]
    ) -> list[tuple[kv.LocalWrite, spool.AppendResult]]:
        prefix = self._outbox_prefix_for(key)
        listed = self._outboxes[prefix]
        _check_permission(prefix, allowed)
        results = zip(entries, await self._spool.send_many(listed, entries), strict=True)
        return [(self._confirm(one, origin, listed, prefix), one) for (_, origin), one in results]

    def _confirm(
        self, appended: spool.AppendResult, origin: log.SendIdentity, listed: str, prefix: bytes
    ) -> kv.LocalWrite:
        beginning = prefix if appended.template == listed else self._prefix(appended.template)
        entry_id, is_repeated = appended.position.id, appended.is_repeated and bool(origin.id)
        return kv.LocalWrite(key=beginning.decode() + entry_id, id=entry_id, repeated=is_repeated)

    async def serve_burst(
        self,
        name: str,
        allowed: tuple[bytes, ...],
        connection: socket.socket,
        request: bytes,
        parse: Callable[[bytes], tuple[bytes, log.SendIdentity] | None],
    ) -> send_bursts.Burst:
        """Serve `request` and the following requests of a connection, as long as `parse` finds an entry for the outbox
        `name` in them and the disk thread has no other work. Raises the errors of `write`.
        """
        prefix = self._outbox_prefix_for(published_keys.absolute_key(name))
        listed = self._outboxes[prefix]
        _check_permission(prefix, allowed)

        def answer(line: bytes) -> bytes | None:
            if (entry := parse(line)) is None:
                return None
            value, origin = entry
            _check_sizes(value, origin.id)
            appended = self._spool.send_in_thread(listed, value, origin)
            return msgspec.json.encode(self._confirm(appended, origin, listed, prefix)) + b"\n"

        burst = send_bursts.Burst(connection, request, self._clock.monotonic)
        await self._spool.lend_thread(functools.partial(burst.serve, answer))
        return burst

    async def find(self, name: str, allowed: tuple[bytes, ...]) -> tuple[kv.LocalWrite, Callable[[], bool]]:
        """Like `write`, for the key of an entry that is already stored. Raises `UsageError` if there is no
        such entry.
        """
        _check_permission(key := published_keys.absolute_key(name), allowed)
        await self._spool.load()
        position = log.parse_position(name.rpartition("/")[2])
        for one in self._spool.logs.values():
            if one.has_entry_at_or_after(position):
                return kv.LocalWrite(key=name, id=position.id), functools.partial(one.is_delivered, position)
        raise errors.UsageError(f"{upward_keys.format_key(key)} is not an entry of this server")

    async def read(self, selection: local_keys.Selection, published: local_keys.Reader) -> kv.LocalKeys:
        """Return the selected keys among those that this server reports and those that are published to it. Raises the
        errors of `Reader.read` and of `Spool`.
        """
        own = {prefix: template for prefix, template in self._reports.items() if selection.overlaps([prefix])}
        if not own or not selection.overlaps(allowed := selection.allowed()):
            return await published.read(selection)
        found = kv.LocalKeys(generation=0, revision=0, age_s=0.0)
        if not selection.key.startswith(tuple(own)):
            with contextlib.suppress(errors.UsageError):  # none of the other keys is published
                found = await published.read(selection)
        await self._spool.load()
        items = {key: item for item in found.items if not (key := _key(item)).startswith(tuple(own))}
        first, end = selection.bounds
        for prefix, template in own.items():
            reported = self._spool.reports.get(template)
            for name, value in reported.values.items() if reported else ():
                if first <= (key := prefix + name) < end and key.startswith(allowed):
                    items[key] = local_keys.to_item(hash_tree.Entry(key, value, 0, 0, 0))
        return msgspec.structs.replace(found, items=tuple(items[key] for key in sorted(items)))

    async def wait(self, is_committed: Callable[[], bool], wait_s: float) -> bool:
        """Wait until the coordinator has committed a write, and return whether it has."""
        with anyio.move_on_after(wait_s):
            await self._spool.wait(is_committed)
        return is_committed()

    def _missing_prefix_hint(self) -> str:
        """Return the end of a hint that explains why a prefix of the newest document may be missing."""
        running, newest = self._shell.running.content, self._shell.content
        if running.digest == newest.digest:
            return ""
        return (
            f"; this server still runs revision {running.version.revision}, so a prefix that was added "
            "later does not apply yet"
        )

    def _outbox_prefix_for(self, key: bytes) -> bytes:
        """Return the one outbox whose prefix begins with the whole segments of `key`."""
        found = [prefix for prefix in self._outboxes if prefix.startswith(key.removesuffix(b"/") + b"/")]
        if len(found) != 1:
            problem = "matches several outboxes" if found else "is not an outbox"
            raise errors.UsageError(
                f"{upward_keys.format_key(key)} {problem} of this server (outboxes: "
                f"{_format_prefixes(self._outboxes)})",
                hint=(
                    f"give the beginning of one prefix from `keys.outbox` in the document{self._missing_prefix_hint()}"
                ),
            )
        return found[0]

    def _report_prefix_for(self, key: bytes) -> bytes:
        if len(key) > limits.STORE_KEY_BYTES:
            raise errors.TooLargeError(f"the key is too long: {len(key)} bytes (limit {limits.STORE_KEY_BYTES})")
        found = next((prefix for prefix in self._reports if key.startswith(prefix) and key != prefix), None)
        if found is None:
            raise errors.UsageError(
                f"{upward_keys.format_key(key)} is not a key that this server reports (prefixes: "
                f"{_format_prefixes(self._reports)})",
                hint=(
                    "use a key below one of these prefixes, or add a prefix to `keys.report` in the "
                    f"document{self._missing_prefix_hint()}"
                ),
            )
        return found


def decode_value(value: str, encoding: kv.Encoding) -> bytes:
    """Return the value of a request as bytes. Raises `UsageError` if it is not in its encoding."""
    try:
        return base64.b64decode(value, validate=True) if encoding else value.encode()
    except ValueError:
        raise errors.UsageError(f"the value is not valid {encoding or 'UTF-8'}") from None


def _check_sizes(value: bytes, sender_id: str) -> None:
    if len(value) > limits.OUTBOX_ENTRY_BYTES:
        raise errors.TooLargeError(
            f"the value is too large: {len(value)} bytes (limit {units.format_size(limits.OUTBOX_ENTRY_BYTES)})"
        )
    if len(sender_id) > ID_CHARACTERS:
        raise errors.UsageError(f"the ID is too long: {len(sender_id)} characters (limit {ID_CHARACTERS})")


def _key(item: kv.Item) -> bytes:
    return base64.b64decode(item.key) if item.encoding else item.key.encode()


def _check_permission(key: bytes, allowed: tuple[bytes, ...]) -> None:
    if not key.startswith(allowed):
        raise errors.NotAllowedError(
            f"this program's user may not write {upward_keys.format_key(key)}",
            hint="add the prefix to the `keys` parameter of the program's role",
        )


def _format_prefixes(prefixes: Mapping[bytes, str]) -> str:
    return wording.listing([upward_keys.format_key(prefix) for prefix in prefixes]) or "none"
