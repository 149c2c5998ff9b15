"""P8: every restart that no fault caused was in a forecast, and every forecast restart happens unless a later change
has replaced it.

A program can stop before its command has printed the forecast, so stops are checked between the steps. Whether a
restart is missing shows only at the end of the story.
"""

import collections
import itertools
import json
import math

import msgspec

from tests.simulation.chain import document
from tests.simulation.chain.promises import addresses, changes, refreshes, windows
from tests.simulation.chain.records import BrokenPromiseError

ARRIVAL_S = 20.0  # from a command to the last stop that a server had decided before it
CAUSE_S = 100.0  # the longest lease, and the time to stop
PROMPT_S = 120.0  # the turns of five replicas
EARLY_S = 1.0
REPORT_S = 1.0  # until the coordinator knows that a program has failed
WITH_FORECAST = (
    ("apply",),
    ("rollback",),
    ("upgrade",),
    ("secret",),
    ("rollout", "abort"),
    ("rollout", "resume"),
    ("recovery", "adopt"),
)
LOSSES = frozenset({"image", "ledger", "wipe"})
"""After these faults, a server does not run what it has reported."""


class Entry(msgspec.Struct, eq=False):
    """One program that a forecast restarts or stops."""

    request: object
    group: dict
    role: str
    server: str
    site: str
    is_certain: bool
    replaced_at: float
    """When the next command with a forecast began."""
    stops: int = 0
    """How many stops the entry has explained."""
    is_reverted: bool = False

    def __str__(self):
        return f"{self.role} ({self.group['when']}, by `{' '.join(self.request.words)}`, change {self.request.number})"


def has_forecast(words):
    is_offered = any(tuple(words[: len(command)]) == command for command in WITH_FORECAST)
    return is_offered and {"--prepare", "--withdraw"}.isdisjoint(words)


def read(output):
    """Return the forecast in a command's JSON output, or None. Its key `parts` has the forecast of each release."""
    found = json.loads(output) if output.startswith("{") else {}
    while found.get("applied"):
        found = found["applied"]
    parts = [one["forecast"] for one in found.get("parts", ()) if one.get("forecast")]
    return found.get("forecast") and found["forecast"] | {"parts": parts}


def check_stops(records):
    """Require a forecast for each stop so far, and return the entries of all forecasts."""
    entries, unseen = _entries(records), collections.Counter()
    for run in sorted((run for run in records.runs if run.stopped_at < math.inf), key=lambda run: run.stopped_at):
        _check_announced(records, entries, unseen, run)
    return entries


def check(records, now):
    entries = check_stops(records)
    for entry in entries:
        if entry.is_certain and not entry.role.startswith("report"):  # a job's run outlives its settings
            _check_happened(records, entries, entry, now)


def _is_without_effect(request):
    """Return whether a request has only repeated an application's active section. It is no change, so the restarts of a
    staged joint release stay as they were forecast.
    """
    if request.words[0] != "apply" or not request.option("app") or request.option("replace"):
        return False
    return changes.is_unchanged(request) and not (request.forecast["restarts"] or request.forecast["notes"])


def _entries(records):
    requests = [one for one in records.accepted() if one.forecast is not None and not _is_without_effect(one)]
    simulated = {run.role for run in records.runs}
    ends = [*(one.at for one in requests[1:]), math.inf]
    return [
        Entry(request, group, program["role"], server["server"], server["site"], program["certain"], end)
        for request, end in zip(requests, ends, strict=False)
        for group in request.forecast["restarts"]
        for server in group["servers"]
        for program in server["programs"]
        if program["action"] in {"restart", "stop"} and program["role"] in simulated
    ]


def _announces_revert(request):
    return any(note["kind"] == "revert" for note in request.forecast["notes"])


def _may_revert(records, request):
    """Return whether a forecast has announced a revert, and the condition of that revert may have been met."""
    needs_confirmation = any("you confirm" in note["message"] for note in request.forecast["notes"])
    restarted = {program["role"] for program in _programs(request)}
    is_jammed = any(run.is_jammed and run.role in restarted for run in records.runs)
    return _announces_revert(request) and bool(
        needs_confirmation or is_jammed or records.broken_versions or records.disturbances
    )


