"""Plans one release of a configuration change, and resolves its policy. The result has not been checked by `guards`
yet.
"""

from collections.abc import Iterator

import msgspec

from coordinator.keys.outbox import backlogs
from coordinator.releases.migration import merging
from coordinator.releases.revisions import (
    document_source,
    key_schema_warnings,
    known_versions,
    receiver_warnings,
    redundancy_warnings,
    renames,
    reverts,
    secret_pins,
    settings_warnings,
    site_value_warnings,
    undone,
)
from coordinator.releases.revisions import plan as planning
from coordinator.releases.rollout.actions import engine
from coordinator.releases.rollout.planning import guards, overwrites, policy_inputs, staged_renames, strategy
from coordinator.releases.rollout.rules import policy
from coordinator.releases.rollout.rules.policy import Kind
from coordinator.releases.rollout.tracks import overtaking, pins, precedence, request, routing
from coordinator.request import context, rollout_history
from coordinator.state import migrations, rollout_record
from tiercast.api import base
from tiercast.common import wording
from tiercast_core.document import references
from tiercast_core.document.changes import transition


class _Course(msgspec.Struct, frozen=True):
    """How a change relates to the rollout in progress. `request.Proposal` describes the fields."""

    document: document_source.Prepared
    staged: document_source.Prepared | None = None
    merged: migrations.Documents | None = None
    passes: bool = False
    is_pin_or_rotation: bool = False
    replaces: bool = False


async def propose(
    ctx: context.RequestContext,
    caller: context.Caller,
    change: request.ChangeRequest,
    requested: document_source.Prepared,
) -> request.Proposal:
    """Plan the change to the document `requested`, concurrently with the rollout in progress."""
    # This is not a resolver: it applies to rollbacks too, and a rotation must not be committed after it.
    requested = change.adopted or await secret_pins.pin_secrets(ctx, requested, change.rotations, caller.name)
    record, restored = ctx.state.latest_rollout.in_progress, _restored_revision(ctx, change)
    if change.options.urgent and not (change.adopted or (record and record.migration)):
        requested = await planning.run_in_thread_if_large(requested, overtaking.with_former_site_names, ctx, requested)
    course = await _choose_course(ctx, caller, change, requested)
    document, merged = course.document, course.merged
    change_plan = await planning.plan(ctx, document, caller.entry, restored=restored, is_repair=change.repairs_now)
    rule_warnings = frozenset(change_plan.warnings)
    stopped_renames = await _stopped_renames(ctx, course, change_plan)
    change_plan, overwritten = await _add_overwrite_warnings(ctx, caller, change, course, change_plan)
    change_plan = await _add_context_warnings(ctx, change, course, change_plan, stopped_renames)
    change_plan = await _add_key_warnings(ctx, caller, change.kind, document, change_plan)
    passes = course.passes or overtaking.overtakes_applications(ctx, change, document, change_plan.difference)
    migration_plan = None
    if change_plan.refusals and merged is None and not passes and not change.prepare_only:
        migration_plan = await engine.plan_migration(ctx, document.document, change.stranded, caller)
    if merged is not None and change_plan.absent:
        change_plan = await _with_outcomes_of_migration(ctx, change, course, change_plan)
    change_plan, migration_plan = renames.add_to_plan(requested.inferred, change_plan, migration_plan)
    facts = msgspec.structs.replace(
        await policy_inputs.situation_for_change(ctx, change, requested.document, change_plan),
        passes_rollout=passes,
        is_pin_or_rotation=course.is_pin_or_rotation,
        replaces_release=course.replaces,
        leaves_halted_release=caller.team is None and bool(_remaining_halted_releases(ctx, change)),
        joins_migration=merged is not None,
        is_irreversible=migration_plan is not None and any(step.final or step.action for step in migration_plan.steps),
        is_of_team=caller.team is not None,
        overruled_teams=await policy_inputs.overruled_teams(ctx, change, document, change_plan.difference),
    )
    resolved, change_plan = await _resolve_policy(ctx, change, (requested, document), change_plan, facts)
    return request.Proposal(
        request=change,
        caller=caller,
        requested=requested,
        document=document,
        running=record,
        policy=resolved,
        plan=change_plan,
        way=migration_plan,
        merged=merged,
        passes=passes,
        staged=course.staged,
        amendment=await precedence.describe_amendment(ctx, document, course.staged),
        is_pin_or_rotation=course.is_pin_or_rotation,
        replaces=course.replaces,
        hurried=await pins.servers_waiting_for_pin(ctx, change),
        request_warnings=tuple(one for one in change_plan.warnings if one not in rule_warnings),
        overlaps_staged=await overtaking.rollback_overlaps_staged(ctx, change, requested),
        stopped_renames=stopped_renames,
        overwritten=overwritten,
    )


