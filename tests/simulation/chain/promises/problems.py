"""P4, for the list of problems: whatever is down has a problem, no problem outlives its cause, and a chain without
faults has none.
"""

import math

from tests.simulation.chain.promises import forecasts
from tests.simulation.chain.records import BrokenPromiseError

NOTICE_S = 20.0  # each hop notices silence within about five seconds, and a new leader waits as long
CRASH_LOOP_S = 30.0  # a program that exits at once has crashed five times by then
STABLE_S = 60.0 + NOTICE_S  # a crash loop ends when the program has run for a minute
UNSTABLE_S = 600.0 + NOTICE_S  # and slower crashes are forgotten after ten minutes
SLOW_START_S = 45.0 + NOTICE_S  # 30 s more than twice the longest start of a shop
RECONNECT_S = 30.0  # the longest pause between two attempts to connect
RESTARTED_S = 3.0  # until the report of a restarted program has reached the coordinator
_SHOP_FAULTS = frozenset({"hang", "slow crashes"})


def check(records, status, rows, now):
    """`status` and `rows` are the results of `tiercast status` and `tiercast servers`."""
    if records.disturbed(now - NOTICE_S, only={"pause"}) and records.excuse("P4: a process of Tiercast is paused"):
        return
    problems = [one for one in status["problems"] if one["severity"] != "info"]
    for site, server, role, what in (*_down(records, status, rows, now), *_failing_shops(records, rows, now)):
        if not any(_covers(problem, site, server, role) for problem in problems):
            raise BrokenPromiseError("P4", f"{what}, but the problems are {[one['id'] for one in problems]}")
    for run in _starting_alone(records, rows, now - NOTICE_S, now):
        if not any(_covers(problem, run.site, run.server, run.role) for problem in status["problems"]):
            raise BrokenPromiseError("P4", f"{run.site} has no ready shop, but no problem lists {run.role}")
    reported = {one["server"] for one in problems if (one["kind"], one["severity"]) == ("disk", "critical")}
    if unreported := set(_with_full_disks(records, rows, now)) - reported:
        raise BrokenPromiseError("P4", f"the disks of {sorted(unreported)} are full, but no problem says so")
    for problem in problems:
        if reason := _disproof(records, problem, problems, now):
            raise BrokenPromiseError("P4", f"the problem {problem['id']} ({problem['cause']}) is open, but {reason}")


def _with_full_disks(records, rows, now):
    """Yield the online servers whose disk has been full for long enough, with no other fault on the way."""
    for row in (row for row in rows if row["site"] and row["presence"] == "online" and row["revision"]):
        faults = [one for one in records.disturbed(now - RECONNECT_S - NOTICE_S) if one.site in {row["site"], "hq"}]
        is_only_fault = [(one.kind, one.server) for one in faults] == [("disk", row["server"])]
        if is_only_fault and faults[0].began_at < now - NOTICE_S and faults[0].ended_at > now:
            yield row["server"]


def _covers(problem, site, server, role):
    if problem["kind"] in {"site_offline", "server_offline"}:
        return problem["site"] == site and problem["server"] in {"", server}
    return bool(role) and role in {problem["role"], problem["id"].removeprefix("group/")}


def _down(records, status, rows, now):
    """Yield the site, the server and the role or group of everything that has been down for long enough."""
    if records.disturbed(now - NOTICE_S, site="hq", only={"power", "agent", "crash", "stop"}):
        return  # the coordinator may be new
    for row in (row for row in rows if row["site"]):
        site, server = row["site"], row["server"]
        runs = [run for run in records.runs if run.server == server]
        faults = records.disturbed(now, server=server, only={"power"})
        if row["revision"] and any(fault.began_at < now - NOTICE_S for fault in faults):
            yield site, server, "", f"{server} is switched off"
        if records.disturbed(now - CRASH_LOOP_S, site=site, ignoring={"maintenance", "clock"}):
            continue  # the server's reports may be late, and its programs may have just started
        for role in {run.role for run in runs if run.program == "shop"}:
            since = max(now - CRASH_LOOP_S - 5, forecasts.last_addition(records, role, server))
            recent = [run for run in runs if run.role == role and run.ended_at > since]
            is_broken = all(run.settings["version"] in records.broken_versions for run in recent)
            if is_broken and len(recent) > 5 and recent[-1].stopped_at > now and role in row["roles"]:
                yield site, server, role, f"{role} keeps crashing"
    for group in status["groups"]:
        site = group["group"].removeprefix("db-")
        active = [run for run in records.runs if run.site == site and run.is_active]
        is_down = group["site"] and active and all(run.ended_at < now - NOTICE_S for run in active)
        if is_down and not _has_just_reconnected(records, group, rows, active[-1], now):
            yield site, active[-1].server, group["group"], f"{group['group']} has no active instance"


def _has_just_reconnected(records, group, rows, run, now):
    """Return whether a group is still shown as `unknown`, because the server of its last active instance has only just
    returned.
    """
    is_online = any(row["server"] == run.server and row["presence"] == "online" for row in rows)
    faults = records.disturbed(now - RECONNECT_S - NOTICE_S)
    has_fault_ended = any(one.site in {run.site, "hq"} and one.ended_at <= now for one in faults)
    is_pending = group["state"] == "unknown" and is_online and has_fault_ended
    return is_pending and records.excuse("P4: counted from the reconnection", run)


