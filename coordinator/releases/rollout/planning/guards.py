"""The checks that every change must pass, in the order in which they run.

A guard raises a `TiercastError` to reject the change. An apply, a rollback, a preparation and their dry runs all run
the same list. To add a check, write a function and add it to `GUARDS`.
"""

import contextlib
import re
from collections.abc import Callable, Iterator

import msgspec

from coordinator.keys.outbox import backlogs
from coordinator.releases.artifacts import pinning
from coordinator.releases.holds import freezes
from coordinator.releases.revisions import renames
from coordinator.releases.rollout.planning import conditions, shared_windows, windows
from coordinator.releases.rollout.tracks import composition, request, routing
from coordinator.request import context, tracks
from coordinator.restarts import pending
from coordinator.state import rollout_record
from tiercast import errors
from tiercast.common import wording
from tiercast_core.document import expansion, model, published_keys
from tiercast_core.document.changes import application_changes, diff, removal_guard, transition
from tiercast_core.document.migration import rendering
from tiercast_core.support import dns_names

PLAN_AGAIN = "run `tiercast plan` again, and apply the new plan"
_ACTIONS, _IS_UNLIMITED = "pause|resume|retry|skip|abort", r"(?![^`]*--(?:app|revision))(?=`| --)"
_STEERING = re.compile(rf"(`tiercast rollout (?:{_ACTIONS})){_IS_UNLIMITED}")
_ABOUT_ROLLOUTS = re.compile(rf"(`tiercast (?:rollback|rollout(?: (?:{_ACTIONS}))?)){_IS_UNLIMITED}")
_WINDOW_CHECKS = (windows.check_can_wait, windows.check_system_wide)
_NEXT_COMMAND = {
    rollout_record.State.RUNNING: "wait for the rollout to end (see `tiercast rollout`)",
    rollout_record.State.PAUSED: "continue the rollout with `tiercast rollout resume`",
    rollout_record.State.STOPPED: "correct the failed roles in the document, continue with `tiercast rollout retry`",
}


class Guard(msgspec.Struct, frozen=True):
    """A check that can reject a change before it is committed."""

    check: Callable[[context.RequestContext, request.Proposal], None]
    in_plan: str | None = None
    """How `tiercast plan` reports a rejection by this guard. If the field is a rule name, the plan shows a warning
    with that name. If it is None, the plan fails. If it is empty, nothing is added, because the plan's text already
    shows the cause.
    """
    even_if_unchanged: bool = False
    is_confirmable: bool = False
    """Whether the change passes once the user has confirmed the plan's removals or its migration."""


class Rejections(msgspec.Struct, frozen=True):
    """What a plan says about the guards that would reject its change."""

    warnings: tuple[transition.RuleWarning, ...]
    obstacles: tuple[str, ...]
    """The rejections that remain if the user confirms the plan."""


def run_all(ctx: context.RequestContext, proposal: request.Proposal) -> None:
    """Run the checks that every change must pass (`GUARDS`), and raise the error of the first check that rejects
    the change.
    """
    for guard in _applicable(proposal):
        _run(guard, ctx, proposal)


def _run(guard: Guard, ctx: context.RequestContext, proposal: request.Proposal) -> None:
    try:
        guard.check(ctx, proposal)
    except errors.TiercastError as error:
        change, is_about_timing = proposal.request, guard.in_plan == "waits" or guard.check in _WINDOW_CHECKS
        if change.is_repair and not change.repairs_now and is_about_timing:
            error.hint = "to change only the coordinators now, while the release continues, add `--urgent`"
        raise


def run_for_plan(ctx: context.RequestContext, proposal: request.Proposal) -> Rejections:
    """Run the checks of an apply for a plan. Some checks raise their error even for a plan (see `Guard.in_plan`)."""
    found: list[tuple[Guard, str]] = []
    for guard in _applicable(proposal):
        try:
            _run(guard, ctx, proposal)
        except errors.TiercastError as error:
            if guard.in_plan is None:
                raise
            if isinstance(error, request.RuleViolationError) and not proposal.migration_steps:
                break  # the remaining checks would judge a migration that is impossible, and hide the cause
            found.append((guard, f"{error.message}; {error.hint}"))
    return Rejections(
        tuple(transition.RuleWarning(guard.in_plan, text) for guard, text in found if guard.in_plan),
        tuple(text for guard, text in found if not guard.is_confirmable),
    )