async def _with_outcomes_of_migration(
    ctx: context.RequestContext, change: request.ChangeRequest, course: _Course, change_plan: transition.Plan
) -> transition.Plan:
    """Return the plan of a change that joins a migration, with the fate of the offline servers after the last step."""
    migration = ctx.state.latest_rollout.migration
    assert migration is not None
    assert course.merged is not None
    stranded = tuple(sorted({*migration.stranded, *change.stranded}))
    if not stranded:  # the migration waits for every server
        return change_plan
    rest = await engine.plan_migration(ctx, course.merged.ends(migration)[1], stranded, start=course.document.document)
    later = {one.name: one for step in rest.steps if step.plan for one in step.plan.absent}
    return msgspec.structs.replace(change_plan, absent=tuple(later.get(one.name, one) for one in change_plan.absent))


def _restored_revision(ctx: context.RequestContext, change: request.ChangeRequest) -> int:
    """Return the formerly active revision to which a rollback returns, or 0."""
    restored = change.source.revision if change.is_rollback else 0
    return 0 if restored and rollout_history.was_never_active(ctx, restored) else restored


async def _stopped_renames(
    ctx: context.RequestContext, course: _Course, change_plan: transition.Plan
) -> tuple[str, ...]:
    if change_plan.verdict == "unchanged" or not references.may_be_in_body(course.document.body):
        return ()
    return await staged_renames.conflicts(ctx, course.document.document, replaces=course.replaces)


async def _choose_course(
    ctx: context.RequestContext,
    caller: context.Caller,
    change: request.ChangeRequest,
    requested: document_source.Prepared,
) -> _Course:
    """Decide whether a change passes, joins or replaces the rollout in progress. If it does none of these, the guards
    reject it.
    """
    if change.withdraws_release:
        return _Course(requested, replaces=True)
    if overtaking.bypasses_running_rollout(ctx.state.latest_rollout.in_progress, change):
        if await precedence.hurries_staged_release(ctx, change, requested):
            return _Course(requested, replaces=True)
        try:
            course = await _merge_with_running(ctx, change, requested, passes=True)
        except request.InProgressError:
            if await precedence.replaces_release(ctx, change, requested):
                return _Course(requested, replaces=True)
            raise
        is_pin = await precedence.is_urgent_pin(ctx, change, course.document)
        return msgspec.structs.replace(course, is_pin_or_rotation=is_pin)
    if documents := await precedence.split_if_pin_or_rotation(ctx, change, requested):
        return _Course(*documents, passes=True, is_pin_or_rotation=True)
    if documents := await overtaking.split_if_only_additive(ctx, caller, change, requested):
        return _Course(*documents, passes=True)
    if await precedence.replaces_release(ctx, change, requested):
        return _Course(requested, replaces=True)
    if ctx.state.latest_rollout.in_progress is None and await precedence.rotation_passes_applications(ctx, change):
        return _Course(requested, passes=True, is_pin_or_rotation=True)
    return await _merge_with_running(ctx, change, requested, passes=False)


