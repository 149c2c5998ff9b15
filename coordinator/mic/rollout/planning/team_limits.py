"""Keeps the releases that a team's token starts or controls within the team's application.

A *foreign* release alters the application's roles from outside its section: it is a joint release, or it edits the
shared part. The checks do nothing unless `caller.team` is set.

Invariants of a team's transaction:

- It runs on the application's own track, and its revisions change only the application's section.
- It neither ends, pauses nor resumes a foreign release, and it keeps a revision that an administrator has prepared.
- No server starts a foreign release outside its window, or although that release is halted.
"""

from collections.abc import Iterable, Sequence

import msgspec

from coordinator import errors, limits, names
from coordinator.apitypes import stages
from coordinator.config import application_parts, applications, expansion, grants, model, secret_references
from coordinator.domains import sso
from coordinator.mic.config import active_grants, document_source, plan, secret_pins, section_history
from coordinator.mic.request import context, deploy_rules, tracks
from coordinator.mic.request import rollout as history
from coordinator.mic.restarts import pending
from coordinator.mic.rollout.planning import conditions, guards, owed_releases, selection
from coordinator.mic.rollout.tracks import composition, request, scopes
from coordinator.mic.state import state as mic_state
from coordinator.mic.state.rollout_record import Policy, Record
from coordinator.propagation.protocol import objects, restarts
from coordinator.support import wording

_Conditions = objects.RestartConditions
_ASK = "ask an administrator to apply the change"
_WAIT = "try again when that release has finished, or ask an administrator"


def check_proposal(ctx: context.RequestContext, proposal: request.Proposal) -> None:
    """Raise `NotAllowedError`, with the cause, if a team's change does not stay on the team's own track."""
    team, joint = proposal.caller.team, ctx.root.state.latest_rollout.in_progress
    if team is None or (proposal.plan.refusals and not proposal.migration_steps):
        return  # the change rules reject the change, and they explain why
    if proposal.migration_steps:
        cause = f"the change needs a migration ({request.RuleViolationError(proposal.plan.refusals).message})"
        raise deploy_rules.refusal(team.applications, cause, _ASK)
    if _is_own_track(ctx, team):
        return
    if others := sorted(set(proposal.applications) - team.applications):
        raise deploy_rules.refusal(
            team.applications, f"the change also alters {wording.listing(others)}", _ASK
        )
    if joint is not None:
        raise deploy_rules.refusal(team.applications, f"{guards.describe(joint)} is in progress", _WAIT)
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
    for record in await _foreign_releases(own):
        if record in named and (action.revision or record.id == getattr(latest.record, "id", "")):
            raise _foreign_error(team, record, "act on")
        windows = (one.period for one in (await _waiting_servers(own, record)).values())
        if action.now and (not record.activated or any(windows)):
            raise _foreign_error(team, record, "hurry")


async def own_releases(
    ctx: context.RequestContext, caller: context.Caller, records: list[Record]
) -> list[Record]:
    """Return those of the `records` that the caller may control."""
    foreign = () if caller.team is None else await _foreign_releases(ctx)
    return [one for one in records if one not in foreign]


async def controllable_release_ids(ctx: context.RequestContext, caller: context.Caller) -> tuple[str, ...]:
    """Return the IDs of the unfinished releases that the caller's scopes `deploy:NAME` let it control."""
    result: list[str] = []
    for name in sorted(await active_grants.deployable_by(ctx, caller.person)):
        own = tracks.context_for_track(ctx, name)
        foreign = await _foreign_releases(own)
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
    if documents and whole.prepared and not any(latest.staged for latest in whole.tracks.values()):
        cause = f"it would withdraw revision {whole.prepared.record.revision}, which an administrator has prepared"
        raise deploy_rules.refusal(team.applications, cause, _WAIT)
    for record in await _foreign_releases(ctx):
        if _is_disturbed(ctx, record, after):
            raise _foreign_error(team, record, "end or alter")
        await _check_not_hurried(ctx, team, record, after, documents)
    for document in documents:
        await _check_document(ctx, team, document)


