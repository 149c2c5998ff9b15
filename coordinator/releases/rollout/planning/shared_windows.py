"""Keeps two applications in one window while a new address or port, which one of them calls, is still waiting.

`windows.check_references` gives such a change one window. Each application keeps its own list of pending changes,
though, so an earlier or a later change of only one of them could give that application another window, or none. The
later of the two changes is rejected. If the new value waits for no window, it becomes an urgent fix instead, which no
later release postpones.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence

import msgspec

from coordinator.releases.revisions import plan
from coordinator.releases.rollout.planning import application_calls, conditions, shared_holds, windows
from coordinator.releases.rollout.rules import policy
from coordinator.releases.rollout.tracks import request
from coordinator.request import context, tracks
from coordinator.restarts import pending
from coordinator.state import state as mic_state
from coordinator.state.rollout_record import Policy, Record
from tiercast import errors
from tiercast_core import names
from tiercast_core.document import applications, expansion, maintenance_windows, model
from tiercast_core.document.changes import diff
from tiercast_core.propagation.protocol import objects, restarts

_Changes = Mapping[names.ServerName, Sequence[objects.PendingChange]]
_Releases = Sequence[tuple[context.RequestContext, request.Proposal]]
_Side = application_calls.Side
Call = application_calls.Call
_CONTINUE = "resume, retry or abort that release first; `tiercast rollout` lists it"
_KEEP_WINDOW = (
    "start the waiting change first with `tiercast rollout resume --now` (as an administrator), "
    "or leave the windows as they are and pass --window '{}'"
)


async def servers_due_to_switch(ctx: context.RequestContext) -> dict[str, set[names.ServerName]]:
    """For each application of a view, return the servers that may have yet to start their side of a new address or port
    between applications, although no window delays them. Such a server is usually offline.
    """
    result: dict[str, set[names.ServerName]] = {}
    held = {_key(one.call) for one in await shared_holds.held_calls(ctx) if one.is_halted_jointly}
    for call in application_calls.in_state(ctx, ctx.state):
        for side in (one for one in call.sides if one.application in ctx.applications):
            would_pass_hold = tracks.held_by_other_track(side.ctx).halts(side.server) and _key(call) not in held
            if (
                not would_pass_hold
                and side.running < side.ctx.state.last_change.revision
                and _needs_protection(side)
                and (
                    application_calls.runs_unknown_revision(side) or await application_calls.may_lack_value(call, side)
                )
            ):
                result.setdefault(side.application, set()).add(side.name)
    return result


def _key(call: Call) -> tuple[names.RoleName, str]:
    return call.caller.placed.name, call.reference


def _needs_protection(side: _Side) -> bool:
    """Return whether a side's next restart is neither urgent nor delayed by its own application."""
    if side.ctx.convergence.keeps_newer_revision(side.server):
        return False  # see `windows_after_overwrite`
    if (restart := pending.restart_of(side.ctx, side.server)) is None:
        return True
    owed = restart.conditions
    return not (owed.period or restarts.overrides_halt(owed) or pending.is_suspended(owed) or _is_halted(side))


def _is_halted(side: _Side) -> bool:
    """Return whether a paused or stopped release of only its own application holds a side."""
    settings = side.ctx.state.target.restart_policy or objects.RestartPolicy("")
    return settings.hold.halts(side.server) and pending.restart_of(side.ctx, side.server) is not None


def _awaited_window(side: _Side) -> str:
    """Return the text of the window for which a side's next restart waits, or an empty string."""
    restart = pending.restart_of(side.ctx, side.server)
    return "" if restart is None or restart.fix else restart.conditions.period


async def waiting_calls(ctx: context.RequestContext) -> list[Call]:
    """Return the references between applications whose new value is still waiting for one window on both sides."""
    if not pending.has_pending_restarts(ctx):
        return []
    calls = []
    for active in application_calls.in_state(ctx, ctx.state):
        first, second = (pending.restart_of(side.ctx, side.server) for side in active.sides)
        if first and second and first.conditions.period == second.conditions.period != "":
            value = await application_calls.value_in_revision(active, first.revision)
            call = msgspec.structs.replace(active, value=value or "")
            is_lost = all(map(application_calls.runs_lost_document, call.sides))
            if value is not None and (is_lost or await application_calls.is_unstarted(call)):
                calls.append(call)
    return calls