def _applicable(proposal: request.Proposal) -> list[Guard]:
    starts_nothing = proposal.is_unchanged or proposal.repeats_staged_rollout
    return [guard for guard in GUARDS if guard.even_if_unchanged or not starts_nothing]


def _check_expected_base(ctx: context.RequestContext, proposal: request.Proposal) -> None:
    check_base(ctx, proposal.request, proposal.requested.digest)


def check_base(ctx: context.RequestContext, expected: request.ChangeRequest, digest: str) -> None:
    """Raise `ConflictError` unless the active revision and the new document's `digest` are those of the
    request's plan.
    """
    active = ctx.state.version
    is_other_generation = expected.if_generation not in {0, active.generation}
    if is_other_generation or expected.if_revision not in {0, active.revision}:
        generation = f" of generation {expected.if_generation}" if expected.if_generation else ""
        raise errors.ConflictError(
            f"the active revision is {active}, but the change expects revision {expected.if_revision}{generation}",
            hint=PLAN_AGAIN,
        )
    for subject, planned, actual in (
        ("document", expected.if_digest, digest),
        ("active document", expected.if_base_digest, ctx.state.content.digest),
    ):
        if planned not in {"", actual}:
            raise errors.ConflictError(
                f"the {subject} has changed since the plan was made: its digest is {actual[:12]}, but the plan "
                f"expects {planned[:12]}",
                hint=PLAN_AGAIN,
            )


def _check_strand_names(ctx: context.RequestContext, proposal: request.Proposal) -> None:
    """Check the names in `--strand`. A migration can also wait for a server that only an older or the new document
    lists.
    """
    members = {signed.content.name for signed in ctx.state.content.admissions.values()} if proposal.stranded else ()
    for name in proposal.stranded:
        if not any(
            name in known for known in (members, ctx.state.document.servers, proposal.requested.document.servers)
        ):
            raise errors.UsageError(
                f"there is no server {name[:64]!r}", hint="run `tiercast servers` to list the servers"
            )


def _check_artifacts_exist(ctx: context.RequestContext, proposal: request.Proposal) -> None:
    if proposal.request.adopted is None:
        pinning.require_artifacts_stored(ctx, proposal.requested)


def _check_no_rollout_running(ctx: context.RequestContext, proposal: request.Proposal) -> None:
    record = proposal.running
    if record is None or proposal.ends_rollout:
        return
    if proposal.passes:
        if proposal.plan.refusals:
            cause = request.RuleViolationError(proposal.plan.refusals)
            raise rollout_conflict_error(
                record, f", and this change cannot pass it in one step: {cause.message}", ctx
            ) from cause
        if record.activated or proposal.staged is not None:
            return
    if record.is_replaceable and not proposal.request.prepare_only:
        return
    if proposal.merged is not None:
        if proposal.plan.refusals:
            cause = request.RuleViolationError(proposal.plan.refusals)
            raise rollout_conflict_error(
                record, f", and this change would need a separate migration: {cause.message}"
            ) from cause
        if proposal.policy.window or proposal.request.options.auto_revert:
            raise rollout_conflict_error(record, ", so this change cannot use a maintenance window or auto-revert")
    elif not (proposal.request.is_rollback and record.activated and record.migration is None):
        error = rollout_conflict_error(record, ctx=ctx)
        raise error if proposal.overlaps_staged else _with_overtake_hint(error, record, proposal)


def _check_withdrawal_is_intended(ctx: context.RequestContext, proposal: request.Proposal) -> None:
    """Reject a rollback that would withdraw a staged release, if it asks for a schedule, or if it lacks `--replace`
    although the release is not that of a single application.
    """
    options, record = proposal.request.options, proposal.running
    if record is None or not proposal.request.withdraws_release or options.replace:
        return
    if options.is_given:
        raise rollout_conflict_error(record, ", and a rollback can withdraw it only immediately")
    if ctx.track == tracks.JOINT and proposal.request.application:
        error = rollout_conflict_error(record, ", and it is the release that a rollback would undo")
        error.hint = scope_hint_to_release(
            "to undo it, run `tiercast rollout abort` or add `--replace`; "
            "to undo the active release and let the staged one continue, add `--urgent`",
            record,
        )
        raise error


