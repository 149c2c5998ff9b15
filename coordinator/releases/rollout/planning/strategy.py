"""Computes the steps of a rollout from its options (the policy) and from the plan for one document."""

import itertools
from collections.abc import Collection, Iterator, Sequence

import msgspec

from coordinator.releases.holds import freezes
from coordinator.releases.revisions import document_source
from coordinator.releases.rollout.planning import conditions, replicas, trials, windows
from coordinator.releases.rollout.rules import cohorts
from coordinator.releases.rollout.tracks import scopes
from coordinator.request import context
from coordinator.restarts import rotations
from coordinator.state import failover, membership, records, rollout_record
from coordinator.state import state as mic_state
from coordinator.state.rollout_record import OnFailure, Precondition, Record
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import artifact_references, core_params, model, release_labels, rollout_settings, topology
from tiercast_core.document.changes import diff, transition
from tiercast_core.document.migration import steps as migration_steps
from tiercast_core.propagation.protocol import activity

ROLLOUT_ID_BYTES = 3


def new_rollout_id(ctx: context.RequestContext, revision: int) -> names.RolloutId:
    """Return a new id for the rollout of a revision."""
    return names.RolloutId(f"r{revision}-{ctx.deps.random.token(ROLLOUT_ID_BYTES)}")


def next_version(
    ctx: context.RequestContext, digest: names.Digest, state: mic_state.State | None = None
) -> names.Version:
    """Return the version number for the document with this digest. A document that is already prepared keeps its
    revision number; any other document gets the next free number. `state` defaults to the committed state.
    """
    state = state or ctx.state
    if state.prepared is not None and state.prepared.record.digest == digest:
        return names.Version(state.version.generation, state.prepared.record.revision)
    return names.Version(state.version.generation, max(state.records) + 1)


def with_steps(
    ctx: context.RequestContext,
    record: Record,
    document: document_source.Prepared,
    difference: diff.Difference,
    *,
    waits_for_downloads: bool = True,
) -> Record:
    """Compute the steps that roll out one document, and return a copy of the rollout record that contains them.

    Raises `UsageError`, `ConflictError` or `RefusedError` if the requested stages cannot be used for the change.
    """
    version, policy = next_version(ctx, document.digest), record.policy
    rollout = new_rollout_id(ctx, version.revision)
    record = msgspec.structs.replace(
        record, id=record.id or rollout, rollout=rollout, previous=ctx.state.version, step=0, activated=False
    )
    record = replicas.with_keep_breaches(ctx, record, document.document, difference)
    last = rollout_record.Step(version, document.digest, cohorts.REST)
    needs_download = waits_for_downloads and _needs_download(difference)
    is_upgrade = record.migration is None and _is_upgrade(ctx, document.document)
    if policy.is_plain and not needs_download and not is_upgrade:
        return msgspec.structs.replace(record, steps=(last,))
    members = _mark_frozen_offline(ctx, policy, affected_servers(ctx, document.document, difference, policy))
    active, is_migration, obstacle = ctx.state.document, bool(record.migration), "it affects no server"
    if members:
        obstacle = _obstacle_to_stages(active, document.document, difference, is_migration=is_migration)
    is_strict = bool(policy.stages) and not policy.lenient and record.migration is None
    if obstacle and is_strict:
        message = f"the change cannot be rolled out in stages: {obstacle}"
        raise windows.not_gradual_error(ctx, document.document, message, "apply the change without --stages")
    layout = cohorts.StageLayout(() if obstacle else policy.stages, not is_strict, policy.by_site, policy.is_trial)
    staged = _without_adopted(ctx, document, members)
    if policy.is_trial:
        staged = trials.describe_candidates(ctx, policy, document.document, difference, staged)
    (*canaries, rest), requested = _divide_into_stages(ctx, layout, staged, version, is_upgrade=is_upgrade)
    is_gradual = not obstacle and bool(canaries or policy.window or (policy.stages and not policy.lenient))
    preconditions = _preconditions(policy, is_gradual, needs_download) if members else ()
    on_failure = OnFailure.REVERT if policy.auto_revert else OnFailure.STOP
    template = rollout_record.Step(version, document.digest, "", (), preconditions, policy.healthy_s, on_failure)
    steps = [_step_for_cohort(template, cohort) for cohort in (*canaries, rest)]
    if requested and policy.stages[-1] != cohorts.REST:
        approved = (Precondition.APPROVAL, *preconditions)
        steps[requested] = msgspec.structs.replace(steps[requested], preconditions=approved)
    steps = _with_times_of_trial(steps, staged, policy) if policy.is_trial else steps
    left_over = windows.servers_still_waiting(ctx) if policy.window else {}
    last = _as_last_step(record, steps.pop(), is_gradual=is_gradual, has_waiting_servers=bool(left_over))
    unlisted = sorted({*left_over, *(one.id for one in members)} - {one.id for one in staged})
    return msgspec.structs.replace(
        record,
        steps=(*steps, msgspec.structs.replace(last, servers=(*last.servers, *unlisted))),
        released_offline=(),
        switches_calls=bool(_servers_sharing_call(ctx, document.document, difference)),
        promoted=windows.promoted_servers(ctx) if policy.window else (),
        restarts=left_over | (replicas.restarts(ctx, document, difference) if is_gradual else {}),
    )


