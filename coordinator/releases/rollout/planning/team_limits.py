"""Keeps the releases that a team's token starts or controls within the team's application.

The checks do nothing unless `caller.team` is set. `platform_waits` defines a *foreign* change.

Invariants of a team's transaction:

- It runs on the application's own track, and its revisions change only the application's section.
- It neither ends, pauses nor resumes a foreign release, and it keeps a revision that an administrator has prepared.
- No server starts a foreign change outside its window, or although its release is halted.
- No waiting server follows the team's programs to a new address, port or secret; see `followers`.
"""

from collections.abc import Collection, Iterable

from coordinator.auth import sso
from coordinator.releases.holds import freezes
from coordinator.releases.revisions import (
    active_grants,
    document_source,
    kept_source,
    plan,
    secret_pins,
    section_history,
)
from coordinator.releases.rollout.planning import (
    conditions,
    followers,
    guards,
    platform_waits,
    selection,
    shared_windows,
    windows,
)
from coordinator.releases.rollout.tracks import composition, request
from coordinator.request import context, deploy_rules, tracks
from coordinator.restarts import pending, rotations
from coordinator.state import state as mic_state
from coordinator.state.rollout_record import Policy, Record, State
from tiercast import errors
from tiercast.api import stages
from tiercast.common import limits, wording
from tiercast_core import names
from tiercast_core.document import (
    application_parts,
    applications,
    equivalence,
    expansion,
    grant_fit,
    grants,
    model,
    secret_references,
)
from tiercast_core.document.changes import diff

_ASK = "ask an administrator to apply the change"


def check_proposal(ctx: context.RequestContext, proposal: request.Proposal) -> None:
    """Raise `NotAllowedError`, with the cause, if a team's change leaves the team's own track or stops a rename."""
    team, joint = proposal.caller.team, ctx.root.state.latest_rollout.in_progress
    if team is None or (proposal.plan.refusals and not proposal.migration_steps):
        return  # the change rules reject the change, and they explain why
    if proposal.migration_steps:
        cause = f"the change needs a migration ({request.RuleViolationError(proposal.plan.refusals).message})"
        raise deploy_rules.refusal(team.applications, cause, _ASK)
    if proposal.stopped_renames and not proposal.request.is_rollback:  # an undo is never blocked
        cause = f"it {proposal.stopped_renames[0]}, and would stop that rollout"
        hint = "apply the change with the role's new name when that rollout has finished, or ask an administrator"
        raise deploy_rules.refusal(team.applications, cause, hint)
    if _is_own_track(ctx, team):
        return
    if others := sorted(set(proposal.applications) - team.applications):
        raise deploy_rules.refusal(team.applications, f"the change also alters {wording.listing(others)}", _ASK)
    if joint is not None:
        hint = guards.rollout_conflict_error(joint, ctx=ctx).hint
        raise deploy_rules.refusal(team.applications, f"{guards.describe(joint)} is in progress", hint)
    raise deploy_rules.refusal(team.applications, "the change needs a joint release", _ASK)


def _is_own_track(ctx: context.RequestContext, team: context.Team) -> bool:
    """A system without applications has only the joint track, on which a team adds the first section."""
    return ctx.track in team.applications or not tracks.application_names(ctx.root.state)


async def check_steering(ctx: context.RequestContext, caller: context.Caller, action: stages.Steer) -> None:
    """Raise `NotAllowedError` if a team's request would control a release that is not the team's own. The request may
    take several transactions, so it is checked before the first one.
    """
    if (team := caller.team) is None:
        return
    own = selection.track_for_request(ctx, action.application, action.revision)
    latest = own.state.latest_rollout
    named = [one for one in latest.unfinished if selection.matches_revision(one, action.revision)]
    if own.track not in team.applications:
        subject = guards.describe(named[-1]) if named else "that release"
        raise deploy_rules.refusal(team.applications, f"{subject} is not the team's own release")
    for record in await platform_waits.foreign_releases(own):
        if record in named and (action.revision or record.id == getattr(latest.record, "id", "")):
            raise _foreign_error(ctx, team, record, "act on")
        if action.now and not record.activated:
            raise _foreign_error(ctx, team, record, "hurry")
    waits = await waits_with(own, own.state.expanded) if action.now else {}
    if waiting := {server: wait for server, wait in waits.items() if wait.window}:
        raise _hurry_error(own, team.applications, waiting, suggests_window=False)


