"""P12: a release keeps its controls until the last server runs it, whatever other changes follow.

A release is a request that gives the shops or the signs a new version, so the version is the number of that request.
"""

from tests.simulation.chain import document
from tests.simulation.chain.promises import changes, windows
from tests.simulation.chain.records import BrokenPromiseError

HALT_S = 12.0  # three crashes, the report to the coordinator, and its order to the other sites
REACH_S = 60.0  # until a server has reconnected after a fault


def _later(records, release):
    return [one for one in records.accepted() if one.number > release.number]


def _release_of(records, version):
    return next((one for one in records.accepted()[1:] if one.number == version and changes.is_plain(one)), None)


def _changed_sites(records, request):
    """Return the sites at which a request changes or removes a role of the request before it."""
    before = [one for one in records.accepted() if one.number < request.number][-1]
    places = document.places(before.document)
    return {places[role][0] for role, one in before.programs.items() if request.programs.get(role) != one}


def _is_in_force(records, release, site):
    """Return whether no later request has ended a release, or started it at a site."""

    def leaves_it_alone(request):
        if not changes.is_plain(request) or request.option("now"):
            return False
        if request.document["variables"]["version"] != str(release.number):
            return False
        if request.option("urgent"):
            return site not in _changed_sites(records, request)
        return windows.window_of(request, site) or not _changed_sites(records, request)

    return all(map(leaves_it_alone, _later(records, release)))


def owed(records, now):
    """Return the newest release if a shop still waits for the release's window, and nothing has failed."""
    release = _release_of(records, int(records.accepted()[-1].document["variables"]["version"]))
    if release is None or records.broken_versions or records.disturbed(0, ignoring={"line"}):
        return None
    if any(map(changes.is_migration, (release, *_later(records, release)))):
        return None  # the steps of a migration have their own controls
    is_owed = any(
        run.program == records.program
        and run.serves(now)
        and run.settings["version"] < release.number
        and all(
            changes.value_in(one, run.role, "version") == release.number for one in (release, *_later(records, release))
        )
        and windows.window_of(release, run.site)
        and _is_in_force(records, release, run.site)
        for run in records.running()
    )
    return release if is_owed else None


def check_identity(records, rollout, now):
    """`tiercast rollout` lists a release once and under one ID, for as long as a server owes the release."""
    if not rollout or not (release := owed(records, now)):
        return
    rows = [row for row in rollout["releases"] if row["revision"] == release.forecast["revision"]]
    if len(rows) > 1:  # one revision can start a release of each application
        rows = [row for row in rows if records.program in " ".join(row["programs"])]
    ids = [row["id"] for row in rows]
    first = records.release_ids.setdefault((records.program, release.number), next(iter(ids), ""))
    if ids != [first]:
        raise BrokenPromiseError("P12", f"release {release.number} ({first}) still waits, but is listed as {ids}")


# --- pause and halt ---------------------------------------------------------------------------------------------------


def check_steering(records, steering):
    is_first_pause = steering.how == "pause" and records.steerings == [steering]
    if is_first_pause and steering.status and (release := owed(records, steering.at)):
        raise BrokenPromiseError("P12", f"release {release.number} still waits, but cannot be paused")


def check_start(records, run):
    """No further site starts a release that is paused, or that has failed at another site."""
    stopped = run.previous
    if run.program != records.program or stopped is None or stopped.settings["version"] >= run.settings["version"]:
        return
    moment = stopped.stopped_at if stopped.stopped_at <= stopped.ended_at else run.started_at
    records, version = records.before(moment), run.settings["version"]
    release = _release_of(records, version)
    if release is None or not _is_in_force(records, release, run.site):
        return
    if not (windows.window_of(release, run.site) or release.option("stages")):
        return
    for reason, since, sites in _brakes(records, release):
        if since + HALT_S < moment and not _may_start(records, run, since, {run.site, "hq", *sites}):
            raise BrokenPromiseError("P12", f"{run.role} has started release {version}, which {reason}")


def _brakes(records, release):
    """Yield what holds a release back, since when, and the sites that must have reported it."""
    steerings = [one for one in records.steerings if one.at > release.at]
    last = steerings[-1] if steerings else None
    is_paused = last and last.how == "pause" and last.status == 0
    if is_paused and (not last.revision or last.revision == (release.forecast or {}).get("revision")):
        yield "is paused", last.at, ()
    if not steerings and (failed := _first_failure(records, release)):
        yield f"has failed at {failed.site}", failed.ended_at, (failed.site,)


def _first_failure(records, release):
    """Return the first run with which a working shop has tried a broken release."""
    tried = (
        run
        for run in records.runs
        if run.program == records.program
        and run.settings["version"] == release.number
        and run.previous is not None
        and not changes.has_failed(records, run.previous)
    )
    return next(tried, None) if release.number in records.broken_versions else None