def _as_last_step(
    record: Record, step: rollout_record.Step, *, is_gradual: bool, has_waiting_servers: bool
) -> rollout_record.Step:
    """Leave out the stage time and the reaction to a failure, unless the last step needs them."""
    if record.policy.auto_revert or record.policy.is_trial:
        return step
    is_final = rollout_record.is_final_document_active(record, step.digest)
    if is_final or not is_gradual:
        step = msgspec.structs.replace(step, healthy_s=0.0)  # the servers only need to become ready
    if is_final and not (has_waiting_servers or Precondition.WINDOW in step.preconditions):
        step = msgspec.structs.replace(step, on_failure=OnFailure.REPORT)
    return step


def _with_times_of_trial(
    steps: Sequence[rollout_record.Step], members: Sequence[cohorts.AffectedServer], policy: rollout_record.Policy
) -> list[rollout_record.Step]:
    """Let the servers after the pilots only become ready, unless they run a program that no pilot has tried."""
    later_s = policy.healthy_s if cohorts.has_untried_program(members, steps[0].servers) else 0.0
    return [steps[0], *(msgspec.structs.replace(step, healthy_s=later_s) for step in steps[1:])]


async def with_other_pilots(ctx: context.RequestContext, record: Record, absent: Collection[names.ServerId]) -> Record:
    """Return the record of a trial that no longer waits for the `absent` pilots, and in which other servers take their
    place. If no other server is online, the trial continues with its next stage, which then has the full time.
    """
    scope = await scopes.of_revision(ctx, record.own_revision)
    document, policy = await ctx.document(record.version.revision), record.policy
    members = list[cohorts.AffectedServer]()
    if scope is not None and document is not None:
        members = _mark_frozen_offline(ctx, policy, affected_servers(ctx, document, scope.difference, policy))
        members = trials.describe_candidates(ctx, policy, document, scope.difference, members)
    first, *later = record.steps
    waiting = {server for step in later for server in step.servers}
    spare = [one for one in members if one.id in waiting]
    pilots = cohorts.choose_pilots(spare, record.first_version)
    later_s = policy.healthy_s if not pilots or cohorts.has_untried_program(spare, pilots) else 0.0
    steps = (
        msgspec.structs.replace(first, servers=(*first.servers, *pilots)),
        *(
            msgspec.structs.replace(one, servers=tuple(s for s in one.servers if s not in pilots), healthy_s=later_s)
            for one in later
        ),
    )
    record = msgspec.structs.replace(record, steps=steps, skipped=(*record.skipped, *absent))
    return record if pilots else rollout_record.advance_step(record)


