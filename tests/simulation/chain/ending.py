"""The last phase of every scenario, which checks P7: after the faults, everything converges or says what it
waits for.
"""

import datetime as dt
import re
import zoneinfo

from tests.simulation.chain import teams
from tests.simulation.chain.actions import (
    applications,
    backups,
    branches,
    changes,
    holds,
    observing,
    standbys,
    upgrades,
)
from tests.simulation.chain.promises import deadlines, service
from tests.simulation.chain.promises.changes import is_migration
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux.kernel import KERNEL

SETTLE_S = 100.0
FAILOVER_S = 65.0
PAUSE_S = 4.0
DONE = frozenset({"converged", "parked", "expelled"})
WAITING = frozenset({"held", "reverted", "maintenance"})
TURNS_S = 420.0  # five replicas that restart a minute apart, or a busy program that gives up
OPEN_HOURS = (6 * 24 + 2, 6 * 24 + 6, 6 * 24 + 12)
"""Every window of the steps is open at one of these hours of the week, which are on Sunday."""
HALTED_JOINT_RELEASE = r"holds its servers back; to continue it, run `tiercast rollout (\w+) --revision (\d+)`"
"""P14: `--replace` for one application does not continue a release that another application takes part in."""


def finish(world):
    if world.records.disturbed(KERNEL.now, only={"line", "cut"}):  # an offline server must keep the deadline too
        world.wait_for(FAILOVER_S, lambda: not any(deadlines.unconfirmed(world.records, KERNEL.now)))
    for final_check in world.checks_before_healing.values():
        final_check()
    world.end_faults()
    holds.thaw_again(world)
    branches.close_again(world)
    _await_active_instances(world)
    _await(world, "nothing says what these servers wait for", lambda: _waiting_without_reason(world))
    _end_rollout(world)
    branches.close_again(world)
    backups.repair_again(world)
    _await_convergence(world)
    if world.records.requests[-1].is_certain:
        world.wait(PAUSE_S)
    backups.repair_after_adoption(world)
    for name in world.secrets:  # an abort may have brought an earlier value back
        if (shown := world.tiercast("secret", "get", name)).status == 0:
            world.secrets[name] = int(shown.output.split()[-1])
    applied = _apply_for_the_last_time(world)
    last = world.records.requests[-1]
    if is_migration(last):  # its first step has not begun yet
        world.wait_for(SETTLE_S, lambda: not _is_rolling_out(world), pause_s=PAUSE_S)
    upgrades.replace_if_broken(world)
    if world.records.disturbed(0, only={"wipe"}):  # the last document may form a group whose data is lost
        world.wait(PAUSE_S)
        _await_active_instances(world)
    world.wait_for(SETTLE_S, lambda: not service.missing(world.records, last, KERNEL.now))
    _hurry_other_applications(world, last, applied)
    if missing := service.missing(world.records, last, KERNEL.now):
        raise BrokenPromiseError("P7", f"{', '.join(missing)} did not converge:\n{world.tiercast('status').output}")
    _await(
        world,
        "these servers do not converge",
        lambda: _unexplained(DONE, observing.servers(world)),
    )
    for check in world.final_checks:
        _await(world, "after the faults", check)
    world.checker.finished(KERNEL.now)


def _end_rollout(world):
    changes.see_rollout_through(world)
    changes.abort(world)
    if "so there is nothing to abort" in world.records.requests[-1].output:
        _retry_after_slow_crashes(world)
    if "cannot be aborted, because the recovery" in world.records.requests[-1].output:
        changes.steer(world, "resume")  # as the error suggests
    if "several applications have unfinished releases" in world.records.requests[-1].output:
        for team in (teams.SIGNS, teams.SHOP):
            applications.undo_application(world, "abort", team)
    result = world.tiercast("rollout", "-o", "json")
    states = {row["state"] for row in result.json()["releases"]} if result.output else ()
    if "paused" in states:  # an abort ends only one of several releases
        changes.steer(world, "resume")
    if "stopped" in states and not world.records.broken_versions:
        changes.steer(world, "retry")


def _retry_after_slow_crashes(world):
    """A program that has fallen back after its rollout had finished gets the current parameters on request."""
    if world.records.disturbed(0, only={"slow crashes"}):
        for name in re.findall(r"on (\S+) runs with earlier parameters", world.tiercast("status").output):
            world.servers[name].tiercast("server", "retry")


def _await_convergence(world):
    """Once its window has opened, every server runs the active revision without a further command."""
    is_broken = world.records.broken_versions or any(map(_has_jammed_driver_again, world.records.runs))
    if is_broken or world.records.disturbed(0, only={"upgrade"}):
        return  # a failed replica rightly holds the others back
    until, opened, step = KERNEL.now + SETTLE_S, set(), 0
    while found := _unexplained(_explained(world) - {"held"}, rows := observing.servers(world)):
        if any(map(is_migration, world.records.accepted())):  # each step waits for a window of its own
            step = max(step, _awaited_revision(rows))
        if KERNEL.now > max([until, *(end + SETTLE_S for _, _, end in world.records.sales)]):
            raise BrokenPromiseError("P7", f"these servers wait for ever: {'; '.join(found)}")
        for row in filter(_waits_for_window, rows or ()):
            hours = [hour for hour in OPEN_HOURS if (row["site"], step, hour) not in opened]
            if hours and not (opened and _is_restarting(world)):
                opened.add((row["site"], step, hours[0]))
                _skip_to(world, row["site"], hours[0])
                until = KERNEL.now + TURNS_S
                break
        world.wait(4 * PAUSE_S if opened else PAUSE_S)
        backups.repair_after_adoption(world)