def _may_start(records, run, since, sites):
    version = run.settings["version"]
    if any(one is not run and one.site == run.site and version in one.settings.values() for one in records.runs):
        return records.excuse("P12: a site that has begun")
    if any(records.disturbed(run.started_at - REACH_S, site=site) for site in sites):
        return records.excuse("P12: learns of a pause or a failure only when it is connected")
    rotations = [one for one in records.accepted() if one.kind == "rotate" and one.at > since]
    is_opened = any(server.startswith(run.site) and at > run.previous.started_at for server, at in records.overrides)
    return (rotations or is_opened) and records.excuse("P12: a command that starts the release there")


# --- reverts ----------------------------------------------------------------------------------------------------------


def check_revert(records, active_version, now):
    """A broken release with `--auto-revert` leaves the active document, however late its first site tries it."""
    release = _release_of(records, active_version)
    failed = release and release.option("auto-revert") and _first_failure(records, release)
    if not failed or failed.ended_at + HALT_S > now or records.steerings or records.requests[-1].at > failed.started_at:
        return
    is_alone = not any(_changed_sites(records, one) for one in _later(records, release))
    is_calm = not any(records.disturbed(failed.started_at - REACH_S, site=site) for site in (failed.site, "hq"))
    if is_alone and is_calm and _is_in_force(records, release, failed.site):
        raise BrokenPromiseError("P12", f"release {release.number} has failed at {failed.site}, but is not reverted")


def check_blame(records, rollout):
    """A printer that has failed on its own neither stops nor reverts a change that leaves the printers alone."""
    if rollout.get("state") not in {"stopped", "aborted"} or records.broken_versions or records.disturbances:
        return
    first, *later = records.accepted()
    if not later:
        return  # the first document has started the printers
    jammed = {run.role for run in records.runs if run.is_jammed}
    is_untouched = all(one.programs.get(role) == first.programs.get(role) for one in later for role in jammed)
    if jammed and is_untouched and all(map(changes.is_plain, later)):
        raise BrokenPromiseError("P12", f"a printer that no change concerns has ended the rollout: {rollout['reason']}")


def check_source(records, read_source):
    """The active document is the operator's, unless Tiercast had to write one for a migration or a recovery.

    `read_source` returns an empty document if Tiercast shows only the expanded form.
    """
    is_own = all(changes.is_plain(one) and not changes.is_migration(one) for one in records.accepted())
    if is_own and read_source() == {}:
        raise BrokenPromiseError("P12", "the active revision has lost the operator's source")


# --- urgent changes ---------------------------------------------------------------------------------------------------


def missing_fixes(records, now, calm_s=0.0):
    """Yield each program that lacks an urgent change, with the change, if nothing has delayed it for `calm_s`."""
    requests = records.accepted()
    is_delayed = records.broken_versions or records.sales or records.freezes or records.steerings
    if is_delayed or not all(map(changes.is_plain, requests)) or any(map(changes.is_migration, requests)):
        return
    latest = {run.role: run for run in records.runs if run.program in {"shop", "printer", "sign"}}
    for fix in (one for one in requests if _is_urgent(one) and one.at + calm_s <= now):
        for run in latest.values():
            faults = [one for site in (run.site, "hq") for one in records.disturbed(now - calm_s, site=site)]
            is_lost = records.disturbed(0, site=run.site, only={"ledger", "expel"})
            if faults or is_lost or not _lacks(run, fix, _later(records, fix)):
                continue
            tried = (one for one in records.runs if one.role == run.role and fix.number in one.settings.values())
            if any(one.is_jammed for one in tried):
                records.excuse("P3: falls back to those with which it last worked", run)
            else:
                yield run, fix


def _is_urgent(request):
    is_watched = "--auto-revert" in request.words
    return request.option("urgent") and not (is_watched or any(map(request.option, ("window", "stages", "by"))))


def _lacks(run, fix, later):
    return any(
        value < fix.number and all(changes.value_in(one, run.role, name) == fix.number for one in (fix, *later))
        for name, value in run.settings.items()
    )


def check_fixes(records, now):
    for run, fix in missing_fixes(records, now, REACH_S):
        raise BrokenPromiseError("P12", f"{run} still lacks the urgent change {fix.number}")


def has_taken_effect(records, fix, site, now):
    """Return whether a site's programs serve with an urgent change, which concerns no other site."""
    wanted = {
        role
        for role, (settings, _) in fix.programs.items()
        if fix.number in settings.values() and document.places(fix.document)[role][0] == site
    }
    serving = {run.role for run in records.running() if run.serves(now) and fix.number in run.settings.values()}
    return wanted <= serving and _changed_sites(records, fix) == {site}


def check_exit(records, fix, site, now):
    if fix.status and has_taken_effect(records, fix, site, now):
        raise BrokenPromiseError("P12", f"the urgent change works at {site}, but exited with {fix.status}")
