"""Holds both sides of a new address or port between applications, if a paused or stopped release holds one of them.

Every commit derives these holds anew, so they end with their cause. An urgent restart would pass a hold, so its urgency
is suspended in the meantime; see `pending.with_suspended_urgency`.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence

import msgspec

from coordinator.releases.rollout.planning import application_calls
from coordinator.releases.rollout.tracks import write_back
from coordinator.request import context
from coordinator.restarts import pending, server_lists
from coordinator.state import state as mic_state
from tiercast_core import names
from tiercast_core.propagation.protocol import by_application, effective, objects, restarts

_Side = application_calls.Side


class _Position(msgspec.Struct, frozen=True):
    """What decides whether one side of a call may switch."""

    changes: Sequence[objects.PendingChange]
    is_halted_alone: bool
    is_halted_jointly: bool
    fix: int
    """The revision with which the side would switch although it is halted, or 0."""
    desired: int
    """The revision that the side should run, which may be a staged one."""

    @property
    def is_held(self) -> bool:
        return (self.is_halted_alone or self.is_halted_jointly) and not self.fix


class HeldCall(msgspec.Struct, frozen=True):
    """A call whose new value waits for a halted release on both sides."""

    call: application_calls.Call
    halted_alone: frozenset[str]
    """The applications that a release of their own holds."""
    is_halted_jointly: bool
    """Whether a joint release holds both sides, so that the hold also applies to an urgent restart."""


def _own_hold(part: objects.Application) -> objects.HeldServers:
    return objects.HeldServers() if part.restart_policy is None else part.restart_policy.hold


def _desired_revision(state: mic_state.State, side: _Side) -> int:
    target = by_application.target_for_application(state.target, side.application)
    site = side.ctx.convergence.targets[side.server].site
    return effective.running_revision(target, side.server, site).revision


async def _position(
    state: mic_state.State,
    call: application_calls.Call,
    side: _Side,
    listed: Sequence[pending.PendingChange],
) -> _Position:
    target, running, desired = state.target, side.running, _desired_revision(state, side)
    part = next(one for one in target.applications if one.name == side.application)
    changes = [
        one.change
        for one in listed
        if side.name in one.servers
        and one.change.application in {"", side.application}
        and restarts.applies_to_switch(one.change, running, desired)
    ]
    count = restarts.urgent_prefix_length(changes)
    fix = changes[count - 1].revision if count else 0
    if 0 < count < len(changes) and not await _has_value(call, fix):
        fix = 0
    # A server obeys a hold only if its restart has conditions, which a halted joint release must then supply.
    is_joint = bool(changes or _halted_joint_revisions(state)) and part.joint_hold.halts(side.server)
    is_joint = is_joint and (target.restart_policy or objects.RestartPolicy("")).hold.halts(side.server)
    return _Position(changes, bool(changes) and _own_hold(part).halts(side.server), is_joint, fix, desired)


async def _has_value(call: application_calls.Call, revision: int) -> bool:
    """Return whether a revision may have the value of a call. A lost revision may, and so may one that is being
    committed.
    """
    is_stored = revision in call.caller.ctx.state.records
    return not is_stored or await application_calls.value_in_revision(call, revision) == call.value


def _halted_joint_revisions(state: mic_state.State) -> set[int]:
    return {one.own_revision for one in state.latest_rollout.unfinished if one.is_halted and one.activated}


def _must_hold(first: _Position, second: _Position, halted: Collection[int]) -> bool:
    """Return whether both sides wait. If both are urgent, only one urgent change of the two passes a joint release."""
    if first.is_held or second.is_held:
        return True
    is_halted = first.is_halted_jointly and second.is_halted_jointly
    is_passed = first.fix == second.fix and first.fix not in halted
    return is_halted and not is_passed and any(one <= min(first.fix, second.fix) for one in halted)


def _calls_with_hold(ctx: context.RequestContext, state: mic_state.State) -> list[application_calls.Call]:
    """Return the calls of which a hold covers at least one side."""
    holds = {one.name: (_own_hold(one), one.joint_hold) for one in state.target.applications}
    if not any(hold.is_held_by_halted_rollout for own in holds.values() for hold in own):
        return []
    return [
        call
        for call in application_calls.in_state(ctx, state)
        if all(side.application in holds for side in call.sides)
        and any(hold.halts(side.server) for side in call.sides for hold in holds[side.application])
    ]


async def _find_held(
    ctx: context.RequestContext, state: mic_state.State, listed: Sequence[pending.PendingChange]
) -> list[tuple[application_calls.Call, tuple[_Position, _Position]]]:
    result = []
    for active in _calls_with_hold(ctx, state):
        is_staged = all(_desired_revision(state, side) > state.version.revision for side in active.sides)
        call = await application_calls.with_staged_value(state, active) if is_staged else active
        if await application_calls.is_unstarted(call):
            first, second = [await _position(state, call, side, listed) for side in call.sides]
            if _must_hold(first, second, _halted_joint_revisions(state)):
                result.append((call, (first, second)))
    return result


async def held_calls(ctx: context.RequestContext) -> list[HeldCall]:
    """Return the calls that a halted release holds now."""
    root = ctx.root
    if root.state.content.target is None:
        return []
    found = await _find_held(root, root.state, pending.with_restored_urgency(pending.changes_of(root, root.state)))
    return [
        HeldCall(
            call,
            frozenset(
                side.application
                for side, one in zip(call.sides, positions, strict=True)
                if one.is_halted_alone and one.is_held
            ),
            all(one.is_halted_jointly for one in positions),
        )
        for call, positions in found
    ]


async def hold_both_sides(ctx: context.RequestContext, state: mic_state.State) -> mic_state.State:
    """Return the state of the whole system with the holds that its calls need. The target is not signed."""
    target, before = state.target, pending.changes_of(ctx, state)
    listed = pending.with_restored_urgency(before)
    found = await _find_held(ctx, state, listed)
    if not found and listed == before:
        return state
    held: dict[str, set[names.ServerId]] = {}
    suspended: dict[objects.PendingChange, set[names.ServerName]] = {}
    unlisted: dict[tuple[str, int], set[names.ServerName]] = {}
    for call, positions in found:
        for side, position in zip(call.sides, positions, strict=True):
            if not (position.is_halted_alone or position.is_halted_jointly):
                held.setdefault(side.application, set()).add(side.server)
            if not position.changes:
                revision = max(position.desired, state.version.revision)
                unlisted.setdefault((side.application, revision), set()).add(side.name)
            # Later entries cannot pass a hold, and suspending one of them would erase the window before it.
            for change in position.changes[: restarts.urgent_prefix_length(position.changes)]:
                starts_stage = position.desired > state.version.revision and change is position.changes[-1]
                if restarts.overrides_halt(change.conditions) and (
                    starts_stage or await _has_value(call, change.revision)
                ):
                    suspended.setdefault(change, set()).add(side.name)
    changes = [*_with_suspensions(listed, suspended), *_plain_entries(unlisted)]
    changes.sort(key=lambda owed: owed.change.application)
    settings = msgspec.structs.replace(
        target.restart_policy or objects.RestartPolicy(""),
        pending=pending.encode_changes(changes, state.document),
    )
    parts = tuple(_with_hold(one, server_lists.hold(ctx, held.get(one.name, ()))) for one in target.applications)
    return write_back.with_target(state, msgspec.structs.replace(target, window=settings, applications=parts))


def _with_suspensions(
    listed: Sequence[pending.PendingChange], suspended: Mapping[objects.PendingChange, set[names.ServerName]]
) -> Iterator[pending.PendingChange]:
    for owed in listed:
        servers = owed.servers.intersection(suspended.get(owed.change, ()))
        yield pending.PendingChange(owed.change, owed.servers - servers)
        yield pending.with_suspended_urgency(pending.PendingChange(owed.change, servers))


def _plain_entries(
    servers: Mapping[tuple[str, int], set[names.ServerName]],
) -> Iterator[pending.PendingChange]:
    for (application, revision), own in sorted(servers.items()):
        change = objects.PendingChange(revision, objects.RestartConditions(), application=application)
        yield pending.PendingChange(change, frozenset(own))


def _with_hold(part: objects.Application, hold: objects.HeldServers) -> objects.Application:
    return msgspec.structs.replace(part, joint_hold=part.joint_hold.union(hold))


class Inputs:
    """Remembers from which state and reports the holds were last derived, so that an idle pass can skip that work."""

    def __init__(self) -> None:
        self._state: mic_state.State | None = None
        self._sides: Collection[_Side] = ()
        self.checked: object = None
        """The `snapshot` for which the target is known to have the right holds."""

    def snapshot(self, ctx: context.RequestContext) -> object:
        """Return the reports on which the holds of the committed state depend, in a form that can be compared."""
        if ctx.state is not self._state:
            sides = (side for call in _calls_with_hold(ctx, ctx.state) for side in call.sides)
            self._sides = {(side.application, side.server): side for side in sides}.values()
            self._state, self.checked = ctx.state, None
        return frozenset(ctx.master.offers.bodies), [_report(side) for side in self._sides]


def _report(side: _Side) -> object:
    view = side.ctx.convergence
    facts = view.facts[side.server]
    return facts.ack, facts.oldest, bool(facts.links), view.keeps_newer_revision(side.server)


def derived_holds(target: objects.Target) -> list[object]:
    """Return what `hold_both_sides` has added to a target, in a form that can be compared."""
    settings = target.restart_policy or objects.RestartPolicy("")
    inherited = {objects.HeldServers(), settings.hold}
    return [
        *((one.name, one.joint_hold) for one in target.applications if one.joint_hold not in inherited),
        *(one for one in settings.pending or () if pending.is_suspended(one.conditions)),
    ]