def last_addition(records, role, server):
    """Return the time of the last command that has added a role to a server, or 0. A forecast omits a new server."""
    added = rf"server {server} added|servers added: .*\b{server}\b"
    first, *later = records.accepted()
    adding = [one for one in later if _lists(one, role, server, "start") or one.announces(added)]
    return max((one.at for one in adding), default=first.at if server in first.document["servers"] else 0.0)


def _lists(request, role, server, action):
    groups = request.forecast["restarts"] if request.forecast else ()
    return any(
        (one["server"], program["role"], program["action"]) == (server, role, action)
        for group in groups
        for one in group["servers"]
        for program in one["programs"]
    )


def _programs(request):
    servers = (server for group in request.forecast["restarts"] for server in group["servers"])
    return [program for server in servers for program in server["programs"]]


# --- every restart was forecast ---------------------------------------------------------------------------------------


def _check_announced(records, entries, unseen, run):
    own = [
        entry
        for entry in entries
        if (entry.role, entry.server) == (run.role, run.server) and entry.request.at <= run.stopped_at
    ]
    if _follows_fault(records, run) or _is_tried_again(records, run):
        return
    valid = [entry for entry in own if _is_in_force(records, entry, run)]
    if timely := next((entry for entry in valid if _is_due(records, entry, run)), None):
        timely.stops += 1
    elif reverted := next((entry for entry in reversed(own) if _is_reverted(records, entry, run)), None):
        reverted.is_reverted = not _is_cut_off(records, reverted, run)
    elif (
        _is_reverted_start(records, run)
        or _follows_unseen_change(records, own, unseen, run)
        or _has_fallen_back_since_reload(records, run)
    ):
        return
    elif not valid and refreshes.explains(records, run):
        records.excuse("P8: a server that is upgraded later")
    elif valid:
        raise BrokenPromiseError("P8", f"{run} was stopped before {valid[-1].group['local_time']}: {valid[-1]}")
    else:
        raise BrokenPromiseError("P8", f"{run} was stopped at {run.stopped_at:.2f}, which no forecast has announced")


def _has_fallen_back_since_reload(records, run):
    """Return whether a failure that a forecast could not know has turned the forecast's reload into a restart."""
    return _has_fallen_back(records, run) and any(
        _lists(one, run.role, run.server, "reload")
        and (
            one.at < run.started_at + REPORT_S or records.disturbed(run.started_at, site=run.site, only={"line", "cut"})
        )
        for one in records.before(run.stopped_at).accepted()
        if one.at > run.previous.started_at - ARRIVAL_S
    )


def _is_cut_off(records, entry, run):
    """Return whether the server may have missed later changes, or may start several of them one after another."""
    return any(
        one.began_at <= run.stopped_at
        for site in (run.site, "hq")
        for one in records.disturbed(entry.request.at - CAUSE_S, site=site)
    )


def _is_in_force(records, entry, run):
    if not (_is_restored(records, entry, run) or _is_current(records, entry.replaced_at, run)):
        return False
    if not entry.stops:
        return True
    has_more_changes = entry.stops < len(records.before(run.stopped_at).accepted()) - 1
    may_repeat = has_more_changes and (not entry.is_certain or _is_cut_off(records, entry, run))
    return may_repeat and records.excuse("P8: restart once for each change that it has missed", run)


def _is_restored(records, entry, run):
    """Return whether the only later change has withdrawn a restart, and may have been reverted as it announced."""
    later = [one for one in records.accepted() if entry.replaced_at <= one.at < run.stopped_at - ARRIVAL_S]
    if len(later) != 1 or not later[0].forecast or not _may_revert(records, later[0]):
        return False
    return later[0].programs.get(entry.role) != entry.request.programs.get(entry.role)


