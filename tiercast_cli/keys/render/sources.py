"""Reads a template's keys and services from the coordinator or from the local server agent, and watches them.

Each watch is a thread that only puts messages into a queue. All other code runs in the main thread.

Invariant: one rendering gets all keys from one store revision. If that revision is no longer available, the rendering
ends with `SnapshotExpiredError`, and starts again.
"""

import abc
import contextlib
import functools
import itertools
import math
import queue
import threading
import time
from collections.abc import Callable, Collection, Iterator

import msgspec

from tiercast import errors
from tiercast.api import kv, service_messages, services
from tiercast.common import limits, wording
from tiercast.connection import api_client, key_requests, local_socket, service_requests
from tiercast.connection.portable import runtimes
from tiercast.settings import base_reads
from tiercast_cli.console import fleet, session
from tiercast_cli.keys import kv_published, kv_requests
from tiercast_cli.keys.render import functions, key_index, secret_values, snapshot
from tiercast_cli.keys.settings import site_text
from tiercast_core.document import selection as selectors
lazy from tiercast import transport, watches
lazy from tiercast.settings import reports
lazy from tiercast_cli.keys.render import reload_turns
lazy from tiercast_cli.keys.settings import program_turns

_IDLE_S = 5.0  # how soon a silent stream notices that it has been stopped
_LISTED_KEYS = 1000

Target = snapshot.Selection | str
"""What a watch follows: keys, or the services of a site."""
Update = kv.Watched | kv.LocalChanges | services.ServiceList
OnOutage = Callable[[str], None]


class SnapshotExpiredError(errors.ConflictError):
    def __init__(self) -> None:
        super().__init__("the keys have changed too quickly to be read at one revision")


class _Watch:
    """A thread that follows one target, and starts again after an error. A stopped watch ends at its next update."""

    def __init__(
        self,
        target: Target,
        follow: Callable[[OnOutage], Iterator[Update]],
        inbox: queue.SimpleQueue[_Message | None],
    ) -> None:
        self.target, self.is_stopped = target, False
        self._follow, self._inbox = follow, inbox
        threading.Thread(target=self._run, name="tiercast watch", daemon=True).start()

    def _run(self) -> None:
        while not self.is_stopped:
            try:
                for update in self._follow(self._report_outage):
                    self._inbox.put(_Message(self, update))
                    if self.is_stopped:
                        return  # type: ignore[unreachable]  # the main thread sets the attribute
            except Exception as error:  # noqa: BLE001 the main thread reports or raises it
                self._inbox.put(_Message(self, error))
            time.sleep(kv_requests.AGAIN_S)

    def _report_outage(self, reason: str) -> None:
        self._inbox.put(_Message(self, errors.UnreachableError(reason)))


class _Message(msgspec.Struct, frozen=True):
    watch: _Watch
    update: Update | Exception


class _Wakeup(threading.Event):
    """Ends the main thread's wait for messages when it is set."""

    def __init__(self, inbox: queue.SimpleQueue[_Message | None]) -> None:
        super().__init__()
        self._inbox = inbox

    def set(self) -> None:
        self._inbox.put(None)


