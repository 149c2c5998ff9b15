"""P6: a change that nobody has confirmed ends at its deadline."""

import math

from tests.simulation.chain.promises import changes
from tests.simulation.chain.records import BrokenPromiseError

LATE_S = 25.0  # to stop the program, and for a server that has just come back to start
KEEP_S = 60.0


def check(records, now):
    for request, run in unconfirmed(records, now):
        own = [one for one in records.runs if one.disk == run.disk and request.number in one.settings.values()]
        age_s, timeout = now - own[0].started_at, request.option("confirm")
        is_disturbed = records.disturbed(now - LATE_S, server=run.server, ignoring={"cut", "maintenance", "clock"})
        late_s = age_s - int(timeout.removesuffix("s")) - LATE_S
        if late_s > 0:
            if late_s <= KEEP_S and _awaits_failed_replica(records, request, run):
                records.excuse("P6: waits at most 60 seconds", run)
                continue
            if is_disturbed and records.excuse("P6: stopped or paused at the deadline"):
                continue
            if _awaits_handover(records, request, run, now) and records.excuse(
                "P6: an older instance first takes over"
            ):
                continue
            raise BrokenPromiseError(
                "P6", f"{run} still runs {age_s:.0f} s after an unconfirmed change with --confirm {timeout}"
            )


def _awaits_failed_replica(records, request, run):
    """Return whether `keep` is in force, and another replica has failed since this one started the change."""
    later = (one for one in records.accepted() if one.number >= request.number)
    others = (one for one in records.runs if one.program == run.program and one.role != run.role)
    has_failed = any(one.ended_at > run.started_at and changes.has_failed(records, one) for one in others)
    return has_failed and not changes.has_failed(records, run) and any(one.announces("in turn") for one in later)


def _awaits_handover(records, request, run, now):
    """Return whether the server has an instance of a database that the change has given a standby, and that standby
    has the current data or the site's voters cannot say who has.
    """
    before = [one for one in records.accepted() if one.number < request.number][-1]
    instances = [one for one in records.runs if (one.site, one.program) == (run.site, "db")]
    added = [one for one in instances if one.role not in before.programs]
    has_data = any(one.is_active and one.ended_at > now - LATE_S for one in added)
    is_undecided = records.disturbed(now - LATE_S, site=run.site, only={"power", "cut", "pause", "agent", "disk"})
    return any(one.server == run.server for one in instances) and added and (has_data or is_undecided)


def unconfirmed(records, now):
    """Yield each program that runs an unconfirmed change, after the request for that change."""
    requests = records.accepted()
    for request in requests:
        if not request.option("confirm") or request.confirmed_at < math.inf:
            continue
        later = [one for one in requests if one.number > request.number]
        if later and _rolls_back(later[0], request):
            later = later[1:]
        for run in records.running():
            settings = [name for name, value in run.settings.items() if value == request.number]
            is_running = settings and run.program != "report" and run.stopped_at > now
            if is_running and not any(_asks_again(one, run, settings[0]) for one in later):
                yield request, run


def _rolls_back(following, request):
    """Return whether the next request is a rollback that certainly leaves the unconfirmed change. With `--replace`, the
    change may be a migration, whose undo takes several steps.
    """
    is_in_time = following.at < request.at + int(request.option("confirm").removesuffix("s"))
    return following.kind == "rollback" and is_in_time and not {"--to", "--replace"} & {*following.words}


def _asks_again(request, run, setting):
    has_value = changes.value_in(request, run.role, setting) == run.settings[setting]
    return request.kind == "rollback" or (has_value and request.kind in {"apply", "rotate"})
