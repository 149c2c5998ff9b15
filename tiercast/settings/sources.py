"""Reads and follows the folder of a program's settings, at the coordinator or in a server's published keys.

Invariant: a source gives all keys of the folder at one store revision, or raises an error.
"""

import contextlib
import logging
import math
import os
import pathlib
import time
from collections.abc import Callable, Generator, Iterable
from typing import Literal

import msgspec

from tiercast import errors, items, operations, transactions, transport, watches
from tiercast.api import kept_values, kv, readers, secrets
from tiercast.common import key_names, key_secrets, key_types, limits, wording
from tiercast.connection import api_client, key_requests, local_socket
from tiercast.connection.portable import agent, exceptions, runtimes
from tiercast.settings import base_reads, cache_file, reports

SECRETS_S = 20.0  # between the checks for a rotation; a long poll makes that 25 s
LOCAL_CHECK_S = 15.0  # between the checks that an unchanged folder is still published, and that its copy is fresh

Texts = dict[str, str | None]
"""The values by their names in the folder. None stands for a value that is not UTF-8."""
_READ_SECRETS = f"{api_client.ADMIN}/secrets/read"
_OUTAGE_HINT = "to start during an outage, the program needs `secret_cache` or --secret-cache"
_LOG = logging.getLogger("tiercast")


class Secrets(msgspec.Struct, frozen=True):
    texts: Texts = {}
    withheld: tuple[str, ...] = ()
    """The names of the secrets that the coordinator gives to no program."""
    prefix: str = ""
    state: str = ""
    """The coordinator's digest of the folder of secrets."""
    versions: dict[str, int] = {}
    kept: tuple[str, ...] = ()
    """The names in `texts` whose secrets have been removed, and which the program keeps instead of a default."""
    removed: tuple[str, ...] = ()
    """The names whose secrets have been removed at any time."""
    is_named: bool = True
    """Whether the program has named a folder of secrets. Otherwise, it gets only those that its keys declare."""
    own_state: str = ""
    """If the program has named another folder, the digest of the one with the secrets that its keys declare."""

    def __repr__(self) -> str:
        return f"Secrets({sorted(self.texts)})"

    def has_same_origin(self, other: "Secrets") -> bool:
        """Return whether both come from the same state of the coordinator's folder."""
        return (self.state, self.own_state, self.withheld) == (other.state, other.own_state, other.withheld)

    def keeping(self, old: "Secrets", names: list[str]) -> "Secrets":
        texts = self.texts | {name: old.texts[name] for name in names}
        versions = self.versions | {name: old.versions.get(name, 0) for name in names}
        return msgspec.structs.replace(self, texts=texts, versions=versions, kept=tuple(names))


class Snapshot(msgspec.Struct, frozen=True):
    """The keys of a folder at one store revision, with the secrets that belong to them."""

    keys: Texts
    revision: int
    secrets: Secrets = Secrets()
    is_stale: bool = False
    """Whether the keys come from a server that has not heard from the coordinator for a long time."""
    staged: tuple[int, ...] = ()
    """The revisions at which running staged changes have written the folder."""
    revisions: dict[str, int] = {}
    """With `staged`, when each key was last written, or 0 for a time before these changes. It may have deleted keys."""
    counts_markers: bool = False
    """Whether the keys come from a server that takes the markers of types for ordinary keys."""

    @property
    def key_count(self) -> int:
        """The number of keys, as the server counts them."""
        return key_types.count_keys(self.keys, with_markers=self.counts_markers)

    @property
    def secret_texts(self) -> Texts:
        texts = self.secrets.texts
        if self.secrets.is_named or not texts:
            return texts
        return {name: texts[name] for name in key_secrets.list_secrets(self.keys) if name in texts}

    @property
    def texts(self) -> Texts:
        return self.keys | self.secret_texts


_EMPTY = Snapshot({}, 0)


class OutageError(Exception):
    """Ends `Store.follow` when its watch is interrupted. The next read finds the cause, if it lasts."""


