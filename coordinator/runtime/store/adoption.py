"""Creates the recovered store from the configuration that `recovery` has found.

The chosen configuration is reissued as (generation + 1, revision). Every server accepts the reissued configuration,
because its generation is higher. The exception is a server that `Target.recovered` protects. The recovered store
contains the newest trust bundle that was found, the revocations from all sources, and the newest membership record of
each server.

Invariant: the old store is moved aside, and is never overwritten.
"""

import contextlib
from collections.abc import Mapping

import msgspec

from coordinator.releases.rollout.rules import recovered_limits
from coordinator.runtime import server_state
from coordinator.runtime.store import engine, etcd, files, handover, member_setup, recovery
from coordinator.state import bootstrap, chunks, holds, keys, records
from coordinator.state import membership as state_membership
from coordinator.store import commands, membership, mvcc, revision_jump
from coordinator.store.backends.etcd import access
from coordinator.store.backends.raft.disk import journal, snapshot
from tiercast import errors
from tiercast_core import effects, names
from tiercast_core.document import expansion, model, topology
from tiercast_core.hop import ledger, restore_guard
from tiercast_core.host import disk, file_status, lock
from tiercast_core.propagation import mirror, signed_revision
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import authority, certificates, sealing, signing

ROLLOUT_BYTES = 3
OLD_STORE = "store.before-"
"""The prefix of the directory to which the old store is moved."""


def adopt(ground: handover.StoreEnv, result: recovery.SearchResult, into: access.Access | None = None) -> str:
    """Create a new store from the configuration that the search found, and record that configuration as accepted by
    this server. The store is created in etcd if `into` is given, and otherwise as a single Raft member.

    The old store is moved aside, and the returned note says where it is. Raises `InUseError` if the server is
    running, and `NotFoundError` if the server has no authority keys. Errors from the file system and from etcd are
    propagated.
    """
    with lock.DirectoryLock(ground.layout.root):
        local_state = server_state.load(ground.layout, ground.clock)
        puts = _initial_puts(ground, local_state, result)
        values = {put.key: put.value for put in puts}
        proof = tuple(
            values[key] for key in (keys.TRUST, keys.revision_record_key(result.version.revision), keys.TARGET)
        )
        restore_guard.schedule_check(
            local_state.root, result.coordinators, result.trust.content.roots, proof if result.supersedes else ()
        )
        if (
            renewed := server_state.with_current_certificate(local_state, result.trust, ground.clock)
        ) is not local_state:
            renewed.identity.replace(local_state.root)
        # An unfinished move would hand the new member over to the lost ones.
        deletes = (commands.delete(keys.MOVE),) if into is None else ()
        state = revision_jump.apply_jump(with_puts(result.state, (*puts, *deletes)), ground.clock.wall())
        if into is None:
            text = _create_raft_store(ground, local_state, result, state)
        else:
            text = etcd.replace_store(into, local_state.identity.cluster, state)
            if text and not _had_another_store(ground, local_state, into):
                # The other coordinators share the recovered store, so a working one is no reason to deny the start.
                restore_guard.schedule_check(local_state.root, (), ())
            text = "; ".join(filter(None, (text, _move_raft_files_aside(ground))))
        engine.save_etcd_settings(local_state.root, into)
        _write_local_cache(ground, local_state, result, values)
        return text


def _had_another_store(env: handover.StoreEnv, local_state: server_state.ServerState, into: access.Access) -> bool:
    """Return whether this server's coordinator has so far used a store other than the one in the etcd `into`."""
    former = engine.load_etcd_settings(local_state.root)
    return file_status.exists(env.layout.store) if former is None else former.address != into.address


def _create_raft_store(
    env: handover.StoreEnv,
    local_state: server_state.ServerState,
    result: recovery.SearchResult,
    state: mvcc.State,
) -> str:
    header = snapshot.Header(snapshot.FORMAT, local_state.identity.cluster, result.end, ())
    member = env.random.token(membership.TOKEN_BYTES)
    handover.stage_member(
        env, local_state.identity.cluster, member, (member,), b"".join(snapshot.encode(header, state))
    )
    text = _move_raft_files_aside(env)
    member_setup.rename_durably(env.staging_directory, env.layout.store)
    return text


def _move_raft_files_aside(env: handover.StoreEnv) -> str:
    """Move the files of the built-in Raft store aside, if there are any. Return a note that says where they are."""
    if not file_status.exists(env.layout.store):
        return ""
    aside = env.layout.root / f"{OLD_STORE}{env.random.token(membership.TOKEN_BYTES)}"
    with files.lock_directory(env.layout.store) as store_files:
        has_journal = journal.exists(store_files)
        member_setup.rename_durably(env.layout.store, aside)
    return f"the old store's files are in {aside}" if has_journal else ""