async def staged_calls(ctx: context.RequestContext) -> list[Call]:
    """Return the references between applications whose new value is staged, and has started on neither side."""
    root, calls = ctx.root, []
    for active in application_calls.in_state(root, root.state) if root.state.latest_rollout.staged else ():
        call = await application_calls.with_staged_value(root.state, active)
        if call.value != active.value and await application_calls.is_unstarted(call):
            calls.append(call)
    return calls


async def _sides_delaying_undo(
    ctx: context.RequestContext, restored: expansion.Expanded
) -> dict[str, set[names.ServerId]]:
    """For each application, return the servers on which the window of a later release would delay only that
    application's return to the address or port of the `restored` document.
    """
    result: dict[str, set[names.ServerId]] = {}
    for call in application_calls.in_state(ctx, ctx.state):
        if call.value_in(restored) in {None, call.value}:
            continue
        started = [side for side in call.sides if not await application_calls.may_lack_value(call, side)]
        if len(started) == 1 or len(set(map(_awaited_window, started))) > 1:
            for side in filter(_awaited_window, started):
                result.setdefault(side.application, set()).add(side.server)
    return result


async def changes_after_undo(
    ctx: context.RequestContext, after: mic_state.State, undo: Policy
) -> list[tuple[objects.PendingChange, set[names.ServerId]]]:
    """Return the pending changes that keep both sides of each call together, once an undo is active in the state
    `after`.

    A joint undo starts both sides immediately. The undo of one application's release keeps the window in which both
    sides return from a lost revision, although that window may have come from the release.
    """
    if undo.kind != restarts.REVERT or not ctx.applications:
        return []
    revision = after.version.revision
    if len(ctx.applications) > 1:
        in_turn = objects.RestartConditions("", undo.keep, undo.keep_per, restarts.IMMEDIATE, forced=undo.forced)
        delayed = await _sides_delaying_undo(ctx, after.expanded)
        return [(objects.PendingChange(revision, in_turn, application=name), delayed[name]) for name in sorted(delayed)]
    return [
        (objects.PendingChange(revision, objects.RestartConditions(_common_window(call))), {side.server})
        for call in await waiting_calls(ctx)
        for side in call.sides
        if side.application in ctx.applications and application_calls.runs_unknown_revision(side)
    ]


async def windows_after_overwrite(
    ctx: context.RequestContext, lost: model.Document | None
) -> dict[tuple[str, str], set[names.ServerName]]:
    """Return the servers that need a window, by application and window, so that both sides of a call return together
    from the `lost` document. That document is None if it has not arrived.
    """
    result: dict[tuple[str, str], set[names.ServerName]] = {}
    expanded = None if lost is None else expansion.expand(lost)
    for call in application_calls.in_state(ctx, ctx.state):
        if not all(map(application_calls.runs_unknown_revision, call.sides)):
            continue
        running = None if expanded is None else call.value_in(expanded)
        values = {call.value, *[await _next_value(call, side) for side in call.sides]}
        if expanded is None or (running is not None and values != {running}):
            window = _awaited_window(call.callee) or _awaited_window(call.caller)
            for side in (one for one in call.sides if _awaited_window(one) != window):
                result.setdefault((side.application, window), set()).add(side.name)
    return result


def without_urgency(
    ctx: context.RequestContext,
    changes: Sequence[pending.PendingChange],
    application: str,
    servers: Collection[names.ServerName],
) -> Iterator[pending.PendingChange]:
    """Keep some servers from starting an urgent fix of one application alone, before the window that they are given."""
    for owed in pending.with_restored_urgency(changes):
        if owed.change.withdrawn or not restarts.overrides_halt(owed.change.conditions):
            yield owed
            continue
        for name in (owed.change.application,) if owed.change.application else tracks.application_names(ctx.state):
            change = pending.copy_for_application(owed, name).change
            delayed = owed.servers.intersection(servers if name == application else ())
            yield pending.PendingChange(change, owed.servers - delayed)
            yield pending.with_conditions(pending.PendingChange(change, delayed), kind=restarts.IMMEDIATE)


