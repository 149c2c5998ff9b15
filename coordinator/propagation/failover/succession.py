"""Decides which instance of a failover set should be active next. This module computes the set's next record from
the current record and the instances' reports, and it does no I/O.

A record only names the lease holder, which is the instance that may be active. The module `voting` grants the
lease, and normally makes a new holder wait until any earlier lease has expired. If the record's `alone` flag is
set, the new holder does not wait. That applies in these cases:

- The set has no earlier holder, or the earlier holder was seen to have stopped.
- An administrator has declared the earlier holder's server dead.
- An administrator has forced a switchover, and the earlier lease never expires.
- The earlier holder has left the set, and the new holder is already active.
"""

from collections.abc import Iterator, Mapping

import msgspec
from msgspec.structs import replace

from coordinator import names
from coordinator.config import standby
from coordinator.propagation.failover import copies, records
from coordinator.propagation.protocol import activity
from coordinator.support import wording

SYNCED_S = activity.SYNCED_S
BEHIND_S = 10.0
"""If a standby stays unsynced for this long while the lease holder is active, the standby may no longer take
over.
"""
PROOF_S = 10.0
"""In a handover, how long the new instance has to prove that it has the last write of the old lease holder. The
time starts when the old holder has stopped.
"""
STEADY_S = 15.0
"""After a standby has reconnected, a planned move to it waits this long, so that a flapping connection does not
cause an outage.
"""
FORCED_STOP_S = 70.0
"""How long a forced switchover waits for a reachable lease holder to stop."""
FENCE_LEAP = 1000
"""The amount by which a forced decision raises the fencing token. The jump is large because unreachable voters may
have issued higher tokens.
"""

SYNCED = "synced"
FIRST, FAILOVER, CRASH, HANDOVER = records.FIRST, "failover", "crash", "switchover"
FORCED, RESTART, EXPELLED = records.FORCED, "abandoned switchover", "revoked server"
REMOVAL, LOST_DATA, SHUTDOWN = "removal of the active instance", "missing data", "server stop"


class Seen(msgspec.Struct, frozen=True):
    """The recently reported state of one program instance in a failover set."""

    told: activity.Told
    current: bool
    """Whether this state was read after the instance had received the current failover record."""
    electable: bool
    """Whether the instance's server reaches a majority of the voters."""
    cut_off: bool
    """Whether the instance's server has lost its connection to the lease holder's server."""
    lease_left_s: float
    server_id: names.ServerId = names.ServerId("")
    has_data: bool = True
    """Whether the instance has the data that the record attributes to it."""


class View(msgspec.Struct, frozen=True):
    """What one voter, or another participant in a failover vote, currently knows about the instances of a failover
    set.
    """

    seen: Mapping[standby.Instance, Seen]
    lapsed: bool = False
    """Whether a majority of the voters report that the holder's lease has expired."""
    behind: frozenset[standby.Instance] = frozenset()
    """The standbys that have been out of sync for more than `BEHIND_S` seconds, during all of which the lease
    holder was active.
    """
    handover_s: float = 0.0
    """How long ago the current handover began."""
    stopped_s: float = 0.0
    """During a handover, how long ago the lease holder was first seen to have stopped."""
    unsteady: frozenset[standby.Instance] = frozenset()
    """The instances that were unreachable, or cut off from the lease holder, during the last `STEADY_S` seconds."""
    departed: frozenset[names.ServerName] = frozenset()
    """The servers that are stopping or have stopped cleanly."""


class Request(msgspec.Struct, frozen=True):
    """An administrator's request to make another instance active."""

    to: standby.Instance
    fence: int
    """The fencing token at the time of the request. The request becomes void when another lease holder is chosen."""
    force: bool = False

    def applies_to(self, record: records.Record) -> bool:
        """Return whether this switchover request is still pending. It is pending if no new lease holder has been
        chosen since the request, and the requested instance is still in the failover set.
        """
        return self.fence == record.fence and record.member(self.to) is not None