async def _resolve_policy(
    ctx: context.RequestContext,
    change: request.ChangeRequest,
    documents: tuple[document_source.Prepared, document_source.Prepared],
    change_plan: transition.Plan,
    facts: policy.Situation,
) -> tuple[rollout_record.Policy, transition.Plan]:
    """Return the policy of a change, and its plan with the warnings about that policy. `documents` holds the requested
    document and the one to activate.
    """
    requested, document = documents
    trial = await policy_inputs.trial_for_change(ctx, change, requested, change_plan)
    facts = msgspec.structs.replace(facts, trial=trial)
    kind = Kind.SOURCE if requested.has_new_source and not change.prepare_only else change.kind
    settings, contradictions = policy_inputs.settings_of_change(ctx, change, requested.document, change_plan.difference)
    resolved = policy.resolve(kind, change.options, settings, facts)
    policy_inputs.check_contradictions(kind, resolved, contradictions)
    ordinary = policy.resolve(kind, msgspec.structs.replace(change.options, at_once=False), settings, facts)
    is_hurried = change.options.at_once and kind not in policy.UNDOS and facts.affects_service
    warnings = (
        *change_plan.warnings,
        *routing.joint_warnings(ctx, change, change_plan, is_staged=bool(resolved.stages)),
        *(key_schema_warnings.for_stages(ctx.state.document, document.document) if resolved.stages else ()),
        *strategy.warnings(ctx, resolved, document.document, change_plan),
        *(strategy.now_warnings(ctx, resolved, ordinary, document.document, change_plan) if is_hurried else ()),
        *(
            transition.RuleWarning("rollout", message)
            for message in policy.unused_setting_warnings(kind, resolved, facts)
        ),
    )
    return resolved, msgspec.structs.replace(change_plan, warnings=warnings)


async def _add_key_warnings(
    ctx: context.RequestContext,
    caller: context.Caller,
    kind: Kind,
    prepared: document_source.Prepared,
    plan: transition.Plan,
) -> transition.Plan:
    """Add the warnings that depend on the stored keys."""
    if kind in {Kind.APPLY, Kind.PREPARE}:  # an undo is never held up
        await site_value_warnings.check_renames(ctx, prepared.document)
    warnings = (
        *await key_schema_warnings.for_document(ctx, caller, prepared.document),
        *await settings_warnings.for_document(ctx, caller, prepared.document),
    )
    return msgspec.structs.replace(plan, warnings=(*plan.warnings, *warnings)) if warnings else plan


async def _add_overwrite_warnings(
    ctx: context.RequestContext,
    caller: context.Caller,
    change: request.ChangeRequest,
    course: _Course,
    plan: transition.Plan,
) -> tuple[transition.Plan, tuple[base.Overwrite, ...]]:
    """Add the warnings about the earlier work that a change undoes or replaces, and return that of other accounts."""
    document = course.document
    ended = await overwrites.ended_trial(ctx, caller, document) if course.replaces else ()
    is_changed, named = plan.verdict != "unchanged", change.source.revision
    if not (is_changed or (document.has_new_source and not change.prepare_only)):
        return plan, ended
    goes_back = change.is_rollback or (named and not rollout_history.was_never_active(ctx, named))
    changes = {} if goes_back else (await undone.find(ctx, document, plan.difference)).sentences
    found = overwrites.find(ctx, caller, change, changes)
    warnings = (
        *(transition.RuleWarning(undone.RULE, one) for one in changes.values()),
        *overwrites.prepared_warnings(found),
    )
    return msgspec.structs.replace(plan, warnings=(*plan.warnings, *warnings)), (*found, *ended)


async def _add_context_warnings(
    ctx: context.RequestContext,
    change: request.ChangeRequest,
    course: _Course,
    change_plan: transition.Plan,
    stopped_renames: tuple[str, ...],
) -> transition.Plan:
    """Add the warnings that depend on the history and on the servers' state."""
    if change.adopted is not None:
        change_plan = transition.plan_adoption(change_plan)
    document, warnings = course.document, change_plan.warnings
    record = ctx.state.latest_rollout.in_progress
    if course.replaces and record is not None and not change.withdraws_release:
        warnings += (transition.RuleWarning("replace", f"this change replaces {guards.describe(record)}"),)
    warnings += tuple(_joint_replacement_warnings(ctx, change, change_plan))
    if change.is_rollback and change.application and course.passes and record and not record.activated:
        advice = guards.scope_hint_to_release("to withdraw it, run `tiercast rollout abort`", record)
        warnings += (transition.RuleWarning("rollout", f"{guards.describe(record)} continues; {advice}"),)
    if secrets := await precedence.withdrawn_rotations(ctx, change):
        message = (
            f"this change ends the staged rotation of {wording.listing(secrets)}, so the old values stay in force; "
            "repeat the rotation afterwards"
        )
        warnings += (transition.RuleWarning("replace", message),)
    if change_plan.verdict != "unchanged" and not (change.is_rollback or change.source.revision):
        warnings += tuple(await receiver_warnings.for_document(ctx, document.document))
    warnings += tuple(transition.RuleWarning(renames.RULE, staged_renames.warning(one)) for one in stopped_renames)
    if not (change.is_rollback or change.application):
        warnings += tuple(await redundancy_warnings.for_document(document))
    if change_plan.verdict != "unchanged":
        warnings += tuple(await reverts.repeated_failure_warnings(ctx, document))
    warnings += (
        *await known_versions.source_warnings(ctx, document.texts),
        *backlogs.removal_warnings(ctx, document.document),
    )
    return msgspec.structs.replace(change_plan, warnings=warnings)


