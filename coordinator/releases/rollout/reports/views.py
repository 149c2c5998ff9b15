"""API responses that describe the current rollout, the most recent migration and the prepared revision."""

import msgspec

from coordinator.releases.artifacts import usage
from coordinator.releases.migration import outdated
from coordinator.releases.revisions import prepare_status, progress_views
from coordinator.releases.rollout.planning import guards, observation, selection
from coordinator.releases.rollout.reports import release_views
from coordinator.releases.rollout.rules import cohorts
from coordinator.request import context, health, long_poll, rollout_history, tracks
from coordinator.restarts import pending
from coordinator.state import membership, records, rollout_progress, rollout_record
from coordinator.state.rollout_record import Record, State
from tiercast import errors
from tiercast.api import base, migration, prepare, stages
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.propagation import convergence
from tiercast_core.propagation.protocol import messages

STAGE_NAMES = 10  # servers that a stage lists by name
WAITED_NAMES = 50  # servers that a migration lists as blocking it
SHOW_HISTORY = "run `tiercast history` to list the revisions"
ACTIVATE = "activate the revision with `tiercast apply --prepared`, or withdraw it with `tiercast rollout abort`"
_UNFINISHED = {"running": State.RUNNING, "failed": State.STOPPED}
"""The state shown for a rollout whose revision is active while the servers have not converged on it."""


def select_rollout(ctx: context.RequestContext, *, any_kind: bool) -> Record:
    """Return the current rollout if `any_kind` is set, and otherwise the most recent staged rollout. Raises
    `NotFoundError` if there is none.
    """
    state, record = ctx.state, ctx.state.latest_rollout.record
    if not any_kind:
        staged = record if record and record.is_staged else state.latest_rollout.recent.staged
        if staged is None:
            raise errors.NotFoundError(
                "there has been no staged rollout",
                hint="to start a staged rollout, run `tiercast apply FILES --stages 1,10%,rest`",
            )
        return staged
    if record is not None and record.in_progress:
        return record
    halted = [one for one in state.latest_rollout.owed if one.is_halted and not one.is_replaced]
    if record is not None and _is_latest(ctx, record) and state.prepared is None:
        return next((one for one in halted if one.id == record.id), record)
    return halted[-1] if halted and state.prepared is None else _from_history(ctx)


def _is_latest(ctx: context.RequestContext, record: Record) -> bool:
    """Return whether no revision has changed the applications of a track since its record was written."""
    state = ctx.state
    return state.last_change.revision <= record.last_revision <= state.version.revision


def _from_history(ctx: context.RequestContext) -> Record:
    """Build a single-step rollout record from the revision history. This is needed for a plain apply and for a
    prepared revision, because the coordinator stores no rollout record in these cases.
    """
    state, is_active = ctx.state, ctx.state.prepared is None
    revision = state.records.get(state.last_change.revision) if state.prepared is None else state.prepared.record
    if revision is None:
        raise errors.NotFoundError("no revision is active", hint="run `tiercast status` to see the state of the system")
    version = names.Version(revision.generation, revision.revision)
    parent = names.Version(revision.generation, rollout_history.previous_revision(ctx, revision.revision))
    step = rollout_record.Step(version, revision.digest, cohorts.REST, tuple(ctx.convergence.targets))
    return Record(
        id=state.rollout if is_active else f"r{revision.revision}",
        author=revision.author,
        message=revision.message,
        started=revision.issued,
        base=parent,
        state=State.DONE if is_active else State.PAUSED,
        reason="" if is_active else "the revision is prepared, and no server runs it yet",
        steps=(step,),
        step=int(is_active),
        previous=parent,
        activated=is_active,
        rollout=state.rollout if is_active else names.RolloutId(f"r{revision.revision}"),
        applications=entry.applications if is_active and (entry := state.rollouts.get(state.rollout)) else (),
    )


def is_only_prepared(ctx: context.RequestContext, record: Record) -> bool:
    """Return whether the record describes a revision that was distributed with `apply --prepare` and whose rollout
    has not started.
    """
    return record.in_progress and not record.activated and ctx.state.latest_rollout.in_progress is None


def _completed_outcome(ctx: context.RequestContext, record: Record) -> str:
    """Return how the servers fared with the revision of a completed rollout, for example `converged` or `failed`.

    Return an empty string if the rollout is not complete, or if its revision is not the active one.
    """
    if record.state is not State.DONE or not ctx.state.last_change <= record.version <= ctx.state.version:
        return ""
    return rollout_history.outcome(ctx, ctx.state.last_change.revision)