async def _check_document(
    ctx: context.RequestContext, team: context.Team, document: document_source.Prepared
) -> None:
    active = await secret_pins.active_document(ctx)
    if not composition.all_have_sources(active, document):
        cause = "the new revision would have no source files, so its grants cannot be checked"
        raise deploy_rules.refusal(
            team.applications, cause, "apply the application's file with --app instead"
        )
    changed = await section_history.differing_sections(active.texts, document.texts)
    changed |= await plan.run_in_thread_if_large(
        document, application_parts.changed_applications, active.document, document.document
    )
    if await composition.changes_shared_part(active, document):
        changed |= {applications.DEFAULT}
    if others := sorted(changed - ({ctx.track} if ctx.track else team.applications)):
        parts = (
            "the document outside `applications`" if one == applications.DEFAULT else one for one in others
        )
        raise deploy_rules.refusal(team.applications, f"it would also change {wording.listing(parts)}", _ASK)
    await _check_size(team, document, changed)
    await _check_no_sso_secret(ctx, team, document)


async def _check_no_sso_secret(
    ctx: context.RequestContext, team: context.Team, document: document_source.Prepared
) -> None:
    """Only the store names the client secret of single sign-on, so the compiler cannot keep it from a team's programs."""
    name = (await sso.load(ctx.store) or sso.Settings()).secret_name
    if any(
        grants.owns_name(one, name) for one in team.applications
    ) and name in await plan.run_in_thread_if_large(
        document, lambda: secret_references.newest_versions(expansion.expand(document.document))
    ):
        raise deploy_rules.refusal(team.applications, f"{name} is the client secret of single sign-on")


async def _check_size(
    team: context.Team, document: document_source.Prepared, sections: frozenset[str]
) -> None:
    """The grant limits a section's content, but its comments would still fill the source that all teams share."""
    limit, size = limits.DOCUMENT_BYTES // grants.SHARE, sum(len(one.text.encode()) for one in document.texts)
    if size > limit:
        rest = await composition.splice_sections(document.texts, (), sections)
        if (size := size - sum(len(one.text.encode()) for one in rest)) > limit:
            cause = f"the section is too large: {size:,} bytes (limit {limit:,})"
            raise deploy_rules.refusal(team.applications, cause, "move large texts into an artifact")


async def _foreign_releases(ctx: context.RequestContext) -> list[Record]:
    """Return the unfinished foreign releases of the application of a track."""
    joint = ctx.root.state.latest_rollout.unfinished
    result = [one for one in joint if not one.applications or ctx.track in one.applications]
    own = ctx.state.latest_rollout.unfinished if ctx.track else ()
    return result + [one for one in own if await _edits_shared_part(ctx, one)]


async def _edits_shared_part(ctx: context.RequestContext, record: Record) -> bool:
    """A release whose revisions are no longer stored counts as foreign."""
    if not record.activated:
        return record.changes_shared_part
    revision = record.own_revision
    parent = history.previous_revision(ctx, revision) if revision in ctx.state.records else 0
    return not parent or applications.DEFAULT in await section_history.edited_sections(ctx, parent, revision)


def _is_disturbed(ctx: context.RequestContext, record: Record, after: mic_state.State) -> bool:
    """Return whether a transaction ends a release, changes its state or gives its stages another document."""
    before = ctx.state.latest_rollout
    if record not in before.unfinished:  # it runs on the joint track
        return False
    later = next((one for one in after.latest_rollout.unfinished if one.id == record.id), None)
    if later is None:
        return record.is_halted or not (record.is_replaceable or record in before.owed)
    successor = after.latest_rollout.staged
    if (
        successor is not None
        and successor != before.staged
        and owed_releases.is_replaced_by(later, successor)
    ):
        return True
    is_restaged = not record.activated and later.version != record.version
    return is_restaged or (later.state, later.ignores_window) != (record.state, record.ignores_window)


