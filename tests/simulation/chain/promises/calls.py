"""P14: a program and the program of another application that it calls switch to a new port in the same window."""

import math

from tests.simulation.chain import document
from tests.simulation.chain.promises import applications, windows
from tests.simulation.chain.records import BrokenPromiseError

FOLLOW_S = 30.0  # until a server has asked the other side of a call, and has restarted its program


def split(records, now):
    """Yield each sign that calls another port than that of its shop, with that shop. The program that has changed its
    port comes first.
    """
    serving = [run for run in records.running() if run.port and run.serves(now)]
    for sign in (run for run in serving if run.program == "sign"):
        shops = [run for run in serving if (run.program, run.server) == ("shop", sign.port_server)]
        if shops and all(shop.port != sign.port for shop in shops):
            switches = {run: _switch(run) for run in (sign, shops[0])}
            behind, ahead = sorted(switches, key=lambda run: switches[run].started_at)
            if switches[ahead].previous is not None:
                yield switches[ahead], behind


def _switch(run):
    """Return the first of the consecutive runs of a role that have the port of this run."""
    while run.previous is not None and run.previous.port == run.port:
        run = run.previous
    return run


def check(records, rows, rollout, now):
    """`rows` are the servers as `tiercast servers` shows them, and `rollout` is the output of `tiercast rollout`."""
    waiting = {row["server"] for row in rows if row["sync"] == "held" and "window" in row["reason"]}
    for ahead, behind in split(records, now):
        subject = f"{ahead.role} has switched to port {ahead.port}, but {behind.role} keeps port {behind.port}"
        if behind.server in waiting and _has_other_window(records, behind, ahead):
            if _has_had_time_to_follow(records, behind, ahead, now):
                raise BrokenPromiseError("P14", f"{subject} until its window")
        elif behind.server not in waiting and _is_in_later_stage(records, rollout, behind, ahead):
            raise BrokenPromiseError("P14", f"{subject} until a later stage")


def _is_in_later_stage(records, rollout, behind, ahead):
    """Return whether a stage has brought one program its port, while the other program's server is in a later stage."""
    if rollout.get("state") != "running" or records.accepted()[-1].at > ahead.started_at:
        return False
    before, last = records.accepted()[-2:]
    stages = {name: number for number, stage in enumerate(rollout["stages"], 1) for name in stage["named"]}
    is_new = document.shop_port(before.document) == behind.port != document.shop_port(last.document)
    return is_new and stages.get(behind.server, 0) > rollout["stage"] >= stages.get(ahead.server, math.inf)


def _has_had_time_to_follow(records, behind, ahead, now):
    """A server learns of another server's switch only by asking that server."""
    if behind.server == ahead.server:
        return True
    since, harmless = now - FOLLOW_S, {"line", "clock"}
    if any(records.disturbed(since, server=one.server, ignoring=harmless) for one in (behind, ahead)):
        return not records.excuse("P14: can reach that server", behind)
    return ahead.started_at < since


def _has_other_window(records, behind, ahead):
    """Return whether one of the windows that a program may be waiting for was closed when the other program
    switched.
    """
    own = applications.view(records, behind.program)
    periods = filter(None, (windows.window_of(one, behind.site) for one in own.accepted()))
    return not all(windows.is_open_at(records, behind.site, period, ahead.started_wall) for period in periods)
