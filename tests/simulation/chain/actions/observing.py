"""The operator waits, and looks at the status."""

import datetime as dt
import functools
import json
import re
import zoneinfo

from nodeagent.roles import probe_params
from tests.simulation.chain import document, naming, registry, teams
from tests.simulation.chain.promises import (
    addresses,
    applications,
    customers,
    delays,
    problems,
    releases,
    service,
    status,
)
from tests.simulation.linux.kernel import KERNEL

CHECK_AFTER_S = 15
CHECKS = 2
OPENING_S = 12.0  # until a server has noticed that the calendar has moved
AHEAD_S = 14 * 86400  # more than a weekly window needs, and less than a freeze lasts
WATCHED_S = probe_params.STEADY_S + 2.0  # until the next replica has begun its turn
REST_S = 4.0  # longer than the stage time and the pause before a crashed program starts again


@registry.action(weight=0, seconds=(1,))
def wait(world, seconds):
    world.wait(seconds)
    if seconds >= CHECK_AFTER_S:
        servers(world)


@registry.action(weight=0, least=(0,), most=(70,))
def settle(world, least, most):
    """Wait until nothing starts or stops any more, and look at the status."""
    began_at = KERNEL.now
    world.wait(least)
    for _ in range(CHECKS):
        world.wait_for(most, functools.partial(_is_at_rest, world.records, began_at))
        result = world.tiercast("rollout", "-o", "json")
        world.sight.rollout = result.json() if result.output else {}
        if not most or world.sight.rollout.get("waiting_for") not in {"checks", "healthy_time"}:
            break
        began_at = KERNEL.now
    world.sight.servers = servers(world) or []
    _check_active_document(world)
    world.checker.rested(world.sight, KERNEL.now, KERNEL.wall)


def _check_active_document(world):
    """The head office's server runs the active revision, whose document `servers` has usually fetched."""
    revision = next((row["revision"] for row in world.sight.servers if row["server"] == "hq1"), None)
    shown = world.notes.get("revisions", {}).get(revision)
    if shown:
        own = applications.view(world.records, "shop")
        releases.check_revert(own, int(shown["variables"]["version"]), KERNEL.now)
    elif shown is not None:
        releases.check_source(world.records, lambda: world.shown_document("active"))


def _is_at_rest(records, since):
    now = KERNEL.now
    runs = [run for run in records.runs if run.program != "report" and not run.is_jammed]
    moments = [at for run in runs for at in (run.started_at, run.stopped_at, run.ended_at) if at <= now]
    failing = [run for run in runs if run.settings.get("version") in records.broken_versions]
    if failing and now - max(since, failing[0].started_at) > CHECK_AFTER_S:
        moments = []  # a program without good settings crashes for ever
    is_watched = any(run.previous and 0 <= now - run.ready_at < WATCHED_S for run in runs if run not in failing)
    if is_watched or now - max([since, *moments]) < REST_S:
        return False
    lacks_fix = any(any(releases.missing_fixes(own, now)) for own in applications.views(records))
    if customers.is_switching(records, now) or lacks_fix or delays.is_any_release_due(records, now, KERNEL.wall):
        return False
    is_taking_over = service.without_active(records, now) and len(records.disturbed(now)) == 1
    return not is_taking_over and not any(addresses.misdirected(records, now))


@registry.action(
    weight=4,
    part=registry.UNDO,
    when=registry.is_waiting,
    site=registry.site,
    hour=(23, 23, 12),
    seconds=(20, 80),
)
def wait_until(world, site, hour, seconds):
    """Let the time pass until it is this hour at a site."""
    local = dt.datetime.fromtimestamp(KERNEL.wall, zoneinfo.ZoneInfo(world.branches[site].zone))
    world.skip((hour - local.hour) % 24 * 3600)
    wait(world, seconds)