class Intent(msgspec.Struct, frozen=True):
    """The changes that the coordinator or a server wants to make to a failover set, such as new settings or a
    switchover. Automatic failover does not need an intent.
    """

    settings: records.Settings | None = None
    request: Request | None = None
    dead: frozenset[names.ServerName] = frozenset()
    """Servers that an administrator has revoked."""
    retry: bool = False
    """Whether to retry a planned move to another instance after it has failed."""
    incumbents: tuple[standby.Instance, ...] = ()
    """For a new set, the instances that ran before the set was formed."""


NO_INTENT = Intent()


def decide(record: records.Record, view: View, intent: Intent) -> records.Record:
    """Return the next agreed state (record) to propose for a failover set, or `record` itself if nothing should
    change. The caller must assign the new serial number.
    """
    if intent.request is not None and not intent.request.applies_to(record):
        intent = replace(intent, request=None)
    if record.holder is None:
        return _choose_first_holder(record, view, intent)
    for step in (_force, _fail_over, _finish_handover, _note_start, _configure, _note_sync, _begin_handover):
        changed = step(record, view, intent)
        if changed is not None:
            return changed
    return record


def forced(record: records.Record, to: standby.Instance) -> records.Record:
    """Return the failover record for a forced switchover, which makes the instance `to` the lease holder even if
    its data is out of date. If the previous holder's lease never expires, the new holder starts without waiting for
    that lease.
    """
    alone = records.INDEFINITE in {record.settings.lease_s, record.former_lease_s}
    return replace(_with_new_holder(record, to, FORCED, alone=alone), fence=record.fence + FENCE_LEAP)


def first_holder(record: records.Record, view: View, *, is_cautious: bool = False) -> records.Record:
    """Return the record with the first lease holder of a set, or `record` itself if none can be chosen yet.

    If `is_cautious` is set, the previous revision may be unknown, so an instance is not preferred merely because it
    was active at some time.
    """
    instances = _first_choice(record, view, is_cautious=is_cautious)
    if len(instances) != 1:
        return record
    chosen = _with_new_holder(replace(record, synced=()), instances[0], FIRST, alone=True)
    is_active = _state(instances[0], view) == activity.ACTIVE
    return replace(chosen, former_lease_s=records.INDEFINITE) if is_active else chosen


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


def is_synced(told: activity.Told) -> bool:
    """Return whether the instance is a standby whose `synced` command has succeeded recently."""
    return told.is_synced


def states(record: records.Record, view: View) -> dict[standby.Instance, str]:
    """Return the state of each reachable instance as users see it. A lease holder is shown as `active` only after
    the voters have recorded that it started.
    """
    result = {}
    for instance, seen in view.seen.items():
        is_starting = seen.told.mode == activity.ACTIVE and instance == record.holder and not record.started
        may_take_over = instance in record.synced and is_synced(seen.told) and seen.has_data
        result[instance] = SYNCED if may_take_over else activity.UNKNOWN if is_starting else seen.told.mode
    return result


def waits(record: records.Record, view: View, intent: Intent) -> str:
    """Return why a failover set has no active instance, or why a requested switchover or move has not happened yet.
    Return an empty string if there is no problem.
    """
    holder = record.holder
    if holder is None:
        unknown = [one.instance for one in record.settings.members if _state(one.instance, view) == "unknown"]
        if unknown:
            return f"{unknown[0]} has not reported whether it is active"
        rivals = _first_choice(record, view, is_cautious=True)
        listed = wording.listing(map(str, rivals))
        return f"{listed} have run before, and it is not known whose data is current" if rivals[1:] else ""
    if holder not in view.seen and not view.lapsed:
        return f"{holder.server} is offline, and {holder.role} may still be active there"
    if record.successor is not None:
        return _handover_state(record, holder, view)
    if holder not in view.seen or record.member(holder) is None:
        return f"{holder} is gone, and no reachable standby is known to be synced"
    if not view.seen[holder].has_data and _state(holder, view) != activity.ACTIVE:
        return f"{holder} no longer has its data, and {record.failure or 'no reachable standby is known to have the data'}"
    wanted = _desired_successor(record, intent)
    if wanted is None:
        return ""
    is_unsteady = intent.request is None and wanted in view.unsteady
    return (
        record.failure
        or _handover_obstacle(record, wanted, view)
        or (f"{wanted} has only just reconnected" if is_unsteady else "")
    )


