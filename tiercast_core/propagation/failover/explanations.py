"""Explains to users what a failover set is waiting for, and what a forced switchover may lose. This module does no
I/O.
"""

from tiercast.common import wording
from tiercast_core.document import standby
from tiercast_core.propagation.failover import evidence, handovers, holders, records
from tiercast_core.propagation.protocol import activity


def wait_reason(record: records.Record, view: evidence.View, intent: evidence.Intent) -> str:
    """Return why a failover set has no active instance, or why a requested switchover or move has not happened yet.
    Return an empty string if there is no problem.
    """
    holder = record.holder
    if holder is None:
        unknown = [one.instance for one in record.settings.members if view.mode(one.instance) == "unknown"]
        if unknown:
            return f"{unknown[0]} has not reported whether it is active"
        rivals = holders.first_holder_candidates(record, view, is_cautious=True)
        listed = wording.listing(map(str, rivals))
        return f"{listed} have run before, and it is not known whose data is current" if rivals[1:] else ""
    if holder not in view.seen and not view.lapsed:
        return f"{holder.server} {view.absence_reason(holder.server)}, and {holder.role} may still be active there"
    if record.successor is not None:
        return _handover_status_text(record, holder, view)
    if holder not in view.seen or record.member(holder) is None:
        return f"{holder} is gone, and no reachable standby is known to be synced"
    if not view.seen[holder].has_data and view.mode(holder) != activity.ACTIVE:
        return (
            f"{holder} no longer has its data, and {record.failure or 'no reachable standby is known to have the data'}"
        )
    wanted = handovers.desired_successor(record, intent, view)
    if wanted is None:
        return ""
    is_unsteady = intent.request is None and wanted in view.unsteady
    return (
        record.failure
        or handovers.handover_obstacle(record, wanted, view)
        or (f"{wanted} has only just reconnected" if is_unsteady else "")
    )


def loss_warning(record: records.Record, to: standby.Instance, view: evidence.View) -> str:
    """Return a warning about the data that may be lost if `to` is made active by force."""
    holder = record.holder
    others = [one for one in record.instances if one != to and one not in view.seen]
    if to in view.seen and not view.seen[to].has_data:
        text = f"{to} does not have the group's data, and starts with whatever is on its disk, which may be nothing."
    elif holder is None or holder == to:
        text = (
            f"If another instance has been active since {to} was last synced or active, that "
            "instance's writes are lost."
        )
    elif to in record.synced:
        text = f"{to} was synced recently, but the last writes that {holder} acknowledged may be lost."
    else:
        text = f"{to} is not known to be synced. Any or all of the data of {holder} may be lost."
    text += f" The other instances become standbys of {to}, and their data is overwritten."
    if others:
        servers = wording.listing(dict.fromkeys(one.server for one in others))
        text += f" If {servers} is unreachable but still running, two instances can be active at the same time."
    return text


def _handover_status_text(record: records.Record, holder: standby.Instance, view: evidence.View) -> str:
    """Return a status message for a switchover in progress.

    A replication position that is still being measured does not count as a problem. The message then says that a
    check is in progress.
    """
    if not handovers.has_stopped(holder, view):
        return f"{holder} is stopping"
    problem = handovers.takeover_obstacle(record, view)
    if problem and record.successor is not None and record.successor in view.seen:
        reports = (view.seen[holder].told, view.seen[record.successor].told)
        if any((one.position or 0) < 0 and not (one.detail or one.stop_problem) for one in reports):
            return f"checking that {record.successor} has the last writes of {holder}"
    return problem
