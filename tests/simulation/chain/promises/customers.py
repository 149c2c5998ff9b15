"""P10: no accepted change of working programs stops a branch from serving beyond the restarts in its forecast.

A customer visits any shop of a branch that is open. The visit succeeds if the shop reaches the active database at the
address that it was given, and has the password of that database.
"""

import math

from tests.simulation.chain import teams
from tests.simulation.chain.promises import changes
from tests.simulation.chain.records import BrokenPromiseError

SWITCH_S = 20.0  # from the end of one turn to the start of the next
DOWN_S = 70.0  # a lease, or the longest pause between two starts of a program that has crashed
NOTICED_S = 2.0  # until the readiness check of a starting program passes
LOSSES = frozenset({"wipe", "image", "expel"})
"""After these faults, a site may wait for the operator."""
HARMLESS = frozenset({"line", "clock", "replication"})
"""The faults that keep no server of a site from switching with the others."""


def check(records, now):
    for shop, database in locked_out(records, now):
        if now - _last_restart(records, shop.site, now) > SWITCH_S and not _is_disturbed(records, shop, now):
            raise BrokenPromiseError("P10", f"{shop} is open, but lacks the password of {database}")
    for site in records.requests[0].document["sites"]:
        if now - _last_restart(records, site, now) > DOWN_S:
            _check_open(records, site, now)


def _serving(records, program, now):
    return [run for run in records.running() if run.program == program and run.serves(now)]


def _database_of(records, shop, now):
    instances = _serving(records, "db", now)
    return next((one for one in instances if one.is_active and one.server == shop.database), None)


def locked_out(records, now):
    """Yield each open shop that has another password than its database, with that database."""
    for shop in _serving(records, "shop", now):
        database = _database_of(records, shop, now)
        if database is not None and database.settings.get("password") != shop.settings.get("password"):
            yield shop, database


def was_locked_out(records, stopped):
    """Return whether the database already rejected a shop when the shop was stopped, while another server of its site
    was offline or had failed. `keep` does not protect such a shop.
    """
    now, password = stopped.stopped_at, stopped.settings.get("password")
    instances = (run for run in records.runs if (run.program, run.server) == ("db", stopped.database))
    is_rejected = any(
        run.activated_at <= now < run.stopped_at and run.settings.get("password") != password for run in instances
    )
    if not (is_rejected and _lacks_healthy_partner(records, stopped)):
        return False
    return records.excuse("P10: whose old secret is already rejected", stopped)


def _lacks_healthy_partner(records, stopped):
    """Return whether a server may have been unreachable when a shop was stopped, or a program of the shop's team had
    failed on another server. A program that has fallen back after a failure still counts as failed.
    """
    now, records = stopped.stopped_at, records.unrestricted or records
    faults = records.disturbed(now - DOWN_S, site=stopped.site, ignoring=HARMLESS)
    others = (run for run in records.runs if run.site == stopped.site and run.server != stopped.server)
    own = (run for run in others if teams.of_program(run.program) == teams.SHOP)
    latest = {run.role: run for run in own if run.started_at <= now}
    return any(one.began_at <= now for one in faults) or any(
        changes.has_failed(records, run) or run.started_at + SWITCH_S < min(now, run.ready_at, run.ended_at)
        for last in latest.values()
        for run in filter(None, (last, last.previous))
    )


def is_switching(records, now):
    """Return whether `check` is waiting for a site to agree on a password."""
    return any(not records.disturbed(now, site=shop.site, ignoring=HARMLESS) for shop, _ in locked_out(records, now))


def _last_restart(records, site, now):
    """Return when a working shop or database of a site has last started, stopped or become active."""
    runs = [
        run
        for run in records.runs
        if run.site == site and run.program in {"shop", "db"} and not changes.has_failed(records, run)
    ]
    moments = [
        at for run in runs for at in (run.started_at, run.ready_at, run.activated_at, run.stopped_at, run.ended_at)
    ]
    return max((at for at in moments if at <= now), default=math.inf)


def _is_disturbed(records, shop, now):
    faults = records.disturbed(now - SWITCH_S, site=shop.site, ignoring=HARMLESS)
    return faults and records.excuse("P10: keep a server from switching", faults[-1])


