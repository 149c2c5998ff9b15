"""Chooses which parent a child connects to next, either for its first connection or to replace its current parent
with a preferable parent. The streams for artifacts and published keys follow that choice (`order_stream_parents`).

There are at most two connection attempts at a time. The *main* attempt becomes the connection in use, and a
*candidate* attempt may replace that connection.

Invariants:

- The child never gives up connecting, and its attempts never delay other work.
- A child that receives the coordinator's heartbeats never switches to a parent that does not.
- While all parents fail, the back-off grows up to a limit. The limit is higher for a parent that has reported
  overload, because every attempt adds to that parent's load.
"""

import enum
import itertools
import math
from collections.abc import Container, Iterable, Sequence
from typing import NamedTuple

import msgspec

from tiercast.common import backoff, limits
from tiercast_core import names
from tiercast_core.propagation.protocol import events, messages

DIALLING_S = limits.BACKOFF_BUSY_S + limits.DIAL_TIMEOUT_S + limits.HANDSHAKE_S + limits.SILENT_S
"""The longest time that a connection attempt may take before it is abandoned. It is the sum of the longest
back-off, the attempt's timeouts and a margin.
"""
_ROUNDS = 8  # after this many doublings, the wait has reached its limit
_ROUNDS_BEFORE_REFERRERS = 3  # a parent that only restarts is often back by then
_LAGS_WHEN_CUT_OFF = 3  # a parent that has just restarted has a heartbeat before the third attempt
LATE_S = 0.25  # without a response on a fast line, before a child with users' requests looks for a successor
SUCCESSOR_S = 0.05  # between its attempts
_LATE_MAX_S = 2.0
_ROUND_TRIPS = 4  # a connection needs three
_SEARCH_S = 2 * limits.SILENT_S  # after the loss of the parent

Address = tuple[str, int]


class StreamSources(NamedTuple):
    """The addresses from which a process gets its artifacts or published keys, best first."""

    preferred: tuple[Address, ...]
    fallback: tuple[Address, ...] = ()


def order_stream_parents(
    usual: Sequence[events.Parent],
    others: Sequence[events.Parent],
    current: events.Parent | None,
    cut_off: Container[events.Parent] = (),
) -> StreamSources:
    """Return the order in which a process tries its parents for a stream.

    For a server, the `usual` parents are the relays of its site, and the `others` are the coordinators. For a site
    relay, it is the other way round. Within each group, the `current` parent of the configuration comes first.
    The parents that are `cut_off` from the coordinator come last.
    """

    def addresses(parents: Iterable[events.Parent]) -> tuple[Address, ...]:
        return tuple((one.address, one.port) for one in sorted(parents, key=lambda one: one != current))

    groups = (
        addresses(parent for parent in usual if parent not in cut_off),
        addresses(others),
        addresses(parent for parent in usual if parent in cut_off),
    )
    preferred, *rest = [group for group in groups if group] or [()]
    return StreamSources(preferred, tuple(itertools.chain(*rest)))


class AttemptPhase(enum.Enum):
    """How far an attempt to connect to a parent has progressed."""

    DIALLING = "dialling"
    GREETING = "greeting"
    LINKED = "linked"


class Attempt(msgspec.Struct):
    """An attempt to connect to one parent. A successful attempt becomes the connection in use."""

    parent: events.Parent
    phase: AttemptPhase
    dial: int
    since: float
    link: names.LinkId = names.LinkId(0)
    """The connection's id, or 0 while the connection attempt is in progress."""
    peer: names.ServerId = names.ServerId("")
    heard: float = 0.0
    receiving_at: float = -math.inf
    """The last time at which a frame from this parent was still arriving slowly, which shows that the parent is
    alive.
    """
    interval_s: float = 0.0
    """The heartbeat interval that the parent has announced for a metered site, or 0 for the default."""
    behind: int = 0
    """The number of consecutive heartbeats in which the parent announced newer objects than this child has."""
    ahead: int = 0
    """The number of consecutive heartbeats in which the parent announced an older target than this child has."""
    shown: messages.AckState | None = None
    """The ack that this child sent in its hello."""
    newer_only: bool = False
    """If true, the child switches to this parent only if the parent has a newer target or coordinator heartbeat."""
    referrals_only: bool = False
    """If true, the attempt only asks for the addresses of other parents (referrals), and never becomes the
    connection in use.
    """
    proof: events.PeerAuthInfo = events.NO_PROOF