def _write_local_cache(
    env: handover.StoreEnv,
    local_state: server_state.ServerState,
    result: recovery.SearchResult,
    values: Mapping[bytes, bytes],
) -> None:
    """Write the recovered configuration to the server's local configuration cache. Without this step, a server that
    has lost its cache would never start the coordinator.
    """
    me = local_state.identity.server_id
    raws = {
        mirror.TRUST_KEY: values[keys.TRUST],
        mirror.TARGET_KEY: values[keys.TARGET],
        mirror.RECORD_KEY: values[keys.revision_record_key(result.version.revision)],
    }
    if keys.admission(me) in values:
        raws[mirror.ADMISSION_PREFIX + me] = values[keys.admission(me)]
    body = (model.digest(result.body), result.body)
    ledger.ConfigCache(disk.DirectoryDisk(env.layout.ledger)).store(raws, body, ())


def with_puts(state: mvcc.State, operations: tuple[commands.Operation, ...]) -> mvcc.State:
    """Return the state after applying `operations` as one transaction, without the usual size limit."""
    unsealed = msgspec.structs.replace(state, sealed=())
    after, result = mvcc.apply(unsealed, commands.Txn((), operations))
    assert isinstance(result, mvcc.Applied), result
    return after


def _initial_puts(
    env: handover.StoreEnv, local_state: server_state.ServerState, result: recovery.SearchResult
) -> tuple[commands.Put, ...]:
    signer, wall = _signer(local_state.root, local_state.identity, result), env.clock.wall()
    rollout = names.RolloutId(f"r{result.version.revision}-{env.random.token(ROLLOUT_BYTES)}")
    record, target = _sign_in_new_generation(result, signer, rollout, wall)
    digest, expanded = record.content.digest, expansion.expand(model.decode(result.body))
    pending = (target.content.restart_policy and target.content.restart_policy.pending) or ()
    own = (one.conditions for one in pending if one.revision == result.best.version.revision)
    # A rollback restarts servers in the same batches.
    owed = max(own, key=lambda one: one.keep, default=objects.RestartConditions())
    rollout_record = records.Rollout(
        rollout,
        result.version,
        digest,
        wall,
        roles=sum(role.running for role in expanded.roles.values()),
        sites=len(expanded.document.sites),
        asked=len(topology.site_by_server(expanded.document)),
        author=recovered_limits.AUTHOR,
        keep=owed.keep,
        keep_per=owed.keep_per,
    )
    content = mirror.Content(result.trust, target, record, result.admissions)
    admissions = {server: admission.raw for server, admission in result.admissions.items()}
    for admission in _corrected_admissions(content, expanded, result.revoked, local_state.identity):
        admissions[admission.server_id] = signer.sign(objects.Kind.ADMISSION, objects.encode(admission))
    has_body = any(
        result.state.keys.pairs(
            keys.document_body_prefix(digest), commands.prefix_end(keys.document_body_prefix(digest))
        )
    )
    first = local_state.root.read(bootstrap.FILE)
    token = None if first is None or result.state.revision else bootstrap.decode(first).token
    return (
        commands.put(keys.TRUST, _recovered_trust_bundle(result, signer, result.version)),
        commands.put(keys.TARGET, target.raw),
        commands.put(keys.revision_record_key(result.version.revision), record.raw),
        commands.put(keys.rollout(rollout), records.encode(rollout_record)),
        commands.put(keys.HOLDS, msgspec.msgpack.encode(result.holds(wall))),
        *(commands.put(keys.admission(server), raw) for server, raw in admissions.items()),
        *(() if has_body else chunks.chunk_write_operations(keys.document_body_prefix(digest), result.body)),
        *(() if token is None else (commands.put(token.key, records.encode(token)),)),
    )


