"""Searches for the newest configuration after the store was lost or restored from an old copy.

The search covers the store or a snapshot, this server's caches, the servers that can be dialled and, on request, the
sites that connect while the recovery listens. `recovery_summary` describes the result, and `adoption` creates the new
store from it. Recovery is never automatic: an operator first sees what was found and which servers did not respond.

Invariants:

- Only verified objects are used.
- The search changes nothing, neither here nor on another server.
- Unless it is meant to supersede them, the search fails beside working coordinators.
"""

import functools
import itertools
import pathlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

import anyio
import msgspec

from coordinator.releases.rollout.rules import recovered_limits
from coordinator.runtime import server_state
from coordinator.runtime.store import engine, etcd, files, fleet_query, handover, listening
from coordinator.state import bootstrap, chunks, keys, membership, records
from coordinator.store import commands, mvcc
from coordinator.store.backends.etcd import access
from coordinator.store.backends.raft import log
from tiercast import errors
from tiercast_core import names
from tiercast_core.document import addresses as document_addresses
from tiercast_core.document import expansion, model, networks, topology
from tiercast_core.hop import ledger, restore_guard
from tiercast_core.host import disk, safe_files
from tiercast_core.propagation import mirror, roll_call
from tiercast_core.propagation.parent import authorization
from tiercast_core.propagation.protocol import by_application, effective, events, messages, objects, restarts
from tiercast_core.trust import signing

STORE = "the store"


class ConfigSource(msgspec.Struct, frozen=True):
    """A configuration that was found during a recovery, and the name of its source."""

    name: str
    content: mirror.Content
    body: bytes | None
    server: names.ServerName = names.ServerName("")
    """The other server that has reported the configuration, if it was not found on this machine."""

    @property
    def sort_key(self) -> tuple[names.Version, names.Serial]:
        return self.version, self.content.numbers.target

    @property
    def version(self) -> names.Version:
        """Return the configuration version that can be recovered from this source. Return `NO_VERSION` if the
        source lacks the document or its revision record.
        """
        return names.NO_VERSION if self.body is None or self.content.record is None else self.content.version


class RunningConfig(msgspec.Struct, frozen=True):
    """The document that a server runs, and the serial number of the server's newest target."""

    digest: names.Digest
    target: names.Serial
    others: frozenset[names.Digest] = frozenset()
    """The documents that the server runs for its other applications."""
    may_be_waiting: bool = False
    """Whether the server has only received these documents, and may still owe the restart that starts them."""


