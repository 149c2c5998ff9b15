"""P4: the status is never better than the truth."""

import math
import re

from tests.simulation.chain.promises.data import SYNCED_S
from tests.simulation.chain.records import BrokenPromiseError

STALE_S = 15.0  # each hop notices silence within about five seconds


def _is_paused(records, now):
    return records.disturbed(now - STALE_S, only={"pause"}) and records.excuse("P4: a process of Tiercast is paused")


def check_server(records, row, programs, now):
    """`row` is a server as `tiercast servers` shows it, and `programs` are its programs in the revision
    that it names.
    """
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
        recent = [run for run in runs if run.ready_at <= now and min(run.stopped_at, run.ended_at) >= now - STALE_S]
        wanted = {name: value for name, value in settings.items() if name != "password"}
        if not any(wanted.items() <= run.settings.items() for run in recent):
            truth = f"{recent[-1]} serves" if recent else f"{role} does not serve"
            raise BrokenPromiseError(
                "P4", f"{server} counts as converged on {row['revision']} with {wanted}, but {truth}"
            )


def check_versions(records, sites, now):
    """`sites` are those of the shop's application as `tiercast status --app` lists them, each with the text of its
    row's first cell. Each reachable site must be listed under the releases that its shops run.
    """
    if _is_paused(records, now):
        return
    runs = [run for run in records.runs if run.program in {"shop", "report"} and run.started_at <= now]
    for site in sorted({run.site for run in runs if run.serves(now)}):
        own, text = [run for run in runs if run.site == site], sites.get(site, "")
        changed_at = max(
            at for run in own for at in (run.started_at, run.ready_at, run.stopped_at, run.ended_at) if at <= now
        )
        is_settled = changed_at < now - STALE_S and not records.disturbed(now - STALE_S, site=site)
        if not is_settled or records.disturbed(now - STALE_S, site="hq") or "last reported" in text:
            continue
        if not text and all(
            records.disturbed(0.0, server=run.server, only={"expel"}) for run in own if run.serves(now)
        ):
            continue  # a revoked server is not reachable, and `server expel` has said that its programs still run
        if "unknown" in text and _may_run_lost_revision(records, own):
            records.excuse("P4: a revision that a restore has lost")
            continue
        listed = {int(number) for number in re.findall(r"shop/(\d+)", text)}
        serving = {run.settings["version"] for run in own if run.program == "shop" and run.serves(now)}
        # A role without a process, such as a job or a shop that has crashed, is listed with its next run's release.
        placed = {
            role for one in records.accepted() for role in one.programs if re.match(f"(shop|report)-{site}[a-e]", role)
        }
        is_complete = placed <= {run.role for run in own if run.program == "shop" and run.serves(now)}
        if not serving <= listed or (is_complete and listed != serving):
            raise BrokenPromiseError("P4", f"{site} is listed under {text!r}, but its shops run {sorted(serving)}")


def _may_run_lost_revision(records, runs):
    """Return whether the latest run of some role has a version that was requested before a restore."""
    restored_at = max((one.at for one in records.requests if one.kind == "restore"), default=-math.inf)
    latest = {run.role: run for run in runs}
    return any(
        run.settings["version"] == one.programs[role][0]["version"]
        for one in records.accepted()
        if one.at < restored_at
        for role, run in latest.items()
        if role in one.programs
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
