"""P2 and P3 for `tiercast upgrade refresh`: each program restarts at most once, in its window and with `keep`."""

from tests.simulation.chain.promises import windows
from tests.simulation.chain.records import BrokenPromiseError


def explains(records, run):
    """Return whether a request to replace outdated worker processes has concerned a run since its start."""
    requests = [
        one
        for one in records.accepted()
        if one.words[:1] == ["upgrade"]
        and not {"refresh", "--refresh"}.isdisjoint(one.words)
        and run.started_at < one.at <= run.stopped_at
    ]
    if not requests:
        return False
    window = windows.window_of(requests[-1], run.site)
    if window and not windows.is_open(records, requests[-1], window, run):
        raise BrokenPromiseError("P2", f"{run} was restarted for its worker process outside its window")
    if run.program == records.program:
        windows.check_keep(records, run)
    return True
