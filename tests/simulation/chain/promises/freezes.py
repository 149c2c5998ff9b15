"""P2: no program of a frozen site restarts for a change."""

from tests.simulation.chain.promises import changes, windows
from tests.simulation.chain.records import BrokenPromiseError


def check_start(records, run):
    if run.previous is None or run.program == "report" or changes.has_failed(records, run.previous):
        return
    has_stopped_for_it = run.previous.stopped_at <= run.previous.ended_at and not records.disturbed(
        run.previous.stopped_at - 1, server=run.server, ignoring={"maintenance"}
    )
    moment = run.previous.stopped_at if has_stopped_for_it else run.started_at
    earlier = records.before(moment)
    for freeze in records.freezes:
        if freeze.site not in {"", run.site} or not freeze.began_at < moment < freeze.ended_at:
            continue
        for setting, old, new in changes.changed(run):
            question = (earlier, run.role, setting, old, new)
            asking = changes.asking(*question)
            if asking and not changes.undoing(*question) and _holds(earlier, freeze, asking[0], run, moment):
                raise BrokenPromiseError(
                    "P2", f"{run.role} was restarted for {setting} {new} during a freeze"
                )


def _holds(records, freeze, request, run, moment):
    """A freeze holds every later change, and an earlier one that waits for its window once the server knows of it."""
    if records.disturbed(request.at, server=run.server, only={"ledger"}):
        return not records.excuse("P2: the server has lost its ledger")
    if request.at >= freeze.began_at:
        return True
    if not windows.window_of(request, run.site) or moment < freeze.began_at + windows.BEGUN_S:
        return False
    since = freeze.began_at - windows.BEGUN_S
    if records.disturbed(since, site=run.site) or records.disturbed(since, site="hq"):
        return not records.excuse("P2: the freeze may not have reached the server")
    return True
