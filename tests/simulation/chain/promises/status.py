"""P4: the status is never better than the truth."""

from tests.simulation.chain.promises.data import SYNCED_S
from tests.simulation.chain.records import BrokenPromiseError

STALE_S = 15.0  # each hop notices silence within about five seconds


def _is_paused(records, now):
    return records.disturbed(now - STALE_S, only={"pause"}) and records.excuse(
        "P4: a process of Tiercast is paused"
    )


def check_server(records, row, programs, now):
    """`row` is a server as `tiercast servers` shows it, and `programs` are its programs in the revision that it names."""
    if row["sync"] != "converged" or _is_paused(records, now):
        return
    server = row["server"]
    for fault in records.disturbed(now, server=server, only={"power"}):
        if fault.began_at < now - STALE_S:
            raise BrokenPromiseError(
                "P4", f"{server} counts as converged, and has been off for {now - fault.began_at:.0f} s"
            )
    for role, (settings, _) in programs.items():
        if role.startswith("report"):
            continue
        runs = [run for run in records.runs if run.role == role and run.started_at <= now]
        recent = [
            run for run in runs if run.ready_at <= now and min(run.stopped_at, run.ended_at) >= now - STALE_S
        ]
        wanted = {name: value for name, value in settings.items() if name != "password"}
        if not any(wanted.items() <= run.settings.items() for run in recent):
            truth = f"{recent[-1]} serves" if recent else f"{role} does not serve"
            raise BrokenPromiseError(
                "P4", f"{server} counts as converged on {row['revision']} with {wanted}, but {truth}"
            )


def check_groups(records, groups, now):
    """`groups` are the standby groups as `tiercast status` shows them."""
    if _is_paused(records, now):
        return
    for group in groups:
        site, state = group["group"].removeprefix("db-"), group["state"]  # a closed site is no longer named
        # While a single database moves, its two instances form a group that is named after the role.
        site = next((run.site for run in records.runs if run.role == group["group"]), site)
        active = [run for run in records.runs if run.site == site and run.is_active]
        if state in {"protected", "unprotected"} and all(run.ended_at < now - STALE_S for run in active):
            raise BrokenPromiseError("P4", f"{group['group']} counts as {state}, but no instance is active")
        lag_s = now - records.replicated_at.get(site, 0.0)
        if state == "protected" and lag_s > SYNCED_S + STALE_S:
            raise BrokenPromiseError(
                "P4", f"{group['group']} counts as protected, but has not replicated for {lag_s:.0f} s"
            )