def _is_observed(records, rows, run, since):
    """Return whether the coordinator has had a run's reports since a time, with no fault but those of the shops."""
    faults = [one for one in records.disturbed(since - NOTICE_S) if one.site in {run.site, "hq"}]
    own = {(one.server, one.began_at) for one in faults if one.kind in _SHOP_FAULTS}
    is_placed = any(row["server"] == run.server and run.role in row["roles"] for row in rows)
    return is_placed and all((one.server, one.began_at) in own for one in faults)


def _shops(records):
    return [run for run in records.running() if run.program == "shop" and run.stopped_at == math.inf]


def _has_crashed(run):
    return run is not None and run.ready_at < run.ended_at < run.stopped_at


def _starting_alone(records, rows, since, now):
    """Yield the shops that have been starting since a time, during which no shop at their site has served."""
    for run in _shops(records):
        others = [one for one in records.runs if (one.site, one.program) == (run.site, "shop")]
        has_served = any(one.ready_at <= now and min(one.stopped_at, one.ended_at) > since for one in others)
        is_changing = any(one.started_at > since or since < one.ended_at <= now for one in others)
        is_known = run.role in records.accepted()[-1].programs and run.role in records.accepted()[0].programs
        if is_known and not (has_served or is_changing) and _is_observed(records, rows, run, since):
            yield run


def _failing_shops(records, rows, now):
    """Like `_down`, for the shops that hang or that keep crashing after a while."""
    for run in _shops(records):
        before = run.previous
        if _has_crashed(before) and run.ready_at > now > run.started_at + NOTICE_S:
            if _is_observed(records, rows, run, before.ended_at):
                yield run.site, run.server, run.role, f"{run.role} has hung since its crash"
        elif run.ready_at < now - RESTARTED_S and len(crashed := _crashes_in_a_row(run)) >= 3:
            is_recent = now - run.started_at < STABLE_S - NOTICE_S
            if is_recent and _is_observed(records, rows, run, crashed[2].ended_at):
                yield run.site, run.server, run.role, f"{run.role} has crashed {len(crashed)} times in a row"
    has_own_limit = any("start_timeout" in str(request.document) for request in records.accepted())
    for run in () if has_own_limit else _starting_alone(records, rows, now - SLOW_START_S, now):
        before = run.previous
        was_quick = before is not None and before.ready_at - before.started_at < 5.0
        if was_quick and _is_observed(records, rows, run, 0.0):  # the worker process knows the earlier starts
            yield run.site, run.server, run.role, f"{run.role} hangs, and {run.site} has no other shop"


def _crashes_in_a_row(run):
    """Return the runs with the same settings that have crashed directly before a run, latest first."""
    crashed = []
    while _has_crashed(run.previous) and run.previous.settings == run.settings:
        run = run.previous
        crashed.append(run)
    return crashed


def is_faultless(records):
    """Return whether nothing has happened that the operator should be notified of."""
    may_be_reverted = any("--confirm" in request.words for request in records.accepted())
    return not (records.disturbances or records.has_failing_programs() or may_be_reverted)


def _disproof(records, problem, problems, now):
    """Return why a problem cannot be true, or an empty string."""
    site = problem["site"]
    if problem["kind"] == "role" and problem["role"].startswith("shop") and is_faultless(records):
        return "nothing has failed"
    if problem["kind"] not in {"site_offline", "urgent_fix"} and any(
        one["id"] == f"site_offline/{site}" for one in problems
    ):
        return "its site is offline, which is one problem"
    is_full = problem["kind"] == "disk" and problem["summary"].endswith(" is full")
    if is_full and not records.disturbed(now - RECONNECT_S - NOTICE_S):
        return "no disk is full"
    if problem["kind"] == "role" and problem["severity"] == "critical":
        runs = [run for run in records.running() if (run.role, run.program) == (problem["role"], "shop")]
        is_stable = any(run.serves(now - STABLE_S) and run.serves(now) for run in runs)
        if is_stable and not records.disturbed(now - STABLE_S, site=site):
            return f"the program has served for {STABLE_S:.0f} s"
    return ""


def _is_remembered(records, problem, now):
    ends = [run.ended_at for run in records.runs if run.role == problem["role"] and run.ended_at < run.stopped_at]
    is_recent = problem["code"] == "unstable" and len(ends) >= 3 and ends[-1] > now - UNSTABLE_S
    return is_recent and records.excuse("P4: has been ready for ten minutes")


def _is_ahead(records, problem):
    is_warned = problem["summary"].endswith("may have started a release before its site")
    has_lost_files = records.disturbed(0, server=problem["server"], only={"ledger", "wipe"})
    return is_warned and has_lost_files and records.excuse("P2: until the server's next revision")


def left_over(records, status, now):
    """Return the problems that remain although the faults are over and every server has converged. The state of a job
    or of a group has a check of its own, and the chain's operator does not always make backups.
    """
    explained = {f"group/{group['group']}" for group in status["groups"] if group["state"] != "protected"}
    return [
        f"the problem {problem['id']} ({problem['cause']}) has outlived its cause"
        for problem in status["problems"]
        if problem["id"] not in {*explained, "backup"}
        and not (problem["kind"] == "job" and problem["role"] in status["failed_jobs"])
        and not _is_remembered(records, problem, now)
        and not _is_ahead(records, problem)
    ]
