"""Decides the steps of a handover, in which the lease holder of a failover set stops before a standby takes over. If
the stop is planned, the standby must prove that it has the holder's last write. This module does no I/O.
"""

from msgspec.structs import replace

from tiercast_core.document import standby
from tiercast_core.propagation.failover import copies, evidence, holders, records
from tiercast_core.propagation.protocol import activity

PROOF_S = 10.0
"""In a handover, how long the new instance has to prove that it has the last write of the old lease holder. The
time starts when the old holder has stopped.
"""


def desired_successor(
    record: records.Record, intent: evidence.Intent, view: evidence.View | None = None
) -> standby.Instance | None:
    """Return the instance that should get the lease in a pending switchover or planned move, or before a server
    starts a revision without the holder. Return None if no handover is pending.
    """
    if intent.request is not None and intent.request.applies_to(record):
        return intent.request.to
    member, seen = record.member(record.holder), {} if view is None else view.seen
    # A move waits until the holder's own server has started the revision, for example in its maintenance window.
    is_at_destination = member is not None and member.instance in seen and seen[member.instance].told.is_home
    if member is not None and member.moves_to is not None and not is_at_destination:
        return member.moves_to
    for one in seen.values():
        successors = [successor for successor in one.told.heirs if record.member(successor) is not None]
        if view is not None and successors and record.holder not in successors:
            return min(successors, key=lambda successor: bool(handover_obstacle(record, successor, view)))
    return None


def begin(record: records.Record, view: evidence.View, intent: evidence.Intent) -> records.Record | None:
    seen = None if record.holder is None else view.seen.get(record.holder)
    if record.successor is not None or seen is None or not seen.current:
        return None
    if motive := _step_down_reason(record, seen, view):
        return _begin_handover(record, seen, view, motive)
    wanted = desired_successor(record, intent, view)
    if wanted is None or (intent.request is None and (record.failure or wanted in view.unsteady)):
        return None
    if seen.told.mode != activity.ACTIVE or handover_obstacle(record, wanted, view):
        return None
    return replace(record, successor=wanted, verify=True, failure="", motive="")


def _step_down_reason(record: records.Record, holder: evidence.ObservedInstance, view: evidence.View) -> str:
    """Return why the lease holder cannot stay active although its server responds, or an empty string if it can."""
    assert record.holder is not None
    holder_state = holder.told
    if not holder.has_data and holder_state.mode == activity.STOPPED:
        return holders.LOST_DATA
    if record.member(record.holder) is None or holder_state.placement == activity.ABSENT:
        return holders.REMOVAL
    if holder_state.failing or (holder_state.crashed and (record.started or record.cause != holders.RESTART)):
        return holders.CRASH
    is_stopping = record.holder.server in view.departed and holder_state.placement != activity.PLAIN
    return holders.SHUTDOWN if is_stopping and record.settings.lease_s != records.INDEFINITE else ""


def _begin_handover(
    record: records.Record, holder: evidence.ObservedInstance, view: evidence.View, motive: str
) -> records.Record | None:
    """Begin the handover from a lease holder that cannot stay active. If the holder was stopped on request, the
    standby must pass the checks of a switchover.
    """
    holder_state, candidates = holder.told, holders.takeover_candidates(record, view)
    if motive == holders.CRASH and not holder_state.failing:
        # A standby that has restarted too has no better data than the holder.
        candidates = [one for one in candidates if view.seen[one].told.synced_ago_s >= 0]
    if motive == holders.SHUTDOWN:
        # No standby stays listed, so that none takes over unchecked once the server is gone and its lease expires.
        successor = next(iter(candidates), None)
        changed = replace(record, successor=successor, verify=bool(successor), synced=(), motive=motive)
        return changed if record.synced else None
    if not candidates:
        return None
    is_old_image = not holder.has_data and holder_state.marker is not None and bool(holder_state.marker.id)
    is_removed = holder_state.placement == activity.ABSENT and holder.has_data
    verify = (holder_state.planned and not is_old_image) or is_removed
    return replace(record, successor=candidates[0], verify=verify, motive=motive)


