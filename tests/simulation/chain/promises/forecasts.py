"""P8: every restart that no fault caused was in a forecast, and every forecast restart happens unless a later change
has replaced it.

A program can stop before its command has printed the forecast, so stops are judged between the steps. Whether a
restart is missing shows only at the end of the story.
"""

import itertools
import json
import math

import msgspec

from tests.simulation.chain import document
from tests.simulation.chain.promises import addresses, changes
from tests.simulation.chain.records import BrokenPromiseError

ARRIVAL_S = 20.0  # from a command to the last stop that a server had decided before it
CAUSE_S = 100.0  # the longest lease, and the time to stop
PROMPT_S = 120.0  # the turns of five replicas
EARLY_S = 1.0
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
    is_used: bool = False
    is_reverted: bool = False

    def __str__(self):
        return f"{self.role} ({self.group['when']}, by `{' '.join(self.request.words)}`, change {self.request.number})"


def has_forecast(words):
    is_offered = any(tuple(words[: len(command)]) == command for command in WITH_FORECAST)
    return is_offered and {"--prepare", "--withdraw"}.isdisjoint(words)


def read(output):
    """Return the forecast in a command's JSON output, or None."""
    found = json.loads(output) if output.startswith("{") else {}
    while found.get("applied"):
        found = found["applied"]
    return found.get("forecast")


def check_stops(records):
    """Require a forecast for each stop so far, and return the entries of all forecasts."""
    entries = _entries(records)
    for run in sorted(
        (run for run in records.runs if run.stopped_at < math.inf), key=lambda run: run.stopped_at
    ):
        _check_announced(records, entries, run)
    return entries


def check(records, now):
    entries = check_stops(records)
    for entry in entries:
        if entry.is_certain and not entry.role.startswith("report"):  # a job's run outlives its settings
            _check_happened(records, entries, entry, now)


def _entries(records):
    requests = [one for one in records.accepted() if one.forecast is not None]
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
    needs_confirmation = any("confirmed" in note["message"] for note in request.forecast["notes"])
    restarted = {program["role"] for program in _programs(request)}
    is_jammed = any(run.is_jammed and run.role in restarted for run in records.runs)
    return _announces_revert(request) and bool(
        needs_confirmation or is_jammed or records.broken_versions or records.disturbances
    )


def _programs(request):
    servers = (server for group in request.forecast["restarts"] for server in group["servers"])
    return [program for server in servers for program in server["programs"]]


# --- every restart was forecast -----------------------------------------------------------------------------------------


def _check_announced(records, entries, run):
    own = [
        entry
        for entry in entries
        if (entry.role, entry.server) == (run.role, run.server) and entry.request.at <= run.stopped_at
    ]
    if _follows_fault(records, run):
        return
    valid = [entry for entry in own if _is_in_force(records, entry, run)]
    if timely := next((entry for entry in valid if _is_due(records, entry, run)), None):
        timely.is_used = timely.is_certain and not _is_cut_off(records, timely, run)
    elif reverted := next((entry for entry in reversed(own) if _is_reverted(records, entry, run)), None):
        reverted.is_reverted = not _is_cut_off(records, reverted, run)
    elif _is_reverted_start(records, run):
        return
    elif _follows_unseen_change(records, run):
        records.excuse("P8: a restore or a lost response has no forecast")
    elif valid:
        raise BrokenPromiseError(
            "P8", f"{run} was stopped before {valid[-1].group['local_time']}: {valid[-1]}"
        )
    else:
        raise BrokenPromiseError(
            "P8", f"{run} was stopped at {run.stopped_at:.2f}, which no forecast has announced"
        )


def _is_cut_off(records, entry, run):
    """Return whether the server may have missed later changes, or may start several of them one after another."""
    return any(
        one.began_at <= run.stopped_at
        for site in (run.site, "hq")
        for one in records.disturbed(entry.request.at - CAUSE_S, site=site)
    )


def _is_in_force(records, entry, run):
    is_current = run.stopped_at < entry.replaced_at + ARRIVAL_S
    missed = (
        one for site in (run.site, "hq") for one in records.disturbed(entry.replaced_at - CAUSE_S, site=site)
    )
    return not entry.is_used and (
        is_current or any(one.began_at <= entry.replaced_at + ARRIVAL_S for one in missed)
    )