def loss_warning(record: records.Record, to: standby.Instance, view: View) -> str:
    """Return a warning about the data that may be lost if `to` is made active by force."""
    holder = record.holder
    others = [one for one in record.instances if one != to and one not in view.seen]
    if to in view.seen and not view.seen[to].has_data:
        text = f"{to} does not have the group's data, and starts with whatever is on its disk, which may be nothing."
    elif holder is None or holder == to:
        text = f"If another instance has been active since {to} was last synced or active, that instance's writes are lost."
    elif to in record.synced:
        text = f"{to} was synced recently, but the last writes that {holder} acknowledged may be lost."
    else:
        text = f"{to} is not known to be synced. Any or all of the data of {holder} may be lost."
    text += f" The other instances become standbys of {to}, and their data is overwritten."
    if others:
        servers = wording.listing(dict.fromkeys(one.server for one in others))
        text += (
            f" If {servers} is unreachable but still running, two instances can be active at the same time."
        )
    return text


# --- choosing a holder ------------------------------------------------------------------------------------------------


def _with_new_holder(
    record: records.Record, holder: standby.Instance, cause: str, *, alone: bool
) -> records.Record:
    """Return a copy of the failover record with a new lease holder.

    The record also lists the instances that may take over if the new holder fails to start:

    - The previous holder may take over again, unless it has crashed or lost its data.
    - The synced standbys may take over, unless the change is a planned handover.
    """
    previous = () if cause in {CRASH, LOST_DATA} or record.holder is None else (record.holder,)
    candidates = previous if cause == HANDOVER else (*record.synced, *previous)
    synced = tuple(instance for instance in dict.fromkeys(candidates) if instance != holder)
    changed = replace(
        record, holder=holder, fence=record.fence + 1, cause=cause, alone=alone, started=False,
        synced=synced, successor=None, verify=False, failure="", motive="",
    )  # fmt: skip
    changed = replace(changed, copies=copies.noted(changed, ()))
    return copies.without(changed, holder) if cause in {FIRST, FORCED} else changed


def _choose_first_holder(record: records.Record, view: View, intent: Intent) -> records.Record:
    if intent.settings is not None:
        settings = replace(intent.settings, voters=record.settings.voters)
        if settings != record.settings:
            incumbents = (record.synced or intent.incumbents) if settings.members else ()
            return replace(record, settings=settings, terms=record.terms + 1, synced=incumbents)
    if intent.request is not None and intent.request.force:
        # The new era outranks a holder that the site may have chosen while it was offline.
        return replace(forced(record, intent.request.to), alone=True, era=(record.era[0] + 1, ""))
    return first_holder(record, view)


def _first_choice(record: records.Record, view: View, *, is_cautious: bool) -> list[standby.Instance]:
    """Return the instance that must become the first lease holder. The result is empty while an instance that
    matters has not reported, and has several instances if each of them may have the current data.

    An instance that is already active has priority, then one that has run before, and then the preferred one.
    """
    instances = [member.instance for member in record.settings.members]
    if active := [one for one in instances if _state(one, view) == activity.ACTIVE]:
        return active[:1]
    known = {one: view.seen[one].told for one in instances if _state(one, view) != activity.UNKNOWN}
    # Without a holder, `synced` lists the instances of the previous revision, or the choice of a coordinator of
    # release 0.2.0.
    incumbents = [one for one in instances if one in record.synced]
    if len(incumbents) == 1 and incumbents[0] in known and known[incumbents[0]].has_run:
        return incumbents
    if len(known) < len(instances):
        return []
    if proven := [one for one in incumbents if known[one].has_run is not False]:
        return ([one for one in proven if known[one].was_active] or proven)[:1]
    used = [one for one in instances if known[one].has_run or known[one].was_active]
    once_active = [] if is_cautious else [one for one in used if known[one].was_active]
    return once_active or used or (incumbents or instances)[:1]


