"""P3: which change a rollback restores, if all changes were plain applies and nothing has failed."""

import itertools

from tests.simulation.chain import document
from tests.simulation.chain.promises import windows

REST_S = 4.0  # until the coordinator knows that the programs of a change are ready


def expected_target(records):
    """Return the newest change that a rollback may not skip, or None if that change may have been interrupted."""
    requests = records.accepted()
    for request, following in reversed(list(itertools.pairwise(requests))):
        is_same = request.programs == requests[-1].programs and following is not requests[-1]
        if not (is_same or _has_untried_value(records, request)):
            has_rested = following.at - request.at >= REST_S
            return request if has_rested and not _was_in_turns(records, request, following) else None
    return None


def _has_untried_value(records, request):
    """Return whether a change has a value that was waiting on all of its servers when a later change overwrote it."""
    requests = records.accepted()
    for before, origin in itertools.pairwise(one for one in requests if one.number <= request.number):
        for values in _new_values(before, origin):
            later = (one for one in requests if one.number > request.number)
            end = next((one for one in later if not _has_any(one, values)), None)
            if end and _has_any(request, values) and _has_waited(records, origin, values, end.at):
                return True
    return False


def _value(request, role, setting):
    """Return a setting of a role, or the rest of the role's definition if `setting` is empty."""
    relay = request.document["roles"].get(role), document.places(request.document).get(role)
    settings, definition = request.programs.get(role, ({}, relay))
    return settings.get(setting) if setting else definition


def _new_values(before, request):
    """Return, for each setting of a program that a request changes, the new values by role and setting."""
    found = {}
    for role in before.document["roles"] | request.document["roles"]:
        for setting in ("", *request.programs.get(role, ({},))[0]):
            if (value := _value(request, role, setting)) != _value(before, role, setting):
                found.setdefault((role.partition("-")[0], setting), {})[role, setting] = value
    return found.values()


def _has_any(request, values):
    return any(_value(request, *key) == value for key, value in values.items())


def _has_waited(records, request, values, until):
    """Return whether a change had a reason to wait, and no program can have reported one of its values."""
    has_window = any(windows.window_of(request, site) for site in request.document["sites"])
    has_started = any(
        request.at <= run.started_at < until - REST_S
        for (role, setting), value in values.items()
        for run in records.runs
        if run.role == role and run.settings.get(setting, value) == value
    )
    return (has_window or bool(records.freezes)) and not has_started


def _was_in_turns(records, request, following):
    """Return whether a change was replaced between its restarts. It has then neither run everywhere nor only waited."""
    since = max(request.at, following.at - 2 * REST_S)
    has_begun = any(since <= run.stopped_at <= following.at for run in records.runs)
    ready = [(run.role, run.settings) for run in records.runs if run.ready_at < following.at - 1]
    wanted = [(role, one[0]) for role, one in request.programs.items() if not role.startswith("report")]
    return has_begun and any(one not in ready for one in wanted)
