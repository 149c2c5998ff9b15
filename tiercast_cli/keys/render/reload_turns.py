"""Lets the watches of `kv render` take the turns of `kv exec` for a staged change of one folder.

Invariants:

- A watch holds its turn until its program has loaded the change or rejected it, or has turned out to be stopped.
- A watch counts as ready between its turns, because a reload stops nothing. A stopped daemon therefore delays nobody.
"""

from collections.abc import Sequence
from typing import NamedTuple

from tiercast.common import limits
from tiercast.settings import reports
from tiercast_cli.keys.render import acknowledgement, snapshot
from tiercast_cli.keys.settings import program_turns


class Change(NamedTuple):
    """The staged change that has written the folder at a revision. Other keys may change during its turns."""

    revision: int

    @property
    def digest(self) -> str:
        return str(self.revision)


_NO_CHANGE = Change(0)


class Progress:
    """How far one watch has come with the newest staged change, as a `settings_turns.Program`. The class is pure."""

    must_leave, ready_timeout_s = False, 0.0

    def __init__(self) -> None:
        self.newest = self.running = self.in_use = _NO_CHANGE
        self.is_ready = True
        self.can_fall_back = self.is_undecided = self.is_worse = False
        self.rejection = ""
        self._granted: set[int] = set()
        self._needs_rendering = False

    @property
    def is_waiting(self) -> bool:
        return self.newest.revision not in {0, *self._granted}

    def hold_back(self, changes: Sequence[snapshot.Staged]) -> list[snapshot.Staged]:
        """Record the running changes that concern the templates, and return those that must await a turn."""
        self.newest, self._needs_rendering = Change(max((one.revision for one in changes), default=0)), False
        return [one for one in changes if one.revision > max(self._granted, default=0)]

    def on_grant(self) -> None:
        self._granted, self._needs_rendering = {self.newest.revision}, True

    def on_status(self, status: reports.Status) -> None:
        revision, metrics = self.newest.revision, status.metrics
        is_taken = bool(revision) and not self.is_waiting
        is_rendered = is_taken and not self._needs_rendering
        self.rejection = status.reason if is_rendered and status.rejected >= revision else ""
        has_left = bool(self.rejection) or (is_rendered and status.postponed == acknowledgement.OUTAGE)
        self.can_fall_back = is_taken and not has_left
        self.running = self.in_use = self.newest if self.can_fall_back else _NO_CHANGE
        self.is_ready = not self.can_fall_back or (is_rendered and status.revision >= revision)
        self.is_undecided = self.can_fall_back and metrics is not None and metrics.is_suspect
        self.is_worse = bool(self.rejection) and metrics is not None and metrics.is_worse


class ReloadTurns:
    """The turns of one watch for one folder. Only `add_to` may be called by the thread of the reports."""

    def __init__(self, turns: program_turns.Turns[Change]) -> None:
        self.turns, self.progress = turns, Progress()
        self._stored = snapshot.Folder(0, {})
        turns.waiting_text = "waiting for a turn to load new settings"

    def hold_back(self, stored: snapshot.Folder, changes: Sequence[snapshot.Staged]) -> list[snapshot.Staged]:
        """Like `Progress.hold_back`. `stored` is the folder with these changes."""
        self._stored = stored
        return self.progress.hold_back(changes)

    def follow(self, status: reports.Status) -> bool:
        """Report the state of the files, and return whether a turn has begun."""
        progress, had_change = self.progress, self.progress.can_fall_back
        progress.on_status(status)
        if progress.can_fall_back and not had_change:  # a daemon that was stopped has only now loaded the change
            self.turns.observe(is_serving=False)
        has_never_worked = bool(status.rejected) and not status.revision
        if is_granted := self.turns.observe(is_serving=True, is_due=progress.is_waiting, is_down=has_never_worked):
            progress.on_grant()
            progress.on_status(status)
            self.turns.observe(is_serving=True)
        return is_granted

    def add_to(self, status: reports.Status) -> reports.Status:
        if reason := self.turns.rejection:
            return acknowledgement.reject(status, self._stored, reason)
        return status._replace(postponed=self.turns.postponed or status.postponed)


def name_set(file_name: str) -> str:
    """Return the name of the set of all watches with this first file."""
    return f"kv render {file_name}".encode(errors="replace").decode()[: limits.NAME_CHARACTERS]
