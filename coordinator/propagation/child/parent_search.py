"""Chooses the next parent to dial: for the first link, or for a better one while the present link stays in use.

There is at most one *main* attempt, which becomes the link, and beside it one *candidate*. Law: attempts never stop
and never delay anything else; while all parents fail, the maximum wait grows up to its bound.
"""

import enum

import msgspec

from coordinator import limits, names
from coordinator.propagation.protocol import events, messages

DIALLING_S = limits.BACKOFF_CLAMP_MIN_S + limits.DIAL_TIMEOUT_S + limits.SILENT_S
"""The longest wait before a dial, the dial, and a margin: an attempt without a result by then never gets one."""
_ROUNDS = 8  # after so many doublings the wait has reached its bound
_ROUNDS_BEFORE_REFERRERS = 3  # a parent that only restarts is often back by then


class Phase(enum.Enum):
    """The phase of an attempt."""

    DIALLING = "dialling"
    GREETING = "greeting"
    LINKED = "linked"


class Attempt(msgspec.Struct):
    """An attempt to connect to one parent; a successful one becomes the link."""

    parent: events.Parent
    phase: Phase
    dial: int
    since: float
    link: names.LinkId = names.LinkId(0)
    """0 while it is dialled."""
    peer: names.ServerId = names.ServerId("")
    heard: float = 0.0
    behind: int = 0
    """Successive heartbeats that named newer objects than this child holds."""
    ahead: int = 0
    """Successive heartbeats that named older ones."""
    shown: messages.AckState | None = None
    """The ack in this child's hello."""
    newer_only: bool = False
    """It becomes the link only where its parent knows a newer target."""
    referrals_only: bool = False
    """It only asks for referrals, and never becomes the link."""
    proof: events.Proof = events.NO_PROOF