def is_unfinished(ctx: context.RequestContext, record: Record) -> bool:
    """Return whether the rollout is unfinished although its revision is active. This is the case if servers are
    still starting the revision or have failed.
    """
    can_revert = record.migration is None and record.previous.revision > 0
    return can_revert and _completed_outcome(ctx, record) in _UNFINISHED


async def is_done(ctx: context.RequestContext, record: Record) -> bool:
    """Return whether `current` reports a rollout of any kind as done."""
    return _UNFINISHED.get(await _outcome_of_own_change(ctx, record), record.state) is State.DONE


async def poll_rollout(ctx: context.RequestContext, _caller: context.Caller, request: stages.Look) -> stages.StagesView:
    """Handle a long poll for the current rollout: wait until the state has changed since `request.index`, then
    describe the rollout. Raises `NotFoundError` if there is no rollout to report.
    """
    await long_poll.wait_until_above(ctx, request.index, request.wait_s)
    own = selection.track_for_request(ctx, request.application, request.revision)
    return await current(own, any_kind=request.any_kind, application=request.application)


async def current(ctx: context.RequestContext, *, any_kind: bool, application: str = "") -> stages.StagesView:
    """Describe the `select_rollout` rollout, together with the unfinished releases of all applications or of one."""
    releases = await release_views.all_unfinished_releases(ctx, application)
    record = select_rollout(ctx, any_kind=any_kind)
    described = describe_rollout(ctx, record, any_kind=any_kind, outcome=await _outcome_of_own_change(ctx, record))
    return msgspec.structs.replace(described, releases=releases)


async def _outcome_of_own_change(ctx: context.RequestContext, record: Record) -> str:
    """Return the `_completed_outcome` of a rollout without the failures of programs that its change leaves alone."""
    entry, outcome = ctx.state.rollouts.get(ctx.state.rollout), _completed_outcome(ctx, record)
    if entry is None or outcome != convergence.RolloutState.FAILED:
        return outcome
    change = await release_views.describe_active_change(ctx, entry, with_later_failures=False)
    if change.state == stages.FAILED or change.sites.failed:
        return outcome
    return "" if change.state == stages.DONE else convergence.RolloutState.RUNNING


def describe_rollout(
    ctx: context.RequestContext, record: Record, *, any_kind: bool, outcome: str | None = None
) -> stages.StagesView:
    """Return the API's description of a rollout.

    If `any_kind` is false, the client is interested only in the stages. The rollout is then reported as done as
    soon as its revision is active.
    """
    outcome, waiting = _completed_outcome(ctx, record) if outcome is None else outcome, _waiting(ctx, record)
    state = _UNFINISHED.get(outcome, record.state)
    if not any_kind and record.activated and record.state is not State.ABORTED:
        state = State.DONE
    progress, ends_at = record.migration, ctx.rollout_progress.wait_ends_at if waiting.code else None
    return stages.StagesView(
        version=record.version,
        digest=record.steps[0].digest if record.steps else ctx.state.content.digest,
        base=record.base,
        state=state,
        stage=min(record.step + 1, len(record.steps)),
        stages=tuple(_stage(ctx, record, index, state) for index in range(len(record.steps))),
        reason=progress_views.rollout_reason(ctx, record),
        author=record.author,
        message=record.message,
        started=record.started,
        stage_s=record.policy.healthy_s,
        keep=record.policy.keep,
        index=long_poll.index(ctx),
        rollout=record.rollout if record.activated else "",
        outcome=outcome,
        waiting_for=waiting.code,
        stage_left_s=msgspec.UNSET if ends_at is None else max(0, round(ends_at - ctx.clock.monotonic())),
        hint=ACTIVATE if is_only_prepared(ctx, record) else guards.scope_hint_to_release(waiting.hint, record),
        by="site" if record.policy.by_site else "server",
        window="" if record.ignores_window else record.policy.window,
        auto_revert=record.policy.auto_revert,
        first_revision=record.first_revision,
        current_revision=record.own_revision,
        id=record.id,
        applications=record.applications,
        downloads=usage.download_progress_by_site(ctx, ctx.convergence.targets),
        confirmation=None if record.confirmation is None else progress_views.confirmation_view(ctx, record),
        migration=None if progress is None else stages.Steps(record.id, progress.done, progress.total, progress.back),
    )


