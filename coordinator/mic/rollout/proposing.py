"""Plans one release of a configuration change, and resolves its policy. The result has not been checked by `guards` yet."""

import msgspec

from coordinator.config.changes import transition
from coordinator.mic.config import (
    document_source,
    known_versions,
    receiver_warnings,
    renames,
    reverts,
    secret_pins,
    undone,
)
from coordinator.mic.config import plan as planning
from coordinator.mic.migration import merging
from coordinator.mic.outbox import backlogs
from coordinator.mic.request import context
from coordinator.mic.request import rollout as history
from coordinator.mic.rollout.actions import engine
from coordinator.mic.rollout.planning import guards, policy_inputs, strategy
from coordinator.mic.rollout.rules import policy
from coordinator.mic.rollout.rules.policy import Kind
from coordinator.mic.rollout.tracks import overtaking, request, routing
from coordinator.mic.state import migrations, rollout_record


async def propose(
    ctx: context.RequestContext,
    caller: context.Caller,
    change: request.ChangeRequest,
    requested: document_source.Prepared,
) -> request.Proposal:
    """Plan the change to the document `requested`, concurrently with the rollout in progress."""
    # This is not a resolver: it applies to rollbacks too, and a rotation must not be committed after it.
    requested = change.adopted or await secret_pins.pin_secrets(ctx, requested, change.rotations, caller.name)
    record = ctx.state.latest_rollout.in_progress
    if change.options.urgent and not (change.adopted or (record and record.migration)):
        requested = await planning.run_in_thread_if_large(
            requested, overtaking.with_former_site_names, ctx, requested
        )
    passes, restored = (
        overtaking.bypasses_running_rollout(record, change),
        change.source.revision if change.is_rollback else 0,
    )
    if not passes and (addition := await overtaking.split_if_only_additive(ctx, caller, change, requested)):
        (document, staged), merged, passes = addition, None, True
    else:
        document, merged, staged = await _merge_with_running(ctx, change, requested, passes=passes)
    is_known = restored and not history.was_never_active(ctx, restored)
    change_plan = await planning.plan(ctx, document, caller.entry, restored=restored if is_known else 0)
    change_plan = await _add_context_warnings(ctx, change, document, change_plan)
    passes = passes or overtaking.overtakes_applications(ctx, change, document, change_plan.difference)
    migration_plan = None
    if change_plan.refusals and merged is None and not passes and not change.prepare_only:
        migration_plan = await engine.plan_migration(ctx, document.document, change.stranded, caller)
    change_plan, migration_plan = renames.add_to_plan(requested.inferred, change_plan, migration_plan)
    facts = msgspec.structs.replace(
        await policy_inputs.situation_for_change(ctx, change, requested.document, change_plan),
        passes_rollout=passes,
        joins_migration=merged is not None,
        is_irreversible=migration_plan is not None
        and any(step.final or step.action for step in migration_plan.steps),
        is_mode_0_2=bool(ctx.mode(caller)),
    )
    resolved, change_plan = _resolve_policy(ctx, change, (requested, document), change_plan, facts)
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
        staged=staged,
        amends_staged=change_plan.verdict == "unchanged" and await overtaking.amends_release(ctx, staged),
    )


def _resolve_policy(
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
    kind = Kind.SOURCE if requested.has_new_source and not change.prepare_only else change.kind
    settings, contradictions = policy_inputs.settings_of_change(
        ctx, change, requested.document, change_plan.difference
    )
    facts = msgspec.structs.replace(
        facts, implies_keep=facts.implies_keep or settings is not requested.document
    )
    resolved = policy.resolve(kind, change.options, settings, facts)
    policy_inputs.check_contradictions(kind, resolved, contradictions)
    warnings = (
        *change_plan.warnings,
        *known_versions.rollout_warnings(ctx, resolved, change_plan.difference),
        *strategy.warnings(ctx, resolved, document.document, change_plan),
        *(
            transition.RuleWarning("rollout", message)
            for message in policy.unused_setting_warnings(kind, resolved, facts)
        ),
    )
    return resolved, msgspec.structs.replace(change_plan, warnings=warnings)


async def _add_context_warnings(
    ctx: context.RequestContext,
    change: request.ChangeRequest,
    document: document_source.Prepared,
    change_plan: transition.Plan,
) -> transition.Plan:
    """Add the warnings that depend on the history and on the servers' state."""
    if change.adopted is not None:
        change_plan = transition.plan_adoption(change_plan)
    warnings = change_plan.warnings
    if change_plan.verdict != "unchanged" and not (change.is_rollback or change.source.revision):
        warnings += (
            *await undone.warnings(ctx, document, change_plan.difference),
            *await receiver_warnings.for_document(ctx, document.document),
        )
    if change_plan.verdict != "unchanged":
        warnings += tuple(await reverts.repeated_failure_warnings(ctx, document))
    warnings += (
        *backlogs.removal_warnings(ctx, document.document),
        *routing.joint_warnings(ctx, change, change_plan),
    )
    return msgspec.structs.replace(change_plan, warnings=warnings)


async def _merge_with_running(
    ctx: context.RequestContext,
    change: request.ChangeRequest,
    requested: document_source.Prepared,
    *,
    passes: bool,
) -> tuple[document_source.Prepared, migrations.Documents | None, document_source.Prepared | None]:
    """Merge a change with the rollout in progress, if that rollout continues. Return the document to activate, the
    documents of a migration, and the document of a staged rollout.
    """
    record = ctx.state.latest_rollout.in_progress
    try:
        if record is not None and _may_merge(record, change, requested):
            merged, document = await merging.merge_change(ctx, requested)
            return document, merged, None
        if record is not None and passes and not record.activated and not requested.has_new_source:
            document, staged = await overtaking.separate_from_rollout(
                ctx, record, requested, (*change.rotations, *requested.generated)
            )
            return document, None, staged
    except merging.OverlapError as overlap:
        assert record is not None
        raise guards.rollout_conflict_error(record, f", and {overlap.message}") from None
    return requested, None, None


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
