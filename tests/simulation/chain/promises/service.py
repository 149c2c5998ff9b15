"""P5, as the programs experience it: a server that has run a program can start it again, even while its site is offline."""

from tests.simulation.chain.records import BrokenPromiseError

DOWN_S = 70.0  # a lease, or the longest pause between two starts of a program that has crashed


def missing(records, request, now):
    """Return the roles of a request that do not serve with its settings, and the databases that are not active."""
    serving = [run for run in records.running() if run.serves(now)]
    result = []
    for role, (settings, _) in request.programs.items():
        runs = [run for run in serving if run.role == role and run.settings == settings]
        if not runs and not role.startswith("report"):
            result.append(role)
    return result + without_active(records, now)


def without_active(records, now):
    """Return the databases that have been running and are still wanted, but have no active instance."""
    wanted = records.accepted()[-1].programs
    sites = {run.site for run in records.runs if run.program == "db" and run.role in wanted}
    active = {run.site for run in records.runs if run.is_active and run.serves(now)}
    return sorted(f"db-{site}" for site in sites - active)


def check(records, now):
    requests = records.accepted()
    last = {run.role: run for run in records.runs if run.program == "shop"}
    for role, run in last.items():
        if run.ended_at > now - DOWN_S or run.settings["version"] in records.broken_versions:
            continue
        if not all(role in request.programs for request in requests):
            continue
        is_new = any(one.kind == "wipe" for one in records.disturbed(run.started_at, server=run.server))
        if not is_new and not records.disturbed(now - DOWN_S, server=run.server, ignoring={"cut"}):
            raise BrokenPromiseError("P5", f"{run} has not started again for {now - run.ended_at:.0f} s")
