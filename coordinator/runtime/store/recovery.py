"""Implements `tiercast store recover`, which rebuilds the store from the newest configuration on the running
servers.

The command finds the configuration with the highest (generation, revision), and reissues it as (generation + 1,
revision). Every server accepts the reissued configuration, because its generation is higher. No role restarts,
because the document's digest is unchanged. The recovered store contains the newest trust bundle that was found, the
revocations from all sources, and the newest membership record of each server.

Recovery is never automatic: an operator first sees what was found and which servers did not respond.

Invariants:

- Only verified objects are used.
- The old store is moved aside, and is never overwritten.
"""

import contextlib
import pathlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

import anyio
import msgspec

from coordinator import effects, errors, names
from coordinator.config import expansion, model, networks, topology
from coordinator.hop import ledger
from coordinator.host import disk, lock
from coordinator.mic.state import bootstrap, chunks, keys, records
from coordinator.propagation import mirror, signed_revision
from coordinator.propagation.protocol import objects
from coordinator.runtime import server_state
from coordinator.runtime.store import engine, etcd, files, fleet_query, handover, member_setup
from coordinator.store import commands, membership, mvcc, revision_jump
from coordinator.store.backends.etcd import access
from coordinator.store.backends.raft import log
from coordinator.store.backends.raft.disk import journal, snapshot
from coordinator.support import wording
from coordinator.trust import authority, sealing, signing

ROLLOUT_BYTES = 3


class Source(msgspec.Struct, frozen=True):
    """A configuration that was found during a recovery, and the name of the place where it was found."""

    name: str
    content: mirror.Content
    body: bytes | None

    @property
    def version(self) -> names.Version:
        """Return the configuration version that can be recovered from this source. Return `NO_VERSION` if the
        source lacks the document or its revision record.
        """
        return names.NO_VERSION if self.body is None or self.content.record is None else self.content.version


class Found(msgspec.Struct, frozen=True):
    """The results of the search for the newest configuration. The operator reviews them before confirming the
    recovery.
    """

    best: Source
    trust: mirror.SignedTrust
    revoked: tuple[names.ServerId, ...]
    admissions: Mapping[names.ServerId, mirror.SignedAdmission]
    sources: tuple[Source, ...]
    silent: tuple[str, ...]
    """The names or addresses of the servers that did not respond."""
    state: mvcc.State
    """The state of the store or snapshot, including its history. It is empty if neither could be read."""
    reason: str
    """Why the local store cannot be read, or an empty string."""
    end: log.Position
    private: tuple[names.ServerName, ...] = ()
    """The servers that were not queried, because they are on a private site."""

    @property
    def version(self) -> names.Version:
        """Return the version that the recovered store will have."""
        highest = max(source.content.version.generation for source in self.sources)
        return names.Version(highest + 1, self.best.version.revision)

    @property
    def missing(self) -> tuple[names.ServerName, ...]:
        """Return the servers in the document for which no membership record was found."""
        document = model.decode(self.best.body or b"")
        known = {item.content.name for item in self.admissions.values()}
        return tuple(sorted(name for name in topology.places(document) if name not in known))


# --- searching --------------------------------------------------------------------------------------------------------