def _force(record: records.Record, view: View, intent: Intent) -> records.Record | None:
    request = intent.request
    if request is None or not request.force:
        return None
    if record.holder not in view.seen or view.handover_s > FORCED_STOP_S:
        return forced(record, request.to)
    if (record.successor, record.motive) != (request.to, FORCED):
        return replace(record, successor=request.to, verify=False, motive=FORCED)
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
            if _state(member.instance, view) == activity.ACTIVE:
                return _with_new_holder(record, member.instance, FORCED, alone=True)
    is_dead = seen is None and holder.server in intent.dead and record.settings.lease_s == records.INDEFINITE
    if not is_dead and (not view.lapsed or (seen is not None and seen.electable)):
        return None
    candidates = _candidates(record, view)
    if not candidates:
        return None
    return _with_new_holder(record, candidates[0], EXPELLED if is_dead else FAILOVER, alone=is_dead)


def _candidates(record: records.Record, view: View) -> list[standby.Instance]:
    """Return the standbys that may take over as the active instance. Standbys that have run without interruption
    come first.
    """
    reachable = [
        member.instance
        for member in record.settings.members
        if member.instance in record.synced and member.instance in view.seen
    ]
    able = [
        instance
        for instance in reachable
        if (seen := view.seen[instance]).electable
        and seen.has_data
        and seen.told.placement != activity.ABSENT
        and instance.server not in view.departed
    ]
    return sorted(able, key=lambda instance: view.seen[instance].told.synced_ago_s < 0)


def _note_start(record: records.Record, view: View, _intent: Intent) -> records.Record | None:
    """Record that the new lease holder has become active, and clear the list of synced standbys.

    The list is cleared because the new holder may now write data, so only standbys that replicate from this holder
    count as synced.
    """
    seen = None if record.holder is None else view.seen.get(record.holder)
    if record.started or seen is None or not seen.current or seen.told.mode != activity.ACTIVE:
        return None
    assert record.holder is not None
    started = replace(record, started=True, alone=True, synced=())
    return replace(started, copies=copies.noted(started, _copies([record.holder], view)))


def _copies(instances: list[standby.Instance], view: View) -> Iterator[records.Copy]:
    """Yield the current data of those instances that have a marker, or whose release keeps no markers."""
    for instance in instances:
        told = view.seen[instance].told
        if told.marker is None or told.marker.id:
            yield records.Copy(instance, view.seen[instance].server_id, told.marker)


def _note_sync(record: records.Record, view: View, _intent: Intent) -> records.Record | None:
    """Update the list of synced standbys in the failover record, and the markers of their data and of the holder's.

    A program may still report itself as synced long after its replication connection has gone silent. A standby is
    therefore added only if its server is also in contact with the lease holder's server.
    """
    holder = record.member(record.holder)
    if not record.started or record.successor is not None or holder is None:
        return None
    proven: list[records.Copy] = []
    if _state(holder.instance, view) == activity.ACTIVE:
        source = view.seen[holder.instance]
        following = [
            instance
            for instance, seen in view.seen.items()
            if not seen.cut_off and seen.told.follows in {"", holder.address} and is_synced(seen.told)
        ]
        proven += _copies([holder.instance] if source.has_data else [], view)
        proven += _copies([] if source.told.starting else following, view)
    kept = {one for one in record.synced if one not in view.behind} | {copy.instance for copy in proven}
    synced = tuple(one for one in record.instances if one in kept and one != holder.instance)
    changed = replace(record, synced=synced)
    changed = replace(changed, copies=copies.noted(changed, proven))
    return None if (synced, changed.copies) == (record.synced, record.copies or ()) else changed


def _configure(record: records.Record, view: View, intent: Intent) -> records.Record | None:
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
        return records.Record(
            record.name, record.era, record.serial, new, record.terms + 1, fence=record.fence
        )
    if (new.members, new.contacts) != (old.members, old.contacts):
        failure = record.failure if new.members == old.members else ""
        return replace(
            record, settings=replace(old, members=new.members, contacts=new.contacts), failure=failure
        )
    if not has_lease:
        return None
    longest_s = max(old.lease_s, record.former_lease_s)
    former_s = longest_s if longest_s > new.lease_s else 0.0
    return replace(record, settings=new, terms=record.terms + 1, former_lease_s=former_s)


