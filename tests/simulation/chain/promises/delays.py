"""P14: a team's newest release reaches each program, unless something of the team's own holds it back.

The check looks only at the team's newest release and at what has happened since. It never reads the product's reason
for a wait.
"""

import itertools

from tests.simulation.chain import document, teams
from tests.simulation.chain.promises import applications, changes, stages, windows
from tests.simulation.chain.records import DELAYS, BrokenPromiseError

PROMPT_S = 60.0  # the turns of a site's replicas, or the time to reconnect after a fault
DEFAULT_STAGE_TIME = "30s"
REJECTED = 4  # the exit code if there is no release to pause or to resume
UNITS_S = {"s": 1, "m": 60, "h": 3600}


def check(records, now, wall):
    for own in _team_views(records):
        if records.can_check(DELAYS, _obstacle(own, now)):
            for run, wanted in _overdue(own, now, wall, PROMPT_S):
                raise BrokenPromiseError(
                    "P14", f"{run} still lacks release {wanted}, which nothing of its own holds back"
                )


def is_any_release_due(records, now, wall):
    """Return whether a program could start its team's newest release now."""
    return any(any(_overdue(own, now, wall, 0.0)) and not _obstacle(own, now) for own in _team_views(records))


def _team_views(records):
    return [own for own in applications.views(records) if own.unrestricted]


def _versions(records, request):
    roles = (role for role in request.programs if request.document["roles"][role]["like"] == records.program)
    return {role: changes.value_in(request, role, "version") for role in roles}


def _since_release(records):
    """Return the request that has given the team's programs their wanted versions, and the later requests."""
    requests = records.accepted()
    wanted = _versions(records, requests[-1])
    return list(itertools.takewhile(lambda one: _versions(records, one) == wanted, reversed(requests)))[::-1]


def _stages(request):
    named = request.option("stages") or ()
    return named.split(",") if isinstance(named, str) else named or ["1", "rest"] * (request.option("by") == "site")


def _is_watched(request):
    """Return whether a failure can stop a request's rollout or revert it."""
    return _stages(request) or request.option("auto-revert")


# --- situations that the check cannot judge ---------------------------------------------------------------------------


def _obstacle(records, now):
    """Return why the checker cannot tell whether the team's newest release is late, or an empty string."""
    requests = _since_release(records)
    return _obstacle_in_requests(records, requests) or _obstacle_in_events(records, requests, now)


def _obstacle_in_requests(records, requests):
    if not all(map(_is_ordinary, requests)):
        return "an undo or a command with an uncertain result"
    if any(one.kind == "restore" or changes.is_migration(one) or one.option("confirm") for one in records.accepted()):
        return "a restore, a migration or an unconfirmed change"
    if requests[0].number not in _versions(records, requests[0]).values():
        return "a pin or a return to an earlier version"
    if _is_paused(records):
        return "the team's own pause"
    return "a joint release" if _is_tied_to_other_team(records, requests) else ""


def _obstacle_in_events(records, requests, now):
    release = requests[0]
    broken = (run for run in records.runs if run.settings.get("version") in records.broken_versions)
    if records.jams or release.number in records.broken_versions or any(run.ended_at > release.at for run in broken):
        return "a failing program"
    if records.sales or any(one.ended_at > release.at for one in records.freezes):
        return "a freeze or a busy program"
    if any(one.kind != "line" or one.site == "hq" for one in records.disturbed(now - 2 * PROMPT_S)):
        return "a recent fault of a server or of the head office"
    faults = records.disturbed(release.at - PROMPT_S) if any(map(_is_watched, requests)) else ()
    if not all(_is_harmless(records, release, one) for one in faults):
        return "a fault that may have stopped the rollout"
    return ""


def _is_ordinary(request):
    is_change = request.words[0] in {"apply", "secret"} and request.kind in {"apply", "rotate"}
    return request.kind == "release" or (is_change and request.is_certain and "--prepared" not in request.words)


