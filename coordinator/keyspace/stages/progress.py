"""Says who is trying a change, for the commands that follow it."""

from coordinator.keyspace.stages import observations, record
from tiercast.api import readers, staged_changes
from tiercast.common import wording


def describe_trying(change: staged_changes.Change, seen: observations.Observation) -> str:
    """Name the processes of the current stage that run with the change, or are starting with it."""
    sites = {*change.stages[change.stage - 1].sites, *[record.CLIENTS] * change.is_in_last_stage}
    trying = [one for one in seen.programs if one.site in sites and _has_change(one)]
    if len(trying) == 1:
        one = trying[0]
        host = wording.escape_line_breaks(one.host[: observations.NAME_CHARACTERS])
        return f"{observations.format_name(one)} ({host}{f', pid {one.pid}' * bool(one.pid and not one.role)})"
    places = sorted({one.site for one in trying})
    suffix = f" at {wording.listing(places, 3)}" if all(places) else ""
    return f"{len(trying)} processes{suffix}" if trying else ""


def _has_change(one: readers.Reader) -> bool:
    is_starting = (
        one.state == readers.WAITING and bool(one.restarts or one.role) and not (one.awaits_turn or one.postponed)
    )
    return not observations.is_job(one) and (one.state == readers.CURRENT or is_starting)