class SearchResult(msgspec.Struct, frozen=True, dict=True):
    """The results of the search for the newest configuration. The operator reviews them before confirming the
    recovery.
    """

    best: ConfigSource
    trust: mirror.SignedTrust
    revoked: tuple[names.ServerId, ...]
    admissions: Mapping[names.ServerId, mirror.SignedAdmission]
    sources: tuple[ConfigSource, ...]
    silent: tuple[str, ...]
    """The names or addresses of the servers that did not respond."""
    state: mvcc.State
    """The state of the store or snapshot, including its history. It is empty if neither could be read."""
    reason: str
    """Why the local store cannot be read, or an empty string."""
    end: log.Position
    private: tuple[names.ServerName, ...] = ()
    """The servers that were not queried, because they are on a private site."""
    server: names.ServerName = names.ServerName("")
    """The name of this server."""
    address: str = ""
    """The address of this machine if the recovery has listened, and otherwise an empty string."""
    running: Mapping[names.ServerName, RunningConfig] = {}
    refusals: tuple[str, ...] = ()
    """The servers that connected and were denied, each with the reason."""
    replacement: bytes = b""
    """The document to adopt instead of the chosen one, because the server must listen on other ports."""
    message: str = ""
    """The message of the adopted revision, if it is not that of a recovery."""
    coordinators: tuple[events.Parent, ...] = ()
    """The coordinators to probe again at the first start."""
    supersedes: bool = False
    origin: str = "the backup"
    """From where `state` was read."""

    def with_revision(self, revision: int) -> SearchResult:
        """Return the result with another revision chosen. Raises `NotFoundError` if that revision was not found."""
        best = _newest_usable_source([source for source in self.sources if source.version.revision == revision])
        if best is None:
            found = sorted({source.version.revision for source in self.sources} - {0})
            raise errors.NotFoundError(
                f"revision {revision} was not found; nothing was changed",
                hint=f"choose one of these revisions: {', '.join(map(str, found))}",
            )
        return msgspec.structs.replace(self, best=best)

    @functools.cached_property
    def body(self) -> bytes:
        """Return the document that the recovered store will have. It has the address of this machine."""
        if self.replacement:
            return self.replacement
        assert self.best.body is not None
        document = model.decode(self.best.body)
        moved = (
            document_addresses.with_control_address(document, self.server, self.address) if self.address else document
        )
        return self.best.body if moved is document else model.canonical(moved)

    @property
    def newest_target(self) -> objects.Target:
        """Return the last target that the lost coordinator is known to have signed."""
        targets = (one.content.target.content for one in self.sources if one.content.target)
        return max(targets, key=lambda target: target.serial)

    def holds(self, wall: float) -> tuple[records.Hold, ...]:
        """Return the maintenance periods and freezes that the recovered store will have."""
        item = self.state.keys.get(keys.HOLDS)
        stored = records.HOLDS.decode(item.value) if item else ()
        is_current = any(
            one.name == STORE and one.content.numbers.target == self.newest_target.serial for one in self.sources
        )
        return recovered_limits.recovered_holds(self.newest_target, stored, wall, is_backup_older=not is_current)

    @property
    def has_new_address(self) -> bool:
        return self.body != self.best.body

    @property
    def recovered_serials(self) -> tuple[names.Serial, ...]:
        """Return the value for `Target.recovered`. A recovery protects the revisions that are newer than all that
        it found. The protections of earlier recoveries stay.
        """
        targets = [one.content.target.content for one in self.sources if one.content.target and one.body]
        inherited = objects.extend_recovered_serials((), *(serial for target in targets for serial in target.recovered))
        chosen = self.best.content.numbers.target
        known = [chosen] if objects.is_unrecovered(chosen, inherited) else []
        return objects.extend_recovered_serials(inherited, *known, max(target.serial for target in targets))

    @property
    def version(self) -> names.Version:
        """Return the version that the recovered store will have."""
        highest = max(source.content.version.generation for source in self.sources)
        revision = self.best.version.revision
        if self.has_new_address:  # a changed document needs a new revision number
            revision = 1 + max(*history_revisions(self.state), *(one.version.revision for one in self.sources), 0)
        return names.Version(highest + 1, revision)

    @property
    def missing_admissions(self) -> tuple[names.ServerName, ...]:
        """Return the servers in the document for which no membership record was found."""
        document = model.decode(self.best.body or b"")
        known = {item.content.name for item in self.admissions.values()}
        return tuple(sorted(name for name in topology.site_by_server(document) if name not in known))


# --- searching --------------------------------------------------------------------------------------------------------


class ListenOptions(msgspec.Struct, frozen=True):
    """The request to let the sites connect before a configuration is chosen."""

    limit_s: float
    address: Callable[[model.Server], str] = expansion.control_address
    """Returns the address of this machine, given this server's definition in the document."""


def find_newest_config(  # noqa: PLR0913 the last options are given by name
    ground: handover.StoreEnv,
    file: pathlib.Path | None,
    addresses: Sequence[str] = (),
    into: access.Access | None = None,
    say: Callable[[str], None] = lambda _line: None,
    *,
    listen: ListenOptions | None = None,
    supersede: bool = False,
) -> SearchResult:
    """Search for the newest configuration in the local store and on the running servers. If `file` is given, that
    snapshot is read instead of the local store. If the local store is unreadable, the etcd store `into` is read
    instead.

    The servers at `addresses` are queried in addition to the servers in the configuration. `say` receives a
    progress line before each wait.

    Raises `NotFoundError` if no configuration is found, `InUseError` if the store is open, `DamagedError` if a
    source is corrupt, and `IdentityError` if a source belongs to another cluster. Unless `supersede` is set, raises
    `RefusedError` if the system has a working coordinator.
    """
    local_state = server_state.load(ground.layout, ground.clock)
    state, end, reason = _read_stored(ground, local_state, file, into)
    result = search(ground, StoredState(state, end, reason), addresses, say, listen, supersede=supersede)
    return msgspec.structs.replace(result, origin=STORE if file is None else "the snapshot")


class StoredState(NamedTuple):
    """The state of the store or snapshot, the end of its log, and the reason why it could not be read."""

    state: mvcc.State
    end: log.Position
    reason: str = ""


