"""Says who is trying a change and how their requests fare, for the commands and the pages that follow it."""

from coordinator.keyspace.stages import metric_vetoes, observations, record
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


def find_metrics(change: staged_changes.Change, seen: observations.Observation) -> staged_changes.Metrics | None:
    """Return the figures of a program that has run worse with the change, or else of the busiest one that has it."""
    sites, found = {*change.reached_sites, *[record.CLIENTS] * change.is_written}, []
    for one in (one for one in seen.programs if one.site in sites):
        is_worse = metric_vetoes.is_worse(one) or metric_vetoes.is_suspect(one)
        if (own := one.metrics) and own.before and own.after and (is_worse or one.state == readers.CURRENT):
            program = observations.describe(one)
            found.append(staged_changes.Metrics(program=program, before=own.before, after=own.after, is_worse=is_worse))
    return max(found, key=lambda one: (one.is_worse, one.after.requests), default=None)


def _has_change(one: readers.Reader) -> bool:
    is_starting = (
        one.state == readers.WAITING and bool(one.restarts or one.role) and not (one.awaits_turn or one.postponed)
    )
    return not observations.is_job(one) and (one.state == readers.CURRENT or is_starting)