async def waits_with(ctx: context.RequestContext, document: expansion.Expanded) -> platform_waits.Waits:
    """Return the servers that must wait with a team's `document`, for the platform or for the other side of a call."""
    return dict(await followers.waits_for_calls(ctx, document)) | dict(await platform_waits.waiting_servers(ctx))


async def own_releases(ctx: context.RequestContext, caller: context.Caller, records: list[Record]) -> list[Record]:
    """Return those of the `records` that the caller may control."""
    foreign = () if caller.team is None else await platform_waits.foreign_releases(ctx)
    return [one for one in records if one not in foreign]


async def controllable_release_ids(ctx: context.RequestContext, caller: context.Caller) -> tuple[str, ...]:
    """Return the IDs of the unfinished releases that the caller's scopes `deploy:NAME` let it control."""
    result: list[str] = []
    for name in sorted(await active_grants.deployable_by(ctx, caller.person)):
        own = tracks.context_for_track(ctx, name)
        foreign = await platform_waits.foreign_releases(own)
        result += (one.id for one in own.state.latest_rollout.unfinished if one not in foreign)
    return tuple(result)


async def check_transaction(
    ctx: context.RequestContext,
    caller: context.Caller | None,
    after: mic_state.State,
    documents: Iterable[document_source.Prepared],
) -> None:
    """Raise `NotAllowedError` if a team's transaction breaks an invariant of this module. The transaction leads the
    track of `ctx` to the state `after`, and stores revisions with the `documents`.
    """
    if caller is None or (team := caller.team) is None or after is ctx.state:
        return
    if not _is_own_track(ctx, team):
        raise deploy_rules.refusal(team.applications, "it acts on a joint release")
    whole, documents = ctx.root.state, tuple(documents)
    if documents and (prepared := whole.merely_prepared):
        cause = f"it would withdraw revision {prepared.revision}, which an administrator has prepared"
        hint = "it waits until an administrator runs `tiercast apply --prepared` or `tiercast apply --withdraw`"
        raise deploy_rules.refusal(team.applications, cause, hint)
    for record in await platform_waits.foreign_releases(ctx):
        if _is_disturbed(ctx, record, after):
            raise _foreign_error(ctx, team, record, "end or alter")
        if not record.activated and _entries_of(ctx, record, ctx.state) != _entries_of(ctx, record, after):
            raise _foreign_error(ctx, team, record, "hurry")
    waits = await platform_waits.waiting_servers(ctx)
    if hurried := platform_waits.hurried_servers(ctx, waits, after):
        raise _hurry_error(ctx, team.applications, {server: waits[server] for server in hurried})
    for document in documents:
        await _check_document(ctx, team, document)
    await _check_followers(ctx, team.applications, after, documents)


async def _check_followers(
    ctx: context.RequestContext,
    own: frozenset[str],
    after: mic_state.State,
    documents: Iterable[document_source.Prepared] = (),
) -> None:
    """Raise `NotAllowedError` if a waiting server would follow the team's programs in the state `after`."""
    for server, wait in await followers.waits_for_calls(ctx, after.expanded):
        if platform_waits.hurried_servers(ctx, {server: wait}, after):
            raise _hurry_error(ctx, own, {server: wait}, suggests_window=not wait.is_late)
    revisions, waits = [(after.expanded, 0)], await waits_with(ctx, after.expanded)
    if after.prepared is not None and waits:
        staged = after.prepared.record
        revisions += (
            (expansion.expand(one.document), staged.revision) for one in documents if one.digest == staged.digest
        )
    for document, revision in revisions:
        if following := await followers.servers_following_secret(ctx, waits, after, document, revision):
            hurried = {server: waits[server] for server in following}
            cause = f"sharing the new version of {min(following.values())} would hurry {describe_waits(ctx, hurried)}"
            raise deploy_rules.refusal(own, cause, describe_end(ctx, hurried))


async def check_automatic_change(ctx: context.RequestContext, after: mic_state.State) -> None:
    """Raise `RefusedError` if a waiting server would follow a team's release that the coordinator activates
    or reverts.
    """
    if after.version != ctx.state.version:
        try:
            await _check_followers(ctx, frozenset((ctx.track,)), after)
        except errors.NotAllowedError as error:
            raise errors.RefusedError(error.message) from None