def look(
    ground: handover.StoreEnv,
    file: pathlib.Path | None,
    addresses: Sequence[str] = (),
    into: access.Access | None = None,
    say: Callable[[str], None] = lambda _line: None,
) -> Found:
    """Search for the newest configuration in the local store and on the running servers. If `file` is given, that
    snapshot is read instead of the local store. If the local store is unreadable, the etcd store `into` is read
    instead.

    The servers at `addresses` are queried in addition to the servers in the configuration. `say` receives a
    progress line before each wait.

    Raises `NotFoundError` if no configuration is found, `InUseError` if the store is open, `DamagedError` if a
    source is corrupt, and `IdentityError` if a source belongs to another cluster.
    """
    home = server_state.load(ground.layout, ground.clock)
    state, end, reason = _read_stored(ground, home, file, into)
    sources = [*_of_state(state, home), *_of_ledgers(ground, home), *_of_seed(home)]
    if home.content.target is not None:
        sources.append(Source("this server", home.content, home.body))
    home = _with_newest_admission(home, sources)
    responses: dict[fleet_query.Place, fleet_query.Told | None] = {}
    places = [fleet_query.Place(names.ServerName(""), address) for address in addresses]
    while places := [place for place in (*places, *_places(_best(sources), home)) if place not in responses]:
        say(fleet_query.announced(places))
        replies = anyio.run(fleet_query.ask, home, ground.clock, ground.random, places)
        responses.update({place: replies.get(place) for place in places})
        sources += [Source(f"server {item.server}", item.content, item.body) for item in replies.values()]
    best, answers = _best(sources), [item for item in responses.values() if item is not None]
    if best is None:
        raise errors.NotFoundError(
            "no configuration was found to recover from",
            hint="pass a snapshot with --snapshot FILE, or a running server with --ask ADDRESS",
        )
    responders = {item.server for item in answers}
    silent = [
        place.title for place, item in responses.items() if item is None and place.title not in responders
    ]
    trust = max(
        (source.content.trust for source in sources), key=lambda signed_trust: signed_trust.content.serial
    )
    revoked = {server for source in sources for server in source.content.trust.content.revoked}
    stored_admissions = [admission for source in sources for admission in source.content.admissions.values()]
    admissions = _newest([*stored_admissions, *(item.admission for item in answers)])
    private = tuple(sorted(networks.private_servers(model.decode(best.body or b"")).keys() - responders))
    return Found(
        best,
        trust,
        tuple(sorted(revoked)),
        admissions,
        tuple(sources),
        tuple(silent),
        state,
        reason,
        end,
        private,
    )


def _best(sources: Sequence[Source]) -> Source | None:
    usable = [source for source in sources if source.version > names.NO_VERSION]
    return max(usable, key=lambda source: source.version, default=None)


def _with_newest_admission(home: server_state.Home, sources: list[Source]) -> server_state.Home:
    """Return a copy of this server's local state (`home`), updated from the recovery's `sources`. The copy has the
    newest trust bundle and this server's newest membership record. The other servers check that record when this
    server connects to them.
    """
    me = home.identity.server_id
    result = _newest([admission for source in sources for admission in source.content.admissions.values()])
    trust = max(
        (source.content.trust for source in sources),
        key=lambda signed_trust: signed_trust.content.serial,
        default=None,
    )
    content = home.content if trust is None else msgspec.structs.replace(home.content, trust=trust)
    own = {me: result[me]} if me in result else content.admissions
    return msgspec.structs.replace(home, content=msgspec.structs.replace(content, admissions=own))


def _newest(admissions: Iterable[mirror.SignedAdmission]) -> dict[names.ServerId, mirror.SignedAdmission]:
    result: dict[names.ServerId, mirror.SignedAdmission] = {}
    for admission in admissions:
        newest = result.get(admission.content.server_id)
        if newest is None or newest.content.serial < admission.content.serial:
            result[admission.content.server_id] = admission
    return result


def _places(best: Source | None, home: server_state.Home) -> list[fleet_query.Place]:
    """Return the servers that the recovery should ask for their configuration. These are the other servers listed
    in `best`, the newest configuration found so far. If a newer configuration is found later, it may list different
    servers.

    Servers on private sites are skipped, because on this server's network their addresses belong to other machines.
    """
    if best is None:
        return []
    document = model.decode(best.body or b"")
    own = home.content.admissions.get(home.identity.server_id)
    sites = topology.places(document)
    own_name = None if own is None else own.content.name
    own_site = None if own_name is None else sites.get(own_name)
    return [
        fleet_query.Place(server, expansion.control_address(document.servers[server]))
        for server, site in sorted(sites.items())
        if server != own_name and networks.reaches(document, own_site, site)
    ]


