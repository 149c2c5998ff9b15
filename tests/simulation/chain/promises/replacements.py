"""P2 and P11 for a machine that was replaced or has lost its files: it starts what its site runs."""

import msgspec

from tests.simulation.chain.promises import changes, freezes, windows
from tests.simulation.chain.records import BrokenPromiseError

KNOWN_S = 20.0  # until a site knows what one of its servers runs


def run_on_old_machine(records, run):
    """Return the last run of a role on the machine that had the server's name before, or None."""
    earlier = (one for one in reversed(records.runs) if one is not run and one.site == run.site)
    return next((one for one in earlier if (one.role, one.server) == (run.role, run.server)), None)


def check_start(records, run):
    if run.previous is not None or run.program == "report":
        return
    others = [one for one in records.runs if one is not run and one.site == run.site]
    before = run_on_old_machine(records, run)
    if before is None:
        return
    # A value that no program of the site has had is a change, and the window and the freezes apply to it.
    known = {
        name: value for name, value in run.settings.items() if any(one.settings.get(name) == value for one in others)
    }
    restart = msgspec.structs.replace(run, previous=msgspec.structs.replace(before, settings=before.settings | known))
    windows.check_start(records, restart)
    freezes.check_start(records, restart)
    if all(map(changes.is_plain, records.accepted())) and not records.has_failing_programs():
        _check_not_behind(run, others)


def _check_not_behind(run, others):
    now = run.started_at
    peers = [one for one in others if one.program == run.program and one.serves(now) and one.serves(now - KNOWN_S)]
    for name, value in run.settings.items():
        if peers and all(one.settings.get(name, value) > value for one in peers):
            raise BrokenPromiseError("P2", f"the new machine has started {run}, although its site runs {peers[0]}")
