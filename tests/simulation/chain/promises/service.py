"""P5, as the programs experience it: a server that has run a program can start it again, even while its site is
offline.
"""

from tests.simulation.chain.promises import data
from tests.simulation.chain.records import BrokenPromiseError

DOWN_S = 70.0  # a lease, or the longest pause between two starts of a program that has crashed
TAKEOVER_S = 15.0  # after the end of the lease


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
        if not all(role in _roles_on(request, run) for request in requests):
            continue
        is_new = any(one.kind == "wipe" for one in records.disturbed(run.started_at, server=run.server))
        if not is_new and not records.disturbed(now - DOWN_S, server=run.server, ignoring={"cut", "clock"}):
            raise BrokenPromiseError("P5", f"{run} has not started again for {now - run.ended_at:.0f} s")


def _roles_on(request, run):
    return request.document["structure"].get(run.site, {}).get(run.server, ())


def check_failover(records, now):
    """P1: if nothing but the server of the active instance fails, a synced standby takes over after the lease."""
    requests = records.accepted()
    for site, (writer, _) in records.acknowledged.items():
        down_at = min(writer.stopped_at, writer.ended_at)
        if now < down_at + data.longest_lease_s(requests) + TAKEOVER_S:
            continue
        instances = [run for run in records.running() if (run.site, run.program) == (site, "db")]
        standbys = [run for run in instances if run.ready_at < down_at - data.SYNCED_S]
        faults = [one for one in records.disturbed(down_at - DOWN_S, ignoring={"handover"}) if one.site in {site, "hq"}]
        if not standbys or any(run.is_active for run in instances) or len(faults) != 1:
            continue
        fault = faults[0]
        has_failed = fault.server == writer.server and fault.kind in {"power", "cut", "disk"}
        was_synced = records.replicated_at.get(site, 0.0) >= min(down_at, fault.began_at) - 2.0
        can_tell = all(
            "synced" in one.document["roles"].get(standbys[0].role, {}).get("params", {})
            for one in requests
            if one is requests[-1] or one.at > standbys[0].started_at - DOWN_S
        )
        if has_failed and was_synced and can_tell and requests[-1].at < fault.began_at:
            raise BrokenPromiseError(
                "P1",
                f"{standbys[0].role} has not taken over {now - down_at:.0f} s after {writer.role} "
                f"stopped ({fault.kind})",
            )