class Store:
    """A folder of keys at the coordinator, with the secrets that it declares, and an optional folder of secrets."""

    SECRETS_HINT = "apply the file again, or set the secret with `tiercast secret put`"

    def __init__(
        self,
        get_api: Callable[[], transport.Transport],
        prefix: str,
        secrets_prefix: object,
        secret_cache: str | os.PathLike[str] | None = None,
        *,
        allow_empty: bool = False,
    ) -> None:
        if secrets_prefix is not None and not (isinstance(secrets_prefix, str) and secrets_prefix.strip("/")):
            raise errors.UsageError("the folder of secrets must have a name", hint="name a folder such as shop/")
        self.prefix, self.has_secrets = _absolute_folder(prefix), secrets_prefix is not None
        self.allows_empty, self.is_development = allow_empty, False
        self.starts_empty = False
        """Whether the folder may be empty until the program has had keys."""
        self.send_report: reports.Send | None = lambda ack: reports.send_ack(get_api(), ack)
        self.uses: Callable[[str], bool] = lambda _name: True
        """Tells the entries that the program takes. It needs no right to the other secrets of the folder."""
        self._get_api, self._own_prefix = get_api, key_secrets.to_secret_name(self.prefix)
        self._secrets_prefix = self._own_prefix if secrets_prefix is None else secrets_prefix.removesuffix("/") + "/"
        self._folders: dict[str, Secrets] = {}
        """The last response for each folder of secrets."""
        self.secret_cache = (
            None
            if secret_cache is None
            else cache_file.SecretCache(pathlib.Path(secret_cache).absolute(), self.prefix, self._secrets_prefix)
        )
        self.wants_base = False
        self.on_overrides: Callable[[int], None] | None = self._warn_of_base
        """Is called once, with the number of sites, when a read finds that sites have their own values."""
        self.implied_markers: list[str] = []
        """The markers with the types of the current schemas, which are added to every read."""
        self._known, self._counts_markers = Secrets(), False
        self._checked: tuple[Texts, float] = {}, -math.inf
        """The keys at the last check of the secrets, and its time."""

    @property
    def place(self) -> str:
        return self._get_api().place

    def _warn_of_base(self, count: int) -> None:
        if not os.environ.get(reports.SITE_VARIABLE):  # otherwise, the coordinator warns if that site is concerned
            _LOG.warning(
                "this program reads the base of %s, which has other values at %s; on a server, `tiercast.Local()` "
                "gives the values of its site",
                self.prefix,
                wording.count(count, "site"),
            )

    async def read(
        self, runtime: runtimes.Runtime, *, retry: bool, starting: base_reads.Reader | None = None
    ) -> Snapshot:
        """Raises `UsageError` if the site of a `starting` program has its own values. A running program keeps getting
        the base, because a later section must not stop its updates; the coordinator then names the program.
        """
        api = self._get_api().on(runtime) if retry else self._get_api().on(runtime).once()
        found = await key_requests.read_all(api.read, {"key": self.prefix, "prefix": True})
        self.is_development = bool(found.is_development)
        if found.overriding_sites and not self.wants_base and (notify := self.on_overrides):
            if starting:
                await base_reads.check(runtime, api.send, self.prefix, starting)
            notify(found.overriding_sites)
            self.on_overrides = None
        self._counts_markers = any(key_names.is_type_marker(item.key) for item in found.items)
        events = [kv.Event(type="put", item=item) for item in (*found.items, *(found.types or ()))]
        return await self._advance(
            api, _EMPTY, operations.Changes(found.revision, tuple(events), staged=found.staged or ())
        )

    async def read_before(self, runtime: runtimes.Runtime, revision: int) -> Snapshot:
        """Return the keys from before a write, with the secrets of the last read."""
        wanted = {"key": self.prefix, "prefix": True}
        found = await key_requests.read_all(self._get_api().on(runtime).once().read, wanted, revision - 1)
        events = (kv.Event(type="put", item=item) for item in (*found.items, *(found.types or ())))
        return Snapshot(
            _apply(self.prefix, dict.fromkeys(self.implied_markers, ""), events), found.revision, self._known
        )

    async def has_staged_change(self, runtime: runtimes.Runtime) -> bool:
        api = self._get_api().on(runtime).once()
        return bool((await key_requests.read_all(api.read, {"key": self.prefix, "prefix": True})).staged)

    def ask_for_turn(self, ack: readers.Ack) -> readers.Acked:
        return reports.post_ack(self._get_api(), ack)

    async def read_kept(self, runtime: runtimes.Runtime, program: str, replica_set: str = "") -> Snapshot | None:
        """Return the keys with which the program's replicas run, if any, with the secrets of the last read."""
        query = {"prefix": self.prefix, "replica_set": replica_set, **reports.identify(program)}
        ask = api_client.post(f"{key_requests.KV}/kept", msgspec.json.encode(query), "")
        found = (await self._get_api().on(runtime).once().send(ask)).as_(kept_values.Kept)
        return _to_snapshot(self.prefix, found, self._known, self.implied_markers)

    async def read_secrets(self, runtime: runtimes.Runtime, keys: Texts) -> Secrets:
        return (await self._add_secrets(self._get_api().on(runtime), keys, 0)).secrets

    def follow(self, runtime: runtimes.Runtime, reporter: reports.Reporter) -> Generator[Snapshot, None, None]:
        """Yield the folder at once, and at least after each change. `runtime` must be blocking."""
        api = self._get_api().on(runtime).once()
        yield (snapshot := runtimes.run(self.read(runtime, retry=False)))
        watch = reporter.watch = watches.Watch(self.prefix, snapshot.revision + 1, prefix=True, on_outage=_end_watch)
        with contextlib.closing(watch):
            while True:
                wait_s = SECRETS_S if self._known.prefix else math.inf
                if (changes := runtimes.run(watch.advance(api, wait_s))) is None:
                    reporter.repeat()
                elif changes.events or changes.types or changes.reset:
                    yield (snapshot := runtimes.run(self._advance(api, _EMPTY if changes.reset else snapshot, changes)))
                elif self._known.prefix:
                    same = operations.Changes(snapshot.revision, (), staged=snapshot.staged)
                    yield (snapshot := runtimes.run(self._advance(api, snapshot, same)))

    async def _advance(self, api: transport.Transport, old: Snapshot, changes: operations.Changes) -> Snapshot:
        events = (*changes.events, *changes.types)
        keys = _apply(self.prefix, old.keys or dict.fromkeys(self.implied_markers, ""), events)
        new = await self._add_secrets(api, keys, changes.revision)
        if not changes.staged:
            return new
        written = {one.item.name.removeprefix(self.prefix): one.item.mod_revision for one in events}
        revisions = dict.fromkeys(old.keys, 0) | old.revisions | written
        return msgspec.structs.replace(new, staged=changes.staged, revisions=revisions)

    async def _add_secrets(self, api: transport.Transport, keys: Texts, revision: int) -> Snapshot:
        """A change of the keys causes a check too, so that a new user name never arrives before its password."""
        if keys != self._checked[0] or time.monotonic() >= self._checked[1] + SECRETS_S:
            named = await self._read_named(api) if self.has_secrets else Secrets(is_named=False)
            self._known, self._checked = await self._add_declared(api, keys, named), (keys, time.monotonic())
        return Snapshot(keys, revision, self._known, counts_markers=self._counts_markers)

    async def _read_named(self, api: transport.Transport) -> Secrets:
        known = self._folders.get(self._secrets_prefix, Secrets())
        found = await self._read_folder(api, self._secrets_prefix)
        if found.withheld and found.withheld != known.withheld:
            message = "these secrets belong to single sign-on or to a receiver, so no program gets them: %s"
            _LOG.warning(message, wording.listing(found.prefix + name for name in found.withheld))
        if not found.texts and found.state != known.state:
            _LOG.warning("there are no secrets in %s", found.prefix)
        return found

    async def _add_declared(self, api: transport.Transport, keys: Texts, named: Secrets) -> Secrets:
        """Add the secrets that the keys declare. Without a named folder, those of earlier keys stay known too, because
        the program may still await its turn, or return to those keys.
        """
        earlier = {} if self.has_secrets else self._known.texts
        declared = (name for name in key_secrets.list_secrets(keys) if name not in named.texts and self.uses(name))
        wanted = {key_secrets.to_secret_name(name): name for name in declared}
        if not (wanted and self._own_prefix):
            return msgspec.structs.replace(named, texts=earlier) if earlier else named
        try:
            own = named if named.prefix == self._own_prefix else await self._read_folder(api, self._own_prefix)
        except (errors.NotAllowedError, errors.UnreachableError) as error:
            names = wording.listing(self._own_prefix + name for name in wanted)
            is_denied = isinstance(error, errors.NotAllowedError)
            hint = f"use a token that also has the scope reveal:{self._own_prefix}" if is_denied else _OUTAGE_HINT
            raise type(error)(f"cannot get the folder's secrets ({names}): {error.message}", hint=hint) from None
        texts = {name: text for name, text in earlier.items() if name not in wanted.values()}
        texts |= {name: text for name, text in named.texts.items() if name not in wanted}
        texts |= {name: own.texts[stored] for stored, name in wanted.items() if stored in own.texts}
        if self.has_secrets:
            return msgspec.structs.replace(named, texts=texts, own_state=own.state)
        versions = {name: number for name, number in own.versions.items() if name in wanted}
        return Secrets(texts, prefix=own.prefix, state=own.state, versions=versions, is_named=False)

    async def _read_folder(self, api: transport.Transport, prefix: str) -> Secrets:
        known = self._folders.get(prefix, Secrets())
        body = msgspec.json.encode(secrets.ReadFolder(prefix=prefix, known=known.state))
        try:
            found = (await api.send(api_client.post(_READ_SECRETS, body, ""))).as_(secrets.Folder)
        except errors.UnknownOutcomeError:  # the request changes nothing
            raise errors.UnreachableError(f"no answer from {api.place} to the request for secrets") from None
        withheld = tuple(name.removeprefix(prefix) for name in found.withheld)
        texts, versions, removed = known.texts, known.versions, known.removed
        if found.values is not None:
            texts = {one.name.removeprefix(prefix): _decode(one.value) for one in found.values}
            versions = {one.name.removeprefix(prefix): one.version for one in found.values}
            removed = tuple(name.removeprefix(prefix) for name in found.removed)
        self._folders[prefix] = Secrets(texts, withheld, prefix, found.state, versions, removed=removed)
        return self._folders[prefix]