def _read_stored(
    ground: handover.StoreEnv, home: server_state.Home, file: pathlib.Path | None, into: access.Access | None
) -> tuple[mvcc.State, log.Position, str]:
    """Return the state in the snapshot `file` or, if no file is given, in the local store. If the store cannot be
    read, return an empty state and the reason.
    """
    if file is not None:
        loaded = files.load_snapshot(file)
        if loaded.header.cluster != home.identity.cluster:
            raise errors.IdentityError(
                f"the snapshot belongs to another cluster: {loaded.header.cluster} (expected {home.identity.cluster})"
            )
        return loaded.state, loaded.header.end, ""
    etcd_access = engine.load(home.root)
    if etcd_access is not None:
        state, reason = etcd.stored(etcd_access, home.identity.cluster)
        return state, log.NOTHING, reason
    try:
        with files.held(ground.layout.store) as store_files:
            image = files.read(store_files, home.identity.cluster)
    except (errors.NotFoundError, errors.DamagedError) as problem:
        state = mvcc.State() if into is None else etcd.stored(into, home.identity.cluster)[0]
        return state, log.NOTHING, "" if state.revision else problem.message
    return image.state, image.last, ""


def _of_state(state: mvcc.State, home: server_state.Home) -> tuple[Source, ...]:
    """Return the configuration in the store's `state` as a recovery source. Return an empty tuple if any part of
    the configuration is missing or fails verification.
    """
    items = {item.key: item for _key, item in state.keys.pairs()}
    trust, target = items.get(keys.TRUST), items.get(keys.TARGET)
    if trust is None or target is None:
        return ()
    try:
        keyring = signing.Keyring.trusting(trust.value, home.identity.cluster)
        raws = [target.value, *(item.value for key, item in items.items() if key.startswith(keys.ADMISSIONS))]
        content = mirror.Content(mirror.SignedTrust(trust.value, keyring.body))
        content = content.take_all(tuple(mirror.verify(raw, keyring) for raw in raws))
        record = items.get(keys.record(content.version.revision))
        if record is None:
            return ()
        content = content.take(mirror.verify(record.value, keyring))
        prefix = keys.body(content.digest)
        body = chunks.joined(item for key, item in items.items() if key.startswith(prefix))
    except (errors.SignatureError, errors.DamagedError):
        return ()
    if body is None or model.digest(body) != content.digest:
        return ()
    return (Source("the store", content, body),)


def _of_seed(home: server_state.Home) -> tuple[Source, ...]:
    """Return the configuration that `init` created, which includes a membership record for this server."""
    data = home.root.read(bootstrap.FILE)
    if data is None:
        return ()
    first = bootstrap.decode(data)
    return (Source("the initial configuration", bootstrap.content(first, home.identity.cluster), first.body),)


def _of_ledgers(ground: handover.StoreEnv, home: server_state.Home) -> Iterator[Source]:
    """Yield the configurations that the site relays on this server have cached. A relay's cache also contains all
    membership records.
    """
    keyring = signing.Keyring.trusting(home.first_trust, home.identity.cluster)
    for head in sorted(ground.layout.state.glob(f"*/{ledger.HEAD}")):
        cache = ledger.Ledger(disk.DirectoryDisk(head.parent))
        try:
            content = mirror.from_ledger(cache.load().objects, keyring)
        except errors.SignatureError:
            continue
        body = None if content.target is None else cache.body(content.digest)
        yield Source(f"role {head.parent.name}", content, body)


# --- adopting -------------------------------------------------------------------------------------------------------


def adopt(ground: handover.StoreEnv, result: Found, into: access.Access | None = None) -> str:
    """Create a new store from the configuration that the search found, and record that configuration as accepted by
    this server. The store is created in etcd if `into` is given, and otherwise as a single Raft member.

    The old store is moved aside, and the returned note says where it is. Raises `InUseError` if the server is
    running, and `NotFoundError` if the server has no authority keys. Errors from the file system and from etcd are
    propagated.
    """
    with lock.DirectoryLock(ground.layout.root):
        home = server_state.load(ground.layout, ground.clock)
        puts = _puts(ground, home, result)
        state = revision_jump.jumped(_with(result.state, puts), ground.clock.wall())
        if into is None:
            text = _into_raft(ground, home, result, state)
        else:
            text = etcd.begin(into, home.identity.cluster, state)
            text += _put_aside(ground)
        engine.save(home.root, into)
        _write_local_cache(ground, home, result, {put.key: put.value for put in puts})
        return text


