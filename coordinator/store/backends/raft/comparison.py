"""Compares the contents of a Raft group's members. This module does no I/O.

The leader names a log index that no member has applied yet, or only just. Each member computes the digest of its state
at that index, and the leader announces the result. The log and the journal contain nothing about a comparison.

Invariants:

- Only members with the same `FORMAT` take part, and no other member gets a frame from this module.
- A member is reported only after it has differed in two comparisons in a row.
- A reported member stays reported until it agrees with a majority.
"""

import hashlib
import math
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from coordinator.store import image, mvcc
from coordinator.store.backends.raft import core, messages

FORMAT: Final = 1
"""Identifies how a state is hashed. It must rise whenever `image.encode` encodes the same state differently."""
TICK_S: Final = 2.0
INTERVAL_S: Final = 1800.0
AFTER_CHANGE_S: Final = 10.0  # after an election or a new connection, which every upgrade and every repair causes
REPEAT_S: Final = 60.0  # while a member differs or could not provide its digest
TIMEOUT_S: Final = 600.0  # enough for a store that fills the memory of a large machine
TAKEOVER_S: Final = 5.0  # for this long after an election or a comparison, a standby may replace a diverged coordinator


class Deliver(msgspec.Struct, frozen=True):
    """An output that tells the caller to send a frame."""

    to: str
    frame: messages.DigestFrame


class Compute(msgspec.Struct, frozen=True):
    """An output that tells the caller to hash the state at `index`, and to call `on_digest`. It supersedes any earlier
    `Compute`.
    """

    index: int


Output = Deliver | Compute | messages.ContentsCompared
"""The caller passes `ContentsCompared` to the Raft state machine."""


def hash_in_steps(state: mvcc.State) -> Iterator[bytes]:
    """Hash the state, one chunk in each step. The last item is the digest of the whole state."""
    hashed = hashlib.sha256()
    for chunk in image.encode(state):
        hashed.update(chunk)
        yield hashed.digest()


class _Round(msgspec.Struct):
    """A comparison that this member is conducting as the leader."""

    id: messages.ComparisonId
    started: float
    awaited: set[str]
    digests: dict[str, bytes]


