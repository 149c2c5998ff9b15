"""P4, for the list of problems: whatever is down has a problem, and no problem outlives its cause."""

from tests.simulation.chain.records import BrokenPromiseError

NOTICE_S = 20.0  # each hop notices silence within about five seconds, and a new leader waits as long
CRASH_LOOP_S = 30.0  # a program that exits at once has crashed five times by then
STABLE_S = 60.0 + NOTICE_S  # a crash loop ends when the program has run for a minute


def check(records, status, rows, now):
    """`status` and `rows` are the results of `tiercast status` and `tiercast servers`."""
    if records.disturbed(now - NOTICE_S, only={"pause"}) and records.excuse("P4: a process is paused"):
        return
    problems = status["problems"]
    for site, server, role, what in _down(records, status, rows, now):
        if not any(_covers(problem, site, server, role) for problem in problems):
            raise BrokenPromiseError("P4", f"{what}, but the problems are {[one['id'] for one in problems]}")
    for problem in problems:
        if reason := _disproof(records, problem, problems, now):
            raise BrokenPromiseError(
                "P4", f"the problem {problem['id']} ({problem['cause']}) is open, but {reason}"
            )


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
            recent = [run for run in runs if run.role == role and run.ended_at > now - CRASH_LOOP_S - 5]
            is_broken = all(run.settings["version"] in records.broken_versions for run in recent)
            if is_broken and len(recent) > 5 and recent[-1].stopped_at > now and role in row["roles"]:
                yield site, server, role, f"{role} keeps crashing"
    for group in status["groups"]:
        site = group["group"].removeprefix("db-")
        active = [run for run in records.runs if run.site == site and run.is_active]
        if group["site"] and active and all(run.ended_at < now - NOTICE_S for run in active):
            yield site, active[-1].server, group["group"], f"{group['group']} has no active instance"


def _disproof(records, problem, problems, now):
    """Return why a problem cannot be true, or an empty string."""
    site = problem["site"]
    if problem["kind"] != "site_offline" and any(one["id"] == f"site_offline/{site}" for one in problems):
        return "its site is offline, which is one problem"
    if problem["kind"] == "role" and problem["severity"] == "critical":
        runs = [run for run in records.running() if (run.role, run.program) == (problem["role"], "shop")]
        is_stable = any(run.serves(now - STABLE_S) and run.serves(now) for run in runs)
        if is_stable and not records.disturbed(now - STABLE_S, site=site):
            return f"the program has served for {STABLE_S:.0f} s"
    return ""


def left_over(status):
    """Return the problems that remain although the faults are over and every server has converged. The state of a job
    or of a group has a check of its own, and the chain's operator does not always make backups.
    """
    explained = {f"group/{group['group']}" for group in status["groups"] if group["state"] != "protected"}
    return [
        f"the problem {problem['id']} ({problem['cause']}) has outlived its cause"
        for problem in status["problems"]
        if problem["id"] not in {*explained, "backup"}
        and not (problem["kind"] == "job" and problem["role"] in status["failed_jobs"])
    ]
