"""P11: no program of a frozen site restarts for a change."""

import math

from tests.simulation.chain.promises import changes, windows
from tests.simulation.chain.records import BrokenPromiseError

RECONNECT_S = 60.0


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
                raise BrokenPromiseError("P11", f"{run.role} was restarted for {setting} {new} during a freeze")


def _holds(records, freeze, request, run, moment):
    """A freeze holds every later change, and an earlier one that waits for its window once the server knows of it."""
    if windows.cannot_ask_its_site(records, run, moment) or windows.follows_password(records, run):
        return False
    if freeze.lost_at < min(moment, _known_at(records, freeze, run.site)):
        return not records.excuse("P11: a freeze that is newer than the backup")
    if request.at >= freeze.began_at:
        return True
    if not windows.window_of(request, run.site):
        return not records.excuse("P11: the change has no maintenance window")
    if moment < _known_at(records, freeze, run.site):
        return not records.excuse("P11: until the freeze has reached it")
    return True


def _known_at(records, freeze, site):
    """Return by when a site knows of a freeze. A restored coordinator may have lost a freeze that no site has learned
    of.
    """
    known_at = freeze.began_at + windows.BEGUN_S
    faults = [one for one in records.disturbed(freeze.began_at - RECONNECT_S) if one.site in {site, "hq"}]
    for fault in sorted(faults, key=lambda one: one.began_at):
        if fault.began_at <= known_at:
            is_restore = (fault.site, fault.kind) == ("hq", "wipe")
            known_at = math.inf if is_restore else max(known_at, fault.ended_at + RECONNECT_S)
    return known_at
