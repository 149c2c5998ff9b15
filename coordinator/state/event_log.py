"""Derives numbered events by comparing successive observations of the system, and keeps the most recent events in
memory. This module does no I/O.

Nothing is recorded while no client reads events. An event describes what changed since the previous observation, so
intermediate states may be missing.

Invariants:

- Event numbers are consecutive within a leadership term.
- A reader either receives every event after the last one that it saw, or is told to start again.
- One observation produces at most `SERVERS_AT_ONCE` server events. Larger changes are summarised by site.
"""

from collections import Counter, deque
from collections.abc import Iterator, Mapping

import msgspec

from tiercast.api import views
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation import convergence

KEPT = 2_048  # more than one observation can make: every site, and the servers
SERVERS_AT_ONCE = 200
_MAX_SNAPSHOT_EVENTS = limits.SITES + SERVERS_AT_ONCE + 2
assert _MAX_SNAPSHOT_EVENTS <= KEPT


class Server(msgspec.Struct, frozen=True):
    """The observed state of one server."""

    name: names.ServerName
    site: names.SiteName
    sync: str


class Snapshot(msgspec.Struct, frozen=True):
    """A snapshot of the active revision, its rollout and the servers' states. Events are derived by comparing two
    such snapshots.
    """

    wall: float
    version: names.Version
    author: str
    message: str
    rollout: names.RolloutId
    state: str
    numbers: tuple[int, int, int]
    """The numbers of ready, reachable and targeted servers."""
    servers: Mapping[names.ServerId, Server]
    revision_applications: Mapping[names.Version, tuple[str, ...]] = {}
    """The applications that each recent revision has changed."""
    server_applications: Mapping[names.ServerId, tuple[str, ...]] = {}
    """For each server that has not converged, the applications that its state affects."""
    first_revision: int = 0
    """The revision with which the active revision's release began, if that is another one."""

    def applications_since(self, earlier: names.Version) -> tuple[str, ...]:
        """Return the applications that have changed since an earlier version. One event stands for all revisions
        between two snapshots.
        """
        changed = self.revision_applications.items()
        return union(*(own for version, own in changed if earlier < version <= self.version))

    @property
    def applications(self) -> tuple[str, ...]:
        """The applications that the active revision has changed."""
        return self.revision_applications.get(self.version, ())


def union(*groups: tuple[str, ...]) -> tuple[str, ...]:
    """Return the applications of several groups in sorted order."""
    return tuple(sorted({name for group in groups for name in group}))


class Journal:
    """The most recent events of one leadership term."""

    def __init__(self, term: int) -> None:
        self._term = term
        self._number = 0
        self._last: Snapshot | None = None
        self._kept: deque[views.Event] = deque(maxlen=KEPT)

    @property
    def last(self) -> str:
        """Return the id of the newest event."""
        return f"{self._term}.{self._number}"

    def record_snapshot(self, now: Snapshot, reasons: Mapping[names.ServerId, str]) -> None:
        """Add an event for each difference between this snapshot of the system and the previous snapshot. The first
        snapshot produces no events.
        """
        before, self._last = self._last, now
        if before is not None:
            for event in _events_between_snapshots(before, now, reasons):
                self.add(event)

    def add(self, event: views.Event) -> None:
        """Append an event to the journal under the next id."""
        self._number += 1
        self._kept.append(msgspec.structs.replace(event, id=self.last))

    def after(self, last: str) -> tuple[views.Event, ...] | None:
        """Return all events after the event with the id `last`, or None if that event is no longer kept."""
        term, _, number = last.partition(".")
        if term != str(self._term) or not number.isdecimal() or len(number) > 15:
            return None
        seen = int(number)
        first = self._number - len(self._kept)
        if not first <= seen <= self._number:
            return None
        return tuple(self._kept)[seen - first :]


class JournalState:
    """Holds a coordinator's in-memory event journal, and records when the system was last observed for new events."""

    def __init__(self) -> None:
        self.journal: Journal | None = None
        self.seen = -1
        """The long-poll index of the state at the last observation."""
        self.looked = 0.0
        """The monotonic time of the last observation, in seconds."""


def _events_between_snapshots(
    before: Snapshot, now: Snapshot, reasons: Mapping[names.ServerId, str]
) -> Iterator[views.Event]:
    if now.version != before.version:
        yield views.Event(
            "", "revision", now.wall, now.version, rollout=now.rollout, author=now.author, message=now.message,
            applications=now.applications_since(before.version), first_revision=now.first_revision,
        )  # fmt: skip
    yield from _server_events(before, now, reasons)
    if (now.rollout, now.state, now.numbers) != (before.rollout, before.state, before.numbers):
        ready, reachable, targeted = now.numbers
        previous_state = before.state if before.rollout == now.rollout else ""
        yield views.Event(
            "", "rollout", now.wall, now.version, before=previous_state, now=now.state, rollout=now.rollout,
            ready=ready, reachable=reachable, asked=targeted, applications=now.applications,
            first_revision=now.first_revision,
        )  # fmt: skip


def _server_events(before: Snapshot, now: Snapshot, reasons: Mapping[names.ServerId, str]) -> Iterator[views.Event]:
    moved = [
        server
        for server in now.servers.keys() | before.servers.keys()
        if now.servers.get(server) != before.servers.get(server)
    ]
    if len(moved) > SERVERS_AT_ONCE:
        yield from _site_summary_events(before, now, moved)
        return
    for server in sorted(moved):
        old, new = before.servers.get(server), now.servers.get(server)
        item = new or old
        assert item is not None
        yield views.Event(
            "", "server", now.wall, now.version, site=item.site, server=item.name,
            before="" if old is None else old.sync,
            now=str(convergence.Sync.PARKED) if new is None else new.sync,
            reason=reasons.get(server, ""),
            applications=union(*(one.server_applications.get(server, ()) for one in (before, now))),
        )  # fmt: skip


def _site_summary_events(before: Snapshot, now: Snapshot, moved: list[names.ServerId]) -> Iterator[views.Event]:
    """Yield one event for each affected site, with the number of its servers in each state. These events replace
    the per-server events if too many servers have changed.
    """
    concerned = {item.site for snapshot in (before, now) for server in moved if (item := snapshot.servers.get(server))}
    counts: dict[names.SiteName, Counter[str]] = {site: Counter() for site in concerned}
    for item in now.servers.values():
        if item.site in counts:
            counts[item.site][item.sync] += 1
    for site in sorted(concerned):
        yield views.Event("", "site", now.wall, now.version, site=site, counts=dict(counts[site]))