def _check_no_app_rollout_running(ctx: context.RequestContext, proposal: request.Proposal) -> None:
    """Reject a joint change that cannot pass or follow the rollout of one of its applications."""
    change, documents = proposal.request, (ctx.state.document, proposal.document.document)
    for name, record in () if change.options.replace else routing.concurrent_rollouts(ctx, change.applications).items():
        if not record.activated:
            is_rewritten = name in change.sections - {composition.SHARED} or not (change.sections or change.rotations)
            is_allowed = proposal.passes and not is_rewritten and composition.all_have_sources(proposal.document)
        elif not change.applications:
            is_allowed = record.is_replaceable or change.is_rollback
        else:
            own = application_changes.restrict_difference(proposal.plan.difference, (name,), *documents)
            only_adds = all(one.action is diff.RoleAction.START for one in own.roles)
            passes = only_adds or change.options.urgent or proposal.is_pin_or_rotation
            is_allowed = record.is_replaceable or passes or change.is_rollback
        if not is_allowed:
            error = rollout_conflict_error(record, ", and this change needs a joint release with that application", ctx)
            raise (
                _with_overtake_hint(error, record, proposal) if change.applications and not change.rotations else error
            )


def _check_template_reassignment(ctx: context.RequestContext, proposal: request.Proposal) -> None:
    """Reject the move of a template to another application while the two may run different revisions on a server. The
    role would jump from one revision to the other, regardless of windows and stages.
    """
    known, active = tracks.application_names(ctx.root.state), ctx.state.expanded
    for template, sides in application_changes.reassigned_templates(
        active.document, proposal.document.document
    ).items():
        roles = (active.roles[name] for name, role in active.document.roles.items() if role.like == template)
        servers = {role.server for role in roles} if known else set()
        for own in (tracks.context_for_track(ctx, name) for name in sides if name in known):
            targets, staged = own.convergence.targets, own.state.latest_rollout.staged
            owing = (*pending.restarts_by_server(own), *(() if staged is None else staged.servers))
            if sites := sorted({targets[one].site for one in owing if one in targets and targets[one].name in servers}):
                raise errors.RefusedError(
                    f"the template {template} cannot move from the application {sides[0]} to {sides[1]}, because "
                    f"{wording.listing(sites)} must still start a release of {own.track}",
                    hint=f"wait until `tiercast rollout --app {own.track}` shows no unfinished release, or "
                    f"start that release with {start_command(own)}",
                )


def _with_overtake_hint(
    error: errors.ConflictError, record: rollout_record.Record, proposal: request.Proposal
) -> errors.ConflictError:
    change, is_foreign = proposal.request, proposal.caller.team is not None and record.changes_shared_part
    can_be_urgent = not (change.options.urgent or change.prepare_only or change.adopted or is_foreign)
    if can_be_urgent and not (record.migration or record.awaits_confirmation or proposal.plan.refusals):
        error.hint += "; to let a small change pass the rollout, add `--urgent`"
    return error


def rollout_conflict_error(
    record: rollout_record.Record, detail: str = "", ctx: context.RequestContext | None = None
) -> errors.ConflictError:
    """Return the error for a change that conflicts with a rollout in progress. The error names the rollout, and its
    hint lists the commands that end the rollout. With `ctx`, the hint also says when the rollout should end.
    """
    next_command = _NEXT_COMMAND[record.state]
    if ctx is not None and record.state is rollout_record.State.RUNNING and not record.is_system_wide:
        next_command = _describe_wait(ctx, record)
    if record.awaits_confirmation and record.current is None:
        next_command = "confirm the change with `tiercast rollout confirm`"
        detail = detail or " and needs a confirmation"
    undo = "" if record.migration and record.migration.back else ", undo it with `tiercast rollout abort`"
    hint = f"{next_command}{undo}, or override it with `--replace`"
    if len(record.applications) > 1 and not (record.activated or record.is_system_wide):
        hint += " and the whole document, because it is a joint release"
    if record.applications:
        is_of_team = len(record.applications) == 1 and not record.changes_shared_part
        hint += f"; only an administrator{f' or the team of {record.applications[0]}' * is_of_team} may control it"
    return request.InProgressError(
        f"{describe(record)} is {'in progress' if record.state == 'running' else record.state}{detail}",
        hint=scope_hint_to_release(hint, record),
    )