def _waiting(ctx: context.RequestContext, record: Record) -> rollout_progress.WaitReason:
    if record.state is State.RUNNING:
        waiting = ctx.rollout_progress.waiting  # from the servers' last reports, which may predate `resume --now`
        return (
            msgspec.structs.replace(waiting, hint="") if waiting.code == "window" and record.ignores_window else waiting
        )
    if _completed_outcome(ctx, record) != convergence.RolloutState.RUNNING:
        return rollout_progress.WaitReason()
    # A rollout ends without its offline servers, which may then return and wait for their window.
    view = ctx.convergence
    sites = [
        entry.site
        for server, entry in view.targets.items()
        if view.is_waiting_for_window(server)
        and (facts := view.facts[server]).links
        and facts.ack is not None
        and facts.ack.code == messages.WINDOW_CLOSED
        and (restart := pending.restart_of(ctx, server)) is not None
        and restart.conditions.period
    ]
    if not sites:
        return rollout_progress.WaitReason()
    text = f"waiting for the maintenance window of {wording.listing(dict.fromkeys(sites), 3)}"
    return rollout_progress.WaitReason(
        "window", text, "to restart the waiting servers now, run `tiercast rollout resume --now`"
    )


def _stage(ctx: context.RequestContext, record: Record, index: int, state: State) -> stages.Stage:
    step, observed = record.steps[index], ctx.convergence
    position = min(record.step, len(record.steps) - 1)
    if state is State.DONE or index < position or (record.current is None and record.in_progress):
        stage_state = "done"
    else:
        stage_state = state if index == position else "waiting"
    servers = [server for server in step.servers if server in observed.targets]
    runs = record.state is not State.ABORTED
    released = [
        server
        for server in servers
        if runs
        and observation.is_released_to_server(ctx, record, server)
        and _has_started_revision(observed, record, server)
    ]
    online = sum(bool(observed.facts[server].links) and server not in observed.in_maintenance for server in servers)
    total = len(servers if state is State.DONE else step.servers)  # a removed server is not offline
    planned = sum(not health.has_ever_connected(ctx, server) for server in servers)
    return stages.Stage(
        step.stage,
        stage_state,
        total,
        len(released),
        sum(observed.facts[server].sync is convergence.Sync.CONVERGED for server in released),
        total - online - planned,
        tuple(observed.targets[server].name for server in servers[:STAGE_NAMES]),
        planned,
    )


def _has_started_revision(known: convergence.Convergence, record: Record, server: names.ServerId) -> bool:
    """Return whether a server is starting the new revision or has reported that revision. The server must already
    have been instructed to run the revision.
    """
    facts = known.facts[server]
    has_started = facts.ack is not None and (
        facts.ack.version >= record.version or record.is_contained_in(facts.ack.version)
    )
    return has_started or (bool(facts.links) and not known.is_waiting_for_window(server))


async def poll_revision(
    ctx: context.RequestContext, caller: context.Caller, request: base.WaitRollout
) -> base.RolloutView:
    """Return the response of `status.rollout`. For the active revision, add the progress of its own change."""
    entry = rollout_history.find(ctx, request.rollout)
    if request.rollout != rollout_history.ACTIVE:  # the releases of other applications neither delay nor supersede it
        ctx = tracks.context_for_history_entry(ctx, entry)
    response = await progress_views.rollout(ctx, caller, request)
    entry = ctx.state.rollouts.get(names.RolloutId(response.id), entry)
    is_active = rollout_history.is_active(ctx, rollout_history.continuation(ctx, entry))
    is_open = is_active and _may_differ_from_own_change(ctx, response.state)
    if not (is_open or _is_continued(ctx, entry)):
        return response
    change = await release_views.describe_active_change(ctx, entry)
    releases = await release_views.all_unfinished_releases(ctx)
    return msgspec.structs.replace(response, change=change, releases=releases)


def _is_continued(ctx: context.RequestContext, entry: records.Rollout) -> bool:
    """Return whether a change has passed a staged rollout, and that rollout has since activated its revision. That
    revision contains the change, so it does not decide the change's outcome.
    """
    record = ctx.state.latest_rollout.record
    return (
        record is not None
        and record.activated
        and record.first_version < entry.version < record.version == ctx.state.last_change
        and record.previous == entry.version
        and entry.version.revision in ctx.state.records
    )


