"""Keeps two applications in one window while a new address or port, which one of them calls, is still waiting.

`windows.check_references` gives such a change one window. Each application keeps its own list of pending changes,
though, so a later change of only one of them could give that application another window, or none. Such a change is
rejected. If the new value waits for no window, it becomes an urgent fix instead, which no later release postpones.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence

import msgspec

from coordinator import names
from coordinator.config import applications, expansion, maintenance_windows, model, references
from coordinator.mic.config import plan
from coordinator.mic.request import context, tracks
from coordinator.mic.request import rollout as history
from coordinator.mic.restarts import pending
from coordinator.mic.rollout.planning import conditions, windows
from coordinator.mic.rollout.tracks import request, write_back
from coordinator.propagation.protocol import objects, restarts

_Changes = Mapping[names.ServerName, Sequence[objects.PendingChange]]


class WaitingRole(msgspec.Struct, frozen=True):
    """A role whose application waits for a window on the role's server."""

    placed: expansion.PlacedRole
    application: str
    running: int
    """The revision that the application runs there."""
    restart: pending.Restart
    baseline: int
    """The stored revision that stands for what the application runs there; see `_baseline_revision`."""


class Call(msgspec.Struct, frozen=True):
    """A reference to another application's role, whose new value both roles will start in the same window."""

    caller: WaitingRole
    callee: WaitingRole
    reference: str
    value: str


class _References:
    """Reads the values of references from stored revisions, and expands each revision once."""

    def __init__(self, ctx: context.RequestContext) -> None:
        self._ctx = ctx
        self._loaded: dict[int, expansion.Expanded | None] = {ctx.state.version.revision: ctx.state.expanded}

    async def value_in(self, revision: int, role: names.RoleName, reference: str) -> str | None:
        if revision not in self._loaded:
            document = await self._ctx.document(revision)
            self._loaded[revision] = (
                None
                if document is None
                else await plan.run_in_thread_if_large(self._ctx.state, expansion.expand, document)
            )
        return _value(self._loaded[revision], role, reference)


async def servers_due_to_switch(ctx: context.RequestContext) -> dict[str, set[names.ServerName]]:
    """For each application of a view, return the servers that have yet to start their side of a new address or port
    between applications, although neither a window nor a pause delays them. Such a server is usually offline.
    """
    result: dict[str, set[names.ServerName]] = {}
    servers = {entry.name: server for server, entry in ctx.convergence.targets.items() if ctx.applications}
    stored = _References(ctx)
    for role, reference, called in _references_between_applications(ctx.state.expanded) if servers else ():
        for side in (role, called):
            application = applications.of_role(ctx.state.document, side.name)
            if application not in ctx.applications or side.server is None or side.server not in servers:
                continue
            own, server = tracks.context_for_track(ctx, application), servers[side.server]
            running = pending.running_revision(own, server)
            if 0 < running < own.state.last_change.revision and _needs_protection(own, server):
                value = await stored.value_in(running, role.name, reference)
                if value not in {None, role.references[reference]}:
                    result.setdefault(application, set()).add(side.server)
    return result


def _needs_protection(ctx: context.RequestContext, server: names.ServerId) -> bool:
    """Return whether a server's next restart is neither delayed nor urgent already."""
    if (restart := pending.restart_of(ctx, server)) is None:
        return True
    owed, settings = restart.conditions, write_back.target_of(ctx.state).restart_policy
    holds = (tracks.held_by_other_track(ctx), (settings or objects.RestartPolicy("")).hold)
    return not (owed.period or restarts.overrides_halt(owed) or any(one.halts(server) for one in holds))


async def waiting_calls(ctx: context.RequestContext) -> list[Call]:
    """Return the references between applications whose new value is still waiting on both sides."""
    if not (ctx.state.document.applications and pending.has_pending_restarts(ctx)):
        return []
    servers = {entry.name: server for server, entry in ctx.convergence.targets.items()}
    value_in = _References(ctx).value_in

    def waiting(placed: expansion.PlacedRole) -> WaitingRole | None:
        application = applications.of_role(ctx.state.document, placed.name)
        own, server = tracks.context_for_track(ctx, application), placed.server and servers.get(placed.server)
        if (
            not server
            or (restart := pending.restart_of(own, server)) is None
            or not restart.conditions.period
        ):
            return None
        running = pending.running_revision(own, server)
        return WaitingRole(placed, application, running, restart, _baseline_revision(own, server))

    calls = []
    for role, reference, called in _references_between_applications(ctx.state.expanded):
        caller, callee = waiting(role), waiting(called)
        if caller and callee and caller.restart.conditions.period == callee.restart.conditions.period:
            value = await value_in(caller.restart.revision, role.name, reference)
            running = {await value_in(one.baseline, role.name, reference) for one in (caller, callee)}
            if value is not None and running.isdisjoint({None, value}):
                calls.append(Call(caller, callee, reference, value))
    return calls