class Published:
    """A folder in the published keys of the server agent at a socket."""

    SECRETS_HINT = "a server's copy of the keys has no secrets; read the coordinator, or use a role with `settings`"

    def __init__(
        self, socket_path: str, prefix: str, reader: str, role: str | None = None, *, allow_empty: bool = False
    ) -> None:
        """`reader` distinguishes the models with which the programs of one role read the same folder. By default, the
        reports name the role that has started this process.
        """
        self.prefix, self.place = _absolute_folder(prefix), socket_path
        self.reader, self.secret_cache = f"{self.prefix} {reader}", None
        self.allows_empty, self.starts_empty, self.is_development = allow_empty, False, False
        self.has_secrets = False
        self.send_report: reports.Send | None = reports.AgentReports(socket_path, self.reader, role).send

    async def read(self, runtime: runtimes.Runtime, **_options: object) -> Snapshot:
        """The options of `Store.read` have no effect, because the agent is local and has the site's values."""
        with local_socket.converting_errors(), contextlib.closing(self._exchange(runtime)) as watch:
            return await self._start_watch(runtime, watch)

    async def read_kept(self, runtime: runtimes.Runtime, program: str, replica_set: str = "") -> Snapshot | None:  # noqa: ARG002 as in `Store`
        with local_socket.converting_errors(), contextlib.closing(self._exchange(runtime)) as exchange:
            await exchange.send({"get": "kept", "key": self.prefix, "like": reports.identify(program)["program"]})
            found = msgspec.json.decode(await exchange.line(), type=kept_values.Kept)
        return _to_snapshot(self.prefix, found, Secrets())

    async def read_secrets(self, runtime: runtimes.Runtime, keys: Texts) -> Secrets:  # noqa: ARG002 as in `Store`
        return Secrets()

    def follow(self, runtime: runtimes.Runtime, reporter: reports.Reporter) -> Generator[Snapshot, None, None]:
        """Each change starts a new watch, because the agent reports a withdrawn part of a folder as deleted keys."""
        has_ended = False
        while True:
            with local_socket.converting_errors(), contextlib.closing(self._exchange(runtime)) as watch:
                yield (snapshot := runtimes.run(self._start_watch(runtime, watch)))
                if has_ended:  # a new agent knows no program
                    reporter.repeat()
                while (event := runtimes.run(_next_event(watch))) == "timeout":
                    if (is_stale := runtimes.run(self._check_whole(runtime))) != snapshot.is_stale:
                        yield (snapshot := msgspec.structs.replace(snapshot, is_stale=is_stale))
                has_ended = event == "end"

    def _exchange(self, runtime: runtimes.Runtime) -> agent.Exchange:
        return agent.Exchange(runtime, self.place, LOCAL_CHECK_S)

    async def _start_watch(self, runtime: runtimes.Runtime, watch: agent.Exchange) -> Snapshot:
        await self._check_whole(runtime)
        await watch.send({"watch": "keys", "key": self.prefix, "prefix": True})
        found = items.name_batch_keys(msgspec.json.decode(await watch.line(), type=kv.LocalChanges))
        is_stale = await self._check_whole(runtime)  # the published prefixes may have changed since the first check
        counts_markers = any(key_names.is_type_marker(event.item.key) for event in found.events)
        keys = _apply(self.prefix, {}, (*found.events, *(found.types or ())))
        return Snapshot(keys, found.revision, is_stale=is_stale, counts_markers=counts_markers)

    async def _check_whole(self, runtime: runtimes.Runtime) -> bool:
        """Raise an error unless the program gets the whole folder, and return whether the server's copy is stale.

        Every release of the agent serves a prefix of which any part is published and permitted. It serves the single
        key that has the folder's name only if that is true of the whole folder.
        """
        try:
            line = await agent.read(runtime, self.place, self.prefix, prefix=False)
        except (exceptions.UsageError, exceptions.NotAllowedError) as error:
            await agent.read(runtime, self.place, self.prefix, prefix=True)  # raises if no part is available
            raise type(error)(f"only a part of the folder is available: {error.message}", hint=error.hint) from None
        found = msgspec.json.decode(line, type=kv.LocalKeys)
        self.is_development = bool(found.is_development)
        return found.age_s > limits.STALE_S


