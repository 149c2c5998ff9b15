"""P14: a program and the program of another application that it calls switch to a new port in the same window."""

from tests.simulation.chain.promises import applications, windows
from tests.simulation.chain.records import BrokenPromiseError


def split(records, now):
    """Yield the programs of each server whose sign calls another port than that of its shop. The program that has
    changed its port comes first.
    """
    serving = [run for run in records.running() if run.port and run.serves(now)]
    for sign in (run for run in serving if run.program == "sign"):
        shops = [run for run in serving if (run.program, run.server) == ("shop", sign.server)]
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


def check(records, rows, now):
    """`rows` are the servers as `tiercast servers` shows them."""
    waiting = {row["server"] for row in rows if row["sync"] == "held" and "window" in row["reason"]}
    for ahead, behind in split(records, now):
        if behind.server in waiting and _has_other_window(records, behind, ahead):
            raise BrokenPromiseError(
                "P14",
                f"{ahead.role} has switched to port {ahead.port}, but {behind.role} keeps port {behind.port} until its window",
            )


def _has_other_window(records, behind, ahead):
    """Return whether one of the windows that a program may be waiting for was closed when the other program switched."""
    own = applications.view(records, behind.program)
    periods = filter(None, (windows.window_of(one, behind.site) for one in own.accepted()))
    return not all(windows.is_open_at(records, behind.site, period, ahead.started_wall) for period in periods)