async def is_within_grant(ctx: context.RequestContext, record: Record) -> bool:
    """Return whether a release counts as a team's own, whoever has started it."""
    is_granted = ctx.track in await active_grants.granted_applications(ctx)
    return is_granted and not await platform_waits.is_known_to_be_foreign(ctx, record)


async def check_automatic_revert(ctx: context.RequestContext, documents: Iterable[document_source.Prepared]) -> None:
    """Raise `RefusedError` if the automatic revert of a section would do more than the team's own abort may do. A team
    can make its programs fail, and must not get back a grant that has been narrowed since the release.
    """
    own, active = frozenset((ctx.track,)), await secret_pins.active_document(ctx)
    for document in documents:
        try:
            if composition.all_have_sources(active):
                await _changed_sections(ctx, own, document)
            else:
                await _check_compiled_roles(ctx, own, document)
        except errors.NotAllowedError:
            raise errors.RefusedError(
                f"the earlier section of {ctx.track} does not fit its grant or the rest of the active document"
            ) from None


async def _check_document(ctx: context.RequestContext, team: context.Team, document: document_source.Prepared) -> None:
    await _check_size(team, document, await _changed_sections(ctx, team.applications, document))
    if not composition.all_have_sources(await secret_pins.active_document(ctx), document):
        await _check_placements(ctx, team.applications, document)
    await _check_no_sso_secret(ctx, team, document)


async def _changed_sections(
    ctx: context.RequestContext, own: frozenset[str], document: document_source.Prepared
) -> frozenset[str]:
    """Return the sections that a document changes. Raises `NotAllowedError` unless they are a team's `own`."""
    active = await secret_pins.active_document(ctx)
    if not composition.all_have_sources(active, document):
        if not kept_source.is_recovered(ctx):
            cause = "the new revision would have no source files, so its grants cannot be checked"
            raise deploy_rules.refusal(own, cause, "apply the application's file with --app instead")
        await _check_compiled_roles(ctx, own, document)
    changed = await plan.run_in_thread_if_large(
        document, _changed_applications, active.document, document.document, own
    )
    if document.texts:
        last = active.texts or await kept_source.files_of_revision(
            ctx, await kept_source.last_active_source_revision(ctx)
        )
        changed |= await section_history.differing_sections(last, document.texts)
    if await composition.changes_shared_part(active, document):
        changed |= {applications.DEFAULT}
    if others := sorted(changed - ({ctx.track} if ctx.track else own)):
        parts = ("the document outside `applications`" if one == applications.DEFAULT else one for one in others)
        raise deploy_rules.refusal(own, f"it would also change {wording.listing(parts)}", _ASK)
    return changed


def _changed_applications(old: model.Document, new: model.Document, own: frozenset[str]) -> frozenset[str]:
    """Return the applications whose parts differ. Outside `own`, a mere difference in notation does not count. The
    active document keeps its notation for as long as its source compiles to the same system.
    """
    changed = application_parts.changed_applications(old, new)
    if applications.DEFAULT in changed and equivalence.same_system(
        application_parts.merge_applications(old, new, own),
        application_parts.merge_applications(old, new, own | {applications.DEFAULT}),
    ):
        return changed - {applications.DEFAULT}
    return changed


async def _check_compiled_roles(
    ctx: context.RequestContext, own: frozenset[str], document: document_source.Prepared
) -> None:
    """Raise `NotAllowedError` if a role exceeds its grant. The compiler cannot check a document that has no source."""
    granted = await active_grants.in_force(ctx)

    def check() -> None:
        for placed in expansion.expand(document.document).roles.values():
            if (name := applications.of_role(document.document, placed.name)) in own and (
                parameter := grant_fit.forbidden_parameter(placed, name, granted[name])
            ):
                cause = f"the grant of {name} does not allow the `{parameter}` of {placed.name}"
                raise deploy_rules.refusal(own, cause, _ASK)

    if missing := own - granted.keys():
        raise deploy_rules.refusal(own, f"the active document has no grant for {min(missing)}", _ASK)
    await plan.run_in_thread_if_large(document, check)


async def _check_placements(
    ctx: context.RequestContext, own: frozenset[str], document: document_source.Prepared
) -> None:
    """Without both sources, an added, moved or removed role cannot be told from the undoing of a change of the
    platform.
    """
    new = await plan.run_in_thread_if_large(document, expansion.expand, document.document)
    if any(grant_fit.placements(ctx.state.expanded, name) != grant_fit.placements(new, name) for name in own):
        cause = "it would add, move or remove a role, and a revision has no source files"
        raise deploy_rules.refusal(own, cause, "ask an administrator to apply the whole document")


