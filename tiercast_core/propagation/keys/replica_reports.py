"""Follows the processes of one replica set of `kv exec`, including those that have ended. The module is pure.

Invariants:

- A holder that fails or vanishes before it is ready keeps its turn, until a later process has proved its values.
- A replica that is stopped or finishes while it tries values keeps the turn for 30 s, for a successor. One that has not
  tried them delays nobody.
- Values are rejected once two consecutive processes have ended with them, before any process has proved them. A stop
  of a ready process counts only if a successor follows on the same host, as after a liveness probe.
- After a failover, each replica that the others have counted before, and that is not ready now, counts as a holder.
"""

import math
from collections.abc import Hashable
from typing import NamedTuple

import msgspec

from tiercast.api import readers
from tiercast_core.propagation.keys import program_hosts, turns

_ENDED = 256  # processes that one set remembers, which are enough for the holders among 1,000 replicas
_COLLECTING = readers.TurnDecision(reason="its turn comes after a new coordinator has collected the replicas' reports")


class _Attempt(NamedTuple):
    """A process that has ended while it tried the newest values."""

    host: str
    end: str
    """`FINISHED` or `STOPPED` if it was ready, and otherwise empty."""


class _Ended(NamedTuple):
    replica: turns.Replica
    attempt: _Attempt | None
    is_second_attempt: bool
    expected_until: float
    failed_on: str | None
    """The host, if the process has reported its own failure."""


class _Count(NamedTuple):
    """The size of the set under the previous leader, during the turns for some values."""

    wanted: str = ""
    replicas: int = 0
    until: float = -math.inf