def next_restart(world, site):
    """Return the time of day of the first restart that the newest forecast has scheduled at a site, or None."""
    newest = next((one.forecast for one in reversed(world.records.accepted()) if one.forecast), {})
    times = [
        group["at"]
        for group in newest.get("restarts", ())
        if site in group["sites"] and group["window"] and group["when"] != "freeze"
    ]
    return min((at for at in times if KERNEL.wall < at < KERNEL.wall + AHEAD_S), default=None)


@registry.action(weight=4, part=registry.UNDO, when=next_restart, site=registry.site)
def await_window(world, site):
    """Let the time pass until the window opens for which a site waits, and until the site has had time to begin."""
    if (opens_at := next_restart(world, site)) is not None:
        world.skip(opens_at + 60 - KERNEL.wall)
        serving = [run for run in world.records.running() if run.site == site]
        world.wait_for(OPENING_S, lambda: any(run.stopped_at <= KERNEL.now for run in serving))


@registry.action(weight=0)
def servers(world):
    """Check `tiercast servers` against the truth, and return its rows, or None without a current answer."""
    result = world.tiercast("servers", "-o", "json")
    now = KERNEL.now
    if result.status or result.errors:
        return None
    rows = result.json()
    for row in rows:
        if row["sync"] == "converged":
            status.check_server(world.records, row, _shown_programs(world, row), now)
    result = world.tiercast("status", "-o", "json")
    if not (result.status or result.errors):
        world.sight.problems = result.json()["problems"]
        problems.check(world.records, result.json(), rows, KERNEL.now)
        if world.records.replicated_at:
            status.check_groups(world.records, result.json()["groups"], KERNEL.now)
    _check_versions(world)
    return rows


def _check_versions(world):
    """Check the table with which `tiercast status --app` ends."""
    if not (world.chain.artifacts and teams.declared(world.document)):
        return
    # While a change that moves the shop to another application is staged, the shop belongs to its former application.
    documents = (world.document, *(one.document for one in reversed(world.records.accepted())))
    results = (
        world.tiercast("status", "--app", name, quiet=True)
        for name in dict.fromkeys(teams.application_of(one, "shop") for one in documents)
    )
    result = next(results)
    if "shop/" not in result.output:
        result = next((one for one in results if "shop/" in one.output), result)
    if not (result.status or result.errors):
        rows = [re.split(" {2,}", line) for line in result.output.partition("\nRUNS")[2].splitlines()[1:]]
        sites = {site.split()[0]: row[0] for row in rows for site in row[2].split(", ")}
        status.check_versions(world.records, sites, KERNEL.now)


def _shown_programs(world, row):
    """Return the programs of a server, each in the revision that the server's row shows for its application."""
    later, programs = row.get("application_revisions", {}), {}
    for revision in sorted({row["revision"], *later.values()}):
        for role, program in _programs(world, revision, row["server"]).items():
            shown = world.notes["revisions"][revision]
            application = teams.application_of(shown, shown["roles"][role]["like"])
            if later.get(application, row["revision"]) == revision:
                programs[role] = program
    return programs


def _programs(world, revision, server):
    """Return the programs of a server in the document that the operator is shown for a revision."""
    known = world.notes.setdefault("revisions", {})
    if revision not in known:
        shown = world.shown_document(revision.rpartition("r")[2])
        if shown is None or ("variables" in shown and is_migrating(world)):
            return {}  # the active revision is shown with the migration's final document
        if "site_templates" in shown or "applications" in shown:
            documents = [one.document for one in world.records.requests]
            shown = next((one for one in documents if _is_shown_as(world, one, shown)), {})
        known[revision] = shown
    if "variables" not in known[revision]:  # a step of a migration is not a document of the operator
        return {}
    placed = document.places(known[revision])
    return {role: one for role, one in document.programs(known[revision], {}).items() if placed[role][1] == server}


def is_active(world, wanted):
    return _is_shown_as(world, wanted, world.shown_document("active"))


def _is_shown_as(world, wanted, shown):
    return json.loads(naming.translate(document.written(wanted), world.first_names)) == shown


def is_migrating(world):
    rollout = world.tiercast("rollout", "-o", "json")
    return not rollout.status and rollout.json()["migration"] and rollout.json()["state"] != "done"