async def _check_no_sso_secret(
    ctx: context.RequestContext, team: context.Team, document: document_source.Prepared
) -> None:
    """Only the store names the client secret of single sign-on, so the compiler cannot keep it from a
    team's programs.
    """
    name = (await sso.load(ctx.store) or sso.Settings()).secret_name
    if any(grants.owns_name(one, name) for one in team.applications) and name in await plan.run_in_thread_if_large(
        document, lambda: secret_references.newest_versions(expansion.expand(document.document))
    ):
        raise deploy_rules.refusal(team.applications, f"{name} is the client secret of single sign-on")


async def _check_size(team: context.Team, document: document_source.Prepared, sections: frozenset[str]) -> None:
    """The grant limits a section's content, but its comments would still fill the source that all teams share."""
    limit, size = limits.DOCUMENT_BYTES // grants.SHARE, sum(len(one.text.encode()) for one in document.texts)
    if size > limit:
        rest = await composition.splice_sections(document.texts, (), sections)
        if (size := size - sum(len(one.text.encode()) for one in rest)) > limit:
            cause = f"the section is too large: {size:,} bytes (limit {limit:,})"
            raise deploy_rules.refusal(team.applications, cause, "move large texts into an artifact")


def _is_disturbed(ctx: context.RequestContext, record: Record, after: mic_state.State) -> bool:
    """Return whether a transaction ends a release, changes its state or gives its stages another document."""
    before = ctx.state.latest_rollout
    if record not in before.unfinished:  # it runs on the joint track
        return False
    later = next((one for one in after.latest_rollout.unfinished if one.id == record.id), None)
    if later is None:
        return record.is_halted or not (record.is_replaceable or record in before.owed)
    successor = after.latest_rollout.staged
    if successor is not None and successor != before.staged and successor.policy.has_replaced and later.is_halted:
        return True
    is_restaged = not record.activated and later.version != record.version
    return is_restaged or (later.state, later.ignores_window) != (record.state, record.ignores_window)


async def servers_left_waiting(
    ctx: context.RequestContext,
    team: context.Team,
    proposal: request.Proposal,
    after: mic_state.State,
) -> platform_waits.Waits:
    """Return the servers that must keep waiting for a foreign change, although a team's change would end their wait.
    Raises `NotAllowedError` if the change cannot go ahead without them.
    """
    waits, targets = await waits_with(ctx, after.expanded), ctx.convergence.targets
    instead, staged = platform_waits.hurried_servers(ctx, waits, after), after.latest_rollout.staged
    is_staged = staged is not None and staged != ctx.state.latest_rollout.staged and not proposal.passes
    if is_staged:  # the controller activates the release later, so this transaction does not show all its effects
        instead |= _windows_after_activation(ctx, proposal.policy, proposal.document.document, waits)
        await _check_staged_calls(ctx, team, proposal)
    left, difference = {server: waits[server] for server in instead}, proposal.plan.difference
    affected = {server for server, entry in targets.items() if entry.name in difference.affected_servers}
    if left and (
        proposal.is_unchanged
        or any(instead.values())  # the team has asked for a window that the servers would not keep
        or (affected and affected <= left.keys())
        or (is_staged and any(ctx.convergence.facts[server].links for server in affected & left.keys()))
        or _separates_coupled_servers(ctx, difference, after, left)
    ):
        raise _hurry_error(ctx, team.applications, left)
    return left


async def _check_staged_calls(ctx: context.RequestContext, team: context.Team, proposal: request.Proposal) -> None:
    """Raise `NotAllowedError` if a stage could start a new call before the window of its other side."""
    document, policy = proposal.document.document, proposal.policy
    for server, wait in await followers.waits_for_calls(ctx, expansion.expand(document)):
        window = conditions.window_of(ctx, policy, document, ctx.convergence.targets[server].site)
        if wait.is_new and (window != wait.window or conditions.opens_all_windows(policy)):
            raise _hurry_error(ctx, team.applications, {server: wait})


def _windows_after_activation(
    ctx: context.RequestContext, policy: Policy, document: model.Document, waits: platform_waits.Waits
) -> dict[names.ServerId, str]:
    """Return the servers whose window the activation of a staged release would end or replace, with the new window."""
    result = {}
    for server, wait in waits.items():
        own = conditions.window_of(ctx, policy, document, ctx.convergence.targets[server].site)
        if wait.window and (conditions.opens_all_windows(policy) or own not in {"", wait.window}):
            result[server] = own
    return result