# --- handing over -----------------------------------------------------------------------------------------------------


def _desired_successor(record: records.Record, intent: Intent) -> standby.Instance | None:
    """Return the instance that should get the lease in a pending switchover or planned move. Return None if neither
    is pending.
    """
    if intent.request is not None and intent.request.applies_to(record):
        return intent.request.to
    member = record.member(record.holder)
    return None if member is None else member.moves_to


def _begin_handover(record: records.Record, view: View, intent: Intent) -> records.Record | None:
    seen = None if record.holder is None else view.seen.get(record.holder)
    if record.successor is not None or seen is None or not seen.current:
        return None
    if motive := _vacancy(record, seen, view):
        return _give_way(record, seen, view, motive)
    wanted = _desired_successor(record, intent)
    if wanted is None or (intent.request is None and (record.failure or wanted in view.unsteady)):
        return None
    if seen.told.mode != activity.ACTIVE or _handover_obstacle(record, wanted, view):
        return None
    return replace(record, successor=wanted, verify=True, failure="", motive="")


def _vacancy(record: records.Record, holder: Seen, view: View) -> str:
    """Return why the lease holder cannot stay active although its server responds, or an empty string if it can."""
    assert record.holder is not None
    told = holder.told
    if not holder.has_data and told.mode == activity.STOPPED:
        return LOST_DATA
    if record.member(record.holder) is None or told.placement == activity.ABSENT:
        return REMOVAL
    # Before release 0.4.0, a role host reports an unclean stop as a crash until it has started the program again.
    if told.failing or (told.crashed and (record.started or record.cause != RESTART)):
        return CRASH
    is_stopping = record.holder.server in view.departed and told.placement != activity.PLAIN
    return SHUTDOWN if is_stopping and record.settings.lease_s != records.INDEFINITE else ""


def _give_way(record: records.Record, holder: Seen, view: View, motive: str) -> records.Record | None:
    """Begin the handover from a lease holder that cannot stay active. If the holder was stopped on request, the
    standby must pass the checks of a switchover.
    """
    told, candidates = holder.told, _candidates(record, view)
    if motive == CRASH and not told.failing:
        # A standby that has restarted too has no better data than the holder.
        candidates = [one for one in candidates if view.seen[one].told.synced_ago_s >= 0]
    if motive == SHUTDOWN:
        # No standby stays listed, so that none takes over unchecked once the server is gone and its lease expires.
        successor = next(iter(candidates), None)
        changed = replace(record, successor=successor, verify=bool(successor), synced=(), motive=motive)
        return changed if record.synced else None
    if not candidates:
        return None
    is_old_image = not holder.has_data and told.marker is not None and bool(told.marker.id)
    is_removed = told.placement == activity.ABSENT and holder.has_data
    verify = (told.planned and not is_old_image) or is_removed
    return replace(record, successor=candidates[0], verify=verify, motive=motive)


def _handover_obstacle(record: records.Record, wanted: standby.Instance, view: View) -> str:
    """Return why a handover to this standby must not begin, or an empty string if it may begin."""
    seen = view.seen.get(wanted)
    if seen is None or not seen.electable:
        return f"{wanted.server} is offline"
    holder = None if record.holder is None else view.seen.get(record.holder)
    if holder is not None and holder.told.placement == activity.PLAIN:
        return f"{record.holder} still runs a revision in which it has no standby"
    if wanted not in record.synced or not is_synced(seen.told) or not seen.has_data:
        return f"{wanted} is not synced with {record.holder}" + (
            f": {seen.told.detail}" if seen.told.detail else ""
        )
    if seen.cut_off:
        return f"{wanted.server} has lost its connection to the server of {record.holder}"
    return ""