def search(
    ground: handover.StoreEnv,
    stored: StoredState,
    addresses: Sequence[str],
    say: Callable[[str], None],
    listen: ListenOptions | None,
    *,
    supersede: bool = False,
) -> SearchResult:
    """Search for a newer configuration than the one in `stored`. Raises the same errors as `find_newest_config`."""
    progress = _Search(ground, stored.state, say)
    places = [fleet_query.QueryTarget(names.ServerName(""), address) for address in addresses]
    address = "" if listen is None or _newest_usable_source(progress.sources) is None else progress.own_address(listen)
    progress.query(places)
    probed = () if supersede else progress.check_coordinators()
    if listen is not None:
        address = address or progress.own_address(listen)
        progress.listen(address, listen.limit_s)
        progress.query([])
    sources = progress.sources
    best = _confirmed_source(progress.best, sources)
    admissions = _newest_admissions(admission for source in sources for admission in source.content.admissions.values())
    revoked = {server for source in sources for server in source.content.trust.content.revoked}
    expelled = objects.AdmissionState.EXPELLED
    revoked |= {server for server, signed in admissions.items() if signed.content.state is expelled}
    revoked |= membership.replaced_servers(
        signed.content for server, signed in admissions.items() if server not in revoked
    )
    revoked.discard(signing.revoked_key(progress.local_state.identity.key_digest))  # a backup of a replaced machine
    if progress.local_state.identity.server_id in revoked:
        raise errors.IdentityError(
            f"the server {progress.server} was revoked after this backup; nothing was changed",
            hint="use a newer backup, or recover on a server that runs the coordinator in the newest revision",
        )
    responders = {source.server for source in sources} | progress.running.keys()
    return SearchResult(
        best=best,
        trust=max((source.content.trust for source in sources), key=lambda signed: signed.content.serial),
        revoked=tuple(sorted(revoked)),
        admissions=admissions,
        sources=tuple(sources),
        silent=tuple(title for title in progress.unanswered if title not in responders),
        state=stored.state,
        reason=stored.reason,
        end=stored.end,
        private=tuple(sorted(networks.private_servers(model.decode(best.body or b"")).keys() - responders)),
        server=progress.server,
        address=address,
        running=progress.running,
        refusals=tuple(progress.refusals),
        coordinators=tuple(dict.fromkeys((*probed, *progress.coordinators))),
        supersedes=supersede,
    )