async def _next_value(call: Call, side: _Side) -> str:
    """Return the value that a side starts next. An urgent fix may have an earlier value than the active revision."""
    restart = pending.restart_of(side.ctx, side.server)
    value = restart and await application_calls.value_in_revision(call, restart.fix or restart.revision)
    return value or call.value


class _Outcome:
    """The pending changes of all applications, once some releases have become active."""

    def __init__(self, ctx: context.RequestContext, releases: _Releases) -> None:
        self._active, self._revision = ctx.state.document, max(ctx.state.records) + 1
        self._changes = {
            name: _changes_by_server(tracks.context_for_track(ctx, name), None, self._revision)
            for name in tracks.application_names(ctx.state)
        }
        for own, proposal in releases:
            self._changes |= dict.fromkeys(own.applications, _changes_by_server(own, proposal, self._revision))
        self._documents = [
            one.document for _, proposal in releases for one in (proposal.document, proposal.staged) if one
        ]
        self._expanded = [expansion.expand(one) for one in self._documents]
        self._activated = [expansion.expand(proposal.document.document) for _, proposal in releases]

    def replaces_value(self, call: Call) -> bool:
        """Return whether the releases give a call another value, which makes them a joint release themselves."""
        return all(call.value_in(one) != call.value for one in self._expanded)

    def _owed(self, side: _Side) -> list[objects.PendingChange]:
        return [
            one
            for one in self._changes[side.application].get(side.name, ())
            if one.application in {"", side.application}
            and restarts.applies_to_switch(one, side.running, self._revision)
        ]

    def hurries(self, side: _Side) -> bool:
        """Return whether the releases give a side an urgent restart."""
        own = (one for one in self._owed(side) if one.revision == self._revision)
        return any(restarts.overrides_halt(one.conditions) for one in own)

    def window_of(self, side: _Side) -> tuple[str, str]:
        """Return the `period` for which a side will wait, and the text of that window."""
        assert side.placed.site is not None
        site = side.placed.site
        if (owed := restarts.combine_conditions(one.conditions for one in self._owed(side))) is None:
            return "", ""
        unedited = maintenance_windows.of_site(self._active, site)
        edited = (
            one for one in self._documents if site in one.sites and maintenance_windows.of_site(one, site) != unedited
        )
        return owed.period, restarts.maintenance_window_text(owed, site, *edited, self._active)

    def separates(self, call: Call) -> bool:
        """Return whether the two sides of a call will wait for different windows."""
        (first, own_text), (second, other_text) = (self._window_of_switch(call, one) for one in call.sides)
        return first != second and own_text != other_text

    def _window_of_switch(self, call: Call, side: _Side) -> tuple[str, str]:
        """Return the window in which a side gets the value of a call. An urgent change brings the value along
        immediately, even if the side then waits for the window of a staged release that the change has passed.
        """
        is_taken_along = self.hurries(side) and any(call.value_in(one) == call.value for one in self._activated)
        return ("", "") if is_taken_along else self.window_of(side)


def check(
    ctx: context.RequestContext,
    calls: Sequence[Call],
    held: Sequence[shared_holds.HeldCall],
    releases: _Releases,
) -> None:
    """Reject a change whose releases, taken together, would start the two sides of a waiting or a `held` call at
    different times.
    """
    migrations = [proposal for _, proposal in releases if proposal.migration_steps]
    if any(conditions.opens_all_windows(one.policy) for one in migrations):
        return  # the first step ends the waits of all applications
    outcome = _Outcome(ctx, releases)
    for call in calls:
        if not outcome.replaces_value(call) and outcome.separates(call):
            raise _separation_error(call, _KEEP_WINDOW.format(_common_window(call)))
    if migrations or any(proposal.request.kind in policy.UNDOS for _, proposal in releases):
        return  # a hold delays a migration or an undo instead
    # A team cannot end the hold, so its urgent change waits on the held servers and goes ahead on the others.
    is_team = any(proposal.caller.team is not None for _, proposal in releases)
    for one in (one for one in held if not outcome.replaces_value(one.call)):
        if is_team and any(map(outcome.hurries, one.call.sides)):
            continue
        hurried = {side.application for side in one.call.sides if outcome.hurries(side)}
        if (len(hurried) == 1 and hurried != one.halted_alone) or (
            (one.halted_alone or not one.is_halted_jointly) and outcome.separates(one.call)
        ):
            raise errors.RefusedError(
                f"{_describe(one.call)} wait for a paused or stopped release to switch to a new address or port "
                "together, and this change would separate them",
                hint=_CONTINUE,
            )