def _preconditions(policy: rollout_record.Policy, is_gradual: bool, needs_download: bool) -> tuple[Precondition, ...]:
    return (
        *([Precondition.KEEP] if is_gradual else []),
        *([Precondition.WINDOW] if policy.window else []),
        *([Precondition.DOWNLOAD] if needs_download else []),
    )


def _is_upgrade(ctx: context.RequestContext, document: model.Document) -> bool:
    return release_labels.current(document) != release_labels.current(ctx.state.document)


def _divide_into_stages(
    ctx: context.RequestContext,
    layout: cohorts.StageLayout,
    members: list[cohorts.AffectedServer],
    version: names.Version,
    *,
    is_upgrade: bool,
) -> tuple[tuple[records.Cohort, ...], int]:
    """Return the servers of each stage, and how many stages the layout has put before `rest`."""
    if not is_upgrade:
        divided = cohorts.assign_to_stages(layout, members, version)
        return divided, len(divided) - 1
    facts = ctx.convergence.facts
    managed = [one for one in members if (ack := facts[one.id].ack) is None or ack.platform]
    return cohorts.assign_upgrade_stages(layout, managed, version, ctx.deps.server)


def _without_adopted(
    ctx: context.RequestContext, document: document_source.Prepared, members: list[cohorts.AffectedServer]
) -> list[cohorts.AffectedServer]:
    """Leave out the servers that keep a newer revision if the change adopts that revision. Only the activation reaches
    these servers, so an earlier stage would wait for them for ever.
    """
    if ctx.master.offers.offer_adopted_by_document(document.digest) is None:
        return members
    return [one for one in members if not ctx.convergence.keeps_newer_revision(one.id)]


def _mark_frozen_offline(
    ctx: context.RequestContext, policy: rollout_record.Policy, members: list[cohorts.AffectedServer]
) -> list[cohorts.AffectedServer]:
    """Treat the servers of a skipped frozen site as offline, because they cannot test the change."""
    frozen = freezes.frozen_sites(ctx) if policy.skip_frozen else ()
    return [msgspec.structs.replace(one, online=False) if one.site in frozen else one for one in members]


def _needs_download(difference: diff.Difference) -> bool:
    """Return whether the rollout must wait for artifact downloads before it activates the revision.

    The wait is needed if the change stops a worker process and starts a role with artifacts in another worker
    process. It is not needed for a role that stays in its worker process, because that role keeps running during
    the download.
    """
    relocated = [change for change in difference.roles if change.old != change.new]
    return any(change.old for change in relocated) and any(
        change.placed and artifact_references.from_params(change.placed.type, change.placed.params)
        for change in relocated
    )


def check_stages(
    ctx: context.RequestContext,
    policy: rollout_record.Policy,
    goal: document_source.Prepared,
    difference: diff.Difference,
) -> None:
    """Raise an error if the requested stages cannot be used for the migration as a whole.

    A single migration step may affect fewer servers, so some stages may be empty in that step. Such stages are
    dropped later, without an error.
    """
    if policy.stages and (members := affected_servers(ctx, goal.document, difference)):
        cohorts.assign_to_stages(
            cohorts.StageLayout(policy.stages, policy.lenient, policy.by_site), members, ctx.state.version
        )


def warnings(
    ctx: context.RequestContext,
    policy: rollout_record.Policy,
    document: model.Document,
    plan: transition.Plan,
) -> Iterator[transition.RuleWarning]:
    """Yield a warning if default stages cannot protect a change, if a new site has to wait for the stages, or if the
    stages, the windows or a failure can separate a caller from its callee.
    """
    for message in () if plan.refusals else windows.call_warnings(ctx, policy, document, plan.difference):
        yield transition.RuleWarning("rollout", message)
    for message in windows.fallback_warnings(ctx.state.expanded, policy, document, plan.difference):
        yield transition.RuleWarning("rollout", message)
    if not policy.stages or plan.refusals or not (members := affected_servers(ctx, document, plan.difference)):
        return
    if obstacle := _obstacle_to_stages(ctx.state.document, document, plan.difference, is_migration=False):
        if policy.lenient:
            yield transition.RuleWarning("stages", _stages_omitted_message(obstacle))
        return
    yield from (
        transition.RuleWarning("stages", message) for message in _unreachable_stage_warnings(ctx, policy, members)
    )
    if new := sorted(document.sites.keys() - ctx.state.document.sites.keys()):
        message = f"new sites start their roles in the last stage: {wording.listing(new)}"
        yield transition.RuleWarning("stages", f"{message}; to open them earlier, apply them before the rest")


