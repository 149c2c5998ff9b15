"""Describes the state of a migration in one line."""

import datetime as dt
from collections.abc import Sequence

from tiercast.api import base, migration
from tiercast.common import durations, wording

OFFLINE = frozenset({"pending", "unknown", "lost", "stranded", "maintenance"})
"""The states of servers that are not connected."""
NOT_REPORTED = "the coordinator did not report the state of the migration in time"
_DAY_S = 86_400.0
_WEEK_DAYS = 6


def is_paused_for_clients(flag: bool, reason: str) -> bool:
    """Complete the field of this name. A coordinator of 0.13.0 states such a pause only in its reason."""
    return flag or reason.startswith("clients still use an address of the API that the next step closes")


def line(view: migration.MigrationView, wall_s: float) -> str:
    """Return a line such as `step 3 of 5: waiting for w1, w2 (offline since Tuesday); ...`."""
    active, start = view.version.revision, view.base.revision
    if view.state == "done":
        return f"done: {wording.count(view.done, 'step')}; revision {active} is active"
    if view.state == "cancelled":
        result = (
            f"revision {active} has the document of revision {start}"
            if view.back and active != start
            else f"revision {active} is active"
        )
        return f"cancelled: {result}{view.reason and f' ({view.reason})'}"
    step = f"step {min(view.done + 1, view.total)} of {view.total}"
    if view.back:
        return f"returning to revision {start}, {step}: {_state(view, wall_s)}"
    return f"{step}: {_state(view, wall_s)}; `tiercast rollout abort` restores revision {start}"


def _state(view: migration.MigrationView, wall_s: float) -> str:
    if view.state in {"paused", "stopped"}:
        command = "resume" if view.state == "paused" else "retry"
        return f"{view.state}{view.problem and f' ({view.problem})'}; continue with `tiercast rollout {command}`"
    if view.problem:
        return f"blocked: {view.problem}"
    if view.waits_for:
        return f"waiting for {format_waiting(view.waits_for, view.left_out, wall_s)}"
    return f"waiting until {view.waits[0]}" if view.waits else view.reason or "in progress"


def format_waiting(rows: Sequence[base.Blocking], left_out: int, wall_s: float) -> str:
    """List servers by state, as in `w1, w2 (offline since Tuesday), n1 (applying)`."""
    groups: dict[str, list[str]] = {}
    for row in rows[: wording.NAMES_LISTED]:
        is_offline = row.sync in OFFLINE and row.since_s > 0.0
        state = f"offline {format_since(row.since_s, wall_s)}" if is_offline else row.reason or row.sync
        groups.setdefault(state, []).append(row.server)
    listed = ", ".join(f"{', '.join(servers)} ({state})" for state, servers in groups.items())
    return f"{listed} {wording.and_more(len(rows) - wording.NAMES_LISTED + left_out)}".rstrip()


def format_since(span_s: float, wall_s: float) -> str:
    """Return `for 3 h 10 m`, `since Tuesday` or `since 2026-11-02`, depending on the length of the span."""
    if span_s < _DAY_S:
        return f"for {durations.format_duration(span_s)}"
    moment = dt.datetime.fromtimestamp(wall_s - span_s, dt.UTC)
    return f"since {moment:%A}" if span_s < _WEEK_DAYS * _DAY_S else f"since {moment:%Y-%m-%d}"