def check_leading_sides(
    ctx: context.RequestContext, leading: Sequence[tuple[Call, _Side]], releases: _Releases
) -> None:
    """Reject a change that gives another window to the side that would follow one of the `followers.leading_sides`.
    Ending the wait of that side is harmless, and an urgent change or an undo is never rejected.
    """
    requests = [proposal.request for _, proposal in releases]
    if not leading or any(one.options.urgent or one.kind in policy.UNDOS for one in requests):
        return
    before, after = _Outcome(ctx, ()), _Outcome(ctx, releases)
    for call, leader in leading:
        follower = call.callee if leader is call.caller else call.caller
        window = before.window_of(leader)[1]
        if after.window_of(leader)[1] == window and after.window_of(follower)[1] not in {"", window}:
            raise _separation_error(call, _KEEP_WINDOW.format(window), window)


async def check_staged(ctx: context.RequestContext, calls: Sequence[Call], releases: _Releases) -> None:
    """Reject a change that passes a staged release, if the two sides of one of its `staged_calls` would then wait for
    different windows.
    """
    record = ctx.state.latest_rollout.staged
    joint = (proposal for own, proposal in releases if own.track == tracks.JOINT)
    if record is None or any(one.ends_rollout or not (one.passes or one.is_unchanged) for one in joint):
        return
    before, after = _Outcome(ctx, ()), _Outcome(ctx, releases)
    for call in calls:
        if after.separates(call) and not before.separates(call):
            raise _staged_error(_describe(call), record)
    if record.policy.from_document and not record.ignores_window:
        await _check_windows_of_last_stage(ctx, record, [one for _, one in releases if not one.is_unchanged])


async def _check_windows_of_last_stage(
    ctx: context.RequestContext, record: Record, proposals: Sequence[request.Proposal]
) -> None:
    """Check the edited windows, which the last stage takes from the document again. The change may also move a role
    into an application that has a window, so the references within one application count too.
    """
    staged, active = await ctx.document(record.version.revision), ctx.state.expanded
    assert staged is not None
    edits = [
        (staged, one.staged.document) if one.staged else (active.document, one.document.document) for one in proposals
    ]

    def window_after(role: expansion.PlacedRole) -> str:
        found = ((_window_in(old, role), _window_in(new, role)) for old, new in edits)
        return next((new for old, new in found if new != old), _window_in(staged, role))

    difference = await plan.run_in_thread_if_large(ctx.state, diff.difference, active.document, staged, ctx.catalogue)
    for pair in windows.changed_references(active, difference):
        caller, callee = pair
        owners = ({applications.of_role(new, one.name) for one in pair} for _, new in edits)
        if (
            any(len(one) > 1 for one in owners)
            and _window_in(staged, caller) == _window_in(staged, callee)
            and window_after(caller) != window_after(callee)
        ):
            raise _staged_error(f"{caller.name} and {callee.name}", record)


def _window_in(document: model.Document, role: expansion.PlacedRole) -> str:
    own = document.applications.get(applications.of_role(document, role.name))
    return (own and own.window) or maintenance_windows.of_site(document, names.SiteName(role.site or ""))


def _staged_error(roles: str, record: Record) -> errors.RefusedError:
    revision = record.first_version.revision
    return errors.RefusedError(
        f"{roles} switch to a new address or port together in the staged rollout of {record.name}, "
        "and this change would separate them",
        hint=f"try again when they have switched, or abort that rollout; see `tiercast rollout --revision {revision}`",
    )