def _finish_handover(record: records.Record, view: View, _intent: Intent) -> records.Record | None:
    holder, successor = record.holder, record.successor
    if holder is None or successor is None or not _has_stopped(holder, view):
        return None
    status, problem = view.seen[holder].told, _unproven(record, view)
    if not problem:
        cause = CRASH if status.crashed else REMOVAL if record.member(holder) is None else FORCED
        cause = record.motive or (HANDOVER if record.verify else cause)
        # The report of a new machine does not show that the instance on the machine before it has stopped.
        is_replaced = copies.is_replaced(record, holder, view.seen[holder].server_id)
        must_wait = is_replaced and record.settings.lease_s != records.INDEFINITE
        checked = replace(record, synced=()) if record.verify else record
        return _with_new_holder(checked, successor, cause, alone=record.alone and not must_wait)
    if view.stopped_s < PROOF_S and not (record.verify and _stop_problem(status)):
        return None
    if not record.verify:
        return _with_new_holder(record, holder, RESTART, alone=record.alone)
    failure = (
        f"{successor} did not take over from {holder}: {problem}"
        if record.motive
        else f"the switchover to {successor} was abandoned, and {holder} was restarted: {problem}"
    )
    # The checks have failed, so no standby may take over until it has synced with the holder again.
    restarted = _with_new_holder(replace(record, synced=()), holder, RESTART, alone=record.alone)
    return replace(restarted, failure=failure)


def _stop_problem(told: activity.Told) -> str:
    """Return why the lease holder did not stop cleanly. A crash after a planned stop does not count, because the
    program has not been ready since that stop.
    """
    return told.stop_problem or ("it crashed" if told.crashed and not told.planned else "")


def _handover_state(record: records.Record, holder: standby.Instance, view: View) -> str:
    """Return a status message for a switchover in progress.

    A replication position that is still being measured does not count as a problem. The message then says that a
    check is in progress.
    """
    if not _has_stopped(holder, view):
        return f"{holder} is stopping"
    problem = _unproven(record, view)
    if problem and record.successor is not None and record.successor in view.seen:
        reports = (view.seen[holder].told, view.seen[record.successor].told)
        if any((one.position or 0) < 0 and not (one.detail or one.stop_problem) for one in reports):
            return f"checking that {record.successor} has the last writes of {holder}"
    return problem


def _unproven(record: records.Record, view: View) -> str:
    """Check that the standby chosen for a switchover may take over from the stopped lease holder. Return the reason
    why it may not, or an empty string if it may.
    """
    holder, successor = record.holder, record.successor
    assert holder is not None
    assert successor is not None
    old, new = view.seen[holder].told, view.seen.get(successor)
    if new is None or record.member(successor) is None:
        return f"{successor} is unreachable"
    if not new.has_data and record.motive != FORCED and (record.motive or record.verify):
        return f"{successor} no longer has its data"
    if not record.verify:
        return ""
    if problem := _stop_problem(old):
        return f"{holder} did not stop cleanly ({problem})"
    # Before release 0.4.0, a role host measures no position when its role stops.
    if old.position is not None or (new.told.position is not None and not record.motive):
        return _position_problem(holder, old, successor, new.told)
    if new.cut_off:
        return f"{successor.server} has lost its connection to {holder.server}"
    if not 0 <= new.told.synced_ago_s <= view.handover_s + SYNCED_S:
        return f"{successor} was not synced when {holder} stopped"
    return ""


def _position_problem(
    holder: standby.Instance, old: activity.Told, successor: standby.Instance, new: activity.Told
) -> str:
    for instance, status in ((holder, old), (successor, new)):
        if status.position is None or status.position < 0:
            return f"the position of {instance} is unknown" + (f": {status.detail}" if status.detail else "")
    assert old.position is not None
    assert new.position is not None
    if new.position < old.position:
        return f"{successor} is at position {new.position}, but {holder} stopped at {old.position}"
    return ""


def _has_stopped(instance: standby.Instance, view: View) -> bool:
    seen = view.seen.get(instance)
    return seen is not None and seen.current and seen.told.mode == activity.STOPPED


def _state(instance: standby.Instance, view: View) -> str:
    seen = view.seen.get(instance)
    return activity.UNKNOWN if seen is None else seen.told.mode