def _may_differ_from_own_change(ctx: context.RequestContext, state: str) -> bool:
    """Return whether the `state` of all servers may say something else than that of the active revision's change."""
    if state == convergence.RolloutState.RUNNING and not pending.has_pending_restarts(ctx):
        return False
    return state != convergence.RolloutState.CONVERGED or ctx.root.state.prepared is not None


async def poll_migration(
    ctx: context.RequestContext, _caller: context.Caller, request: migration.Look
) -> migration.MigrationView:
    """Handle a long poll for the most recent migration: wait until the state has changed since `request.index`,
    then describe the migration. Raises `NotFoundError` if there has been no migration.
    """
    await long_poll.wait_until_above(ctx, request.index, request.wait_s)
    return await migration_view(ctx)


async def migration_view(ctx: context.RequestContext) -> migration.MigrationView:
    """Describe the most recent migration. Raises `NotFoundError` if there has been no migration."""
    record, documents = ctx.state.latest_rollout.record, ctx.state.latest_rollout.documents
    if record is None or record.migration is None:
        record = ctx.state.latest_rollout.recent.migration
    if record is None or record.migration is None:
        raise errors.NotFoundError(
            "there has been no migration",
            hint="`tiercast apply` starts a migration if a change needs several steps",
        )
    progress, waiting = record.migration, _waiting(ctx, record)
    if documents is not None:
        stale = await outdated.describe_outdated_clients(ctx, documents.base, documents.ends(progress)[1])
    else:
        stale = await outdated.describe_outdated_clients(
            ctx, await ctx.document(record.base.revision), ctx.state.document
        )
    ids = {name: admission.server_id for name, admission in membership.by_name(ctx.state.content).items()}
    gated = sorted({server for gate in waiting.gates for server in gate.servers})
    blocking = [name for name in gated if name not in ids or not _has_converged(ctx, ids[name])]
    halted_because = record.reason if record.is_halted else ""
    is_explained = record.state is not State.RUNNING or progress.back
    return migration.MigrationView(
        id=record.id,
        state="cancelled" if record.state is State.ABORTED else record.state,
        author=record.author,
        message=record.message,
        begun=record.started,
        base=record.base,
        version=ctx.state.version,
        rollout=ctx.state.rollout,
        done=progress.done,
        total=progress.total,
        back=progress.back,
        waits=tuple(gate.text + (f": {gate.closed}" if gate.closed else "") for gate in waiting.gates),
        asks=tuple(url for gate in waiting.gates for url in gate.asks),
        waits_for=tuple(_blocking(ctx, name, ids.get(name)) for name in blocking[:WAITED_NAMES]),
        left_out=max(0, len(blocking) - WAITED_NAMES),
        problem=waiting.text if waiting.code in {"error", "freeze"} else halted_because,
        stranded=tuple(name for name in progress.stranded if name in ids and not _has_converged(ctx, ids[name])),
        outdated=stale,
        is_paused_for_clients=record.is_paused_for_clients,
        index=long_poll.index(ctx),
        waiting_for=waiting.code,
        reason=record.reason if is_explained else waiting.text,
        hint=waiting.hint,
        failed=record.reverted_automatically,
    )


def _has_converged(ctx: context.RequestContext, server: names.ServerId) -> bool:
    facts = ctx.convergence.facts.get(server)
    return facts is not None and facts.sync is convergence.Sync.CONVERGED


def _blocking(ctx: context.RequestContext, name: names.ServerName, server: names.ServerId | None) -> base.Blocking:
    if server is not None and server in ctx.convergence.targets:
        return progress_views.blocking_server_view(ctx, server)
    return base.Blocking(name, "", "unknown", membership.NOT_ENROLLED, 0.0)


async def describe_prepared(
    ctx: context.RequestContext, _caller: context.Caller, request: prepare.Look
) -> prepare.PreparedView:
    """Return how far each server has got with checking the prepared revision, or the part of it that belongs to an
    application's release. Raises `NotFoundError` if no revision is prepared.
    """
    own = selection.track_for_application(ctx, request.application) if request.application else ctx
    prepared = ctx.state.prepared
    if prepared is None:
        raise errors.NotFoundError(
            "no revision is prepared", hint="to prepare a revision, run `tiercast apply --prepare FILES`"
        )
    await prepare_status.poll_servers(ctx, prepared)
    if ctx.state.prepared is not prepared:
        raise errors.NotFoundError(f"revision {prepared.record.revision} is no longer prepared", hint=SHOW_HISTORY)
    return prepare_status.view(own, prepared)