def _separates_coupled_servers(
    ctx: context.RequestContext,
    difference: diff.Difference,
    after: mic_state.State,
    left: Collection[names.ServerId],
) -> bool:
    """Return whether some servers must start a move, a new port or a new secret together with those that are `left`."""
    entries = ctx.convergence.targets.values()
    waiting = {ctx.convergence.targets[server].name for server in left}
    moving = conditions.changed_servers(freezes.indivisible_changes(ctx, difference))
    calls = windows.changed_references(ctx.state.expanded, difference)
    if moving & waiting or any((caller.server in waiting) != (callee.server in waiting) for caller, callee in calls):
        return True
    rotating = rotations.servers_sharing_secret(ctx, difference, has_stages=False).union(
        *(
            one.servers
            for one in pending.drop_started(ctx, pending.changes_of(ctx, after))
            if one.change.conditions.rotates
        )
    )
    sites = {entry.site for entry in entries if entry.name in rotating and entry.name in waiting}
    return any(entry.site in sites and entry.name in rotating and entry.name not in waiting for entry in entries)


async def unprotected_calls(
    ctx: context.RequestContext, caller: context.Caller, calls: list[shared_windows.Call]
) -> list[shared_windows.Call]:
    """Return the waiting calls between applications that a caller's change could separate. A team's change cannot do so
    on a server that must keep waiting.
    """
    kept: set[tuple[str, names.ServerName]] = set()
    for name in caller.team.applications if caller.team is not None and calls else ():
        own = tracks.context_for_track(ctx, name)
        waits = await waits_with(own, own.state.expanded)
        kept.update((name, own.convergence.targets[server].name) for server, wait in waits.items() if wait.window)
    return [
        call
        for call in calls
        if not any((side.application, side.placed.server) in kept for side in (call.caller, call.callee))
    ]


def describe_waits(ctx: context.RequestContext, waits: platform_waits.Waits) -> str:
    """Name the foreign changes for which some servers wait, as in `revision 7, which b1-a must still start`."""
    servers = sorted(ctx.convergence.targets[server].name for server in waits)
    subjects = sorted({wait.subject for wait in waits.values()})
    return f"{wording.listing(subjects)}, which {wording.listing(servers)} must still start"


def describe_end(ctx: context.RequestContext, waits: platform_waits.Waits) -> str:
    """Say when the servers stop waiting for foreign changes, and how an administrator can end the wait earlier."""
    subjects = {wait.subject for wait in waits.values() if wait.is_halted}
    if halted := next((one for one in ctx.root.state.unfinished_releases if guards.describe(one) in subjects), None):
        end, action = f"that release is {halted.state}", "resume" if halted.state is State.PAUSED else "retry"
        command = guards.scope_hint_to_release(f"`tiercast rollout {action}`", halted)
    else:
        awaited = ((ctx.convergence.targets[server].site, wait.window) for server, wait in waits.items())
        end = f"the last window opens at {wording.format_time(windows.last_opening(ctx, awaited, ctx.clock.wall()))}"
        command = guards.start_command(ctx)
    return f"{end}; only an administrator can end that wait now, with {command}"


def _hurry_error(
    ctx: context.RequestContext,
    own: frozenset[str],
    waits: platform_waits.Waits,
    *,
    suggests_window: bool = True,
) -> errors.NotAllowedError:
    first = next(iter(waits.values()))
    window = first.window if suggests_window and not first.is_halted else ""
    hint = f"let your change wait too, with --window {window!r}; " * bool(window) + describe_end(ctx, waits)
    return deploy_rules.refusal(own, f"it would hurry {describe_waits(ctx, waits)}", hint)


def _entries_of(ctx: context.RequestContext, record: Record, state: mic_state.State) -> list[pending.PendingChange]:
    return [one for one in pending.changes_of(ctx, state) if one.change.revision == record.version.revision]


def _foreign_error(
    ctx: context.RequestContext, team: context.Team, record: Record, effect: str
) -> errors.NotAllowedError:
    cause = f"it would {effect} {guards.describe(record)}, which changes more than the application's section"
    return deploy_rules.refusal(team.applications, cause, guards.rollout_conflict_error(record, ctx=ctx).hint)
