"""Decides when the processes of a program that takes its settings while it runs, such as a Python client, may take a
staged change. The module is pure, and all times are monotonic.

Invariants:

- One process goes first. The others follow together, once it has lived with the change for the stage time.
- If the first process ends, a process that has started since takes its place. That process starts with the previous
  values, because gunicorn ends all its workers if one of them fails to start.
- Without such a successor, a crash rejects the change, and an orderly end passes the turn to any other process. So does
  an end without a last report, if the process had confirmed the values and two other processes are left.
- After a failed start on its host, a follower first outlasts that start with the previous values, so that a broken
  image is not blamed on the change.
- A second end rejects the change. Each orderly end of a process without the change excuses one with the change.
"""

import dataclasses
import math
from typing import Final, NamedTuple

from tiercast.api import readers
from tiercast_core.propagation.keys import program_hosts, reader_table

SUCCESSOR_S: Final = program_hosts.SUCCESSOR_S
WARM_UP_S: Final = 10.0  # for the successor of the first process to finish its start
_GRANTED: Final = readers.TurnDecision(is_granted=True)
_UNKNOWN_FIRST: Final = "the process that went first before the failover"


class Terms(NamedTuple):
    """What a staged change demands of one program."""

    revision: int
    """The revision at which the change has been written."""
    stage_s: float
    has_veto: bool = True
    """Whether the program has worked with the previous values."""
    is_restless: bool = False
    """Whether its processes were often replaced before the change, so that only an exception shows a failure."""


@dataclasses.dataclass
class _First:
    """A process that has gone first."""

    name: str
    alive_at: float
    granted_at: float = -math.inf
    accepted_at: float = math.inf
    ended_at: float = math.inf
    """When it has ended, or its end was noticed. A process that has only lost its connection can report again."""
    exception: str = ""
    is_orderly: bool = False
    has_turn: bool = True
    """False while a successor is still finishing its start."""

    def update(self, entry: reader_table.Entry | None, revision: int, now: float) -> None:
        if entry is None or not _is_alive(entry, now):
            self.ended_at = min(self.ended_at, entry.reported_at if entry and entry.ack.closed else now)
            self.exception = entry.ack.callback_error if entry and entry.ack.closed else ""
            self.is_orderly = entry is not None and bool(entry.ack.end)
            return
        is_observed = entry.connection is not None and not entry.connection.has_ended
        self.ended_at, self.alive_at = math.inf, now if is_observed else entry.reported_at
        if (metrics := entry.ack.metrics) is not None and metrics.is_suspect:
            self.accepted_at = math.inf
        elif self.accepted_at == math.inf and _has_tried(entry, revision):
            self.accepted_at = entry.reported_at


