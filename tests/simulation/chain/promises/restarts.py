"""P3: a program restarts only if a change or a failure says so."""

import re

from tests.simulation.chain.promises import addresses, changes, refreshes
from tests.simulation.chain.records import BrokenPromiseError

CAUSE_S = 100.0  # the longest lease, and the time to stop
READY_NOTICED_S = 1.0  # between two readiness checks


def check_start(records, run):
    """A program starts only with settings that the operator has requested."""
    if run.previous is None or records.disturbed(run.previous.started_at, server=run.server, only={"image"}):
        return
    for setting, old, new in changes.changed(run):
        question = (records, run.role, setting, old, new)
        if changes.asking(*question) or changes.undoing(*question):
            continue
        if changes.has_failed(records, run.previous):
            records.excuse("P3: falls back to those with which it last worked")
        elif _awaits_later_change(records, run):
            records.excuse("P3: interrupted before it has become ready")
        else:
            raise BrokenPromiseError("P3", f"{run.role} went from {setting} {old} to {new}, which nobody asked for")


def _awaits_later_change(records, run):
    """Return whether the previous run was interrupted before it was ready, and a later change needs a download."""
    before = run.previous
    ended_at = min(before.stopped_at, before.ended_at)
    if before.ready_at + READY_NOTICED_S <= ended_at or not records.disturbed(ended_at, server=run.server):
        return False
    wanted = records.accepted()[-1]
    params = wanted.document["templates"][run.program]["params"]
    has_downloads = "artifacts" in params or "secrets" in params
    return has_downloads and any(
        one.programs.get(run.role, (None,))[0] != before.settings
        for one in records.accepted()
        if one.number >= max(before.settings.values())
    )


def check_stop(records, run):
    """Tiercast stops a program only if the operator has changed it, or if something has failed."""
    if run.program == "db" and not run.is_active:
        records.excuse("P3: a standby restarts when it has to follow another instance")
        return
    if changes.has_failed(records, run) or _may_have_changed(records, run):
        return
    if run.database is not None and addresses.may_have_moved(records, run):
        return
    since = run.stopped_at - CAUSE_S
    if run.program == "db" and _is_in_group(records, run):
        faults = records.disturbed(since, site=run.site, ignoring={"line", "maintenance", "replication", "clock"})
        causes = [one for one in faults if one.kind not in {"stop", "handover"} or one.server in {"", run.server}]
    else:
        causes = records.disturbed(since, server=run.server, only={"handover", "stop", "crash"})
    if not causes and not refreshes.explains(records, run):
        raise BrokenPromiseError("P3", f"{run} was stopped, although no change and no failure concerns it")


def _may_have_changed(records, run):
    """Return whether a request since the one that the program runs, or an undo, wants something else of its role."""
    requests = records.accepted()
    own = (at for at, one in enumerate(requests) if _runs_request(run, one))
    first = next(own, None)
    if first is None:
        return True  # an undo, or a change that has passed a rollout, has combined the settings of several requests
    later = requests[first:]
    if any(one.programs.get(run.role) != later[0].programs[run.role] for one in later):
        return True
    if _has_passed_release(records, run, later[0]):
        return True
    differs = any(one.programs.get(run.role) != later[0].programs[run.role] for one in requests)
    is_staged = any(later[0].option(name) for name in ("stages", "by"))
    return differs and any(changes.can_undo(one) or (is_staged and one.kind == "restore") for one in later)


def _has_passed_release(records, run, request):
    """Return whether a request has passed a staged release that its own document lacks, and that is still to come."""
    if request.is_certain and not request.announces("continues, and includes this change"):
        return False
    started = {one.settings.get("version") for one in records.runs if one.role == run.role}
    earlier = (one for one in records.accepted() if one.number < request.number)
    return any(
        changes.value_in(one, run.role, "version") == one.number > run.settings["version"]
        for one in earlier
        if one.number not in started
    )


def _runs_request(run, request):
    """Return whether a request defines the settings and the port with which a program runs."""
    settings, definition = request.programs.get(run.role, (None, ""))
    return settings == run.settings and (not run.port or str(run.port) in re.findall(r"\d+", definition))


def _is_in_group(records, run):
    return any("group" in one.document["roles"].get(run.role, {}) for one in records.accepted())