def _is_paused(records):
    """Return whether the team has paused its releases, and has not certainly resumed all of them."""
    is_paused = False
    for one in records.steerings:
        if one.how == "pause" and one.status != REJECTED:
            is_paused = True
        elif one.how == "resume" and one.status in {0, REJECTED} and not one.revision:
            is_paused = False
    return is_paused


def _is_harmless(records, release, fault):
    """Return whether a fault has only taken a branch offline, at a time when the branch was not restarting."""
    is_restarting = any(
        run.site == fault.site and abs(run.stopped_at - fault.began_at) < windows.OFFLINE_S
        for run in records.runs
        if run.stopped_at > release.at
    )
    was_waiting = windows.window_of(release, fault.site) or fault.began_at < release.at - windows.OFFLINE_S
    return fault.kind == "line" and fault.site != "hq" and was_waiting and not is_restarting


def _is_tied_to_other_team(records, requests):
    """Return whether the other team's stages, pause or failure may rightly hold these requests back."""
    everything = records.unrestricted
    port = document.shop_port(everything.accepted()[-1].document)
    if any(run.port not in {None, port} for run in everything.running()):
        return True
    is_joint = any(
        _changed_teams(before, one) == {teams.SHOP, teams.SIGNS}
        for before, one in itertools.pairwise(everything.accepted())
        if one.number >= requests[0].number and not applications.team_named(one.words)
    )
    has_brakes = any(_is_watched(one) for view in applications.views(everything) for one in view.accepted())
    return is_joint and (has_brakes or everything.steerings or everything.has_failing_programs())


def _changed_teams(before, request):
    roles = (role for role, one in request.programs.items() if before.programs.get(role) != one)
    return {teams.of_program(request.document["roles"][role]["like"]) for role in roles}


# --- waits that are the team's own ------------------------------------------------------------------------------------


def _overdue(records, now, wall, calm_s):
    """Yield each program that lacks its team's newest release, although it could have had it for `calm_s`."""
    requests = _since_release(records)
    release, wanted = requests[0], _versions(records, requests[0])
    behind = [run for run in records.running() if wanted.get(run.role) == release.number != run.settings.get("version")]
    if not behind or _may_move_at(records, requests) + calm_s > now:
        return
    offline = {one.site for one in records.disturbed(now - calm_s - PROMPT_S)}
    waiting = offline | {run.site for run in behind if not _is_window_open(records, run, (wall - calm_s, wall))}
    for run in behind:
        if run.site not in waiting and not any(_awaits_other_site(one, run, waiting) for one in requests):
            yield run, release.number


def _may_move_at(records, requests):
    """Return when the release could next make progress: after the last event, and after its stage time."""
    events = [requests[-1].at, *(at for at, _ in records.walls), *(one.at for one in records.steerings)]
    staged = [one for one in requests if _stages(one)]
    if not staged:
        return max(events)
    times = (one.option("stage-time") or DEFAULT_STAGE_TIME for one in staged)
    stage_s = max(float(one[:-1]) * UNITS_S[one[-1]] for one in times)
    return max(events + [run.started_at for run in records.runs if run.program != "report"]) + stage_s


def _is_window_open(records, run, walls):
    owed = [one for one in records.accepted() if one.number > run.settings["version"]]
    periods = filter(None, (windows.window_of(one, run.site) for one in owed))
    return all(windows.is_open_at(records, run.site, period, wall) for period in periods for wall in walls)


def _awaits_other_site(request, run, waiting):
    """Return whether a program may wait for an approval, for replicas, or for a site that is offline or waits for its
    window. If a stage of named sites is followed only by the rest, no site waits for a site of the rest.
    """
    *earlier, last = _stages(request) or ["rest"]
    if last != "rest" or (earlier and int(request.option("keep") or 1) > 1):
        return True
    pilots = stages.sites_of(earlier[0], request.document) if len(earlier) == 1 else set()
    return bool(earlier) and not waiting.isdisjoint((pilots or waiting) - {run.site})