class Source(abc.ABC):
    """A `functions.Reader` that remembers what the last rendering has read, and reports when any of that changes."""

    def __init__(self, console: session.Session, socket: str | None = None) -> None:
        self._console, self._socket = console, socket
        self._snapshot = snapshot.Snapshot()
        self._services: dict[str, services.ServiceList] = {}
        self._selections: set[snapshot.Selection] = set()
        self._template_selections: set[snapshot.Selection] = set()
        """Those of `_selections` that are not only read for a report."""
        self.held: dict[str, list[snapshot.Staged]] = {}
        """The staged changes that this rendering does not see, by folder."""
        self._sites: set[str] = set()
        self._unreadable: set[str] = set()
        self._watches: dict[Target, _Watch] = {}
        self._outages: dict[Target, str] = {}
        self._inbox: queue.SimpleQueue[_Message | None] = queue.SimpleQueue()
        self.wakeup: threading.Event = _Wakeup(self._inbox)

    def begin_rendering(self) -> None:
        self._selections, self._template_selections, self._sites, self.held = set(), set(), set(), {}

    def read_keys(self, selection: snapshot.Selection) -> snapshot.Values:
        values = self._read_and_watch(selection)
        self._template_selections.add(selection)
        return values

    def _read_and_watch(self, selection: snapshot.Selection) -> snapshot.Values:
        if selection not in self._snapshot.values:
            values = self._fetch_keys(selection)
            self._snapshot.values[selection] = values
        self._selections.add(selection)
        held = itertools.chain.from_iterable(self.held.values())
        return snapshot.undo(held, selection, self._snapshot.values[selection])

    def read_folder(self, name: str) -> snapshot.Folder:
        """Read a whole folder of settings, and watch it like the template's own keys."""
        folder = self._snapshot.to_folder(self._read_and_watch(snapshot.Selection(name, prefix=True)))
        revision = min((one.revision - 1 for one in self.held.get(name, ())), default=folder.revision)
        return msgspec.structs.replace(folder, revision=revision)

    def find_staged(self, folder: str) -> list[snapshot.Staged]:  # noqa: ARG002 a server's copy has no such marks
        """Return the running staged changes of a folder that have changed what this rendering has read."""
        return []

    def discard_snapshot(self) -> None:
        """Make the next rendering read the current keys."""
        self._snapshot = snapshot.Snapshot()
        self.stop_watches([target for target in self._watches if not isinstance(target, str)])

    def read_used_folders(self) -> dict[str, snapshot.Folder]:
        """Read the folders of the keys that this rendering has read, unless only a part of one is readable."""
        folders = {}
        for name in sorted(snapshot.find_folders(self._selections) - self._unreadable):
            try:
                folders[name] = self.read_folder(name)
            except errors.TiercastError as error:
                if api_client.code_of(error) not in key_index.DENIED:
                    raise
                self._unreadable.add(name)
        return folders

    def has_keys(self, selection: snapshot.Selection) -> bool:
        return self._probe(selection) is True

    def is_empty(self, selection: snapshot.Selection) -> bool:
        return self._probe(selection) is False

    def _probe(self, selection: snapshot.Selection) -> bool | None:
        """Return whether there are any such keys, or None if they cannot be read."""
        try:
            return bool(self._sample_keys(selection))
        except errors.TiercastError as error:
            if api_client.code_of(error) not in key_index.DENIED:
                raise
            return None

    def list_keys(self, prefix: str, after: str) -> list[str]:
        """Return some of the readable keys that have a prefix and follow `after`. They are no part of the snapshot."""
        try:
            items = self._sample_keys(snapshot.Selection(prefix, prefix=True), after, _LISTED_KEYS)
        except errors.TiercastError as error:
            if api_client.code_of(error) not in key_index.DENIED:
                raise
            return []
        return sorted(item.name for item in items if item.name > after)

    def read_services(self, site: str) -> services.ServiceList:
        if site not in self._services:
            self._services[site] = self._fetch_services(site)
        self._sites.add(site)
        return self._services[site]

    def read_place(self) -> tuple[str, str]:
        hint = "`server` and `site` exist only on a server; elsewhere, pass the name with env()"
        try:
            place = local_socket.read_names(self._socket or local_socket.path(self._console.environment, None))
        except errors.TiercastError as error:
            raise type(error)(f"the server's name cannot be read: {error.message}", hint=hint) from error
        if not place.site:
            raise errors.UsageError("this server does not belong to a site yet", hint="add it to the document")
        return place.server, place.site

    @property
    def outage(self) -> str:
        """Why changes cannot be received, or an empty string."""
        return next((reason for target, reason in self._outages.items() if target in self._watches), "")

    def update_watches(self) -> None:
        """Watch what the last rendering has read, even if it has failed, and forget everything else."""
        self._snapshot.values = {
            selection: values for selection, values in self._snapshot.values.items() if selection in self._selections
        }
        self._services = {site: self._services[site] for site in self._sites}
        targets: set[Target] = {*self._plan_watches(), *self._sites}
        self.stop_watches(self._watches.keys() - targets)
        for target in targets - self._watches.keys():
            follow = (
                functools.partial(self._follow_services, target)
                if isinstance(target, str)
                else self._prepare_key_watch(target)
            )
            self._watches[target] = _Watch(target, follow, self._inbox)

    def stop_watches(self, targets: Collection[Target] | None = None) -> None:
        for target in list(self._watches if targets is None else targets):
            self._watches.pop(target).is_stopped = True

    def wait_for_change(self, timeout_s: float) -> bool:
        """Wait for updates, and return whether the template must be rendered again."""
        try:
            messages = [self._inbox.get(timeout=None if timeout_s == math.inf else timeout_s)]
        except queue.Empty:
            return False
        messages += (self._inbox.get() for _ in range(self._inbox.qsize()))
        changes = [self._accept(one.watch.target, one.update) for one in messages if one and not one.watch.is_stopped]
        return any(changes)

    def _accept(self, target: Target, update: Update | Exception) -> bool:
        if isinstance(update, errors.TiercastError):
            return self._accept_error(target, update)
        if isinstance(update, Exception):
            raise update
        if self._outages.pop(target, None) and not self._outages.keys() & self._watches.keys():
            self._console.message("the watch has resumed")
        if isinstance(update, services.ServiceList):
            assert isinstance(target, str)
            previous, self._services[target] = self._services.get(target), update
            return previous != update
        assert isinstance(target, snapshot.Selection)
        self._accept_keys(target, update)
        keys = (event.item.name for event in (*update.events, *(update.types or ())))
        return update.reset or snapshot.affects(keys, self._selections)

    def _accept_error(self, target: Target, error: errors.TiercastError) -> bool:
        if error.message not in self._outages.values():
            self._console.message(f"{wording.escape_line_breaks(error.message)}; keeping the file and retrying")
        self._outages[target] = error.message
        return False

    @abc.abstractmethod
    def prepare_reports(self, reader: str, replica_set: str) -> reports.Send | program_turns.Turns[reload_turns.Change]:
        """Return what delivers acknowledgements to the origin of the keys."""

    @abc.abstractmethod
    def read_secrets(self, folder: str, entries: Collection[str]) -> snapshot.Values: ...

    @abc.abstractmethod
    def look_up_service(self, name: str) -> service_messages.NameLookup: ...

    @abc.abstractmethod
    def find_unknown_sites(self, sites: str) -> list[tuple[str, str]]: ...

    @abc.abstractmethod
    def _fetch_keys(self, selection: snapshot.Selection) -> snapshot.Values:
        """Read keys at the snapshot's revision."""

    @abc.abstractmethod
    def _sample_keys(self, selection: snapshot.Selection, after: str = "", count: int = 1) -> Collection[kv.Item]:
        """Read at least `count` of the keys that follow `after`, at any revision."""

    @abc.abstractmethod
    def _fetch_services(self, site: str) -> services.ServiceList: ...

    @abc.abstractmethod
    def _plan_watches(self) -> set[snapshot.Selection]: ...

    @abc.abstractmethod
    def _prepare_key_watch(self, watch: snapshot.Selection) -> Callable[[OnOutage], Iterator[Update]]:
        """Return the function that a thread calls to start the watch, and again after each error."""

    @abc.abstractmethod
    def _follow_services(self, site: str, on_outage: OnOutage) -> Iterator[Update]: ...

    @abc.abstractmethod
    def _accept_keys(self, watch: snapshot.Selection, changes: kv.Watched | kv.LocalChanges) -> None: ...