class ReplicaSet:
    """The processes with the same account, folder and name of their set. All times are monotonic."""

    def __init__(self, silent_s: float) -> None:
        self._silent_s, self._reporting = silent_s, turns.Reporting()
        self._started_at: dict[Hashable, float] = {}
        """For each reporting process. It is -inf if the process was already ready at its first report."""
        self._trying: set[Hashable] = set()
        """The reporting processes that have taken a turn, and whose values are still on probation."""
        self._ended: dict[Hashable, _Ended] = {}
        self._earlier = _Count()
        self._proof: tuple[str | None, float] = None, -math.inf
        """The last values that a process has proved, and the latest start of such a process."""

    def report(self, key: Hashable, ack: readers.Ack, now: float, expected_until: float = -math.inf) -> None:
        """Record a report with a turn. If the process has failed, a successor is due by `expected_until`."""
        assert ack.turn is not None
        replica, turn = turns.Replica(f"{ack.host} (pid {ack.pid})", ack.turn, now), ack.turn
        self._end_silent_processes(now)
        is_known = self._ended.pop(key, None) is not None or key in self._started_at
        if not is_known and turn.phase != "idle" and turn.replicas:
            known = self._earlier.replicas if self._earlier.wanted == turn.wanted else 0
            self._earlier = _Count(turn.wanted, max(known, turn.replicas), now + readers.TURN_S)
        self._started_at.setdefault(key, now if turn.ready_s is None and not is_known else -math.inf)
        self._reporting.add(key, replica)
        if turn.phase == "holding":
            self._trying.add(key)
        elif turn.phase == "asking" or (turn.ready_s is not None and not turn.is_trying):
            self._trying.discard(key)
        if turn.running == turn.wanted and (turn.ready_s or 0.0) >= turns.PROOF_S:
            latest_at = self._proof[1] if self._proof[0] == turn.running else -math.inf
            self._proof = turn.running, max(latest_at, self._started_at[key])
            self._forget_ended_processes(now)
        if ack.closed:
            self._end(key, ack, expected_until)
            if turn.phase != "holding" and not turn.is_starting:
                self._earlier = self._earlier._replace(replicas=self._earlier.replicas - 1)

    def forget_failures(self, host: str) -> None:
        """Record that the failed processes of a host have a successor, which has confirmed some values."""
        self._ended = {key: one for key, one in self._ended.items() if one.failed_on != host}

    def answer(
        self, key: Hashable, own: readers.Turn, now: float, *, is_collecting: bool, canary_s: float
    ) -> readers.Acked:
        """Respond to the last report of a process, and record a grant."""
        decision, size = readers.TurnDecision(), len(self._reporting.get("all"))
        if own.phase == "asking" and (replica := self._reporting.remove(key)) is not None:
            decision = self._decide(key, own, now, canary_s, is_collecting=is_collecting)
            holding = replica._replace(turn=msgspec.structs.replace(own, phase="holding"))
            self._reporting.add(key, holding if decision.is_granted else replica)
        count = max(self._count_present(own.wanted, now) + self._count_lost(own.wanted, now), min(size, 2))
        count = own.replicas and max(own.replicas, count) if is_collecting else count
        return readers.Acked(
            next_s=turns.next_report_s(own, size), turn=msgspec.structs.replace(decision, replicas=count)
        )

    def _decide(
        self, key: Hashable, own: readers.Turn, now: float, canary_s: float, *, is_collecting: bool
    ) -> readers.TurnDecision:
        self._forget_ended_processes(now)
        # A process that has started later is a successor, or asks for values that were replaced in between.
        ended = [one for one in self._ended.values() if self._started_at[key] <= one.replica.reported_at]
        known = self._ended.values() if canary_s else ended
        twice = [one.replica for one in known if one.is_second_attempt and one.replica.turn.wanted == own.wanted]
        if twice and not self._reporting.get("ready", own.wanted):
            reason = f"not tried, because the program has ended twice with these values, last on {twice[-1].name}"
            return readers.TurnDecision(is_rejected=True, reason=reason)
        lost = 0 if is_collecting else max(0, self._count_lost(own.wanted, now) - 1)  # it includes the one that asks
        if not (lost or is_collecting) and self._earlier.wanted == own.wanted:
            self._earlier = _Count()
        others = [one.replica._replace(is_expected=now < one.expected_until) for one in ended]
        decision = turns.decide(own, self._reporting, others, now, canary_s=canary_s, lost=lost)
        is_alone = own.replicas == 1 and not self._reporting.get("all")
        return _COLLECTING if decision.is_granted and is_collecting and not is_alone else decision

    def _count_present(self, wanted: str, now: float) -> int:
        """Count the replicas that are ready or hold a turn."""
        vanished = sum(turns.keeps_turn(one.replica, wanted, now) for one in self._ended.values())
        return len(self._reporting.get("serving")) + len(self._reporting.get("holding")) + vanished

    def _count_lost(self, wanted: str, now: float) -> int:
        earlier = self._earlier
        is_current = earlier.wanted == wanted and now < earlier.until
        return max(0, earlier.replicas - self._count_present(wanted, now)) if is_current else 0

    def _end_silent_processes(self, now: float) -> None:
        while oldest := next(iter(self._reporting.get("all").items()), None):
            if now < oldest[1].reported_at + self._silent_s:
                return
            self._end(oldest[0])

    def _end(self, key: Hashable, last: readers.Ack | None = None, expected_until: float = -math.inf) -> None:
        """Remember the process only if it can still affect a decision. A silent one has sent no `last` report."""
        replica, started_at = self._reporting.remove(key), self._started_at.pop(key)
        assert replica is not None
        turn, has_taken_turn = replica.turn, key in self._trying
        self._trying.discard(key)
        self._forget_ended_processes(replica.reported_at)
        host, end = (last.host, last.end) if last else ("", "")
        attempt = _Attempt(host, "") if turn.is_starting and turn.running == turn.wanted else None
        if last is not None and not (last.rejected or last.reason or turn.is_suspect or turn.has_rejected):
            is_tried = has_taken_turn and (end == readers.FINISHED or turn.running == turn.wanted)
            if end == readers.FINISHED and not is_tried:  # this program finishes with any values
                self._ended = {other: one for other, one in self._ended.items() if not _has_finished(one)}
            if is_tried and not self._reporting.get("ready", turn.wanted):
                attempt = attempt or _Attempt(host, end)
                replica = replica._replace(keeps_s=program_hosts.SUCCESSOR_S)
            elif turn.phase == "holding":
                return
        failed_on = host if last is not None and last.rejected else None
        if turn.phase == "holding" or attempt is not None or failed_on is not None:
            earlier = (one for one in self._ended.values() if one.replica.turn.wanted == turn.wanted)
            is_second = attempt is not None and any(
                _repeats(attempt, one, started_at, has_taken_turn=has_taken_turn) for one in earlier
            )
            self._ended[key] = _Ended(replica, attempt, is_second, expected_until, failed_on)

    def _forget_ended_processes(self, now: float) -> None:
        digest, started_at = self._proof
        for index, (key, ended) in enumerate(reversed(list(self._ended.items()))):
            turn, ended_at = ended.replica.turn, ended.replica.reported_at
            has_tried = turn.phase == "holding" or ended.replica.keeps_s is not None
            is_replaced = started_at > ended_at or (not has_tried and now >= ended.expected_until)
            if ended.attempt is not None and ended.attempt.end:  # its successor may end as late as it did
                is_replaced = False
            if now >= ended_at + readers.TURN_S or index >= _ENDED or (turn.wanted == digest and is_replaced):
                del self._ended[key]


def _has_finished(ended: _Ended) -> bool:
    return ended.attempt is not None and ended.attempt.end == readers.FINISHED


def _repeats(attempt: _Attempt, earlier: _Ended, started_at: float, *, has_taken_turn: bool) -> bool:
    """Return whether the end of a process is the second one in a row with the same values."""
    if earlier.attempt is None:
        return False
    is_successor = earlier.replica.reported_at <= started_at
    if readers.STOPPED in {attempt.end, earlier.attempt.end}:
        return is_successor and attempt.host == earlier.attempt.host
    return is_successor or has_taken_turn