def now_warnings(
    ctx: context.RequestContext,
    policy: rollout_record.Policy,
    ordinary: rollout_record.Policy,
    document: model.Document,
    plan: transition.Plan,
) -> Iterator[transition.RuleWarning]:
    """Yield a warning for each safeguard that `--now` drops. `ordinary` is the policy without that option."""
    difference, dropped = plan.difference, []
    obstacle = _obstacle_to_stages(ctx.state.document, document, difference, is_migration=bool(plan.refusals))
    if ordinary.stages and not (policy.stages or obstacle):
        dropped.append(f"the stages {','.join(ordinary.stages)}, so no server tests the change first")
    is_chosen = ordinary.stages or ordinary.window or ordinary.keep > 1  # the forecast shows the loss of the default
    if is_chosen and ordinary.keep and not policy.keep and any(one.interrupted_locations for one in difference.roles):
        dropped.append("`keep`, so all replicas restart together")
    if dropped and ordinary.window and not obstacle:
        command = f"tiercast rollout resume{ctx.track and f' --app {ctx.track}'} --now"
        dropped[-1] += f"; to skip only the window, omit --now and then run `{command}`"
    if servers := sorted(conditions.postponing_servers(ctx, difference)):
        dropped.append(f"the `restart_when` checks on {wording.listing(servers)}, so busy programs restart too")
    if _needs_download(difference):
        dropped.append("the wait for downloads, so a program may stop before its replacement can start")
    return (transition.RuleWarning("now", f"--now drops {text}") for text in dropped)


def migration_warnings(
    ctx: context.RequestContext, policy: rollout_record.Policy, way: Sequence[migration_steps.Step]
) -> Iterator[str]:
    """Yield a warning for each step of a migration that changes running programs without the protection of
    its stages.
    """
    before, lenient = ctx.state.document, msgspec.structs.replace(policy, lenient=True)
    for number, step in enumerate(way if policy.stages else (), 1):
        roles = () if step.plan is None else step.plan.difference.roles
        if step.plan and any(one.action in {diff.RoleAction.RESTART, diff.RoleAction.HOT} for one in roles):
            if obstacle := _obstacle_to_stages(before, step.document, step.plan.difference, is_migration=True):
                yield f"in step {number}, {_stages_omitted_message(obstacle)}"
            elif members := affected_servers(ctx, step.document, step.plan.difference):
                yield from (
                    f"in step {number}, {message}" for message in _unreachable_stage_warnings(ctx, lenient, members)
                )
        before = step.document


def _stages_omitted_message(obstacle: str) -> str:
    return f"the stages are omitted, because {obstacle}; to stage the rest of the change, apply that part separately"


def _unreachable_stage_warnings(
    ctx: context.RequestContext, policy: rollout_record.Policy, members: list[cohorts.AffectedServer]
) -> Iterator[str]:
    layout = cohorts.StageLayout(policy.stages, policy.lenient, policy.by_site)
    cause = "offline or frozen" if policy.skip_frozen else "offline"
    members = _mark_frozen_offline(ctx, policy, members)
    for stage, substitute in cohorts.unreachable_stages(layout, members, ctx.state.version):
        effect = f"{substitute} is the canary instead" if substitute else "they will not test the change first"
        yield f"the stage {stage} is omitted, because its servers are {cause}; {effect}"