async def _waiting_servers(ctx: context.RequestContext, record: Record) -> dict[names.ServerId, _Conditions]:
    """Return the conditions of each server on which the application has yet to start an activated release."""
    if record.is_replaced or not record.activated:
        return {}
    scope = await scopes.of_revision(ctx, record.own_revision)
    affected = ctx.state.document.servers if scope is None else scope.servers
    return _owed_conditions(
        ctx, ctx.state, owed_releases.unstarted_servers(ctx.convergence, record, affected)
    )


def _owed_conditions(
    ctx: context.RequestContext, state: mic_state.State, servers: Iterable[names.ServerId]
) -> dict[names.ServerId, _Conditions]:
    """Return the conditions under which servers start the active revision of `state`. A server's next restart may be
    an earlier one, for an urgent fix.
    """
    result, changes = {}, pending.changes_of(ctx, state)
    for server in servers:
        entry, running = ctx.convergence.targets[server], pending.running_revision(ctx, server)
        owed = restarts.combine_conditions(
            one.change.conditions
            for one in changes
            if entry.name in one.servers
            and restarts.applies_to_switch(one.change, running, state.version.revision)
        )
        if owed is not None:
            period = restarts.maintenance_window_text(owed, entry.site, state.document)
            result[server] = msgspec.structs.replace(owed, period=period)
    return result


async def _check_not_hurried(
    ctx: context.RequestContext,
    team: context.Team,
    record: Record,
    after: mic_state.State,
    documents: Sequence[document_source.Prepared],
) -> None:
    """A server runs one revision of an application, so the team's change carries every earlier one that the server owes."""
    if not record.activated and _entries_of(ctx, record, ctx.state) != _entries_of(ctx, record, after):
        raise _foreign_error(team, record, "hurry")
    waiting = await _waiting_servers(ctx, record)
    later, staged = _owed_conditions(ctx, after, waiting), after.latest_rollout.staged
    new = next((one.document for one in documents if staged and one.digest == staged.steps[0].digest), None)
    hurried = [
        server
        for server, owed in waiting.items()
        if _starts_earlier(owed, later.get(server), is_halted=record.is_halted)
        or (staged and new and _will_replace_window(ctx, staged.policy, new, server, owed.period))
    ]
    if hurried:
        servers = wording.listing(sorted(ctx.convergence.targets[server].name for server in hurried))
        window = "" if record.is_halted else waiting[hurried[0]].period
        hint = f"let your change wait too, with --window {window!r}; or {_WAIT}" if window else _WAIT
        cause = f"it would hurry {guards.describe(record)}, which {servers} must still start"
        raise deploy_rules.refusal(team.applications, cause, hint)


def _entries_of(
    ctx: context.RequestContext, record: Record, state: mic_state.State
) -> list[pending.PendingChange]:
    return [one for one in pending.changes_of(ctx, state) if one.change.revision == record.version.revision]


def _will_replace_window(
    ctx: context.RequestContext,
    policy: Policy,
    document: model.Document,
    server: names.ServerId,
    period: str,
) -> bool:
    """Return whether a staged release will end a server's wait for a window. The controller activates such a release
    later, so the team's own transaction does not show that effect.
    """
    if not period:
        return False
    own = conditions.window_of(ctx, policy, document, ctx.convergence.targets[server].site)
    return conditions.opens_all_windows(policy) or own not in {"", period}


def _starts_earlier(before: _Conditions, after: _Conditions | None, *, is_halted: bool) -> bool:
    is_held = is_halted and not restarts.overrides_halt(before)
    if after is None:
        return is_held or bool(before.period)
    return before.period not in {"", after.period} or (is_held and restarts.overrides_halt(after))


def _foreign_error(team: context.Team, record: Record, effect: str) -> errors.NotAllowedError:
    cause = f"it would {effect} {guards.describe(record)}, which changes more than the application's section"
    return deploy_rules.refusal(team.applications, cause, _WAIT)