class Comparison:
    """One member's part in the comparisons. It only reads the Raft state machine."""

    def __init__(self, raft_core: core.Core, members: Sequence[str]) -> None:
        self.result = messages.ComparisonResult()
        self._core = raft_core
        self._majority = len(members) // 2 + 1
        self._peers: set[str] = set()
        """The connected members with the same format."""
        self._own: messages.ComparisonId | None = None
        """The comparison for which this member was last asked."""
        self._own_digest: bytes | None = None
        self._round: _Round | None = None
        self._round_count = 0
        self._suspects: set[str] = set()
        """The members that have differed in the last comparison of this leader."""
        self._due = math.inf
        self._takeover_until = -math.inf

    def should_take_over_from(self, member: str, now: float) -> bool:
        """Return whether the standby beside this member should replace an active coordinator on `member`. If no other
        coordinator can lead, the diverged one returns, and is left alone until the next comparison.
        """
        diverged = self.result.diverged
        is_intact_leader = self._core.leader_state is not None and self._core.member not in diverged
        return member in diverged and is_intact_leader and now < self._takeover_until

    def on_leader_changed(self, now: float) -> None:
        self._round, self._suspects = None, set()
        self._due, self._takeover_until = now + AFTER_CHANGE_S, now + TAKEOVER_S

    def on_connection(self, member: str, digest_format: int, now: float) -> None:
        """Record that a member has connected with this format. The format is 0 if the member has none, or has
        disconnected.
        """
        if self._round is not None:
            self._round.awaited.discard(member)
        if digest_format == FORMAT:
            self._peers.add(member)
            self._due = min(self._due, now + AFTER_CHANGE_S)
        else:
            self._peers.discard(member)

    def tick(self, now: float) -> list[Output]:
        """On the leader, start or end a comparison, and repeat the frames that may have been lost. Call this method
        every `TICK_S`.
        """
        if self._core.leader_state is None:
            return []
        if self._round is not None and (not self._round.awaited or now >= self._round.started + TIMEOUT_S):
            return self._conclude(self._round, now)
        if self._round is None and self._peers and now >= self._due:
            self._round_count += 1
            wanted = messages.ComparisonId(self._core.term, self._round_count, self._core.log.last_index)
            self._round, self._due = _Round(wanted, now, {self._core.member, *self._peers}, {}), now + INTERVAL_S
            return [*self._announce(), *self._start_digest(wanted)]
        return self._announce() if self._round is not None or self.result.differing else []

    def on_frame(self, sender: str, frame: messages.DigestFrame, now: float) -> list[Output]:
        if isinstance(frame, messages.DigestResponse):
            return self._record_digest(sender, frame, now)
        if sender != self._core.leader:
            return []
        # A leader that has restarted has no result until its first comparison.
        is_new = frame.result != self.result and frame.result.index >= self.result.index
        outputs = self._adopt(frame.result) if is_new else []
        if frame.wanted is None:
            return outputs
        return outputs + (self._respond(now) if frame.wanted == self._own else self._start_digest(frame.wanted))

    def on_digest(self, digest: bytes, now: float) -> list[Output]:
        """Handle the result of the last `Compute`. The digest is empty if this member has skipped or passed the
        index.
        """
        self._own_digest = digest
        return self._respond(now)

    def _start_digest(self, wanted: messages.ComparisonId) -> list[Output]:
        self._own, self._own_digest = wanted, None
        return [Compute(wanted.index)]

    def _respond(self, now: float) -> list[Output]:
        leader = self._core.leader
        if self._own is None or self._own_digest is None or leader is None:
            return []
        response = messages.DigestResponse(self._own, self._own_digest)
        if leader == self._core.member:
            return self._record_digest(leader, response, now)
        return [Deliver(leader, response)] if leader in self._peers else []

    def _adopt(self, result: messages.ComparisonResult) -> list[Output]:
        self.result = result
        return [messages.ContentsCompared(result.diverged)]

    # The leader.

    def _announce(self) -> list[Output]:
        request = messages.DigestRequest(None if self._round is None else self._round.id, self.result)
        return [Deliver(member, request) for member in sorted(self._peers)]

    def _record_digest(self, sender: str, response: messages.DigestResponse, now: float) -> list[Output]:
        current = self._round
        if current is None or response.wanted != current.id or sender not in current.awaited:
            return []
        current.awaited.remove(sender)
        current.digests[sender] = response.digest
        return [] if current.awaited else self._conclude(current, now)

    def _conclude(self, ended: _Round, now: float) -> list[Output]:
        digests = {member: digest for member, digest in ended.digests.items() if digest}
        result = self._evaluate(ended.id.index, digests)
        if not self._suspects.issubset(result.differing):
            self._due = now
        elif result.differing or not self._peers.union({self._core.member}).issubset(digests):
            self._due = min(self._due, now + REPEAT_S)
        self._round, self._takeover_until = None, now + TAKEOVER_S
        handover = self._adopt(result)
        return [*self._announce(), *handover]  # a successor must know why it gets the leadership

    def _evaluate(self, index: int, digests: dict[str, bytes]) -> messages.ComparisonResult:
        """Return the new result, and remember which members have differed."""
        reported, compared = set(self.result.differing), tuple(sorted(digests))
        confirmable = self._suspects | reported
        majority = [digest for digest, count in Counter(digests.values()).items() if count >= self._majority]
        if majority:
            self._suspects = {member for member, digest in digests.items() if digest not in majority}
            reported.difference_update(digests)
        else:  # a member that is known to have diverged casts no doubt on the others
            trusted = {member: digest for member, digest in digests.items() if member not in self.result.diverged}
            self._suspects = set(trusted) if len(set(trusted.values())) > 1 else set()
        if not (majority or self._suspects) or not self._suspects <= confirmable:
            return self.result
        return messages.ComparisonResult(index, compared, tuple(sorted(reported | self._suspects)), bool(majority))
