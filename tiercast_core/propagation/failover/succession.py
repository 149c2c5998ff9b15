"""Decides which instance of a failover set should be active next. This module computes the set's next record from
the current record and the instances' reports, and it does no I/O.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from tiercast_core.document import standby
from tiercast_core.propagation.failover import copies, evidence, handovers, holders, records
from tiercast_core.propagation.protocol import activity

FORCED_STOP_S = 70.0
"""How long a forced switchover waits for a reachable lease holder to stop."""
SYNCED = "synced"

Seen = evidence.ObservedInstance
View = evidence.View
Request = evidence.Request
Intent = evidence.Intent
NO_INTENT = Intent()


def decide(record: records.Record, view: View, intent: Intent) -> records.Record:
    """Return the next agreed state (record) to propose for a failover set, or `record` itself if nothing should
    change. The caller must assign the new serial number.
    """
    if intent.request is not None and not intent.request.applies_to(record):
        intent = replace(intent, request=None)
    if record.holder is None:
        return _choose_first_holder(record, view, intent)
    for step in (
        _force_switchover,
        _fail_over,
        handovers.finish,
        _record_holder_active,
        _apply_settings,
        _update_synced_standbys,
        handovers.begin,
    ):
        changed = step(record, view, intent)
        if changed is not None:
            return changed
    return record


def mode(record: records.Record, instance: standby.Instance, state: str) -> str:
    """Return the mode that the failover record requires of an instance: `active`, `standby` or `stopped`. Return an
    empty string if the instance should stay in its current mode, `state`.

    The result `active` is not sufficient by itself: an instance may be active only while it also has a lease.
    """
    has_holder = record.member(record.holder) is not None
    if instance == record.holder:
        return activity.ACTIVE if has_holder and record.successor is None else activity.STOPPED
    if record.holder is None:
        return ""
    if record.started and has_holder:
        return activity.STANDBY
    return "" if state in {activity.STANDBY, ""} else activity.STOPPED


def is_synced(told: activity.InstanceReport) -> bool:
    """Return whether the instance is a standby whose `synced` command has succeeded recently."""
    return told.is_synced


def displayed_states(record: records.Record, view: View) -> dict[standby.Instance, str]:
    """Return the state of each reachable instance as users see it. A lease holder is shown as `active` only after
    the voters have recorded that it started.
    """
    result = {}
    for instance, seen in view.seen.items():
        is_starting = seen.told.mode == activity.ACTIVE and instance == record.holder and not record.started
        may_take_over = instance in record.synced and seen.told.is_synced and seen.has_data
        result[instance] = SYNCED if may_take_over else activity.UNKNOWN if is_starting else seen.told.mode
    return result


def _choose_first_holder(record: records.Record, view: View, intent: Intent) -> records.Record:
    if intent.settings is not None:
        settings = replace(intent.settings, voters=record.settings.voters)
        if settings != record.settings:
            incumbents = (record.synced or intent.incumbents) if settings.members else ()
            return replace(record, settings=settings, terms=record.terms + 1, synced=incumbents)
    if intent.request is not None and intent.request.force:
        # The new era outranks a holder that the site may have chosen while it was offline.
        return replace(holders.force_holder(record, intent.request.to), alone=True, era=(record.era[0] + 1, ""))
    return holders.with_first_holder(record, view)


def _force_switchover(record: records.Record, view: View, intent: Intent) -> records.Record | None:
    request = intent.request
    if request is None or not request.force:
        return None
    if record.holder not in view.seen or view.handover_s > FORCED_STOP_S:
        return holders.force_holder(record, request.to)
    if (record.successor, record.motive) != (request.to, holders.FORCED):
        return replace(record, successor=request.to, verify=False, motive=holders.FORCED)
    return None


def _fail_over(record: records.Record, view: View, intent: Intent) -> records.Record | None:
    """Choose a standby to replace a lease holder whose lease has expired or whose server was revoked. Return the
    new failover record, or None if no failover is needed or possible.
    """
    holder = record.holder
    assert holder is not None
    seen = view.seen.get(holder)
    if record.member(holder) is None:  # an override of rule D4 has moved the role without its data
        for member in record.settings.members:
            if view.mode(member.instance) == activity.ACTIVE:
                return holders.with_new_holder(record, member.instance, holders.FORCED, alone=True)
    is_dead = seen is None and holder.server in intent.dead and record.settings.lease_s == records.INDEFINITE
    if not is_dead and (not view.lapsed or (seen is not None and seen.electable)):
        return None
    candidates = holders.takeover_candidates(record, view)
    # After a planned stop, a standby takes over only through the checks of a handover.
    if not candidates or (not is_dead and any(one.saw_stop for one in view.seen.values())):
        return None
    return holders.with_new_holder(
        record, candidates[0], holders.EXPELLED if is_dead else holders.FAILOVER, alone=is_dead
    )


def _record_holder_active(record: records.Record, view: View, _intent: Intent) -> records.Record | None:
    """Record that the new lease holder has become active, and clear the list of synced standbys.

    The list is cleared because the new holder may now write data, so only standbys that replicate from this holder
    count as synced.
    """
    seen = None if record.holder is None else view.seen.get(record.holder)
    if record.started or seen is None or not seen.current or seen.told.mode != activity.ACTIVE:
        return None
    assert record.holder is not None
    started = replace(record, started=True, alone=True, synced=())
    return replace(started, copies=copies.update_copies(started, _current_data_copies([record.holder], view)))


def _current_data_copies(instances: list[standby.Instance], view: View) -> Iterator[records.DataCopy]:
    """Yield the current data of those instances that have a marker, or whose release keeps no markers."""
    for instance in instances:
        instance_state = view.seen[instance].told
        if instance_state.marker is None or instance_state.marker.id:
            yield records.DataCopy(instance, view.seen[instance].server_id, instance_state.marker)


def _update_synced_standbys(record: records.Record, view: View, _intent: Intent) -> records.Record | None:
    """Update the list of synced standbys in the failover record, and the markers of their data and of the holder's.

    A program may still report itself as synced long after its replication connection has gone silent. A standby is
    therefore added only if its server is also in contact with the lease holder's server.
    """
    holder = record.member(record.holder)
    if not record.started or record.successor is not None or holder is None:
        return None
    proven: list[records.DataCopy] = []
    if view.mode(holder.instance) == activity.ACTIVE:
        source = view.seen[holder.instance]
        following = [
            instance
            for instance, seen in view.seen.items()
            if not seen.cut_off and seen.told.follows in {"", holder.address} and seen.told.is_synced
        ]
        proven += _current_data_copies([holder.instance] if source.has_data else [], view)
        proven += _current_data_copies([] if source.told.starting else following, view)
    kept = {one for one in record.synced if one not in view.behind} | {copy.instance for copy in proven}
    synced = tuple(one for one in record.instances if one in kept and one != holder.instance)
    changed = replace(record, synced=synced)
    changed = replace(changed, copies=copies.update_copies(changed, proven))
    return None if (synced, changed.copies) == (record.synced, record.copies or ()) else changed


def _apply_settings(record: records.Record, view: View, intent: Intent) -> records.Record | None:
    """Apply the coordinator's settings to the failover record. A change of the voters or the lease duration is
    postponed while a previous lease holder may still be active.
    """
    old, new = record.settings, intent.settings
    seen = None if record.holder is None else view.seen.get(record.holder)
    has_lease = record.alone and seen is not None and seen.current and seen.lease_left_s > 0
    if record.former_lease_s and has_lease:
        return replace(record, former_lease_s=0.0, terms=record.terms + 1)
    if record.failure and intent.retry:
        return replace(record, failure="")
    if new is None or new == old:
        return None
    if not new.members:
        return records.Record(record.name, record.era, record.serial, new, record.terms + 1, fence=record.fence)
    if (new.members, new.contacts) != (old.members, old.contacts):
        failure = record.failure if new.members == old.members else ""
        return replace(record, settings=replace(old, members=new.members, contacts=new.contacts), failure=failure)
    if not has_lease:
        return None
    longest_s = max(old.lease_s, record.former_lease_s)
    former_s = longest_s if longest_s > new.lease_s else 0.0
    return replace(record, settings=new, terms=record.terms + 1, former_lease_s=former_s)