def _describe_wait(ctx: context.RequestContext, record: rollout_record.Record) -> str:
    """Say when a running rollout ends if its programs start promptly, and how to end its wait for windows."""
    own = tracks.context_for_track(ctx, record.applications[0] if len(record.applications) == 1 else tracks.JOINT)
    view, end, advice = own.convergence, ctx.clock.wall(), ""
    for step in record.steps[record.step :]:
        acks = ((view.targets[one].site, view.facts[one].ack) for one in step.servers if one in view.targets)
        sites = {site for site, ack in acks if ack and not record.is_contained_in(ack.version)}
        awaited = {site: conditions.window_of(own, record.policy, own.state.document, site) for site in sites}
        if not record.ignores_window and (opening := windows.last_opening(own, awaited.items(), end)) > end:
            end, advice = opening, ", end its wait for the windows with `tiercast rollout resume --now`"
        end += step.healthy_s
    return f"wait for the rollout to end at about {wording.format_time(end)} (see `tiercast rollout`){advice}"


def start_command(ctx: context.RequestContext) -> str:
    """Return the command that starts the changes for whose windows the application of a track waits."""
    command = "`tiercast rollout resume --now`"
    joint = [one for one in ctx.root.state.latest_rollout.unfinished if ctx.track in one.applications]
    return scope_hint_to_release(command, joint[-1]) if joint else scope_hint_to_application(command, ctx.track)


def scope_hint_to_release(text: str, record: rollout_record.Record) -> str:
    """Limit the commands in a hint to one release, so that following the hint cannot act on another application."""
    if len(record.applications) == 1:
        return scope_hint_to_application(text, record.applications[0])
    option = f"--revision {record.first_version.revision}"
    return _STEERING.sub(rf"\1 {option}", text) if record.applications else text


def scope_hint_to_application(text: str, application: str) -> str:
    """Add `--app` to the commands in a hint, if an application is given."""
    return _ABOUT_ROLLOUTS.sub(rf"\1 --app {application}", text) if application else text


@contextlib.contextmanager
def scoped_hints(ctx: context.RequestContext) -> Iterator[None]:
    """Limit the hint of an error to the application of a track."""
    try:
        yield
    except errors.TiercastError as error:
        error.hint = scope_hint_to_application(error.hint, ctx.track)
        raise


def describe(record: rollout_record.Record) -> str:
    """Name a rollout in a sentence, as in `the staged rollout of revision 43 by ada (new prices)`."""
    subject = f"{'staged ' if record.is_staged else ''}rollout of {record.name}"
    subject += f" for {wording.listing(record.applications)}" if record.applications else ""
    if record.migration is not None:
        subject = f"migration {record.id}"
    return f"the {subject} by {record.author}" + (f" ({record.message})" if record.message else "")


def check_not_frozen(ctx: context.RequestContext, proposal: request.Proposal) -> None:
    """Reject a change that would alter a frozen site."""
    freezes.check(
        ctx,
        proposal.plan,
        proposal.document.document,
        skips_sites=proposal.policy.skip_frozen and proposal.way is None,
        has_skip_option=proposal.caller.team is None,
    )


def _check_renames_unambiguous(_ctx: context.RequestContext, proposal: request.Proposal) -> None:
    renames.check_ambiguities(proposal.requested.inferred)


def _check_removals_not_renames(_ctx: context.RequestContext, proposal: request.Proposal) -> None:
    renames.check_removals(proposal.requested.inferred, proposal.plan.removals, proposal.request.allow_removals)


def _check_change_rules(_ctx: context.RequestContext, proposal: request.Proposal) -> None:
    refusals, migration = proposal.refusals, proposal.way
    if not proposal.plan.refusals:
        return
    if migration is None or migration.refusals:
        raise request.RuleViolationError(migration.refusals if migration and proposal.request.steps else refusals)
    if not proposal.request.steps:
        listed = (f"{number}. {rendering.text(step)}" for number, step in enumerate(migration.steps, 1))
        raise request.RuleViolationError(
            refusals,
            f"the change needs {len(migration.steps)} steps, but the request does not allow a migration (use "
            f"`tiercast apply`, or set `steps: -1`): {wording.listing(listed, separator='; ')}",
        )