class Search:
    """The attempts, and the list of parents."""

    def __init__(self, longest_s: float = limits.BACKOFF_CLAMP_MIN_S) -> None:
        """`longest_s`: the bound of the wait before a dial."""
        self._longest_s = longest_s
        self.parents: tuple[events.Parent, ...] = ()
        self.main: Attempt | None = None
        self.candidate: Attempt | None = None
        self.hurry = True
        """Dial next without a delay."""
        self._candidate_at = 0.0
        self._dials = 0
        self._tried = 0
        """Candidates since the link or the list of parents has changed."""
        self._strays = 0
        """Candidates since a parent has forwarded something new of MIC, whatever the link."""
        self._stale_links = 0
        """Links since then."""
        self._next = 0
        self._round = 0
        self._not_before = 0.0
        self._referrers: tuple[events.Parent, ...] = ()
        self._referrer_at = 0.0
        self._referrers_asked = 0

    @property
    def attempts(self) -> tuple[Attempt, ...]:
        """Attempts that are pending or linked."""
        return tuple(item for item in (self.main, self.candidate) if item is not None)

    @property
    def linked(self) -> Attempt | None:
        """The attempt whose link is in use."""
        main = self.main
        return main if main is not None and main.phase is Phase.LINKED else None

    def follow(
        self, parents: tuple[events.Parent, ...], now: float, referrers: tuple[events.Parent, ...] = ()
    ) -> None:
        """Set the list of parents, best first; `referrers` are dialled in turn, at intervals, while none of them answers."""
        self.parents, self._referrers = parents, referrers
        self._next, self._round, self._not_before, self._tried = 0, 0, now, 0
        self._strays, self._stale_links = 0, 0
        self._candidate_at = now
        self.hurry = True

    def referred(self, parents: tuple[events.Parent, ...]) -> None:
        """Referrals have changed the list. Unlike `follow` it keeps the wait before a dial, which no peer can take away."""
        self.parents, self._round = parents, 0

    def seek(self, now: float, *, stale: bool, quiet: bool = False) -> tuple[events.Dial, ...]:
        """Dial for a first link, or for a better one; `stale`: the present parent forwards nothing new of MIC; `quiet`: it
        has not for a while, and others are asked whether they know a newer target.
        """
        if not self.parents:
            return ()
        if not stale:
            self._stale_links = 0
        if not (stale or quiet):
            self._strays = 0
        if self.main is None:
            if now < self._not_before:
                return ()
            self.main = self._referrer(now) or self._attempt(
                self.parents[self._next % len(self.parents)], now
            )
            return (self._dial(self.main),)
        if self.candidate is not None or self.main.phase is not Phase.LINKED or now < self._candidate_at:
            return ()
        better = self._better(self.main, now, stale=stale)
        asking = quiet and not better
        better = self._elsewhere(self.main) if asking else better
        if not better:
            return ()
        self._candidate_at = now + limits.PREFERRED_PARENT_RETRY_S
        self.candidate = self._attempt(better[self._tried % len(better)], now)
        self.candidate.newer_only = asking
        self._tried += 1
        return (self._dial(self.candidate),)

    def _referrer(self, now: float) -> Attempt | None:
        if not self._referrers or self._round < _ROUNDS_BEFORE_REFERRERS or now < self._referrer_at:
            return None
        attempt = self._attempt(self._referrers[self._referrers_asked % len(self._referrers)], now)
        attempt.referrals_only = True
        self._referrer_at, self._referrers_asked = now + limits.REFERRAL_RETRY_S, self._referrers_asked + 1
        return attempt

    def _better(self, main: Attempt, now: float, *, stale: bool) -> tuple[events.Parent, ...]:
        """The parents before the present one; one of the others, each time another, where it is stale."""
        if stale and now - main.since > self._patience_s:
            return self._elsewhere(main)
        rank = self.parents.index(main.parent) if main.parent in self.parents else len(self.parents)
        return self.parents[:rank]

    @property
    def _patience_s(self) -> float:
        """How long a parent may take to forward something new of MIC: the first one long; the next ones, which are tried
        because of that, briefly at first. Two links belong to each try: the other parent's, and the one back.
        """
        tries = self._stale_links // 2
        return min(limits.STALE_S, limits.SILENT_S * 2**tries) if tries else limits.STALE_S

    def _elsewhere(self, main: Attempt) -> tuple[events.Parent, ...]:
        """Another one each time, in turn from both ends of the list: servers of the same site may be just as stale, and
        the search leads back from them.
        """
        others = [parent for parent in self.parents if parent != main.parent]
        if not others:
            return ()
        turn, self._strays = self._strays % len(others), self._strays + 1
        return (others[-1 - turn // 2 if turn % 2 else turn // 2],)

    def _attempt(self, parent: events.Parent, now: float) -> Attempt:
        self._dials += 1
        return Attempt(parent, Phase.DIALLING, self._dials, now)

    def _dial(self, attempt: Attempt) -> events.Dial:
        delay = min(self._longest_s, limits.BACKOFF_MIN_S * 2**self._round)
        if self.hurry:
            self.hurry, delay = False, 0.0
        return events.Dial(attempt.dial, attempt.parent, delay)

    def by_dial(self, dial: int) -> Attempt | None:
        """The attempt that still waits for this dial."""
        for attempt in self.attempts:
            if attempt.dial == dial and attempt.phase is Phase.DIALLING:
                return attempt
        return None

    def by_link(self, link: names.LinkId) -> Attempt | None:
        """Called for every frame."""
        main, candidate = self.main, self.candidate
        if main is not None and main.link == link:
            return main
        return candidate if candidate is not None and candidate.link == link else None

    def turned_away(self, attempt: Attempt, retry_after_s: float, now: float) -> None:
        """The parent refused and named a delay, which applies where there is no other parent."""
        if attempt is not self.candidate and not attempt.referrals_only:
            wait = min(max(retry_after_s, 0.0), limits.BACKOFF_CLAMP_MAX_S)
            self._not_before = now + (wait if len(self.parents) == 1 else 0.0)

    def welcomed(self, attempt: Attempt, now: float) -> Attempt | None:
        """Make this attempt the link; returns the former link's attempt, if there was one."""
        old = self.main if attempt is self.candidate else None
        if old is not None:
            self.main, self.candidate = attempt, None
        attempt.phase, attempt.since = Phase.LINKED, now
        self._stale_links += 1
        self._round, self._tried = 0, 0
        self._candidate_at = now + limits.PREFERRED_PARENT_RETRY_S
        return old

    def forget(self, attempt: Attempt, now: float) -> bool:
        """The attempt has failed, or its link has ended; returns whether it was the link in use."""
        was_link = attempt is self.linked
        if was_link:
            self._next, self._round = (
                -1,
                0,
            )  # the first parent again, with jitter: many children may have lost it
        if attempt is self.candidate:
            self.candidate = None
            return False
        self.main = None
        if attempt.referrals_only:
            return False
        self._next += 1
        if self._next >= len(self.parents):
            self._next, self._round = 0, min(self._round + 1, _ROUNDS)
            self._not_before = max(self._not_before, now)
        return was_link