class _Search:
    """The sources that a recovery has found so far."""

    def __init__(self, env: handover.StoreEnv, state: mvcc.State, say: Callable[[str], None]) -> None:
        self._env, self._print_progress = env, say
        local_state = server_state.load(env.layout, env.clock)
        self.sources = [
            *sources_from_store(state, local_state.identity.cluster),
            *_sources_from_relay_caches(env, local_state),
            *_sources_from_seed(local_state),
        ]
        if local_state.content.target is not None:
            self.sources.append(ConfigSource("this server", local_state.content, local_state.body))
        local_state = _with_newest_admission(local_state, self.sources)
        self.local_state = server_state.with_current_certificate(local_state, local_state.content.trust, env.clock)
        own = self.local_state.content.admissions.get(local_state.identity.server_id)
        self.server = names.ServerName("") if own is None else own.content.name
        self.running: dict[names.ServerName, RunningConfig] = {}
        self._last_seen = _last_seen_versions(state)
        self.unanswered: list[str] = []
        self.refusals: list[str] = []
        self._queried: set[fleet_query.QueryTarget] = set()

    @property
    def best(self) -> ConfigSource:
        best = _newest_usable_source(self.sources)
        if best is None:
            raise errors.NotFoundError(
                "no configuration was found to recover from",
                hint="pass a snapshot with --snapshot FILE, or a running server with --ask ADDRESS",
            )
        return best

    @property
    def coordinators(self) -> tuple[events.Parent, ...]:
        """Return the coordinators in all documents that were found, at every address that this server might dial.
        They include this server, whose original may still be running on another machine.
        """
        bodies = {source.content.digest: source.body for source in self.sources if source.body}
        documents = filter(None, itertools.starmap(authorization.ExpandedDocumentCache().read, bodies.items()))
        listed = (one for expanded in documents for one in topology.coordinators_for_site(expanded, None))
        return tuple(dict.fromkeys(events.Parent(one.server, one.address, one.port) for one in listed))

    def check_coordinators(self) -> tuple[events.Parent, ...]:
        own, clock = self.local_state.own, self._env.clock
        return restore_guard.check_recovery(own, clock, self.coordinators, self._print_progress)

    def query(self, places: Sequence[fleet_query.QueryTarget]) -> None:
        """Query the `places` and the servers of the newest configuration, until no newer one lists more servers."""
        env = self._env
        while places := [
            place
            for place in (*places, *_query_targets(_newest_usable_source(self.sources), self.local_state))
            if place not in self._queried and place.server not in self.running
        ]:
            self._print_progress(fleet_query.progress_message(places))
            replies = anyio.run(fleet_query.query_servers, self.local_state, env.clock, env.random, places)
            self._queried.update(places)
            self.unanswered += [place.label for place in places if place not in replies]
            for reply in replies.values():
                content = reply.content.with_object(reply.admission)
                self.sources.append(ConfigSource(f"server {reply.server}", content, reply.body, reply.server))
                if content.target is not None and content.target.content.unconfirmed is None:
                    self.running[reply.server] = _config_of_queried_server(reply, self._last_seen)

    def own_address(self, listen: ListenOptions) -> str:
        return listen.address(model.decode(self.best.body or b"").servers[self._own_coordinator_role().server])

    def _own_coordinator_role(self) -> topology.Parent:
        """Return this server's coordinator role according to the newest configuration that has one."""
        for source in sorted(self.sources, key=lambda source: source.sort_key, reverse=True):
            expanded = authorization.ExpandedDocumentCache().read(source.content.digest, source.body)
            for parent in () if expanded is None else topology.master_site_coordinators(expanded):
                if parent.server == self.server:
                    return parent
        raise errors.NotFoundError(
            f"cannot listen for the sites, because no known revision runs the coordinator on {self.server}",
            hint="name a running server with --ask ADDRESS, or recover without --listen",
        )

    def listen(self, address: str, limit_s: float) -> None:
        """Let the sites connect, and add what they hold to the sources."""
        at, document = self._own_coordinator_role(), model.decode(self.best.body or b"")
        if at.address == expansion.control_address(document.servers[self.server]):
            at = msgspec.structs.replace(at, address=address)
        known = _newest_admissions(signed for source in self.sources for signed in source.content.admissions.values())
        content = msgspec.structs.replace(
            self.local_state.content, admissions=known | dict(self.local_state.content.admissions)
        )
        listen = functools.partial(
            listening.collect_site_reports,
            at=at,
            limit_s=limit_s,
            missing=self._missing_sites,
            say=self._print_progress,
        )
        local_state = msgspec.structs.replace(self.local_state, content=content)
        responses = anyio.run(listen, local_state, self._env.clock, self._env.random)
        self.sources += _sources_from_offers(responses)
        for trust in (content.trust, *responses.trusts.values()):
            self.sources.append(ConfigSource("", mirror.Content(trust, admissions=responses.admissions), None))
        names_by_id = {server: signed.content.name for server, signed in responses.admissions.items()}
        for server, ack in responses.acks.items():
            if server in names_by_id and ack.outcome is not messages.Outcome.REFUSED:
                others = frozenset(part.digest for part in ack.applications)
                self.running[names_by_id[server]] = RunningConfig(ack.digest, ack.stored_serials.target, others)
        self.refusals = [f"{names_by_id.get(server, server)} ({why})" for server, why in responses.refusals.items()]

    def _missing_sites(self, responses: roll_call.SiteInventoryCollector) -> tuple[names.SiteName, ...]:
        sources = [*self.sources, *_sources_from_offers(responses)]
        best = _newest_usable_source(sources)
        assert best is not None
        expanded = authorization.ExpandedDocumentCache().read(best.content.digest, best.body)
        assert expanded is not None
        return unreported_sites(expanded.document, sources, self.server)


def _last_seen_versions(state: mvcc.State) -> dict[names.ServerId, names.Version]:
    """Return the oldest revision that each server ran according to the store."""
    items = state.keys.pairs(keys.SEEN, commands.prefix_end(keys.SEEN))
    return {
        server: seen.oldest
        for _key, item in items
        for server, seen in records.SITE_SEEN.decode(item.value).servers.items()
    }