Source = Store | Published


async def _next_event(watch: agent.Exchange) -> Literal["change", "end", "timeout"]:
    try:
        await watch.line()
    except exceptions.UnreachableError as error:
        return "timeout" if isinstance(error.__cause__, TimeoutError) else "end"
    return "change"


def _end_watch() -> None:
    raise OutageError


def _absolute_folder(prefix: str) -> str:
    transactions.check_key(prefix)
    if not prefix:
        raise errors.UsageError("the prefix is empty", hint="name a folder of keys, such as shop/")
    return key_names.absolute(prefix.removesuffix("/") + "/")


def _to_snapshot(prefix: str, kept: kept_values.Kept, known: Secrets, markers: Iterable[str] = ()) -> Snapshot | None:
    events = (kv.Event(type="put", item=items.with_name(item)) for item in kept.items)
    keys = _apply(prefix, dict.fromkeys(markers, ""), events)
    return Snapshot(keys, kept.revision, known) if kept.revision else None


def _apply(prefix: str, old: Texts, events: Iterable[kv.Event]) -> Texts:
    texts = dict(old)
    for event in events:
        name = event.item.name.removeprefix(prefix)
        if event.type != "put" or key_names.is_named_after_lease(name, event.item.lease):
            texts.pop(name, None)
        else:
            texts[name] = _decode(event.item.data)
    return texts


def _decode(value: bytes) -> str | None:
    try:
        return value.decode()
    except UnicodeDecodeError:
        return None