def _check_removal_limit(_ctx: context.RequestContext, proposal: request.Proposal) -> None:
    if not proposal.caller.entry.local:  # the local rollback always shows its plan first
        change = proposal.request
        removal_guard.check(proposal.plan.removals, change.allow_removals, waived=change.is_rollback)


def _check_outboxes_delivered(ctx: context.RequestContext, proposal: request.Proposal) -> None:
    """A local rollback has its own check. An adoption only repeats removals that were checked before the recovery."""
    if not proposal.caller.entry.local and proposal.request.adopted is None:
        migration = proposal.running and proposal.running.migration
        backlogs.check_removals(
            ctx, proposal.document.document, (*proposal.stranded, *(migration.stranded if migration else ()))
        )


def _check_revertible(_ctx: context.RequestContext, proposal: request.Proposal) -> None:
    policy = proposal.policy
    final = next((step for step in proposal.migration_steps if step.final or step.action), None)
    if final is not None and (policy.confirm_s or proposal.request.options.auto_revert):
        raise errors.RefusedError(
            f"this migration cannot be reverted automatically: {final.final or rendering.text(final)}",
            hint="apply the change without --confirm and --auto-revert",
        )


def _check_coordinator_address(ctx: context.RequestContext, proposal: request.Proposal) -> None:
    """Reject a new address that the coordinator's machine lacks. The coordinator would stop responding, so that nobody
    could abort the change. A change with `--confirm` is reverted without the coordinator.
    """
    server = ctx.deps.server
    old, new = ctx.state.document.servers.get(server), proposal.document.document.servers.get(server)
    if old is None or new is None or proposal.policy.confirm_s or proposal.request.prepare_only:
        return
    current, wanted = expansion.control_address(old), expansion.control_address(new)
    if wanted not in {current, model.AUTO} and not ctx.deps.can_listen_on(wanted):
        remedy = f"point {wanted} at" if dns_names.is_name(wanted) else f"add {wanted} to"
        raise errors.RefusedError(
            f"the change gives the coordinator's server {server} the address {wanted}, which its machine does not have",
            hint=f"{remedy} the machine first, or apply a document in which {server} keeps {current}",
        )


def _check_published_key_quota(ctx: context.RequestContext, proposal: request.Proposal) -> None:
    """Reject a change to the key prefixes that are published to a site if the site would then exceed its quota of
    keys.
    """
    active = published_keys.by_site(ctx.state.document)
    wanted = published_keys.by_site(proposal.document.document)
    changed = {site: prefixes for site, prefixes in wanted.items() if prefixes != active.get(site)}
    if changed and ctx.kv is not None:
        quota = ctx.kv.usage.by_site(changed)
        if excess := next(filter(None, map(quota.excess, changed)), ""):
            raise errors.RefusedError(excess, hint="publish narrower prefixes, or delete keys under them first")


GUARDS: tuple[Guard, ...] = (
    Guard(_check_expected_base, even_if_unchanged=True),
    Guard(_check_strand_names, even_if_unchanged=True),
    Guard(_check_artifacts_exist),
    Guard(_check_no_rollout_running, in_plan="waits"),
    Guard(_check_withdrawal_is_intended, in_plan="waits", even_if_unchanged=True),
    Guard(check_not_frozen, in_plan="frozen"),
    Guard(_check_renames_unambiguous),
    Guard(_check_removals_not_renames, in_plan=renames.RULE, is_confirmable=True),
    Guard(_check_change_rules, in_plan="", is_confirmable=True),
    Guard(_check_no_app_rollout_running, in_plan="waits"),
    Guard(_check_template_reassignment, in_plan="applications"),
    Guard(_check_removal_limit, in_plan="", is_confirmable=True),
    Guard(_check_outboxes_delivered, in_plan=""),
    Guard(_check_revertible),
    Guard(windows.check_can_wait),
    Guard(windows.check_references),
    Guard(shared_windows.check_new_values),
    Guard(windows.check_system_wide),
    Guard(windows.check_urgent),
    Guard(_check_coordinator_address, in_plan="address"),
    Guard(_check_published_key_quota),
)