def _check_open(records, site, now):
    """A branch that has been at rest for a while has a shop that sells."""
    shops = [run for run in _serving(records, "shop", now) if run.site == site]
    if any(shop.database is None or _database_of(records, shop, now) for shop in shops):
        return
    last = [run for run in records.runs if (run.site, run.program) == (site, "shop")]
    program = "db" if shops else "shop"
    if not last or changes.has_failed(records, last[-1]) or not _is_always_wanted(records, site, program):
        return
    faults = [one for place in (site, "hq") for one in records.disturbed(now - DOWN_S, site=place)]
    faults += records.disturbed(_recovered_at(records, site, program), site=site, only=LOSSES)
    if faults:
        records.excuse("P10: a fault can close a branch", faults[-1])
        return
    problem = "no shop reaches the database" if shops else "no shop is open"
    raise BrokenPromiseError("P10", f"{problem} at {site}, although nothing has restarted for {DOWN_S:.0f} s")


def _recovered_at(records, site, program):
    """Return when a program has last begun to work at a site."""
    runs = [run for run in records.runs if (run.site, run.program) == (site, program)]
    moments = (run.activated_at if program == "db" else run.ready_at for run in runs)
    return max((at for at in moments if at < math.inf), default=0.0)


def _is_always_wanted(records, site, program):
    roles = {run.role for run in records.runs if (run.site, run.program) == (site, program)}
    return all(not roles.isdisjoint(one.programs) for one in records.accepted())


# --- restarts in turn -------------------------------------------------------------------------------------------------


def check_stops(records):
    """If the forecasts say that `keep` is in force, the last open shop does not stop while another one restarts."""
    shops = [run for run in records.runs if run.program == "shop"]
    for stopped in (run for run in shops if run.ready_at + NOTICED_S <= run.stopped_at < math.inf):
        now = stopped.stopped_at
        others = [run for run in shops if run.site == stopped.site and run.server != stopped.server]
        if any(run.serves(now) for run in others) or was_locked_out(records, stopped):
            continue
        restarting = [
            run.previous
            for run in others
            if run.previous is not None
            and run.previous.stopped_at <= now < run.ready_at < math.inf
            and not _is_removed(records, run.role, now)
        ]
        if restarting and _promises_keep(records, stopped) and not _is_exempt(records, stopped):
            raise BrokenPromiseError(
                "P10",
                f"{stopped.role} and {restarting[0].role} were closed together, although `keep` is in force",
            )


def _is_removed(records, role, now):
    """Return whether the operator has removed a role. If an undo brings it back later, it has not merely restarted."""
    return role not in [one for one in records.before(now).accepted() if one.kind == "apply"][-1].programs


def _promises_keep(records, stopped):
    since = [one for one in records.accepted() if stopped.started_at <= one.at <= stopped.stopped_at]
    if any(one.forecast is None and one.kind != "prepare" for one in since):
        return False
    listing = [one.forecast for one in since if one.forecast and stopped.role in _listed(one.forecast)]
    return listing and all(
        any(one["name"] == "keep" and one["value"] != "0" for one in forecast["policy"]) for forecast in listing
    )


def _listed(forecast):
    servers = (server for group in forecast["restarts"] for server in group["servers"])
    return {program["role"] for server in servers for program in server["programs"]}


def _is_exempt(records, stopped):
    now = stopped.stopped_at
    faults = records.disturbed(now - DOWN_S, site=stopped.site, ignoring={"line", "clock"})
    if any(one.began_at <= now for one in faults):
        return records.excuse("P10: a fault can close a branch", stopped)
    since = changes.from_running(records.before(now), stopped)
    successor = next((run for run in records.runs if run.previous is stopped), None)
    if changes.allows_closing_site(records.before(now), stopped, successor):
        return records.excuse("P2: `--keep-per system`", stopped)
    if any(one.option("confirm") for one in since) and records.disturbed(now - DOWN_S, site=stopped.site):
        return records.excuse("P6: waits at most 60 seconds", stopped)
    active = [run for run in records.runs if run.site == stopped.site and run.is_active]
    has_moved = stopped.database is not None and any(
        run.server != stopped.database and stopped.started_at < run.activated_at < now + SWITCH_S for run in active
    )
    return has_moved and records.excuse("P10: a database moves to another server", stopped)