def _is_reverted(records, entry, run):
    """Return whether a stop can be the revert that all forecasts have announced since that of the entry."""
    later = [
        one
        for one in records.accepted()
        if one.forecast and entry.request.at <= one.at < run.stopped_at - ARRIVAL_S
    ]
    is_announced = (
        all(map(_announces_revert, later)) or _is_cut_off(records, entry, run) or records.broken_versions
    )
    return not entry.is_reverted and _may_revert(records, entry.request) and bool(is_announced)


def _is_reverted_start(records, run):
    """Return whether a change with an announced revert has added the program, and no later forecast has dropped the revert."""
    requests = [one for one in records.accepted() if one.forecast and one.at <= run.stopped_at]
    return any(
        _is_reverted(records, Entry(request, {}, run.role, run.server, run.site, False, math.inf), run)
        for before, request in itertools.pairwise(requests)
        if _place(request, run.role) == (run.site, run.server) != _place(before, run.role)
    )


def _place(request, role):
    return document.places(request.document).get(role)


def _is_due(records, entry, run):
    since = entry.request.at
    is_opened = any(server == run.server and at <= run.stopped_at for server, at in records.overrides)
    is_thawed = any(since <= one.ended_at <= run.stopped_at for one in records.freezes)
    has_wrong_clock = any(records.disturbed(since, site=site, only={"clock"}) for site in (run.site, "hq"))
    return entry.group["at"] - EARLY_S <= run.stopped_wall or is_opened or is_thawed or has_wrong_clock


def _follows_fault(records, run):
    """Return whether a failure, or a command that stops programs directly, explains a stop."""
    since = run.stopped_at - CAUSE_S
    if changes.has_failed(records, run) or records.disturbed(
        run.started_at - CAUSE_S, server=run.server, only=LOSSES
    ):
        return True
    if run.program == "db" or (run.database is not None and addresses.may_have_moved(records, run)):
        faults = records.disturbed(since, site=run.site, ignoring={"maintenance", "clock"})
    else:
        faults = records.disturbed(since, server=run.server, only={"handover", "stop", "crash", "expel"})
    return any(one.began_at <= run.stopped_at for one in faults)


def _unseen(records):
    """Return the requests that may have changed something without showing a forecast."""
    return [
        one
        for one in records.accepted()
        if one.forecast is None
        and (
            one.kind == "restore"
            or "overwrite" in one.words
            or (has_forecast(one.words) and not one.is_certain)
        )
    ]


def _follows_unseen_change(records, run):
    return any(one.at <= run.stopped_at for one in _unseen(records))


# --- every forecast restart happens -------------------------------------------------------------------------------------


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
        records.excuse("P8: a restore or a lost response has no forecast")
    elif not (
        _has_fallen_back(records, running[0])
        or records.disturbed(since - CAUSE_S, server=entry.server, only={*LOSSES, "expel"})
    ):
        raise BrokenPromiseError("P8", f"this restart has neither happened nor been replaced: {entry}")


def _has_fallen_back(records, run):
    return run.previous is not None and changes.has_failed(records, run.previous)


def _is_handed_on(records, entries, entry):
    """Return whether the next forecast lists the program again, or belongs to a change that withdraws the restart."""
    following = next(
        (one for one in records.accepted() if one.at == entry.replaced_at and one.forecast), None
    )
    if following is None:
        return False
    if any(
        one.request is following and (one.role, one.server) == (entry.role, entry.server) for one in entries
    ):
        return True
    is_undo = following.kind in {"rollback", "abort"} or "--replace" in following.words
    return is_undo or following.programs.get(entry.role) != entry.request.programs.get(entry.role)


def _must_be_prompt(records, entry):
    """Return whether the forecast has promised the restart now, and nothing has happened that may delay it."""
    delays = {note["kind"] for note in entry.request.forecast["notes"]} & {"busy", "keep"}
    is_now = entry.group["when"] == "now" and not (
        entry.group["offline"] or entry.group["window"] or entry.group["step"]
    )
    is_calm = not (
        records.disturbed(entry.request.at - CAUSE_S) or records.has_failing_programs() or records.freezes
    )
    return is_now and is_calm and not delays and not records.steerings