def _is_current(records, replaced_at, run):
    """Return whether a server may not have learned of the command that has replaced a forecast."""
    if run.stopped_at < replaced_at + ARRIVAL_S:
        return True
    last_contact = replaced_at + ARRIVAL_S
    faults = [one for one in records.disturbed(replaced_at - CAUSE_S) if one.site in {run.site, "hq"}]
    for fault in sorted(faults, key=lambda one: one.began_at):
        if fault.began_at <= last_contact:
            last_contact = max(last_contact, fault.ended_at + CAUSE_S)
    has_missed_it = run.stopped_at < last_contact or _is_ahead_of_coordinator(records, run)
    return has_missed_it and records.excuse("P8: follows the last forecast that has reached it", run)


def _is_ahead_of_coordinator(records, run):
    """Return whether a site may be newer than a restored coordinator, whose changes it then ignores."""
    requests = records.before(run.stopped_at).accepted()
    restored_at = max((one.at for one in requests if one.kind == "restore"), default=math.inf)
    decisions = [one.at for one in requests if one.words[0] == "recovery" and one.at > restored_at]
    return restored_at <= run.stopped_at < min(decisions, default=math.inf) + CAUSE_S


def _is_reverted(records, entry, run):
    """Return whether a stop can be the revert that all forecasts have announced since that of the entry."""
    later = [
        one for one in records.accepted() if one.forecast and entry.request.at <= one.at < run.stopped_at - ARRIVAL_S
    ]
    is_announced = all(map(_announces_revert, later)) or _is_cut_off(records, entry, run) or records.broken_versions
    return not entry.is_reverted and _may_revert(records, entry.request) and bool(is_announced)


def _is_reverted_start(records, run):
    """Return whether a change with an announced revert has started the program, and no later forecast has dropped the
    revert.
    """
    requests = [one for one in records.accepted() if one.forecast and one.at <= run.stopped_at]
    return any(
        _is_reverted(records, Entry(request, {}, run.role, run.server, run.site, False, math.inf), run)
        for before, request in itertools.pairwise(requests)
        if _is_added(run, before, request)
        or any((one["role"], one["action"]) == (run.role, "start") for one in _programs(request))
    )


def _is_added(run, before, request):
    """Return whether a request has put a program on its server. The request before it may never have become active."""
    is_first_run = run.previous is None and request.at <= run.started_at
    place = (run.site, run.server)
    return _place(request, run.role) == place and (is_first_run or _place(before, run.role) != place)


def _place(request, role):
    return document.places(request.document).get(role)


def _is_due(records, entry, run):
    if entry.group["at"] - EARLY_S <= run.stopped_wall:
        return True
    since, now = entry.request.at, run.stopped_at
    whole, users = (
        records.unrestricted or records,
        (run, *windows.password_users_on_same_server(records, run)),
    )
    password = min(one.settings.get("password", math.inf) for one in users)
    is_rotating = any(one.kind == "rotate" and password < one.number for one in whole.accepted())
    is_behind_call = windows.is_behind_call(records, run)
    if is_behind_call and records.disturbed(since, site=run.site, only=LOSSES):
        return True  # the other side has lost its files, and has started with the new port
    is_bound = is_rotating or is_behind_call
    servers = {one.server for one in whole.runs if one.site == run.site} if is_bound else {run.server}
    if any(server in servers and run.started_at - CAUSE_S <= at <= now for server, at in records.overrides):
        return records.excuse("P8: `server open-window`", run)
    if any(one.site in {"", run.site} and one.began_at <= since <= one.ended_at <= now for one in records.freezes):
        return records.excuse("P8: `thaw`", run)
    clocks = [one for one in records.disturbed(since, only={"clock"}) if one.site in {run.site, "hq"}]
    has_wrong_clock = any(
        one.began_at <= now < one.ended_at + CAUSE_S or (one.site == "hq" and one.began_at <= since) for one in clocks
    )
    return has_wrong_clock and records.excuse("P8: a wrong clock", run)