def _step_for_cohort(template: rollout_record.Step, cohort: records.Cohort) -> rollout_record.Step:
    return msgspec.structs.replace(template, stage=cohort.text, servers=cohort.servers)


def _obstacle_to_stages(
    active: model.Document, document: model.Document, difference: diff.Difference, *, is_migration: bool
) -> str:
    """Return the reason why the change cannot be rolled out in stages, or an empty string if it can."""
    before, after = topology.site_by_server(active), topology.site_by_server(document)
    # The servers of a new site are in no stage. They start their roles when the revision becomes active.
    running_sites = {*before.values(), *(site for server, site in after.items() if server in before)}
    for change in difference.roles:
        role_type = "" if change.placed is None else change.placed.type
        if change.action is diff.RoleAction.MOVE:
            return f"{change.role} moves to another server, so it would run twice or not at all between two stages"
        if role_type == core_params.MIC:
            return f"{change.role} is a coordinator, and all coordinators must run the same revision"
        needs_admission = role_type == core_params.IC or (is_migration and role_type in model.CORE_TYPES)
        is_at_running_site = change.new is not None and change.new.site in running_sites
        if change.action is diff.RoleAction.START and needs_admission and is_at_running_site:
            return f"{change.role} is a new {role_type}, which cannot connect before the revision is active"
    if is_migration and any(after.get(server) != site for server, site in before.items()):
        return "a server is removed from its site or moves to another site"
    return ""


def affected_servers(
    ctx: context.RequestContext,
    document: model.Document,
    difference: diff.Difference,
    policy: rollout_record.Policy | None = None,
) -> list[cohorts.AffectedServer]:
    """Return the enrolled servers that the change affects, for assignment to stages.

    Unless the `policy` waits for the document's windows, the servers that must follow a waiting rotation count too.
    """
    changed, bound = conditions.changed_servers(difference), rotations.servers_sharing_secret(ctx, difference)
    if policy is not None and not policy.from_document:
        bound |= rotations.servers_pulled_into_rotation(ctx, changed, replaces_staged=bool(policy.stages))
    changed |= bound
    bound |= _servers_sharing_call(ctx, document, difference)
    convergence = ctx.convergence
    coordinators = {role.server for role in ctx.state.expanded.by_type.get(core_params.MIC, ())}
    active = _active_instance_servers(ctx, difference)
    return [
        cohorts.AffectedServer(
            server,
            entry.name,
            entry.site,
            online=bool(convergence.facts[server].links) and server not in convergence.in_maintenance,
            last=entry.name in coordinators,
            labels=rollout_settings.server_labels(
                document if entry.name in document.servers else ctx.state.document, entry.name, entry.site
            ),
            active=entry.name in active,
            is_bound=entry.name in bound,
        )
        for server, entry in convergence.targets.items()
        if entry.name in changed and not entry.leaving and membership.is_enrolled(server)
    ]


def _servers_sharing_call(
    ctx: context.RequestContext, document: model.Document, difference: diff.Difference
) -> set[names.ServerName]:
    """Return the servers that must switch to a new address or port together with another application at their site."""
    seconds = {one.name: one for one in ctx.state.expanded.seconds}
    pairs = [
        (caller.server, callee.server)
        for call in windows.changed_calls(ctx.state.expanded, document, difference)
        for caller, callee in itertools.product(*((role, seconds.get(role.name, role)) for role in call))
        if caller.site == callee.site and caller.server != callee.server
    ]
    changed = conditions.changed_servers(difference) if pairs else set()
    return {server for pair in pairs if changed.issuperset(pair) for server in pair if server}


def _active_instance_servers(ctx: context.RequestContext, difference: diff.Difference) -> set[names.ServerName]:
    """Return the servers that run the active instance of a standby group, if the change affects that instance."""
    changed = {change.role for change in difference.roles}
    instances = ctx.component(failover.FailoverState).instances
    return {server for (server, role), state in instances.items() if state == activity.ACTIVE and role in changed}
