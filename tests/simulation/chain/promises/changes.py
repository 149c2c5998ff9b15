"""Works out which of the operator's requests can have caused a change of a program's settings."""

import json
import math
import re

MIGRATION_ID = r"\bm\d+-[0-9a-f]+"
UNDO_OPTIONS = ("confirm", "auto-revert", "replace", "withdraw")
CRASH_LOOP_RUN_S = 61.0  # a minute, as the supervisor measures it


def changed(run):
    """Return the settings in which a run differs from the one before, each with its old and its new value."""
    before = run.previous.settings
    return [(name, before[name], value) for name, value in run.settings.items() if before.get(name, value) != value]


def value_in(request, role, setting):
    return request.programs[role][0].get(setting) if role in request.programs else None


def since(records, role, setting, old):
    """Return the requests from the one that has first asked for the old value."""
    requests = records.accepted()
    first = next((at for at, request in enumerate(requests) if value_in(request, role, setting) == old), 0)
    return requests[first:]


def from_running(records, run):
    """Return the requests from the one that has given a run its newest setting."""
    return [one for one in records.accepted() if one.number >= max(run.settings.values())] or records.accepted()


def allows_closing_site(records, stopped, run):
    """Return whether `--keep-per system` came with a change that a restart can start or undo. `run` is the next run."""
    passed = [] if run is None else [(name, min(old, new)) for name, old, new in changed(run)]
    authors = [
        one
        for one in records.accepted()
        if any(lowest < one.number == value_in(one, stopped.role, name) for name, lowest in passed)
    ]
    return any(one.option("keep-per") == "system" for one in (*from_running(records, stopped), *authors))


def asking(records, role, setting, old, new):
    """Return the requests that have asked for the new value after the old one."""
    later = since(records, role, setting, old)
    return [one for one in later if one.kind in {"apply", "rotate"} and value_in(one, role, setting) == new]


def asking_after_loss(records, role, setting, old, new):
    """Return the requests that have started a change anew, with their own options, after a restore had lost it. Such a
    request is the first since the restore whose plan lists the change.
    """
    requests = asking(records, role, setting, old, new)
    line = re.compile(rf'restart +{role} on (?:(?!\\n).)*\.{setting.upper()} \S+ -> \\?"{new}\\?"')
    listing = [one for one in requests if line.search(one.output)]
    restores = (one.number for one in records.accepted() if one.kind == "restore")
    first = (next((one for one in listing if requests[0].number < number < one.number), None) for number in restores)
    return [one for one in first if one and one.believe("the plan lists a change that a restore has lost")]


def undoing(records, role, setting, old, new):
    """Return the requests that can have brought an earlier value back."""
    # A role that an urgent change adds during a staged release starts with a value that no request has given it.
    first = next((run.settings.get(setting) for run in records.runs if run.role == role), None)
    # The abort of a release keeps a branch that was opened beside it, which then gets the earlier common value.
    was_common = any(one.document["variables"].get(setting) == str(new) for one in records.accepted())
    was_own = any(value_in(request, role, setting) == new for request in records.accepted())
    if first != new and not (was_own or was_common):
        return []
    later = since(records, role, setting, old)
    was_staged = any(later[0].option(name) for name in ("stages", "by")) or later[0].kind == "prepare"
    return [
        one
        for one in later
        if one.kind == "rollback" or (new < old and (can_undo(one) or (one.kind == "restore" and was_staged)))
    ]


def can_undo(request):
    return request.kind in {"rollback", "abort"} or any(request.option(name) for name in UNDO_OPTIONS)


def is_plain(request):
    """Return whether a request has certainly made its change, and nothing but a failure will take the change back."""
    is_temporary = request.option("confirm") or request.option("replace")
    return request.kind in {"apply", "rotate"} and request.is_certain and not is_temporary


def is_migration(request):
    return bool(re.search(MIGRATION_ID, request.output)) and request.believe("the change is a migration")


def is_unchanged(request):
    """Return whether a command has reported that its document is the active one."""
    if not (request.is_certain and request.output.startswith("{")):
        return False
    response, _ = json.JSONDecoder().raw_decode(request.output)
    while response.get("applied"):
        response = response["applied"]
    parts = (response, *response.get("parts", ()))
    return all(one.get("unchanged") for one in parts) and request.believe("the document is unchanged")


def has_failed(records, run):
    is_broken = run.is_jammed or run.settings.get("version") in records.broken_versions
    return is_broken or run.ready_at > run.ended_at < run.stopped_at or _ends_crash_loop(run)


def _ends_crash_loop(run):
    """Return whether a run is the third in a row that has crashed, with less than a minute for the last two."""
    for longest_s in (CRASH_LOOP_RUN_S, CRASH_LOOP_RUN_S, math.inf):
        if run is None or run.stopped_at <= run.ended_at or run.ended_at - run.started_at >= longest_s:
            return False
        run = run.previous
    return True