def check_new_values(ctx: context.RequestContext, proposal: request.Proposal) -> None:
    """Reject a new address or port between applications, if an earlier release would delay only one of its sides."""
    if len(ctx.applications) <= 1 or proposal.migration_steps or not pending.has_pending_restarts(ctx):
        return
    changed = {
        (caller.name, callee.name)
        for caller, callee in windows.changed_references(ctx.state.expanded, proposal.plan.difference)
    }
    if not changed or proposal.policy.kind or proposal.request.prepare_only:
        return
    outcome = _Outcome(ctx, [(ctx, proposal)])
    for call in application_calls.in_state(ctx, ctx.state):
        if (call.caller.placed.name, call.callee.placed.name) not in changed:
            continue
        subject = f"{_describe(call)} must switch together to a new address or port"
        window = next(filter(None, (_inherited_window(one, proposal, outcome) for one in call.sides)), "")
        if window and outcome.separates(call):
            raise windows.SeparateWindowsError(
                f"{subject}, but an earlier change makes one of them wait for the window {window}", window
            )
        is_exempt = proposal.request.options.replace or proposal.request.kind is not policy.Kind.APPLY
        if not is_exempt and sum(map(_is_halted, call.sides)) == 1:
            raise errors.RefusedError(f"{subject}, but a paused or stopped release holds one of them", hint=_CONTINUE)


def _inherited_window(side: _Side, proposal: request.Proposal, outcome: _Outcome) -> str:
    """Return the window of an earlier change for which a side will wait, because the proposal has none for it."""
    assert side.placed.site is not None
    own = conditions.window_of(side.ctx, proposal.policy, proposal.document.document, side.placed.site)
    return "" if own else outcome.window_of(side)[1]


async def check_bypass(ctx: context.RequestContext, opened: Collection[str]) -> None:
    """Reject a request that ignores the windows of the `opened` applications, if it covers only one side of a call."""
    for call in await waiting_calls(ctx):
        if (call.caller.application in opened) != (call.callee.application in opened):
            raise _separation_error(call, "to start both applications, omit --app and --revision")
    if (record := ctx.root.state.latest_rollout.staged) and record.policy.window and not record.ignores_window:
        for call in await staged_calls(ctx):
            if (call.caller.application in opened) != (call.callee.application in opened):
                raise _staged_error(_describe(call), record)


async def check_undo(ctx: context.RequestContext, after: mic_state.State) -> None:
    """Reject an abort or a revert that leads to the state `after`, if it starts only one side of a waiting call. An
    undo has no window and keeps the later changes, so its restarts take the new address or port along.
    """
    if after.version == ctx.state.version or ctx.state.target.unconfirmed is not None:
        return  # nothing can prevent the withdrawal of a staged or an unconfirmed revision

    def switches(side: _Side) -> bool:
        if side.application not in ctx.applications:
            return False
        restart = pending.restart_of(side.ctx, side.server, after)
        return restart is None or (not restart.conditions.period and restart.revision >= after.version.revision)

    for call in await waiting_calls(ctx):
        if call.value_in(after.expanded) == call.value and switches(call.caller) != switches(call.callee):
            raise _separation_error(
                call,
                "an administrator must first abort the waiting change, or start it for both applications with "
                "`rollout resume --now`; then use `tiercast rollback`",
            )


def _common_window(call: Call) -> str:
    restart = pending.restart_of(call.caller.ctx, call.caller.server)
    assert restart is not None
    return restart.conditions.period


def _describe(call: Call) -> str:
    caller, callee = call.sides
    return (
        f"{caller.placed.name} of the application {caller.application} and {callee.placed.name} of {callee.application}"
    )


def _separation_error(call: Call, hint: str, window: str = "") -> windows.CannotWaitError:
    return windows.CannotWaitError(
        f"{_describe(call)} wait for the window {window or _common_window(call)} to switch to a new address or port "
        "together, and this change would separate them",
        hint=hint,
    )


def _changes_by_server(ctx: context.RequestContext, proposal: request.Proposal | None, revision: int) -> _Changes:
    """Return the pending changes of a track, once the proposal has become active as `revision`."""
    target, document = ctx.state.target, ctx.state.document
    if proposal is not None and not proposal.is_unchanged:
        document = proposal.document.document
        change = conditions.Change(revision, document, proposal.plan.difference, proposal.policy)
        passed = ctx.state.latest_rollout.staged if proposal.passes else None
        restart_policy = conditions.restart_policy_for_activation(
            ctx, ctx.state, change, staged=0 if passed is None else passed.version.revision
        )
        target = msgspec.structs.replace(target, window=restart_policy)
    elif proposal is not None and proposal.policy.forced:
        return {}
    hurried = () if proposal is None or not proposal.is_unchanged else proposal.hurried
    return {server: owed for server, owed in pending.by_server(target, document).items() if server not in hurried}