def _baseline_revision(ctx: context.RequestContext, server: names.ServerId) -> int:
    """Return the revision that a server last reported, even before a restore. If that revision is lost or pruned, return
    the oldest stored one that became active after it, because the server has started none of the later changes.
    """
    version = pending.last_version(ctx, server)
    if version is None:
        return 0
    if version.revision in ctx.state.records:
        return version.revision
    revision = ctx.state.version.revision
    while (parent := history.previous_revision(ctx, revision)) > version.revision:
        revision = parent
    return revision


def _references_between_applications(
    active: expansion.Expanded,
) -> Iterator[tuple[expansion.PlacedRole, str, expansion.PlacedRole]]:
    for placed in active.roles.values():
        for reference in placed.references if placed.running else ():
            called = active.roles.get(references.role_of(reference))
            if called is not None and len(applications.owners(active.document, placed.name, called.name)) > 1:
                yield placed, reference, called


def _value(expanded: expansion.Expanded | None, role: names.RoleName, reference: str) -> str | None:
    placed = None if expanded is None else expanded.roles.get(role)
    return None if placed is None else placed.references.get(reference)


def check(
    ctx: context.RequestContext,
    calls: Sequence[Call],
    releases: Sequence[tuple[context.RequestContext, request.Proposal]],
) -> None:
    """Reject a change whose releases, taken together, would leave the two sides of a call in different windows."""
    if any(proposal.migration_steps for _, proposal in releases):
        return  # every application starts a step before the next one begins
    active, revision = ctx.state.document, max(ctx.state.records) + 1
    changes = {
        name: _changes_by_server(tracks.context_for_track(ctx, name), None, revision)
        for name in tracks.application_names(ctx.state)
    }
    for own, proposal in releases:
        changes |= dict.fromkeys(own.applications, _changes_by_server(own, proposal, revision))
    documents = [
        one.document for _, proposal in releases for one in (proposal.document, proposal.staged) if one
    ]
    expanded = [expansion.expand(one) for one in documents]
    for call in calls:
        caller, callee = call.caller, call.callee
        if all(_value(one, caller.placed.name, call.reference) != call.value for one in expanded):
            continue  # the change replaces the new value, so it is a joint release itself
        (first, own_text), (second, other_text) = (
            _window_after(one, changes[one.application], revision, active, documents)
            for one in (caller, callee)
        )
        if first != second and own_text != other_text:
            raise _separation_error(
                call,
                "start the waiting change first with `tiercast rollout resume --now`, "
                f"or leave the windows as they are and pass --window '{caller.restart.conditions.period}'",
            )


async def check_bypass(ctx: context.RequestContext, opened: Collection[str]) -> None:
    """Reject a request that ignores the windows of the `opened` applications, if it covers only one side of a call."""
    for call in await waiting_calls(ctx):
        if (call.caller.application in opened) != (call.callee.application in opened):
            raise _separation_error(call, "to start both applications, omit --app and --revision")


def _separation_error(call: Call, hint: str) -> windows.CannotWaitError:
    caller, callee = call.caller, call.callee
    return windows.CannotWaitError(
        f"{caller.placed.name} of the application {caller.application} and {callee.placed.name} of {callee.application} "
        f"wait for the window {caller.restart.conditions.period} to switch to a new address or port together, "
        "and this change would separate them",
        hint=hint,
    )


def _changes_by_server(
    ctx: context.RequestContext, proposal: request.Proposal | None, revision: int
) -> _Changes:
    """Return the pending changes of a track, once the proposal has become active as `revision`."""
    assert ctx.state.content.target is not None
    target, document = ctx.state.content.target.content, ctx.state.document
    if proposal is not None and not proposal.is_unchanged:
        document = proposal.document.document
        change = conditions.Change(revision, document, proposal.plan.difference, proposal.policy)
        restart_policy = conditions.restart_policy_for_activation(ctx, ctx.state, change)
        target = msgspec.structs.replace(target, window=restart_policy)
    elif proposal is not None and proposal.policy.forced:
        return {}
    hurried = () if proposal is None or not proposal.is_unchanged else proposal.hurried
    return {
        server: owed for server, owed in pending.by_server(target, document).items() if server not in hurried
    }


def _window_after(
    role: WaitingRole,
    changes: _Changes,
    revision: int,
    active: model.Document,
    documents: Sequence[model.Document],
) -> tuple[str, str]:
    """Return the `period` for which a role will wait, and the text of that window."""
    assert role.placed.server is not None
    assert role.placed.site is not None
    site = role.placed.site
    owed = restarts.combine_conditions(
        one.conditions
        for one in changes.get(role.placed.server, ())
        if one.application in {"", role.application}
        and restarts.applies_to_switch(one, role.running, revision)
    )
    if owed is None:
        return "", ""
    unedited = maintenance_windows.of_site(active, site)
    edited = (
        one for one in documents if site in one.sites and maintenance_windows.of_site(one, site) != unedited
    )
    return owed.period, restarts.maintenance_window_text(owed, site, *edited, active)