def _into_raft(ground: handover.StoreEnv, home: server_state.Home, result: Found, state: mvcc.State) -> str:
    header = snapshot.Header(snapshot.FORMAT, home.identity.cluster, result.end, ())
    member = ground.random.token(membership.TOKEN_BYTES)
    handover.begin(ground, home.identity.cluster, member, (member,), b"".join(snapshot.encode(header, state)))
    text = _put_aside(ground)
    member_setup.rename(ground.next, ground.layout.store)
    return text


def _put_aside(ground: handover.StoreEnv) -> str:
    """Move the files of the built-in Raft store aside, if there are any. Return a note that says where they are."""
    if not ground.layout.store.exists():
        return ""
    aside = ground.layout.root / f"store.before-{ground.random.token(membership.TOKEN_BYTES)}"
    with files.held(ground.layout.store) as store_files:
        has_journal = journal.exists(store_files)
        member_setup.rename(ground.layout.store, aside)
    return f"the old store's files are in {aside}" if has_journal else ""


def _write_local_cache(
    ground: handover.StoreEnv, home: server_state.Home, result: Found, values: Mapping[bytes, bytes]
) -> None:
    """Write the recovered configuration to the server's local configuration cache. Without this step, a server that
    has lost its cache would never start the coordinator.
    """
    me = home.identity.server_id
    raws = {
        mirror.TRUST_KEY: values[keys.TRUST],
        mirror.TARGET_KEY: values[keys.TARGET],
        mirror.RECORD_KEY: values[keys.record(result.version.revision)],
    }
    if keys.admission(me) in values:
        raws[mirror.ADMISSION_PREFIX + me] = values[keys.admission(me)]
    assert result.best.body is not None
    body = (result.best.content.digest, result.best.body)
    ledger.Ledger(disk.DirectoryDisk(ground.layout.ledger)).store(raws, body, ())


def _with(state: mvcc.State, operations: tuple[commands.Put, ...]) -> mvcc.State:
    """Return the state after applying `operations` as one transaction, without the usual size limit."""
    unsealed = msgspec.structs.replace(state, sealed=())
    after, result = mvcc.apply(unsealed, commands.Txn((), operations))
    assert isinstance(result, mvcc.Applied), result
    return after


def _puts(ground: handover.StoreEnv, home: server_state.Home, result: Found) -> tuple[commands.Put, ...]:
    best, version = result.best, result.version
    assert best.content.record is not None
    assert best.body is not None
    signer, wall = _signer(home.root, home.identity, result), ground.clock.wall()
    old = best.content.record.content
    message = _message(best.version, old.message)
    record = msgspec.structs.replace(old, generation=version.generation, message=message, issued=wall)
    signed = mirror.SignedRecord(signer.sign(objects.Kind.RECORD, objects.encode(record)), record)
    rollout = names.RolloutId(f"r{version.revision}-{ground.random.token(ROLLOUT_BYTES)}")
    pointer = objects.Pointer(version.revision, old.digest)
    mode = "" if best.content.target is None else best.content.target.content.published_mode
    target = objects.Target(
        version.generation,
        1,
        pointer,
        None,
        rollout,
        0,
        compatible=mode in {None, "0.1"},
        compatible_0_2=mode != "",
    )
    expanded = expansion.expand(model.decode(best.body))
    rollout_record = records.Rollout(
        rollout,
        version,
        old.digest,
        wall,
        roles=sum(role.running for role in expanded.roles.values()),
        sites=len(expanded.document.sites),
        asked=len(topology.places(expanded.document)),
        author="store recover",
    )
    prefix = keys.body(old.digest)
    has_body = any(key.startswith(prefix) for key, _item in result.state.keys.pairs())
    first = home.root.read(bootstrap.FILE)
    token = None if first is None else bootstrap.decode(first).token
    return (
        commands.put(keys.TRUST, _trust(result, signer, version)),
        commands.put(keys.TARGET, signed_revision.sign_target(signer, target, signed).raw),
        commands.put(keys.record(version.revision), signed.raw),
        commands.put(keys.rollout(rollout), records.encode(rollout_record)),
        *(
            commands.put(keys.admission(server), admission.raw)
            for server, admission in result.admissions.items()
        ),
        *(() if has_body else chunks.split(prefix, best.body)),
        *(
            ()
            if token is None or result.state.revision
            else (commands.put(token.key, records.encode(token)),)
        ),
    )


