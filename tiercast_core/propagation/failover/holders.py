"""Chooses the instance that becomes the lease holder of a failover set, and records that choice. This module does
no I/O.

A record only names the lease holder, which is the instance that may be active. The module `voting` grants the
lease, and normally makes a new holder wait until any earlier lease has expired. If the record's `alone` flag is
set, the new holder does not wait. That applies in these cases:

- The set has no earlier holder, or the earlier holder was seen to have stopped.
- An administrator has declared the earlier holder's server dead.
- An administrator has forced a switchover, and the earlier lease never expires.
- The earlier holder has left the set, and the new holder is already active.
"""

from msgspec.structs import replace

from tiercast_core.document import standby
from tiercast_core.propagation.failover import copies, evidence, records
from tiercast_core.propagation.protocol import activity

FENCE_LEAP = 1000
"""The amount by which a forced decision raises the fencing token. The jump is large because unreachable voters may
have issued higher tokens.
"""

FIRST, FAILOVER, CRASH, HANDOVER = records.FIRST, "failover", "crash", "switchover"
FORCED, RESTART, EXPELLED = records.FORCED, "abandoned switchover", "revoked server"
REMOVAL, LOST_DATA, SHUTDOWN = "removal of the active instance", "missing data", "server stop"


def force_holder(record: records.Record, to: standby.Instance) -> records.Record:
    """Return the failover record for a forced switchover, which makes the instance `to` the lease holder even if
    its data is out of date. If the previous holder's lease never expires, the new holder starts without waiting for
    that lease.
    """
    alone = records.INDEFINITE in {record.settings.lease_s, record.former_lease_s}
    return replace(with_new_holder(record, to, FORCED, alone=alone), fence=record.fence + FENCE_LEAP)


def with_first_holder(record: records.Record, view: evidence.View, *, is_cautious: bool = False) -> records.Record:
    """Return the record with the first lease holder of a set, or `record` itself if none can be chosen yet.

    If `is_cautious` is set, the previous revision may be unknown, so an instance is not preferred merely because it
    was active at some time.
    """
    instances = first_holder_candidates(record, view, is_cautious=is_cautious)
    if len(instances) != 1:
        return record
    chosen = with_new_holder(replace(record, synced=()), instances[0], FIRST, alone=True)
    is_active = view.mode(instances[0]) == activity.ACTIVE
    return replace(chosen, former_lease_s=records.INDEFINITE) if is_active else chosen


def with_new_holder(record: records.Record, holder: standby.Instance, cause: str, *, alone: bool) -> records.Record:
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
    changed = replace(changed, copies=copies.update_copies(changed, ()))
    return copies.without_marker(changed, holder) if cause in {FIRST, FORCED} else changed


def first_holder_candidates(
    record: records.Record, view: evidence.View, *, is_cautious: bool
) -> list[standby.Instance]:
    """Return the instance that must become the first lease holder. The result is empty while an instance that
    matters has not reported, and has several instances if each of them may have the current data.

    An instance that is already active has priority, then one that has run before, and then the preferred one.
    """
    instances = [member.instance for member in record.settings.members]
    if active := [one for one in instances if view.mode(one) == activity.ACTIVE]:
        return active[:1]
    known = {one: view.seen[one].told for one in instances if view.mode(one) != activity.UNKNOWN}
    # Without a holder, `synced` lists the instances of the previous revision, or the holder that was stored.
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


def takeover_candidates(record: records.Record, view: evidence.View) -> list[standby.Instance]:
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
        and (not seen.told.unchecked or seen.told.placement == activity.PLAIN)
        and instance.server not in view.departed
    ]
    return sorted(able, key=lambda instance: view.seen[instance].told.synced_ago_s < 0)
