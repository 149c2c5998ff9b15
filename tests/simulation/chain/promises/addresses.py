"""P1: a program that refers to a standby group uses the address of the active instance."""

from tests.simulation.chain.records import BrokenPromiseError

FOLLOW_S = 20.0


def misdirected(records, now):
    """Yield each serving program that does not use the active instance of its site, with that instance."""
    serving = [run for run in records.running() if run.serves(now)]
    for run in serving:
        active = [one for one in serving if one.is_active and one.site == run.site]
        if run.database is not None and len(active) == 1 and active[0].server != run.database:
            yield run, active[0]


def check(records, now):
    since = now - FOLLOW_S
    for run, active in misdirected(records, now):
        if max(active.activated_at, run.started_at) > since:
            continue
        if records.disturbed(since, site=run.site, ignoring={"line", "maintenance", "replication", "clock"}):
            records.excuse("P1: up to 20 seconds after that fault has ended")
            continue
        raise BrokenPromiseError(
            "P1", f"{run} uses the database on {run.database or 'no server'}, but {active.role} is active"
        )


def may_have_moved(records, run):
    """Return whether the database that a program uses has had another active instance since the program started."""
    instances = [one for one in records.runs if (one.site, one.program) == (run.site, "db") and one.is_active]
    recent = [one for one in instances if one.ended_at > run.started_at - FOLLOW_S]
    return any(one.server != run.database for one in recent) or not any(one.serves(run.stopped_at) for one in instances)