def _config_of_queried_server(
    reply: fleet_query.QueryResult, last_seen: Mapping[names.ServerId, names.Version]
) -> RunningConfig:
    """Return what a queried server is meant to run. The server sends its target, but not what it has started."""
    assert reply.content.target is not None
    target, own = reply.content.target.content, reply.admission.content
    views = (by_application.target_for_application(target, one.name) for one in target.applications)
    pointer, *others = (effective.running_revision(one, own.server_id, own.site) for one in (target, *views))
    seen = last_seen.get(own.server_id, names.NO_VERSION)
    started = seen.revision if seen.generation == target.generation else 0
    wanted = max(one.revision for one in (pointer, *others))
    may_be_waiting = target.restart_policy is not None and (
        reply.body is None
        or restarts.conditions(target.restart_policy, _servers_in(reply.body), own.name, started, wanted) is not None
    )
    return RunningConfig(
        pointer.digest, reply.content.numbers.target, frozenset(one.digest for one in others), may_be_waiting
    )


@functools.lru_cache(maxsize=2)
def _servers_in(body: bytes) -> frozenset[names.ServerName]:
    return frozenset(model.decode(body).servers)


def _sources_from_offers(responses: roll_call.SiteInventoryCollector) -> list[ConfigSource]:
    return [
        ConfigSource(f"server {one.server}", one.content, responses.offers.bodies.get(one.content.digest), one.server)
        for one in responses.offers.by_child.values()
    ]


def unreported_sites(
    document: model.Document, sources: Iterable[ConfigSource], own: names.ServerName
) -> tuple[names.SiteName, ...]:
    """Return the sites from which no server has reported its revision. A site that has no other server than this
    one, `own`, is left out.
    """
    sites = topology.site_by_server(document)
    reported = {sites.get(source.server) for source in sources}
    return tuple(sorted({site for server, site in sites.items() if server != own and site not in reported}))


def _newest_usable_source(sources: Sequence[ConfigSource]) -> ConfigSource | None:
    usable = [source for source in sources if source.version > names.NO_VERSION]
    return max(usable, key=lambda source: source.sort_key, default=None)


def _confirmed_source(newest: ConfigSource, sources: Sequence[ConfigSource]) -> ConfigSource:
    """Return the newest source. If its revision awaits a confirmation that nobody can give any more, return the
    revision to which the servers revert instead, provided that it was found.
    """
    assert newest.content.target is not None
    unconfirmed = newest.content.target.content.unconfirmed
    if unconfirmed is None or unconfirmed.previous.digest == newest.content.digest:
        return newest
    return (
        _newest_usable_source([one for one in sources if one.content.digest == unconfirmed.previous.digest]) or newest
    )


def _with_newest_admission(
    local_state: server_state.ServerState, sources: list[ConfigSource]
) -> server_state.ServerState:
    """Return a copy of this server's local state (`local_state`), updated from the recovery's `sources`. The copy has
    the newest trust bundle and this server's newest membership record. The other servers check that record when this
    server connects to them.
    """
    me = local_state.identity.server_id
    result = _newest_admissions([admission for source in sources for admission in source.content.admissions.values()])
    trust = max(
        (source.content.trust for source in sources),
        key=lambda signed_trust: signed_trust.content.serial,
        default=None,
    )
    content = local_state.content if trust is None else msgspec.structs.replace(local_state.content, trust=trust)
    own = {me: result[me]} if me in result else content.admissions
    return msgspec.structs.replace(local_state, content=msgspec.structs.replace(content, admissions=own))


def _newest_admissions(
    admissions: Iterable[mirror.SignedAdmission],
) -> dict[names.ServerId, mirror.SignedAdmission]:
    result: dict[names.ServerId, mirror.SignedAdmission] = {}
    for admission in admissions:
        newest = result.get(admission.content.server_id)
        if newest is None or newest.content.serial < admission.content.serial:
            result[admission.content.server_id] = admission
    return result


def _query_targets(best: ConfigSource | None, local_state: server_state.ServerState) -> list[fleet_query.QueryTarget]:
    """Return the servers that the recovery should ask for their configuration. These are the other servers listed
    in `best`, the newest configuration found so far. If a newer configuration is found later, it may list different
    servers.

    Servers on private sites are skipped, because on this server's network their addresses belong to other machines.
    """
    if best is None:
        return []
    document = model.decode(best.body or b"")
    own = local_state.content.admissions.get(local_state.identity.server_id)
    sites = topology.site_by_server(document)
    own_name = None if own is None else own.content.name
    own_site = None if own_name is None else sites.get(own_name)
    return [
        fleet_query.QueryTarget(agent.server, agent.address, agent.port)
        for site in sorted(document.structure)
        for agent in topology.reachable_agents(document, site, own_site)
        if agent.server != own_name
    ]