def _follows_fault(records, run):
    """Return whether a failure, or a command that stops programs directly, explains a stop."""
    since = run.stopped_at - CAUSE_S
    if changes.has_failed(records, run) or records.disturbed(run.started_at - CAUSE_S, server=run.server, only=LOSSES):
        return True
    if run.program == "db" or (run.database is not None and addresses.may_have_moved(records, run)):
        faults = records.disturbed(since, site=run.site, ignoring={"maintenance", "clock"})
    else:
        faults = records.disturbed(since, server=run.server, only={"handover", "stop", "crash", "expel"})
    return any(one.began_at <= run.stopped_at for one in faults)


def _is_tried_again(records, run):
    """Return whether a program that had fallen back was stopped because the operator has repeated its release."""
    times = [one.at for one in records.steerings if one.how == "retry"]
    times += [one.at for one in records.accepted() if one.announces("trying the failed parameters of")]
    return _has_fallen_back(records, run) and any(run.started_at <= at <= run.stopped_at for at in times)


def _unseen(records):
    """Return the requests that may have changed something without showing a forecast."""
    return [
        one
        for one in records.accepted()
        if one.forecast is None
        and (one.kind == "restore" or "overwrite" in one.words or (has_forecast(one.words) and not one.is_certain))
    ]


def _follows_unseen_change(records, entries, used, run):
    """A change without a forecast explains one stop of each program, until a forecast lists the program again.

    `entries` are those of the program, and `used` counts the stops that each change has explained.
    """
    for request in (one for one in _unseen(records) if one.at <= run.stopped_at):
        listed_at = min((one.request.at for one in entries if one.request.at > request.at), default=math.inf)
        may_revert = request.option("confirm") or request.option("auto-revert")
        if used[request, run.role] < (2 if may_revert else 1) and _is_current(records, listed_at, run):
            used[request, run.role] += 1
            return records.excuse("P8: have no forecast", run)
    return False


# --- every forecast restart happens -----------------------------------------------------------------------------------


def _check_happened(records, entries, entry, now):
    since, until = entry.request.at, min(entry.replaced_at, now)
    runs = [run for run in records.runs if (run.role, run.server) == (entry.role, entry.server)]
    running = [run for run in runs if run.started_at <= since < min(run.stopped_at, run.ended_at)]
    if not running:
        return
    ended_at = min(running[0].stopped_at, running[0].ended_at)
    if _must_be_prompt(records, entry) and min(ended_at, until) > since + PROMPT_S:
        raise BrokenPromiseError("P8", f"this restart has not happened within {PROMPT_S:.0f} s: {entry}")
    if ended_at < until + ARRIVAL_S or _is_handed_on(records, entries, entry):
        return
    if _may_revert(records, entry.request):
        return
    if any(since <= one.at <= until for one in _unseen(records)):
        records.excuse("P8: have no forecast")
    elif not (
        _has_fallen_back(records, running[0])
        or records.disturbed(since - CAUSE_S, server=entry.server, only={*LOSSES, "expel"})
    ):
        raise BrokenPromiseError("P8", f"this restart has neither happened nor been replaced: {entry}")


def _has_fallen_back(records, run):
    return run.previous is not None and changes.has_failed(records, run.previous)


def _is_handed_on(records, entries, entry):
    """Return whether the next forecast lists the program again, or belongs to a change that withdraws the restart."""
    following = next((one for one in records.accepted() if one.at == entry.replaced_at and one.forecast), None)
    if following is None:
        return False
    if any(one.request is following and (one.role, one.server) == (entry.role, entry.server) for one in entries):
        return True
    is_undo = following.kind in {"rollback", "abort"} or following.option("replace")
    return is_undo or following.programs.get(entry.role) != entry.request.programs.get(entry.role)


def _must_be_prompt(records, entry):
    """Return whether the forecast has promised the restart now, and nothing has happened that may delay it."""
    delays = {note["kind"] for note in entry.request.forecast["notes"]} & {"busy", "keep"}
    is_now = entry.group["when"] == "now" and not (
        entry.group["offline"] or entry.group["window"] or entry.group["step"]
    )
    is_calm = not (records.disturbed(entry.request.at - CAUSE_S) or records.has_failing_programs() or records.freezes)
    return is_now and is_calm and not delays and not records.steerings