class Queue:
    """The turns of one program during one staged change."""

    def __init__(self, terms: Terms) -> None:
        self._terms, self._is_proven = terms, False
        self._firsts: dict[reader_table.Key, _First] = {}
        self._warm_up_s = min(WARM_UP_S, terms.stage_s)
        self._askers: set[reader_table.Key] = set()

    def decide(
        self, table: reader_table.Table, key: reader_table.Key, now: float, *, is_collecting: bool
    ) -> readers.TurnDecision | None:
        """Answer the last report of a process, and record a grant. Return None while a new leader cannot know whether
        a process has gone first.
        """
        own = table.get(key)
        assert own is not None
        if self._is_proven:
            return self._follow(own, now)
        self._askers.add(key)
        if (first := self._firsts.get(key)) is not None:
            first.has_turn = now >= first.granted_at
            return _GRANTED if first.has_turn else _wait("the end of its start")
        if not self._firsts and not self._find_first(table, key, own, now, is_collecting=is_collecting):
            return None if is_collecting else self._grant(key, own, now)
        last, failed = self._update(table, now)
        accepted_at = min((one.accepted_at for one in self._firsts.values() if one not in failed), default=math.inf)
        self._is_proven = last not in failed and last.alive_at >= accepted_at + self._terms.stage_s
        if self._is_proven:
            return self._follow(own, now)
        if last.ended_at == math.inf:
            return _wait(f"{self._terms.stage_s:g}s with these values on {last.name}")
        return self._replace_first(table, key, failed, now) if last in failed else self._grant(key, own, now)

    def _follow(self, own: reader_table.Entry, now: float) -> readers.TurnDecision:
        failed = own.host.failed_start if own.host else None
        if failed is None or own.first_reported_at < failed.failure.at:
            return _GRANTED
        return (
            _GRANTED if now >= own.first_reported_at + failed.run_s + self._warm_up_s else _wait("the end of its start")
        )

    def _replace_first(
        self, table: reader_table.Table, key: reader_table.Key, failed: list[_First], now: float
    ) -> readers.TurnDecision:
        """Answer a process after the last of the `failed` ones has ended with the change."""
        own, last, is_first_end = table.get(key), failed[-1], len(failed) == 1
        assert own is not None
        if is_first_end and last.is_orderly and own.first_reported_at > last.ended_at + SUCCESSOR_S:
            self._firsts.clear()  # this is the next run of a job, because no other process has asked for the turn
            return self._grant(key, own, now)
        if is_first_end and own.first_reported_at > last.alive_at:
            self._grant(key, own, now)
            successor = self._firsts[key]
            successor.granted_at = own.first_reported_at + self._warm_up_s
            successor.has_turn = now >= successor.granted_at
            return _GRANTED if successor.has_turn else _wait("the end of its start")
        if (is_first_end or last.is_orderly) and now < last.ended_at + SUCCESSOR_S:
            return _wait(f"the restart of {last.name}, which has ended with these values")
        is_unknown = not last.exception and last.accepted_at < math.inf  # SIGKILL and SIGTERM look alike
        if is_first_end and (last.is_orderly or (is_unknown and self._has_other_process(table, key, now))):
            return self._grant(key, own, now)
        how = " and has not been restarted" if is_first_end else f", as had {failed[0].name}"
        how += ", or has not confirmed them" if last.name == _UNKNOWN_FIRST else ""
        cause = f" ({last.exception})" if last.exception else ""
        return readers.TurnDecision(is_rejected=True, reason=f"{last.name} has ended with these values{how}{cause}")

    def _has_other_process(self, table: reader_table.Table, key: reader_table.Key, now: float) -> bool:
        return any((entry := table.get(one)) and _is_alive(entry, now) for one in self._askers if one != key)

    def has_lost_first(self, table: reader_table.Table, now: float) -> bool:
        """Return whether the first process has failed and has no successor, even if no other process is left to ask."""
        if self._is_proven or not self._firsts:
            return False
        last, failed = self._update(table, now)
        return last in failed and (len(failed) > 1 or not last.is_orderly)

    def _update(self, table: reader_table.Table, now: float) -> tuple[_First, list[_First]]:
        """Return the last of the processes that have gone first, and those whose ends count against the change."""
        for key, one in list(self._firsts.items()):
            one.update(table.get(key), self._terms.revision, now)
            if one.ended_at < math.inf and not one.has_turn:  # it has failed with the previous values
                del self._firsts[key]
        failed = [one for one in self._firsts.values() if self._has_failed(one)]
        if len(orderly := [one for one in failed if one.is_orderly]) > 1:
            others = (table.get(one) for one in self._askers - self._firsts.keys())
            harmless = orderly[:-1][: sum(1 for entry in others if entry and entry.ack.end)]
            failed = [one for one in failed if one not in harmless]
        return next(reversed(self._firsts.values())), failed

    def _find_first(
        self,
        table: reader_table.Table,
        key: reader_table.Key,
        own: reader_table.Entry,
        now: float,
        *,
        is_collecting: bool,
    ) -> bool:
        """Look for a process that has gone first under an earlier leader, or that takes no turns."""
        for other, entry in table.by_folder.get(key[1], {}).items():
            is_replica = (other[0], entry.ack.program) == (key[0], own.ack.program) and not entry.ack.restarts
            if is_replica and _has_tried(entry, self._terms.revision) and _is_alive(entry, now):
                self._grant(other, entry, now)
                return True
        if own.ack.has_waited and not is_collecting:
            self._firsts[key[0], key[1], ""] = _First(_UNKNOWN_FIRST, now)
        return bool(self._firsts)

    def _grant(self, key: reader_table.Key, entry: reader_table.Entry, now: float) -> readers.TurnDecision:
        self._firsts[key] = _First(f"{entry.ack.host} (pid {entry.ack.pid})", now)
        return _GRANTED

    def _has_failed(self, one: _First) -> bool:
        terms = self._terms
        return one.ended_at < math.inf and terms.has_veto and (bool(one.exception) or not terms.is_restless)


def _is_alive(entry: reader_table.Entry, now: float) -> bool:
    return now < entry.silent_at and not (entry.connection and entry.connection.was_closed_by_client)


def _has_tried(entry: reader_table.Entry, revision: int) -> bool:
    return max(entry.ack.revision, entry.ack.rejected) >= revision


def _wait(what: str) -> readers.TurnDecision:
    return readers.TurnDecision(reason=f"its turn comes after {what}")