def _read_stored(
    env: handover.StoreEnv,
    local_state: server_state.ServerState,
    file: pathlib.Path | None,
    into: access.Access | None,
) -> tuple[mvcc.State, log.Position, str]:
    """Return the state in the snapshot `file` or, if no file is given, in the local store. If the store cannot be
    read, return an empty state and the reason.
    """
    if file is not None:
        loaded = files.load_snapshot(file)
        if loaded.header.cluster != local_state.identity.cluster:
            raise errors.IdentityError(
                f"the snapshot belongs to another cluster: {loaded.header.cluster} (expected "
                f"{local_state.identity.cluster})"
            )
        return loaded.state, loaded.header.end, ""
    etcd_access = engine.load_etcd_settings(local_state.root)
    if etcd_access is not None:
        state, reason = etcd.read_state(etcd_access, local_state.identity.cluster)
        return state, log.NOTHING, reason
    try:
        with files.lock_directory(env.layout.store) as store_files:
            image = files.read(store_files, local_state.identity.cluster)
    except (errors.NotFoundError, errors.DamagedError) as problem:
        state = mvcc.State() if into is None else etcd.read_state(into, local_state.identity.cluster)[0]
        return state, log.NOTHING, "" if state.revision else problem.message
    return image.state, image.last, ""


def sources_from_store(state: mvcc.State, cluster: names.ClusterId) -> tuple[ConfigSource, ...]:
    """Return the configuration in the store's `state` as a recovery source. Return an empty tuple if any part of
    the configuration is missing or fails verification.
    """
    items = {item.key: item for _key, item in state.keys.pairs()}
    trust, target = items.get(keys.TRUST), items.get(keys.TARGET)
    if trust is None or target is None:
        return ()
    try:
        keyring = signing.Keyring.from_trusted_bundle(trust.value, cluster)
        raws = [target.value, *(item.value for key, item in items.items() if key.startswith(keys.ADMISSIONS))]
        content = mirror.Content(mirror.SignedTrust(trust.value, keyring.body))
        content = content.with_objects(tuple(mirror.verify(raw, keyring) for raw in raws))
        record = items.get(keys.revision_record_key(content.version.revision))
        if record is None:
            return ()
        content = content.with_object(mirror.verify(record.value, keyring))
        prefix = keys.document_body_prefix(content.digest)
        body = chunks.join(item for key, item in items.items() if key.startswith(prefix))
    except errors.SignatureError, errors.DamagedError:
        return ()
    if body is None or model.digest(body) != content.digest:
        return ()
    return (ConfigSource(STORE, content, body),)


def _sources_from_seed(local_state: server_state.ServerState) -> tuple[ConfigSource, ...]:
    """Return the configuration that `init` created, which includes a membership record for this server."""
    data = local_state.root.read(bootstrap.FILE)
    if data is None:
        return ()
    first = bootstrap.decode(data)
    return (
        ConfigSource(
            "the initial configuration",
            bootstrap.verify_seed(first, local_state.identity.cluster),
            first.body,
        ),
    )


def _sources_from_relay_caches(env: handover.StoreEnv, local_state: server_state.ServerState) -> Iterator[ConfigSource]:
    """Yield the configurations that the site relays on this server have cached. A relay's cache also contains all
    membership records.
    """
    keyring = signing.Keyring.from_trusted_bundle(local_state.first_trust, local_state.identity.cluster)
    for head in safe_files.find_core_role_files(env.layout.state, ledger.HEAD):
        cache = ledger.ConfigCache(disk.DirectoryDisk(head.parent))
        try:
            content = mirror.from_ledger(cache.load().objects, keyring)
        except errors.SignatureError:
            continue
        body = None if content.target is None else cache.body(content.digest)
        yield ConfigSource(f"role {head.parent.name}", content, body)


def history_revisions(state: mvcc.State) -> Iterator[int]:
    """Yield the numbers of the configuration revisions that are recorded in the state."""
    for key, _item in state.keys.pairs(keys.RECORDS, commands.prefix_end(keys.RECORDS)):
        yield int(key.removeprefix(keys.RECORDS))
