"""Tells a restart from the start of a role that was removed from its server and has been added again.

The stop of such a role belongs to the removal, and P3 and P8 check it. The start interrupts nothing, so it is judged
like the first start of any new role.
"""

from tests.simulation.chain import document

STARTING_S = 20.0  # for which a server may still start a role after a command has removed it
RESTART_S = 2.0  # from the exit of a program to its start with other settings


def is_added_again(records, stopped, run):
    """Return whether the role was removed from its server between two of its runs."""
    if _was_left_out(records, stopped, run):
        return True
    is_undone = _was_withdrawn(records, stopped, run) or _was_reverted(records, stopped, run)
    return is_undone and records.excuse("P2: an abort overrides it", run)


def _has_role(request, run):
    return document.places(request.document).get(run.role) == (run.site, run.server)


def _end_of(run):
    return min(run.stopped_at, run.ended_at)


def _first_run(run):
    while run.previous is not None:
        run = run.previous
    return run


def _runs_before_addition(records, run):
    added_at = _first_run(run).started_at
    own = (one for one in records.runs if (one.role, one.disk) == (run.role, run.disk))
    return [one for one in own if one.started_at < added_at]


def _is_applied_between(records, stopped, run):
    return any(one.kind == "apply" and _end_of(stopped) <= one.at and _has_role(one, run) for one in records.accepted())


def _was_left_out(records, stopped, run):
    """Return whether the operator's document lacked the role when the program ended, and has it again."""
    last = records.before(_end_of(stopped)).accepted()[-1]
    return not _has_role(last, stopped) and _is_applied_between(records, stopped, run)


def _additions(records, stopped):
    """Return the requests that can have added the role this time. Nothing can undo the roles of the first document."""
    since = max((one.started_at for one in _runs_before_addition(records, stopped)), default=0.0)
    requests = records.before(_first_run(stopped).started_at).accepted()
    while requests and not _has_role(requests[-1], stopped):
        requests.pop()
    lacking = [at for at, one in enumerate(requests) if not _has_role(one, stopped)]
    return [one for one in requests[lacking[-1] + 1 :] if one.at >= since] if lacking else []


def _was_withdrawn(records, stopped, run):
    """Return whether a command has undone the addition of the role, and the same or a later command adds it again."""
    moment = stopped.stopped_at if stopped.stopped_at <= stopped.ended_at else run.started_at
    earlier_ends = map(_end_of, _runs_before_addition(records, stopped))
    since = max((_first_run(stopped).started_at - STARTING_S, *earlier_ends))
    requests = [one for one in records.accepted() if one.at >= since]
    return any(
        one.at <= moment
        and _undoes_addition(records, one, stopped)
        and any(later.kind == "apply" and _has_role(later, run) for later in requests[at:])
        for at, one in enumerate(requests)
    )


def _undoes_addition(records, request, run):
    """A command that is still running has not printed its forecast yet, and a restore has none."""
    if request.forecast is None:
        may_replace = request.status is None and request.document.get("rollout", {}).get("replace")
        is_recovery = request.kind == "restore" or "overwrite" in request.words
        may_undo = may_replace or is_recovery or (_is_undo(request) and not request.is_certain)
        return bool(may_undo and _additions(records, run))
    return _is_undo(request) and any(
        (server["server"], program["role"], program["action"]) == (run.server, run.role, "stop")
        for group in request.forecast["restarts"]
        for server in group["servers"]
        for program in server["programs"]
    )


def _is_undo(request):
    return request.kind in {"abort", "rollback"} or request.option("replace")


def _was_reverted(records, stopped, run):
    """Return whether the change that added the role may have reverted itself, and the program then stayed down."""
    has_stayed_down = run.started_at > stopped.ended_at + RESTART_S
    if not (has_stayed_down or _is_applied_between(records, stopped, run)):
        return False
    return any(
        _may_have_reverted(records, one, stopped, run)
        and any(later.kind == "apply" and later.number > one.number for later in records.accepted())
        for one in _additions(records, stopped)
    )


def _may_have_reverted(records, request, stopped, run):
    if timeout := request.option("confirm"):
        deadline = request.at + int(timeout.removesuffix("s"))
        faults = [one for site in (run.site, "hq") for one in records.disturbed(request.at, site=site)]
        if deadline <= run.started_at and (deadline <= request.confirmed_at or faults):
            return True
    has_cause = records.has_failing_programs() or records.disturbed(request.at)
    return bool(request.option("auto-revert") and has_cause and stopped.stopped_at <= stopped.ended_at)
