"""Starts the coordinator on a store. The coordinator either becomes the leader, or serves read-only and reports
that the store needs recovery.
"""

import contextlib
import math

import anyio.to_thread
import msgspec

from coordinator.accounts import login_attempts
from coordinator.keys import lease_upkeep
from coordinator.mic import service
from coordinator.mic.old_data import migrations, modes
from coordinator.request import context
from coordinator.state import bootstrap, chunks, high_water_mark, keys, leadership, records, state
from coordinator.store import commands, port
from tiercast import errors
from tiercast.common import redaction
from tiercast_core.document import expansion, model
from tiercast_core.host import logs
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import effective

_LOG = logs.Log("mic")


class LocalState(msgspec.Struct, frozen=True):
    """The coordinator's state that is kept on this server outside the store."""

    mark: high_water_mark.HighWater
    seed: bootstrap.Seed | None
    ledger: mirror.Content | None
    """The configuration that this server has accepted."""
    ledger_body: bytes | None = None


async def open_mic(means: context.Dependencies, store: port.Store, memory: LocalState) -> service.Mic:
    """Load the store and return a coordinator that is the leader. If the store needs recovery, return a coordinator
    that serves read-only instead.

    Raises `LeadershipHeldError` if another coordinator is the leader, `NoSpaceError` if the disk cannot be written,
    `DamagedError` or `SignatureError` if the store's content is invalid, `DeposedError` if the leadership is lost
    during the start, or any error of the store.
    """
    stored_state = await state.load(store, means.cluster)
    first = None if memory.seed is None else bootstrap.verify_seed(memory.seed, means.cluster)
    verdict = high_water_mark.evaluate_store(
        None if stored_state is None else stored_state.content, memory.mark, memory.ledger, first
    )
    if isinstance(store, port.External) and (loss := await store.find_loss()):
        verdict = high_water_mark.Recover(loss)
    if isinstance(verdict, high_water_mark.Recover):
        return _open_read_only(means, store, memory, stored_state, verdict.reason)
    leader = await leadership.Leadership.acquire(
        store, leadership.LeadershipEnv(means.server_id, means.clock, means.random)
    )
    async with leader.renewing():
        if isinstance(verdict, high_water_mark.TakeSeed):
            assert memory.seed is not None
            assert first is not None
            await _write_first_revision(leader, memory.seed, first, means.clock.wall())
            _LOG.info("seed taken", version=str(first.version))
        stored_state = await state.load(store, means.cluster)  # the previous leader may have written until just now
        assert stored_state is not None
        await _record_high_water_mark(memory.mark, stored_state.content, leader)
        ctx = context.RequestContext(means, store, leader, stored_state, "", mark=memory.mark)
        _check_signing_key_trusted(ctx)
        await modes.end(ctx)
        await login_attempts.load(ctx)
        await lease_upkeep.load_clock(ctx)
        await migrations.adopt_older_changes(ctx)
        await _cache_previous_documents(ctx)
    await _renew_lease(leader)
    _LOG.info("in office", term=leader.term, version=str(stored_state.version))
    return service.Mic(ctx)


async def _cache_previous_documents(ctx: context.RequestContext) -> None:
    """Load the earlier documents that the target names into the cache. Servers need such a document to revert an
    unconfirmed revision or to start an urgent fix, and will request it if they lack it.
    """
    target = ctx.state.content.target
    for pointer in () if target is None else effective.other_revisions(target.content):
        if pointer.revision < ctx.state.version.revision and (body := await ctx.body(pointer.revision)) is not None:
            ctx.bodies.add(pointer.digest, body)


async def _record_high_water_mark(
    mark: high_water_mark.HighWater, content: mirror.Content, leader: leadership.Leadership
) -> None:
    """Record the latest issued revision in the high-water mark file, or give up the leadership if that fails.
    Raises `NoSpaceError` or `OSError` if the file cannot be written.
    """
    try:
        await anyio.to_thread.run_sync(mark.raise_to, high_water_mark.mark_of(content))
    except OSError as problem:
        with contextlib.suppress(errors.TiercastError):  # the lease expires by itself
            await leader.release()
        if not errors.lacking(problem):
            raise
        raise errors.NoSpaceError(
            "the coordinator cannot record the latest revision on its disk, so it does not become the leader: "
            f"{redaction.reason(problem)}",
            hint="free some space or make the disk writable; the coordinator retries automatically",
        ) from problem


async def _renew_lease(leader: leadership.Leadership) -> None:
    """Renew the leadership lease during startup, because reading the store on a slow machine can take most of the
    lease's time to live. Raises `DeposedError` if the lease has already expired.
    """
    if math.isfinite(leader.left_s):
        with contextlib.suppress(errors.NoQuorumError, errors.NoSpaceError, errors.UnknownOutcomeError):
            await leader.renew()  # the running coordinator tries again


def _check_signing_key_trusted(ctx: context.RequestContext) -> None:
    """Raise `IdentityError` if the servers would not trust this server's signing key."""
    body = ctx.state.content.trust.content
    if ctx.signer.key_id not in {key.id for key in body.keys}.difference(body.retired):
        raise errors.IdentityError(
            "the system does not trust this server's signing key",
            hint="the key was rotated; copy the latest identity/authority/ from another coordinator to this server",
        )


def _open_read_only(
    deps: context.Dependencies,
    store: port.Store,
    memory: LocalState,
    stored_state: state.State | None,
    reason: str,
) -> service.Mic:
    """Return a coordinator for a store that needs recovery. That coordinator serves the newest known configuration
    read-only, and does not change the store.
    """
    _LOG.error("needs recovery", reason=reason)
    known = memory.ledger
    if known is not None and (stored_state is None or known.numbers.target > stored_state.content.numbers.target):
        stored_state = state.from_content(known, memory.ledger_body)
    if stored_state is None and memory.seed is not None:
        content = bootstrap.verify_seed(memory.seed, deps.cluster)
        stored_state = state.from_content(mirror.Content(content.trust), None)
    if stored_state is None:
        raise errors.NeedsRecoveryError(reason, hint="recover the store with `tiercast store recover`")
    token = None if memory.seed is None else memory.seed.token
    ctx = context.RequestContext(deps, store, None, stored_state, reason, mark=memory.mark, fallback=token)
    return service.Mic(ctx)


async def _write_first_revision(
    leader: leadership.Leadership, first: bootstrap.Seed, content: mirror.Content, wall: float
) -> None:
    """Write the first revision in one transaction, unless the store already has one."""
    assert content.target is not None
    assert content.record is not None
    document = model.decode(first.body)
    expanded = expansion.expand(document)
    target, record = content.target.content, content.record.content
    rollout = records.Rollout(
        target.rollout,
        content.version,
        content.digest,
        wall,
        roles=sum(role.running for role in expanded.roles.values()),
        sites=len(document.sites),
        asked=len(content.admissions),
        author=record.author,
    )
    puts = [
        commands.put(keys.TARGET, first.target),
        commands.put(keys.TRUST, first.trust),
        commands.put(keys.revision_record_key(record.revision), first.record),
        commands.put(first.token.key, records.encode(first.token)),
        commands.put(keys.rollout(rollout.id), records.encode(rollout)),
        *chunks.chunk_write_operations(keys.document_body_prefix(content.digest), first.body),
    ]
    puts += [commands.put(keys.admission(server), admission.raw) for server, admission in content.admissions.items()]
    await leader.commit(puts, (commands.compare_absent(keys.TARGET),))