class Search:
    """A child's list of possible parents, and its attempts to connect to them."""

    def __init__(self, longest_s: float = limits.BACKOFF_CLAMP_MIN_S, *, is_urgent: bool = False) -> None:
        """Start without parents. `longest_s` is the maximum back-off before a connection attempt. A child that
        `is_urgent` has almost no back-off for as long as a takeover may take.
        """
        self._longest_s, self._is_urgent = longest_s, is_urgent
        self.parents: tuple[events.Parent, ...] = ()
        self.relays: tuple[events.Parent, ...] = ()
        """The parents that are relays of the child's own site. Asking them costs the site's line nothing."""
        self.coordinators: tuple[events.Parent, ...] = ()
        """Those of a server agent. Every parent of another child is a coordinator."""
        self._silent_server = ""
        """The server of the last connection, if that server fell silent and another coordinator can take over."""
        self.latest: events.Parent | None = None
        """The parent of the current connection, or of the last one."""
        self._lags: dict[events.Parent, int] = {}
        """The number of consecutive attempts in which each parent had an older coordinator heartbeat than the child."""
        self.main: Attempt | None = None
        self.candidate: Attempt | None = None
        self.hurry = True
        """Whether the next connection attempt skips the back-off."""
        self._candidate_at = 0.0
        self._dials = 0
        self._tried = 0
        """The number of attempts to switch to another parent since the connection or the list of parents last
        changed.
        """
        self._strays = 0
        """The number of alternative parents that have been tried since any parent last forwarded fresh data from
        the coordinator.
        """
        self._stale_links = 0
        """The number of connections to parents that have been established since the child's configuration became
        stale.
        """
        self._next = 0
        self._round = 0
        self._not_before = 0.0
        self._referrers: tuple[events.Parent, ...] = ()
        self._referrer_at = 0.0
        self._referrer_attempts = 0
        self._rejections: dict[events.Parent, int] = {}
        """The number of consecutive handshakes that each overloaded parent has rejected."""
        self._request_at = self._successor_at = self._searches_until = -math.inf
        self._late_s = _LATE_MAX_S

    @property
    def attempts(self) -> tuple[Attempt, ...]:
        """Return the connection attempts that are in progress or have succeeded."""
        return tuple(item for item in (self.main, self.candidate) if item is not None)

    @property
    def current_attempt(self) -> Attempt | None:
        """Return the successful connection attempt whose connection is in use, or None if the child is not
        connected.
        """
        main = self.main
        return main if main is not None and main.phase is AttemptPhase.LINKED else None

    @property
    def cut_off_parents(self) -> frozenset[events.Parent]:
        """Return the parents that respond, but no longer receive the heartbeats that this child receives."""
        return frozenset(parent for parent, lags in self._lags.items() if lags >= _LAGS_WHEN_CUT_OFF)

    def set_parents(
        self, parents: tuple[events.Parent, ...], now: float, referrers: tuple[events.Parent, ...] = ()
    ) -> None:
        """Set the list of parents, most preferred first. While no parent responds, the child periodically asks the
        servers in `referrers`, one at a time, for the addresses of other parents.
        """
        self.parents, self._referrers = parents, referrers
        self.reset_backoff(now)

    def reset_backoff(self, now: float) -> None:
        """Reset the back-off, so that the next connection attempt goes to the best parent and starts without
        delay.
        """
        self._next, self._round, self._not_before, self._tried = 0, 0, now, 0
        self._strays, self._stale_links = 0, 0
        self._candidate_at = now
        self.hurry = True

    def on_referral(self, parents: tuple[events.Parent, ...]) -> None:
        """Update the list of parents after a peer has supplied further parent addresses. Unlike `set_parents`, this
        method keeps the current back-off, so that a peer cannot force the child to reconnect immediately.
        """
        self.parents, self._round = parents, 0

    def seek(
        self, now: float, *, stale: bool, quiet: bool = False, relays_only: bool = False
    ) -> tuple[events.Dial, ...]:
        """Start a connection attempt if the child has no connection yet, or if a preferable parent may be
        available.

        `stale` means that the current parent no longer forwards the coordinator's heartbeats or newest objects.
        `quiet` means that the heartbeats have stopped, but not yet for long enough to count as stale. If `quiet` is
        set, other parents are asked whether they have a newer configuration or heartbeat. With `relays_only`, only the
        site's relays are asked.
        """
        if not self.parents:
            return ()
        if not stale:
            self._stale_links = 0
        if stale or quiet:
            self._lags.clear()
        else:
            self._strays = 0
        if self.main is None:
            if now < self._not_before:
                return ()
            self.main = self._next_referrer_attempt(now) or self._attempt(self._next_parent(), now)
            return (self._dial(self.main),)
        if self.candidate is not None or self.main.phase is not AttemptPhase.LINKED or now < self._candidate_at:
            return ()
        return self._seek_candidate(self.main, now, stale=stale, quiet=quiet, relays_only=relays_only)

    def _next_parent(self) -> events.Parent:
        """An attempt to reach an unplugged server takes seconds, so its possible successors come first."""
        order = self.parents
        if self._silent_server:
            order = tuple(sorted(order, key=lambda one: (self._is_peer(one), one.server == self._silent_server)))
        return order[self._next % len(order)]

    def _is_peer(self, parent: events.Parent) -> bool:
        return bool(self.coordinators) and parent not in self.coordinators and parent not in self.relays

    def expect_response(self, now: float) -> None:
        """Record that the parent has been sent a request that it should answer promptly."""
        if self.main is not None and self._request_at <= self.main.heard:
            self._request_at = now

    def record_response(self, link: names.LinkId, now: float) -> None:
        if (attempt := self.attempt_by_link(link)) is not None:
            attempt.heard = now

    @property
    def successor_due_at(self) -> float:
        """Return when `seek_successor` has work: once the parent is late, or an attempt hangs after its loss."""
        main, candidate = self.main, self.candidate
        if main is None or len(self.parents) < 2:
            return math.inf
        if main.phase is not AttemptPhase.LINKED:
            late_at = main.since if main.since < self._searches_until else math.inf
        elif self._request_at > main.heard:
            late_at = self._request_at
        else:
            late_at = main.heard + limits.HEARTBEAT_S + 2 * LATE_S
        if candidate is not None:
            late_at = max(late_at, candidate.since) if candidate.phase is AttemptPhase.DIALLING else math.inf
        return max(late_at + self._late_s, self._successor_at)

    def seek_successor(self, now: float) -> tuple[events.Dial, ...]:
        """Ask the next coordinator whether it has taken over from a silent one. Only an active coordinator accepts a
        child, so a parent that is merely slow keeps its connection.
        """
        if self.main is None or now < self.successor_due_at:
            return ()
        others = [parent for parent in self.parents if parent.server != self.main.parent.server]
        self._successor_at = now + (SUCCESSOR_S if others else _SEARCH_S)
        if not others:
            return ()
        self.candidate = self._attempt(others[self._tried % len(others)], now)
        self._tried += 1
        return (events.Dial(self.candidate.dial, self.candidate.parent, 0.0),)

    def _seek_candidate(
        self, main: Attempt, now: float, *, stale: bool, quiet: bool, relays_only: bool
    ) -> tuple[events.Dial, ...]:
        better = self._preferred_parents(main, now, stale=stale)
        asking = quiet and not better
        if asking and relays_only:
            better = tuple(parent for parent in self.relays if parent != main.parent)
        elif asking:
            better = self._next_alternative(main)
        if not better:
            return ()
        is_lasting = (asking and relays_only and self._tried >= len(better)) or self.cut_off_parents.issuperset(better)
        self._candidate_at = now + (limits.FRESH_S if is_lasting else limits.PREFERRED_PARENT_RETRY_S)
        self.candidate = self._attempt(better[self._tried % len(better)], now)
        self.candidate.newer_only = asking
        self._tried += 1
        # A peer forwards no acks, so after a failover the server looks offline until it finds the new coordinator.
        follows_failover = len(self.coordinators) > 1 and self._is_peer(main.parent) and now - main.since < _SEARCH_S
        if follows_failover and self._tried % len(better):
            self._candidate_at = now
        return (self._dial(self.candidate),)

    def _next_referrer_attempt(self, now: float) -> Attempt | None:
        if not self._referrers or self._round < _ROUNDS_BEFORE_REFERRERS or now < self._referrer_at:
            return None
        attempt = self._attempt(self._referrers[self._referrer_attempts % len(self._referrers)], now)
        attempt.referrals_only = True
        self._referrer_at, self._referrer_attempts = (
            now + limits.REFERRAL_RETRY_S,
            self._referrer_attempts + 1,
        )
        return attempt

    def _preferred_parents(self, main: Attempt, now: float, *, stale: bool) -> tuple[events.Parent, ...]:
        """Return the parents to which the child should try to switch. Normally these are all parents that rank
        above the current parent. If the current parent has had stale data for too long, the result is one other
        parent of any rank.
        """
        if stale and now - main.since > self._stale_tolerance_s:
            return self._next_alternative(main)
        rank = self.parents.index(main.parent) if main.parent in self.parents else len(self.parents)
        return self.parents[:rank]

    @property
    def _stale_tolerance_s(self) -> float:
        """Return how long the child tolerates stale data from a parent before it tries another parent.

        With the first parent, the child waits `limits.STALE_S`. If the data stays stale, the child alternates
        between the preferred parent and other parents. The wait then starts short, and doubles after every two
        connections.
        """
        rounds = self._stale_links // 2
        return backoff.delay_s(rounds, limits.SILENT_S, limits.STALE_S) if rounds else limits.STALE_S

    def _next_alternative(self, main: Attempt) -> tuple[events.Parent, ...]:
        """Return the next parent to try instead of the current parent.

        Parents are taken alternately from the front and the back of the preference list. The parents at the front
        are in the same site and may all have stale data, so the parents at the back must be tried early.
        """
        others = [parent for parent in self.parents if parent != main.parent]
        if not others:
            return ()
        turn, self._strays = self._strays % len(others), self._strays + 1
        return (others[-1 - turn // 2 if turn % 2 else turn // 2],)

    def _attempt(self, parent: events.Parent, now: float) -> Attempt:
        self._dials += 1
        return Attempt(parent, AttemptPhase.DIALLING, self._dials, now)

    def _dial(self, attempt: Attempt) -> events.Dial:
        delay = backoff.delay_s(self._round, limits.BACKOFF_MIN_S, self._longest_s)
        if attempt.since < self._searches_until:
            delay = 2 * SUCCESSOR_S
        if rejections := self._rejections.get(attempt.parent):
            delay = backoff.delay_s(rejections - 1, self._longest_s, limits.BACKOFF_BUSY_S)
        if self.hurry:
            self.hurry, delay = False, 0.0
        return events.Dial(attempt.dial, attempt.parent, delay)

    def by_dial(self, dial: int) -> Attempt | None:
        """Return the connection attempt in progress that has the number `dial`, or None."""
        for attempt in self.attempts:
            if attempt.dial == dial and attempt.phase is AttemptPhase.DIALLING:
                return attempt
        return None

    def attempt_by_link(self, link: names.LinkId) -> Attempt | None:
        """Return the connection attempt to which this connection belongs, or None. This method runs for every
        frame, so it must be fast.
        """
        main, candidate = self.main, self.candidate
        if main is not None and main.link == link:
            return main
        return candidate if candidate is not None and candidate.link == link else None

    def on_failure(self, attempt: Attempt, now: float, *, busy: bool) -> None:
        """Remove a connection attempt that has failed. `busy` means that the parent has reported overload."""
        rejections = self._rejections.pop(attempt.parent, 0)
        if busy:
            self._rejections[attempt.parent] = rejections + 1
        self.remove_attempt(attempt, now)

    def on_denied(self, attempt: Attempt, retry_after_s: float, now: float) -> None:
        """Record that a parent denied the connection. The child waits for the delay that the parent requested
        (`retry_after_s`) only if it has no other parent to try.
        """
        if attempt is not self.candidate and not attempt.referrals_only:
            wait = min(max(retry_after_s, 0.0), limits.BACKOFF_CLAMP_MAX_S)
            self._not_before = now + (wait if len(self.parents) == 1 else 0.0)

    def pause(self, until: float) -> None:
        """Contact no parent before `until`."""
        self._not_before = until

    def mark_lagging(self, attempt: Attempt) -> None:
        """Record that a parent has an older coordinator heartbeat than this child."""
        self._lags[attempt.parent] = self._lags.get(attempt.parent, 0) + 1

    def on_welcome(self, attempt: Attempt, now: float) -> Attempt | None:
        """Start using a connection that the parent has just accepted. If it replaces the connection in use, return
        the `Attempt` of the old connection. Otherwise return None.
        """
        old = self.main if attempt is self.candidate else None
        if old is not None:
            self.main, self.candidate = attempt, None
        self._late_s = min(self._late_s, LATE_S + _ROUND_TRIPS * (now - attempt.since))
        self._searches_until = -math.inf
        attempt.phase, attempt.since, self.latest = AttemptPhase.LINKED, now, attempt.parent
        self._lags.pop(attempt.parent, None)
        self._stale_links += 1
        self._rejections.clear()
        self._round, self._tried = 0, 0
        self._candidate_at = now + limits.PREFERRED_PARENT_RETRY_S
        return old

    def remove_attempt(self, attempt: Attempt, now: float) -> bool:
        """Remove a connection attempt that failed or was disconnected, and return whether its connection was in
        use.
        """
        was_link = attempt is self.current_attempt
        if was_link and self._is_urgent and len(self.parents) > 1:
            self._searches_until = now + _SEARCH_S
        if was_link:
            hosts = {parent.server for parent in self.coordinators or self.parents}
            is_silent = now - attempt.heard > limits.SILENT_S and len(hosts) > 1 and attempt.parent.server in hosts
            self._silent_server = attempt.parent.server if is_silent else ""
            self._next, self._round = -1, 0  # the first parent again, with jitter: many children may have lost it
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