def _signer(root: effects.Disk, identity: authority.Identity, result: Found) -> signing.Signer:
    """Return a signer for the newest signing key. The key comes either from the server's directory, or from the
    encrypted copy that the store keeps for this server.

    Raises `IdentityError` if the servers no longer trust that key.
    """
    authority_keys, trust = authority.Authority.load(root), result.trust.content
    sealed = result.state.keys.get(keys.sealed(identity.server_id))
    if sealed is not None:
        with contextlib.suppress(errors.DamagedError):  # sealed to a former key of this server
            opened = sealing.opened(identity.key_pem, sealed.value, identity.server_id)
            authority_keys = max(
                authority_keys, authority.Authority.decode(opened), key=lambda one: one.number
            )
    signer = authority_keys.signer()
    if signer.key_id not in {key.id for key in trust.keys}.difference(trust.retired):
        raise errors.IdentityError(
            "the cluster no longer trusts this server's signing key, because the key was rotated; "
            "nothing was changed",
            hint="import a backup that `tiercast server export-keys` made after the rotation, or pass a "
            "--snapshot that was taken after the rotation",
        )
    return signer


def _message(version: names.Version, former: str) -> str:
    return f"recovered from {version}: {former}" if former else f"recovered from {version}"


def _trust(result: Found, signer: signing.Signer, version: names.Version) -> bytes:
    """Return the newest trust bundle that the recovery found. If other sources list further revoked servers, those
    servers are added and the bundle is signed again.
    """
    body = result.trust.content
    if result.trust.raw and set(body.revoked) == set(result.revoked):
        return result.trust.raw
    merged = msgspec.structs.replace(body, generation=version.generation, seq=1, revoked=result.revoked)
    return signer.sign(signing.TRUST, msgspec.msgpack.encode(merged))


def summary(result: Found) -> Iterator[str]:
    """Yield the summary that the operator reads before confirming the recovery."""
    if result.reason:
        yield f"store     cannot be read: {result.reason}"
    for source in sorted(result.sources, key=lambda item: item.version, reverse=True):
        yield f"found     {source.version} {source.content.digest[:12]}  {source.name}"
    yield f"offline   {', '.join(result.silent) or 'none: every queried server responded'}"
    if result.private:
        yield f"private   {wording.listing(result.private)}: not queried, because a private site cannot be reached from here"
    yield f"adopt     {result.best.version} of {result.best.name}, as {result.version}"
    if result.state.revision == 0:
        yield (
            "lost      history, drafts, the audit log and all tokens except the first: no store or "
            "snapshot was readable"
        )
    else:
        first, last = max(history_revision(result.state), default=0) + 1, result.best.version.revision - 1
        if first <= last:
            revision_range = f"revision {first}" if first == last else f"revisions {first} to {last}"
            yield f"lost      records of {revision_range}, if there were any"
    if result.missing:
        yield (
            f"lost      the membership records for {', '.join(result.missing)}: running servers "
            "restore their own records; enroll the other servers again"
        )


def history_revision(state: mvcc.State) -> Iterator[int]:
    """Yield the numbers of the configuration revisions that are recorded in the state."""
    for key, _item in state.keys.pairs(keys.RECORDS, commands.prefix_end(keys.RECORDS)):
        yield int(key.removeprefix(keys.RECORDS))
