"""P2: no program restarts outside its window or against `keep`, unless an operator has asked for exactly that."""

import datetime as dt
import zoneinfo

from tests.simulation.chain.promises import changes
from tests.simulation.chain.records import BrokenPromiseError

BEGUN_S = 20.0  # from a server's decision to the stop of its program
TURNS_S = 900.0  # the turns of a site that has begun, and ten minutes for a replica that is late
RELAY_SILENT_S = 75.0


def check_start(records, run):
    """Judge a restart when it ends, because only the new run shows what it was for."""
    stopped = run.previous
    if stopped is None or stopped.stopped_at > stopped.ended_at or run.program == "report":
        return
    if changes.has_failed(records, stopped) or not changes.changed(run):
        return
    if records.disturbed(stopped.stopped_at - 1, server=run.server, ignoring={"maintenance", "line"}):
        return  # the program did not stop for the change, or a fault has got in between
    records = records.before(stopped.stopped_at)
    questions = [(records, run.role, *change) for change in changes.changed(run)]
    for question in questions:
        if not _is_in_time(stopped, *question):
            raise BrokenPromiseError(
                "P2",
                f"{run.role} was restarted for {question[2]} {question[4]} at {_local(records, stopped):%a %H:%M}, outside its window",
            )
    if run.program == "shop" and all(_must_keep(*question) for question in questions):
        _check_keep(records, stopped)


# --- windows --------------------------------------------------------------------------------------------------------


def _is_in_time(stopped, records, role, setting, old, new):
    if any(
        not one.option("window") or one.kind != "rollback"
        for one in changes.undoing(records, role, setting, old, new)
    ):
        return True
    asking = changes.asking(records, role, setting, old, new) or changes.undoing(
        records, role, setting, old, new
    )
    if not asking or not _window(asking[0], stopped.site):
        return True
    later = [one for one in records.accepted() if one.number >= asking[0].number]
    return any(_releases(one, stopped.site) or _is_open(records, one, stopped) for one in later)


def _window(request, site):
    return request.option("window")


def _releases(request, site):
    """Return whether a request also starts the earlier changes that wait for a window."""
    if request.kind == "rotate":
        return "--now" in request.words
    return request.kind not in {"abort", "prepare", "restore"} and not _window(request, site)


def _is_open(records, request, stopped):
    """Return whether the window was open when the restart, or the first restart of the site, was decided."""
    window = _window(request, stopped.site)
    if not window:
        return False
    turns = [
        run
        for run in records.runs
        if run.site == stopped.site
        and max(request.at, stopped.stopped_at - TURNS_S) <= run.stopped_at <= stopped.stopped_at
    ]
    walls = [run.stopped_wall - before_s for run in turns for before_s in (0, BEGUN_S)]
    has_turns = len(request.document["structure"].get(stopped.site, ())) > 1
    earliest = max(request.at, stopped.stopped_at - (TURNS_S if has_turns else BEGUN_S))
    walls += [wall for at, wall in records.walls if at >= earliest]
    zone = _zone(records, stopped.site)
    return any(_contains(window, dt.datetime.fromtimestamp(wall, zone)) for wall in walls)


def _contains(window, local):
    opens, closes = window.split("-")
    time = f"{local:%H:%M}"
    return opens <= time < closes if opens < closes else not closes <= time < opens


def _zone(records, site):
    sites = next(one.document["sites"] for one in records.requests if site in one.document["sites"])
    return zoneinfo.ZoneInfo(sites[site].get("timezone", "UTC"))


def _local(records, run):
    return dt.datetime.fromtimestamp(run.stopped_wall, _zone(records, run.site))


# --- keep -----------------------------------------------------------------------------------------------------------


def _wants_turns(request):
    return any(request.option(name) for name in ("stages", "keep", "by", "window"))


def _must_keep(records, role, setting, old, new):
    """Return whether the change has asked for turns, and no later request has asked for a restart at once."""
    first = (changes.asking(records, role, setting, old, new) or [None])[0]
    if changes.undoing(records, role, setting, old, new):
        first = changes.since(records, role, setting, old)[0]  # an undo goes in turns if the change did
    if first is None or not _wants_turns(first):
        return False
    later = [one for one in records.accepted() if one.number > first.number]
    return not any(
        "skip" in one.words
        or (one.kind == "apply" and not _wants_turns(one))
        or (one.words[-1:] == ["--now"] and one.kind != "release")
        for one in later
    )


def _check_keep(records, stopped):
    """The last replica that serves must not stop while another one is down for a change."""
    now = stopped.stopped_at
    others = [
        run
        for run in records.runs
        if (run.site, run.program) == (stopped.site, "shop") and run.role != stopped.role
    ]
    if stopped.ready_at > now or any(run.serves(now) for run in others):
        return
    if records.disturbed(now - RELAY_SILENT_S, site=stopped.site, ignoring={"line"}):
        return  # a replica that is offline is not counted, and nothing is checked without a relay
    for role in {run.role for run in others}:
        served = [run for run in others if run.role == role and run.ready_at <= now]
        is_wanted = (
            all(role in one.programs for one in records.accepted() if one.at > served[-1].started_at)
            if served
            else False
        )
        if is_wanted and served[-1].stopped_at <= now:
            raise BrokenPromiseError(
                "P2", f"{stopped.role} was stopped while {role} was restarting, against `keep`"
            )