def _sign_in_new_generation(
    result: recovery.SearchResult, signer: signing.Signer, rollout: names.RolloutId, wall: float
) -> tuple[mirror.SignedRecord, mirror.SignedTarget]:
    """Sign the chosen revision in the new generation.

    Windows, freezes and the hold of a paused rollout are kept, so that a waiting server does not restart now.
    """
    best, version = result.best, result.version
    assert best.content.record is not None
    assert best.content.target is not None
    old_record, old_target = best.content.record.content, best.content.target.content
    message = result.message or _recovery_message(best.version, old_record.message)
    record = msgspec.structs.replace(
        old_record,
        generation=version.generation,
        revision=version.revision,
        digest=model.digest(result.body),
        size_bytes=len(result.body),
        message=f"{message}; {result.server} moved to {result.address or 'other ports'}"
        if result.has_new_address
        else message,
        issued=wall,
    )
    target = objects.Target(
        generation=version.generation,
        seq=1,
        active=objects.RevisionPointer(version.revision, record.digest),
        prepared=None,
        rollout=rollout,
        term=0,
        compatible=best.content.target.has_first_release_rules,
        recent_mode=old_target.recent_mode,
        second_schema=(version.revision,) if old_target.active.revision in old_target.second_schema else (),
        window=_recovered_restart_policy(result, wall),
        recovered=result.recovered_serials,
        freezes=holds.freezes_for_target(result.holds(wall), wall),
        applications=recovered_limits.applications(old_target, holds.freezes_for_target(result.holds(wall), wall)),
    )
    signed = mirror.SignedRecord(signer.sign(objects.Kind.RECORD, objects.encode(record)), record)
    return signed, signed_revision.sign_target(signer, target, signed)


def _recovered_restart_policy(result: recovery.SearchResult, wall: float) -> objects.RestartPolicy | None:
    assert result.best.content.target is not None
    chosen, document = result.best.content.target.content, model.decode(result.body)
    restart_policy = recovered_limits.reissued_restart_policy(chosen)
    restart_policy = recovered_limits.with_return_conditions(
        restart_policy, result.newest_target, chosen.active, document, result.admissions
    )
    frozen = holds.freezes_for_target(result.holds(wall), wall)
    return None if restart_policy is None else msgspec.structs.replace(restart_policy, frozen=frozen)


def _corrected_admissions(
    content: mirror.Content,
    expanded: expansion.Expanded,
    revoked: tuple[names.ServerId, ...],
    identity: authority.Identity,
) -> tuple[objects.Admission, ...]:
    """Return the membership records that must be issued again, because they contradict a revocation, the document
    or this server's key. The key may be older than the record if the server renewed it after the backup.
    """
    own_key = certificates.key_digest(certificates.private_key(identity.key_pem).public_key())
    changed = {
        admission.server_id: admission for admission in state_membership.updates_on_activation(content, expanded)
    }
    for server, signed in content.admissions.items():
        admission = changed.get(server, signed.content)
        if server in revoked and admission.state is not objects.AdmissionState.EXPELLED:
            changed[server] = state_membership.mark_expelled(admission)
        elif server == identity.server_id and not admission.accepts_key(own_key):
            changed[server] = msgspec.structs.replace(admission, key_digest=own_key, former="")
    return state_membership.assign_serials(content, tuple(changed.values()))


def _signer(root: effects.Disk, identity: authority.Identity, result: recovery.SearchResult) -> signing.Signer:
    """Return a signer for the newest signing key. The key comes either from the server's directory, or from the
    encrypted copy that the store keeps for this server.

    Raises `IdentityError` if the servers no longer trust that key.
    """
    authority_keys, trust = authority.Authority.load(root), result.trust.content
    sealed = result.state.keys.get(keys.encrypted_ca_keys_key(identity.server_id))
    if sealed is not None:
        with contextlib.suppress(errors.DamagedError):  # encrypted for a previous key of this server
            opened = sealing.decrypt(identity.key_pem, sealed.value, identity.server_id)
            authority_keys = max(authority_keys, authority.Authority.decode(opened), key=lambda one: one.number)
    signer = authority_keys.signer()
    if signer.key_id not in {key.id for key in trust.keys}.difference(trust.retired):
        raise errors.IdentityError(
            "the cluster no longer trusts this server's signing key, because the key was rotated; nothing was changed",
            hint="import a backup that `tiercast server export-keys` made after the rotation, or pass a "
            "--snapshot that was taken after the rotation",
        )
    return signer


def _recovery_message(version: names.Version, former: str) -> str:
    return f"recovered from {version}: {former}" if former else f"recovered from {version}"


def _recovered_trust_bundle(result: recovery.SearchResult, signer: signing.Signer, version: names.Version) -> bytes:
    """Return the newest trust bundle that the recovery found. If other sources have revoked further servers or retired
    further keys, the bundle is signed again with those.
    """
    body = result.trust.content
    for source in result.sources:
        body = signing.with_retirements(body, source.content.trust.content)
    is_complete = body is result.trust.content and not result.trust.retirements
    if result.trust.raw and is_complete and set(body.revoked) == set(result.revoked):
        return result.trust.raw
    merged = msgspec.structs.replace(body, generation=version.generation, seq=1, revoked=result.revoked)
    return signer.sign(signing.TRUST, msgspec.msgpack.encode(merged))