class Coordinator(Source):
    """Reads keys at the snapshot's revision, and applies the events of a watch, so a change needs no
    further request.
    """

    def __init__(self, console: session.Session, *, wants_base: bool = False) -> None:
        super().__init__(console)
        self._wants_base = wants_base
        self._client = console.client()
        self._api: transport.Transport | None = None
        self._denied: set[snapshot.Selection] = set()
        self._has_named_base = wants_base
        self._secrets = secret_values.SecretValues(self._client.call)
        self._writes: dict[str, dict[int, snapshot.Staged]] = {}
        """The staged changes that `find_staged` has last found in each folder, by revision."""

    def begin_rendering(self) -> None:
        super().begin_rendering()
        self._secrets.begin_rendering()

    def read_secrets(self, folder: str, entries: Collection[str]) -> snapshot.Values:
        return self._secrets.read(folder, entries)

    def read_folder(self, name: str) -> snapshot.Folder:
        return msgspec.structs.replace(super().read_folder(name), secrets=self._secrets.describe(name))

    def wait_for_change(self, timeout_s: float) -> bool:
        if super().wait_for_change(min(timeout_s, self._secrets.wait_s)):
            return True
        return not self._secrets.wait_s and self._secrets.have_changed()

    def find_staged(self, folder: str) -> list[snapshot.Staged]:
        known, revisions = self._writes.get(folder, {}), self._snapshot.staged[snapshot.Selection(folder, prefix=True)]
        found = self._writes[folder] = {one: known.get(one) or self._read_write(folder, one) for one in revisions}
        return [one for one in found.values() if snapshot.affects(one.earlier, self._template_selections)]

    def _read_write(self, folder: str, revision: int) -> snapshot.Staged:
        """If the store has forgotten the earlier keys, nothing can be held back."""
        query = {"key": folder, "prefix": True}
        try:
            pages = [key_requests.read_all_blocking(self._client, query, one) for one in (revision - 1, revision)]
        except errors.TiercastError as error:
            if api_client.code_of(error) != errors.ConflictError.code:
                raise
            return snapshot.Staged(revision, {})
        before, after = (snapshot.Snapshot().take(page.items, page.types or ()) for page in pages)
        return snapshot.Staged.between(revision, before, after)

    def _fetch_keys(self, selection: snapshot.Selection) -> snapshot.Values:
        query = {"key": selection.name, "prefix": selection.prefix}
        try:
            pages = [page for page, _ in key_requests.pages(self._client, query, None, self._snapshot.revision)]
        except errors.TiercastError as error:
            if api_client.code_of(error) != errors.ConflictError.code:
                raise
            self.discard_snapshot()
            raise SnapshotExpiredError from error
        if pages[0].overriding_sites and not self._wants_base:
            self._check_base(selection)
        if pages[0].overriding_sites and not self._has_named_base:
            self._has_named_base = True
            self._console.message(site_text.describe_use(pages[0].overriding_sites, selection.name))
        self._snapshot.revision = self._snapshot.revision or pages[0].revision
        self._snapshot.staged[selection] = pages[0].staged or ()
        types = (item for page in pages for item in page.types or ())
        return self._snapshot.take((item for page in pages for item in page.items), types)

    def _check_base(self, selection: snapshot.Selection) -> None:
        async def send(ask: api_client.Ask) -> api_client.Answer:
            return self._client.call(ask)

        def reads(key: str) -> bool:
            return key.startswith(selection.name) if selection.prefix else key == selection.name

        reader = base_reads.Reader(self._console.environment, reads, base_reads.COMMAND_OPTIONS)
        runtimes.run(base_reads.check(runtimes.BLOCKING, send, selection.name, reader))

    def _sample_keys(self, selection: snapshot.Selection, after: str = "", count: int = 1) -> Collection[kv.Item]:
        query = {"key": selection.name, "prefix": selection.prefix, "keys_only": True, "after": after}
        return next(key_requests.pages(self._client, query, count))[0].items

    def look_up_service(self, name: str) -> service_messages.NameLookup:
        return service_requests.look_up_name(self._client, name)

    def find_unknown_sites(self, sites: str) -> list[tuple[str, str]]:
        unknown = fleet.unknown_name_errors(self._client, selectors.Selector(site=sites))
        return [(error.message, error.hint) for error in unknown]

    def _fetch_services(self, site: str) -> services.ServiceList:
        return service_requests.fetch_blocking(self._client, site=site)

    def _plan_watches(self) -> set[snapshot.Selection]:
        return snapshot.plan_watches(self._selections, self._denied) if self._snapshot.revision else set()

    def _connect(self) -> transport.Transport:
        self._api = self._api or transport.create(self._console.system(), 0.0)
        return self._api

    def prepare_reports(self, reader: str, replica_set: str) -> program_turns.Turns[reload_turns.Change]:  # noqa: ARG002 only a role needs the name
        return program_turns.Turns(self._console, self._connect(), replica_set, ())

    def _prepare_key_watch(self, watch: snapshot.Selection) -> Callable[[OnOutage], Iterator[Update]]:
        api, revision = self._connect(), self._snapshot.revision

        def follow(on_outage: OnOutage) -> Iterator[Update]:
            nonlocal revision
            report = functools.partial(on_outage, "the coordinator is not responding")
            stream = watches.Watch(watch.name, revision + 1, prefix=watch.prefix, on_outage=report)
            with contextlib.closing(stream):
                while True:
                    if changes := runtimes.run(stream.advance(api, _IDLE_S)):
                        revision = changes.revision
                        yield kv.Watched(**msgspec.structs.asdict(changes))

        return follow

    def _follow_services(self, site: str, on_outage: OnOutage) -> Iterator[Update]:
        return service_requests.watch(self._console.client(), site=site, sleep=time.sleep, on_outage=on_outage)

    def _accept_keys(self, watch: snapshot.Selection, changes: kv.Watched | kv.LocalChanges) -> None:
        if changes.reset:
            self.discard_snapshot()
        else:
            assert isinstance(changes, kv.Watched)
            self._snapshot.advance(watch, changes)

    def _accept_error(self, target: Target, error: errors.TiercastError) -> bool:
        is_denied = api_client.code_of(error) == errors.NotAllowedError.code
        if is_denied and isinstance(target, snapshot.Selection) and target not in self._selections:
            self._denied.add(target)
            return True
        return super()._accept_error(target, error)