def _awaited_revision(rows):
    """Return the newest revision for which a server waits for its window, or 0."""
    reasons = " ".join(row["reason"] for row in filter(_waits_for_window, rows or ()))
    return max(map(int, re.findall(r"to start revision (\d+)", reasons)), default=0)


def _has_jammed_driver_again(run):
    """Return whether a change has taken a repaired printer back to the driver with which it fails."""
    return run.is_jammed and run.previous and run.settings["driver"] < run.previous.settings["driver"]


def _is_rolling_out(world):
    result = world.tiercast("rollout", "-o", "json")
    return not result.output or result.json()["state"] == "running"


def _is_restarting(world):
    return KERNEL.now - world.records.walls[-1][0] < FAILOVER_S or any(
        KERNEL.now - run.started_at < FAILOVER_S for run in world.records.runs
    )


def _skip_to(world, site, hour_of_week):
    local = dt.datetime.fromtimestamp(KERNEL.wall, zoneinfo.ZoneInfo(world.branches[site].zone))
    world.skip((hour_of_week - 24 * local.weekday() - local.hour) % (7 * 24) * 3600)


def _await_active_instances(world):
    if not world.wait_for(FAILOVER_S, lambda: not service.without_active(world.records, KERNEL.now)):
        standbys.force_where_data_was_destroyed(world)


def _apply_for_the_last_time(world):
    world.tell("the operator applies the document for the last time")
    everything = ("--allow-removals", len(world.servers))
    until, strand = KERNEL.now + SETTLE_S, ""
    while (result := world.apply(lambda _document: None, "--replace --now {} {}{}".format(*everything, strand))).status:
        if KERNEL.now > until:
            raise BrokenPromiseError("P7", f"the operator's document cannot be applied: {result.errors}")
        if exact := re.search(r"(?:use|add) (--allow-removals) (\d+)", result.errors):  # a rename, or many roles
            everything = exact.groups()
        if backlogs := re.search(r"where they are, add `(--strand \S+)`", result.errors):  # of a closed branch
            strand += f" {backlogs[1]}"
        if "this change would separate them" in result.errors:
            changes.hurry(world, "resume --now")  # as the error suggests
        if (version := int(world.document["variables"]["version"])) not in world.releases:
            world.upload(version)  # the first upload failed
        world.wait(PAUSE_S)
    for how, revision in dict.fromkeys(re.findall(HALTED_JOINT_RELEASE, result.errors + result.output)):
        changes.steer_with(world, ("rollout", how, "--revision", revision))  # as the warning suggests
    if world.chain.applications and "already scheduled" in result.errors + result.output:
        changes.hurry(world, "resume --now")  # P14: a change does not hurry the release of another application
    return result


def _released_applications(applied):
    """Return the applications that a change has released, which are none if it concerns the whole system."""
    response = applied.json() if applied.output.startswith("{") else {}
    while response.get("applied"):
        response = response["applied"]
    parts = (one for one in response.get("parts", ()) if not one.get("only_ends_rollout"))
    return {name for one in (response, *parts) for name in one.get("applications", ())}


def _hurry_other_applications(world, last, applied):
    """P14: a change of one application, even with `--now`, leaves the others waiting for their windows. They may wait
    to stop a program or to change a job, so only the status shows the wait. A released application must converge on its
    own.
    """
    released = _released_applications(applied)
    others = {"default", *teams.declared(world.document)} - released
    if not (released and others):
        return

    def is_at_rest():
        rows = observing.servers(world)
        return rows is not None and all(row["sync"] in DONE or _waits_for_window(row) for row in rows)

    world.wait_for(SETTLE_S, is_at_rest, pause_s=PAUSE_S)
    if any(map(_waits_for_window, observing.servers(world) or ())):
        for name in sorted(others):
            changes.hurry(world, f"resume --now --app {name}")
            if world.records.requests[-1].is_refused:  # a joint release or a port ties it to another one
                changes.hurry(world, "resume --now")
                break
        world.wait_for(SETTLE_S, lambda: not service.missing(world.records, last, KERNEL.now))


def _waits_for_window(row):
    return row["sync"] == "held" and "window" in row["reason"]


def _waiting_without_reason(world):
    """A late site waits for the last stage of the rollout that adopts its revision."""
    found = _unexplained(_explained(world), observing.servers(world))
    return [line for line in found if not (world.notes.get("adopted") and "newer than the recovered" in line)]


def _explained(world):
    """Return the states in which a server may remain. Without a failing program or a fault, no server may fail."""
    may_fail = world.records.has_failing_programs() or world.records.disturbances
    return DONE | WAITING | ({"failed"} if may_fail else set())


def _unexplained(states, rows):
    if rows is None:
        return ["the coordinator does not respond"]
    return [f"{row['server']} is {row['sync']} ({row['reason']})" for row in rows if row["sync"] not in states]


def _await(world, complaint, problems):
    until, pause_s = KERNEL.now + SETTLE_S, 1.0
    while found := problems():
        if KERNEL.now > until:
            raise BrokenPromiseError("P7", f"{complaint}: {'; '.join(found)}")
        world.wait(pause_s)
        pause_s = min(2 * pause_s, 2 * PAUSE_S)