def _remaining_halted_releases(
    ctx: context.RequestContext, change: request.ChangeRequest
) -> list[rollout_record.Record]:
    """Return the active joint releases that stay paused or stopped although a change has `--replace`."""
    result = []
    for record in ctx.root.state.latest_rollout.unfinished if change.options.replace else ():
        if ctx.track:
            stays = ctx.track in (record.applications or (ctx.track,))
        else:
            stays = record.has_other_applications(change.applications) and not record.is_system_wide
        if stays and record.activated and record.is_halted and not record.is_replaced:
            result.append(record)
    return result


def _joint_replacement_warnings(
    ctx: context.RequestContext, change: request.ChangeRequest, change_plan: transition.Plan
) -> Iterator[transition.RuleWarning]:
    """Say what `--replace` does to the joint releases that include applications which the change leaves alone."""
    joint = ctx.root.state.latest_rollout
    if change.spares_joint_release and joint.staged is not None:
        result = "passes it as an urgent change" if change.options.urgent else "cannot replace it"
        yield transition.RuleWarning(
            "replace",
            f"{guards.describe(joint.staged)} is a joint release, so it continues for all of its applications, and "
            f"this change {result}",
        )
    if not change.options.replace:
        return
    is_concerned = change.application or change_plan.verdict != "unchanged"
    for record in _remaining_halted_releases(ctx, change) if is_concerned else ():
        action = "retry" if record.state is rollout_record.State.STOPPED else "resume"
        yield transition.RuleWarning(
            "replace",
            f"{guards.describe(record)} is a joint release, so it stays {record.state} and holds its servers "
            f"back; to continue it, run `tiercast rollout {action} --revision {record.first_version.revision}`",
        )
    own = {change.application} if change.application else set(change.applications)
    if not ctx.track and (staged := joint.staged) is not None and staged.has_other_applications(own):
        yield transition.RuleWarning(
            "replace",
            f"this change ends {guards.describe(staged)}, which is a joint release, so its part for "
            f"{wording.listing(sorted(set(staged.applications) - own))} is withdrawn too",
        )


async def _merge_with_running(
    ctx: context.RequestContext,
    change: request.ChangeRequest,
    requested: document_source.Prepared,
    *,
    passes: bool,
) -> _Course:
    """Merge a change with the rollout in progress, if that rollout continues."""
    record = ctx.state.latest_rollout.in_progress
    try:
        if record is not None and _may_merge(record, change, requested):
            merged, document = await merging.merge_change(ctx, requested)
            return _Course(document, merged=merged, passes=passes)
        if record is not None and passes and not record.activated and not requested.has_new_source:
            document, staged = await overtaking.separate_from_rollout(
                ctx, record, requested, (*change.rotations, *requested.generated)
            )
            return _Course(document, staged, passes=True)
    except merging.OverlapError as overlap:
        assert record is not None
        raise guards.rollout_conflict_error(record, f", and {overlap.message}", ctx) from None
    return _Course(requested, passes=passes)


def _may_merge(
    record: rollout_record.Record, change: request.ChangeRequest, requested: document_source.Prepared
) -> bool:
    """Return whether a change may be merged into the migration in progress.

    A change with `--prepare` or `--replace` is never merged. A change that resubmits the migration's final document
    can be merged during any step. Any other change must arrive between two steps, and must not ask for stages, a
    maintenance window or a confirmation.
    """
    if record.migration is None or change.prepare_only or change.options.replace:
        return False
    is_between_steps = record.current is None and not record.awaits_confirmation
    return rollout_record.is_final_document_active(record, requested.digest) or (
        is_between_steps and not change.options.is_given
    )