class Local(Source):
    """Reads the server's copy again after each change. The server agent then also checks that each key is published,
    so a key that is not is never mistaken for a missing one.
    """

    _socket: str

    def __init__(self, console: session.Session, socket: str) -> None:
        super().__init__(console, socket)
        self._whole_copy: snapshot.Values | None = None
        self._is_stale = False

    def begin_rendering(self) -> None:
        super().begin_rendering()
        if self._whole_copy is None:
            self._snapshot = snapshot.Snapshot()

    def update_watches(self) -> None:
        self._whole_copy = None
        super().update_watches()

    def _fetch_keys(self, selection: snapshot.Selection) -> snapshot.Values:
        keys = local_socket.read_published_keys(self._socket, selection.name, prefix=selection.prefix)
        if keys.age_s > limits.STALE_S and not self._is_stale:
            self._console.message(kv_published.describe_stale_copy(keys))
        self._is_stale = keys.age_s > limits.STALE_S
        if self._whole_copy is not None:
            return {key: value for key, value in self._whole_copy.items() if selection.contains(key)}
        if self._snapshot.values and keys.revision != self._snapshot.revision:
            # A server keeps no history. One read of all keys is consistent, however quickly they change.
            whole = local_socket.read_published_keys(self._socket, "", prefix=True)
            self._snapshot = snapshot.Snapshot(whole.revision)
            self._whole_copy = self._snapshot.take(whole.items, whole.types or ())
            raise SnapshotExpiredError
        self._snapshot.revision = keys.revision
        return self._snapshot.take(keys.items, keys.types or ())

    def read_folder(self, name: str) -> snapshot.Folder:
        # The agent serves a prefix of which any part is published, but this key only if all of the folder is.
        local_socket.read_published_keys(self._socket, name, prefix=False)
        return super().read_folder(name)

    def prepare_reports(self, reader: str, replica_set: str) -> reports.Send:  # noqa: ARG002 an agent has no such turns
        return reports.AgentReports(self._socket, reader, None).send

    def read_secrets(self, folder: str, entries: Collection[str]) -> snapshot.Values:  # noqa: ARG002 as in `Coordinator`
        raise functions.LackingSecretsError(
            entries,
            "a server's copy of the keys has no secrets; omit --local, or let a role pass them to env(), and read the "
            "other keys by name",
        )

    def _sample_keys(self, selection: snapshot.Selection, after: str = "", count: int = 1) -> Collection[kv.Item]:  # noqa: ARG002 the agent sends all keys
        return local_socket.read_published_keys(self._socket, selection.name, prefix=selection.prefix).items

    def _fetch_services(self, site: str) -> services.ServiceList:
        instances = local_socket.services(self._socket)
        if site and any(instance.site != site for instance in instances.services):
            raise errors.UsageError(
                f"this server does not belong to the site {site}", hint="omit `site`, or omit --local"
            )
        return instances

    def look_up_service(self, name: str) -> service_messages.NameLookup:
        return local_socket.read_names(self._socket, name).lookup

    def find_unknown_sites(self, sites: str) -> list[tuple[str, str]]:
        own = self.read_place()[1]
        return [] if sites == own else [(f"this server does not belong to {sites}", "omit `site`, or omit --local")]

    def _plan_watches(self) -> set[snapshot.Selection]:
        """Return one watch, which is only ever widened, because a stopped watch may never get another update."""
        watched = {target for target in self._watches if not isinstance(target, str)} | self._selections
        return {snapshot.enclose(watched)} if watched else set()

    def _prepare_key_watch(self, watch: snapshot.Selection) -> Callable[[OnOutage], Iterator[Update]]:
        return lambda on_outage: local_socket.watch(self._socket, watch.name, prefix=watch.prefix, on_outage=on_outage)

    def _follow_services(self, site: str, on_outage: OnOutage) -> Iterator[Update]:  # noqa: ARG002 a server has one site
        return local_socket.watch_services(self._socket, on_outage=on_outage)

    def _accept_keys(self, watch: snapshot.Selection, changes: kv.Watched | kv.LocalChanges) -> None:
        """Keep nothing, because the next rendering reads the keys again."""