def handover_obstacle(record: records.Record, wanted: standby.Instance, view: evidence.View) -> str:
    """Return why a handover to this standby must not begin, or an empty string if it may begin."""
    seen = view.seen.get(wanted)
    if seen is None or not seen.electable:
        return f"{wanted.server} is offline"
    holder = None if record.holder is None else view.seen.get(record.holder)
    if holder is not None and holder.told.placement == activity.PLAIN:
        return f"{record.holder} still runs a revision in which it has no standby"
    if wanted not in record.synced or not seen.told.is_synced or not seen.has_data:
        return f"{wanted} is not synced with {record.holder}" + (f": {seen.told.detail}" if seen.told.detail else "")
    if seen.cut_off:
        return f"{wanted.server} has lost its connection to the server of {record.holder}"
    return ""


def finish(record: records.Record, view: evidence.View, _intent: evidence.Intent) -> records.Record | None:
    holder, successor = record.holder, record.successor
    if holder is None or successor is None or not has_stopped(holder, view):
        return None
    status, problem = view.seen[holder].told, takeover_obstacle(record, view)
    if not problem:
        cause = (
            holders.CRASH if status.crashed else holders.REMOVAL if record.member(holder) is None else holders.FORCED
        )
        cause = record.motive or (holders.HANDOVER if record.verify else cause)
        # The report of a new machine does not show that the instance on the machine before it has stopped.
        is_replaced = copies.is_replaced(record, holder, view.seen[holder].server_id)
        must_wait = is_replaced and record.settings.lease_s != records.INDEFINITE
        checked = replace(record, synced=()) if record.verify else record
        return holders.with_new_holder(checked, successor, cause, alone=record.alone and not must_wait)
    if view.stopped_s < PROOF_S and not (record.verify and _unclean_stop_reason(status)):
        return None
    if not record.verify:
        return holders.with_new_holder(record, holder, holders.RESTART, alone=record.alone)
    failure = (
        f"{successor} did not take over from {holder}: {problem}"
        if record.motive
        else f"the switchover to {successor} was abandoned, and {holder} was restarted: {problem}"
    )
    # The checks have failed, so no standby may take over until it has synced with the holder again.
    restarted = holders.with_new_holder(replace(record, synced=()), holder, holders.RESTART, alone=record.alone)
    return replace(restarted, failure=failure)


def _unclean_stop_reason(holder_state: activity.InstanceReport) -> str:
    """Return why the lease holder did not stop cleanly. A crash after a planned stop does not count, because the
    program has not been ready since that stop.
    """
    return holder_state.stop_problem or ("it crashed" if holder_state.crashed and not holder_state.planned else "")


def takeover_obstacle(record: records.Record, view: evidence.View) -> str:
    """Check that the standby chosen for a switchover may take over from the stopped lease holder. Return the reason
    why it may not, or an empty string if it may.
    """
    holder, successor = record.holder, record.successor
    assert holder is not None
    assert successor is not None
    old, new = view.seen[holder].told, view.seen.get(successor)
    if new is None or record.member(successor) is None:
        return f"{successor} is unreachable"
    if not new.has_data and record.motive != holders.FORCED and (record.motive or record.verify):
        return f"{successor} no longer has its data"
    if not record.verify:
        return ""
    if problem := _unclean_stop_reason(old):
        return f"{holder} did not stop cleanly ({problem})"
    if old.position is not None or (new.told.position is not None and not record.motive):
        return _position_problem(holder, old, successor, new.told)
    if new.cut_off:
        return f"{successor.server} has lost its connection to {holder.server}"
    if not 0 <= new.told.synced_ago_s <= view.handover_s + activity.SYNCED_S:
        return f"{successor} was not synced when {holder} stopped"
    return ""


def _position_problem(
    holder: standby.Instance,
    old: activity.InstanceReport,
    successor: standby.Instance,
    new: activity.InstanceReport,
) -> str:
    for instance, status in ((holder, old), (successor, new)):
        if status.position is None or status.position < 0:
            return f"the position of {instance} is unknown" + (f": {status.detail}" if status.detail else "")
    assert old.position is not None
    assert new.position is not None
    if new.position < old.position:
        return f"{successor} is at position {new.position}, but {holder} stopped at {old.position}"
    return ""


def has_stopped(instance: standby.Instance, view: evidence.View) -> bool:
    seen = view.seen.get(instance)
    return seen is not None and seen.current and seen.told.mode == activity.STOPPED
