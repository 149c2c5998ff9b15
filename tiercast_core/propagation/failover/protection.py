"""Works out whether a failover set has an active instance, and whether a standby could replace that instance. This
module does no I/O.
"""

from msgspec.structs import replace

from tiercast.api import group_states
from tiercast_core.document import standby
from tiercast_core.propagation.failover import explanations, records, succession
from tiercast_core.propagation.protocol import activity


def describe(record: records.Record, view: succession.View, site: str) -> group_states.Group:
    """Return the state of a failover set, as one participant sees it."""
    state, reason = _state(record, view)
    voters = record.settings.voters
    group = group_states.Group(
        standby.display_name(record.name), state, reason, site,
        voters=tuple(voter for voter in voters if voter != records.COORDINATOR),
        coordinator_votes=records.COORDINATOR in voters,
    )  # fmt: skip
    if record.holder is None or state == group_states.NO_ACTIVE:
        return group
    return replace(group, active=record.holder.role, active_server=record.holder.server)


def _state(record: records.Record, view: succession.View) -> tuple[str, str]:
    holder, waits = record.holder, explanations.wait_reason(record, view, succession.NO_INTENT)
    if not view.seen and (holder is None or not view.lapsed):
        return group_states.UNKNOWN, "the servers of its instances are offline"
    if holder is None:
        return group_states.NO_ACTIVE, waits or "the first active instance is being chosen"
    seen = view.seen.get(holder)
    if seen is None:
        if holder.server in view.departed:
            return (
                group_states.NO_ACTIVE,
                record.failure or f"{holder.server} was stopped, and no standby has taken over",
            )
        has_synced_standby = any(one.told.is_synced and not one.cut_off for one in view.seen.values())
        return (
            group_states.UNKNOWN if has_synced_standby and not view.lapsed else group_states.NO_ACTIVE,
            waits,
        )
    if seen.told.failing:
        is_blocked = seen.told.mode != activity.ACTIVE and not seen.told.crashed
        return group_states.NO_ACTIVE, f"{holder} {'cannot start' if is_blocked else 'keeps crashing'}"
    if seen.told.mode != activity.ACTIVE:
        return group_states.NO_ACTIVE, _why_inactive(holder, seen, waits)
    reason = _why_no_standby_can_take_over(record, view, holder)
    return group_states.UNPROTECTED if reason else group_states.PROTECTED, reason


def _why_inactive(holder: standby.Instance, seen: succession.Seen, waits: str) -> str:
    if not seen.electable:
        return f"{holder.server} cannot reach a majority of the voters"
    if seen.told.placement == activity.ABSENT:
        return waits or f"the revision that {holder.server} runs does not include {holder.role}"
    if seen.told.setback_s and not waits:
        return f"the files of {holder} have changed, and are being compared with those of its standbys"
    return waits or f"{holder} {'has crashed' if seen.told.crashed else 'is not running'}"


def _why_no_standby_can_take_over(record: records.Record, view: succession.View, holder: standby.Instance) -> str:
    """Return why no standby could replace the active instance, or an empty string if one could."""
    problems = [_standby_problem(record, view, one) for one in record.instances if one != holder]
    if all(problems):
        return "; ".join(problems) or "it has no standby"
    if view.seen[holder].told.placement == activity.PLAIN:
        return f"{holder} still runs a revision in which it has no standby"
    if not view.seen[holder].has_data:
        return f"the data of {holder} has been deleted or replaced while it runs"
    if record.settings.voters == (holder.server,):
        return f"{holder.server} is the only voter"
    return ""


def _standby_problem(record: records.Record, view: succession.View, instance: standby.Instance) -> str:
    seen = view.seen.get(instance)
    if seen is None:
        return f"{instance} {view.absence_reason(instance.server)}"
    if seen.told.placement == activity.ABSENT:
        return f"the revision that {instance.server} runs does not include {instance.role}"
    if seen.told.unchecked:
        return f"{instance} has no `synced` command, so it takes over only by force"
    if seen.cut_off:
        return f"{instance.server} cannot reach the server of the active instance"
    if instance not in record.synced and seen.told.is_synced and seen.has_data and not seen.electable:
        return f"{instance} is synced, but cannot reach a majority of the voters"
    if instance not in record.synced or not seen.told.is_synced or not seen.has_data:
        return f"{instance} is not synced"
    return ""
