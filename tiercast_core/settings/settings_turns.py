"""Asks for a turn before a replica restarts for new settings, and keeps the turn until the replica is ready again.

The `process` role, `kv exec --restart` and `kv render --watch` share this state machine, and `propagation.keys.turns`
answers it. The module is pure, and all times are seconds of a monotonic clock.

Invariants:

- A program that works stops only with a grant for the very values that it will try.
- From the moment of a grant, every report says that the replica holds the turn.
"""

import hashlib
import math
from collections.abc import Mapping
from typing import Protocol

import msgspec

from tiercast.api import readers

_STARTS = 3  # a turn may need two attempts and the return to the last good values
ASKING = readers.TurnDecision(reason="it is asking for its turn")


class Values(Protocol):
    @property
    def digest(self) -> str:
        """A name that is the same for all replicas, such as the result of `compute_digest`."""


class Program[V: Values](Protocol):
    """The state of a replica's program, with the meanings that `settings_fallback.Fallback` gives these names."""

    @property
    def newest(self) -> V | None: ...
    @property
    def running(self) -> V | None: ...
    @property
    def in_use(self) -> V | None: ...
    @property
    def is_ready(self) -> bool: ...
    @property
    def can_fall_back(self) -> bool: ...
    @property
    def must_leave(self) -> bool: ...
    @property
    def is_undecided(self) -> bool: ...
    @property
    def rejection(self) -> str: ...
    @property
    def is_worse(self) -> bool: ...
    @property
    def ready_timeout_s(self) -> float: ...


def compute_digest(keys: Mapping[str, str | None], secrets_state: str = "") -> str:
    """Return a name for a state of the folder, which is the same for all replicas and reveals no secret."""
    return hashlib.sha256(msgspec.msgpack.encode((sorted(keys.items()), secrets_state))).hexdigest()[:32]


ROTATION_S = 3.0
"""For how long a replica keeps another replica's rejection after it has ended. A rotation ends that rejection, and may
reach this replica a moment later.
"""


class TurnTaker[V: Values]:
    """The turns of one replica. Its owner calls `observe` after each change of the `Program` or of the readiness,
    and then `ask` if a restart is due, or else `withdraw`. Only these methods read the `Program`.
    """

    def __init__(self, program: Program[V], name: str = "", command: str = "") -> None:
        self._program = program
        self._observed = readers.Turn(name=name, command=command)
        self._replicas = 0
        self.decision: readers.TurnDecision | None = None
        """The last response to the current request, or None if the replica does not ask."""
        self._ready_at = self._requested_at = self._lifted_s = math.inf
        self._holds_until = -math.inf
        self._has_stopped = False

    @property
    def postponed(self) -> str:
        """Why the replica waits, or an empty string."""
        return "" if self.decision is None or self.decision.is_granted else self.decision.reason

    @property
    def rejection(self) -> str:
        """Why the replica will not try the newest values, or an empty string."""
        return self.decision.reason if self.decision is not None and self.decision.is_rejected else ""

    def observe(self, now: float, *, is_serving: bool) -> None:
        """Note the state of the `Program`. `is_serving` is false after a failed check, and during a stop."""
        program, is_ready = self._program, is_serving and self._program.is_ready
        running, wanted = (values.digest if values else "" for values in (program.running, program.newest))
        if wanted != self._observed.wanted:
            self.withdraw()
        self._ready_at = min(self._ready_at, now) if is_ready else math.inf
        self._has_stopped = self._has_stopped or not program.is_ready
        has_finished = program.running is None and program.in_use is program.newest
        if (is_ready or has_finished) and self._has_stopped:
            self._holds_until = -math.inf
        self._observed = readers.Turn(
            name=self._observed.name,
            command=self._observed.command,
            is_starting=program.running is not None and not program.is_ready,
            running=running,
            wanted=wanted,
            is_trying=running == wanted and program.can_fall_back,
            is_suspect=program.is_undecided,
            has_rejected=bool(program.rejection),
            is_worse=program.is_worse,
        )

    def ask(self, now: float, *, is_down: bool) -> readers.TurnDecision:
        """Ask for a turn, or take the one that has been granted. After a grant, the owner must restart the program.
        A program that does not work needs no turn.
        """
        if is_down or self._program.must_leave or not self._program.is_ready:
            self.withdraw()
            return readers.TurnDecision(is_granted=True)
        if (decision := self.decision) is None:
            self.decision, self._requested_at = ASKING, now
        elif decision.is_granted:
            self._holds_until = now + max(readers.TURN_S, _STARTS * self._program.ready_timeout_s)
            self.decision, self._has_stopped = None, False
        return decision or ASKING

    def withdraw(self) -> None:
        """Stop asking, and give back a turn that has not been used."""
        self.decision = None

    def leave(self) -> None:
        """Give up the request and the turn, because the replica is being stopped for a reason of its own."""
        self.decision, self._holds_until = None, -math.inf

    def describe(self, now: float) -> readers.Turn:
        """Return the state for a report."""
        ready_s = max(0.0, now - self._ready_at) if self._ready_at < math.inf else None
        turn = msgspec.structs.replace(self._observed, ready_s=ready_s, replicas=self._replicas)
        if self.decision is not None and not self.decision.is_granted:
            return msgspec.structs.replace(turn, phase="asking", asking_s=max(0.0, now - self._requested_at))
        is_holding = self.decision is not None or now < self._holds_until
        return msgspec.structs.replace(turn, phase="holding" if is_holding else "idle")

    def summarize(self, now: float) -> object:
        """Return a value whose change calls for a report."""
        turn = self.describe(now)
        return self._observed, turn.phase, turn.ready_s is None

    def on_decision(self, reported: readers.Turn, decision: readers.TurnDecision) -> None:
        """Record the response to a report. The next report must not be prepared before this call."""
        self._replicas = decision.replicas or self._replicas
        if self.decision is None or (reported.phase, reported.wanted) != ("asking", self._observed.wanted):
            return
        if self.decision.is_rejected and not decision.is_rejected:
            self._lifted_s = min(self._lifted_s, reported.asking_s)
            if reported.asking_s < self._lifted_s + ROTATION_S:
                return
        self.decision, self._lifted_s = decision, math.inf
