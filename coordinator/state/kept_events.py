"""The persistent event log: revisions, the results of their rollouts, and servers that failed or recovered. This
module does no I/O.

Each observation is compared with the log's own last entry for every server, so a new coordinator continues where
the previous one stopped. Transient states (`applying`, `held`, `leaving`) produce no events, so a successful apply
adds only two events.

Invariants: replaying the log yields the current settled state, as far back as the log reaches. The log exceeds
`limits.EVENTS_KEPT` events only until the next batch is written.
"""

from collections import Counter, deque
from collections.abc import Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet

import msgspec

from coordinator.state import event_log, keys, records
from coordinator.store import commands
from tiercast.common import limits, wording
from tiercast_core import names
from tiercast_core.propagation import convergence
from tiercast_core.support import states

_WELL = str(convergence.Sync.CONVERGED)
_SETTLED = frozenset(
    map(
        str,
        set(convergence.Sync) - {convergence.Sync.APPLYING, convergence.Sync.HELD, convergence.Sync.LEAVING},
    )
)
_RUNNING = str(convergence.RolloutState.RUNNING)

Batch = tuple[int, tuple[records.Event, ...]]
"""The number of the batch's first event, and the events."""


class Log:
    """The event log, as the batches of events that are in the store, oldest first."""

    def __init__(self, kept: Iterable[Batch]) -> None:
        self.batches: deque[Batch] = deque()
        self._count = 0
        self._servers: dict[str, str] = {}
        self._unwell: set[str] = set()
        self._affected: dict[str, tuple[str, ...]] = {}
        """The applications of the last event of each server that has not converged. Its next event concerns
        them too.
        """
        self._revision = names.NO_VERSION
        self._rollout = (names.NO_VERSION, "")
        for batch in kept:
            self.add_batch(batch)

    @property
    def next(self) -> int:
        """Return the number that the next event will get."""
        if not self.batches:
            return 0
        first, events = self.batches[-1]
        return first + len(events)

    def events(self) -> Iterator[tuple[int, records.Event]]:
        """Yield the events with their numbers, newest first."""
        for first, events in reversed(self.batches):
            yield from ((first + index, events[index]) for index in reversed(range(len(events))))

    def add_batch(self, batch: Batch) -> None:
        """Add a batch of events to the in-memory log after the batch has been committed, and drop the expired
        batches that the same commit deleted.
        """
        for event in batch[1]:
            match event.kind:
                case "server":
                    self._note(event.server, event.now, event.applications)
                case "revision":
                    self._revision = event.version
                case "rollout":
                    self._rollout = (event.version, event.now)
                case _:
                    pass
        for _ in self.expired_batches(len(batch[1])):
            self._count -= len(self.batches.popleft()[1])
        self.batches.append(batch)
        self._count += len(batch[1])

    def expired_batches(self, coming: int) -> tuple[int, ...]:
        """Return the event batches that must be deleted to make space for `coming` new events. Each batch is
        identified by the number of its first event.
        """
        total, expired_batches = coming + self._count, list[int]()
        for first, events in self.batches:
            if total - len(events) < limits.EVENTS_KEPT:
                break
            total -= len(events)
            expired_batches.append(first)
        return tuple(expired_batches)

    def _note(self, server: str, state: str, applications: tuple[str, ...]) -> None:
        self._servers[server] = state
        self._affected[server] = () if state == _WELL else applications
        (self._unwell.discard if state == _WELL else self._unwell.add)(server)

    @property
    def unconverged_servers(self) -> AbstractSet[str]:
        """The names of the servers that have not converged according to the event log.

        Callers of `events_for_snapshot` must pass the current state of these servers, so that the log can record their
        recovery. Any other server may be omitted if it has converged.
        """
        return self._unwell

    @property
    def revision(self) -> names.Version:
        """Return the most recent revision in the log."""
        return self._revision

    def events_for_snapshot(
        self, now: event_log.Snapshot, reasons: Mapping[names.ServerId, str], changed: str
    ) -> tuple[records.Event, ...]:
        """Compare the current state of the system with the state that the event log records, and return an event
        for each difference. `changed` is a summary of what the active revision changed.
        """
        new_events: list[records.Event] = []
        if now.version != self._revision:
            new_events.append(
                records.Event(
                    now.wall, "revision", now.version, author=now.author, message=now.message, changed=changed,
                    applications=now.applications_since(self._revision), first_revision=now.first_revision,
                )
            )  # fmt: skip
        new_events += self._server_events(now, reasons)
        if now.state and now.state != _RUNNING and not self._has_recorded_rollout_end(now):
            summary = wording.format_servers_ready(*now.numbers)
            before = self._rollout[1] if self._rollout[0] == now.version else ""
            new_events.append(
                records.Event(
                    now.wall, "rollout", now.version, before=before, now=now.state, reason=summary,
                    applications=now.applications, first_revision=now.first_revision,
                )
            )  # fmt: skip
        return tuple(new_events)

    def _has_recorded_rollout_end(self, now: event_log.Snapshot) -> bool:
        """Return whether the event log already records the end of the rollout. Once a rollout has converged,
        later changes are logged only as events of individual servers.
        """
        version, state = self._rollout
        return version == now.version and state in {now.state, _WELL}

    def _server_events(self, now: event_log.Snapshot, reasons: Mapping[names.ServerId, str]) -> Iterator[records.Event]:
        moved = {
            server: one
            for server, one in now.servers.items()
            if one.sync in _SETTLED and one.sync != self._servers.get(one.name, _WELL)
        }
        if len(moved) > event_log.SERVERS_AT_ONCE:
            yield from self._site_summary_events(now, moved)
            return
        for server, one in sorted(moved.items(), key=lambda pair: pair[1].name):
            before = self._servers.get(one.name, "")
            affected = now.server_applications.get(server, ()), self._affected.get(one.name, ())
            yield records.Event(
                now.wall, "server", now.version, one.site, one.name, before, one.sync, reasons.get(server, ""),
                applications=event_log.union(*affected),
            )  # fmt: skip

    def _site_summary_events(
        self, now: event_log.Snapshot, moved: Mapping[names.ServerId, event_log.Server]
    ) -> Iterator[records.Event]:
        """Yield one summary event per site, for use when many servers change their state simultaneously. The log
        still remembers the state of each server.
        """
        counts: dict[names.SiteName, Counter[str]] = {}
        for server, one in moved.items():
            counts.setdefault(one.site, Counter())[one.sync] += 1
            self._note(one.name, one.sync, now.server_applications.get(server, ()))
        for site, by_state in sorted(counts.items()):
            summary = states.format_counts(dict(sorted(by_state.items())))
            yield records.Event(now.wall, "site", now.version, site, reason=summary)


def writes(log: Log, happened: tuple[records.Event, ...]) -> tuple[commands.Operation, ...]:
    """Return the operations that store a batch of events and delete the expired batches. After the commit, pass the
    batch to `Log.add_batch`.
    """
    if not happened:
        return ()
    written = commands.put(keys.event_batch_key(log.next), msgspec.msgpack.encode(happened))
    return (
        written,
        *(commands.delete(keys.event_batch_key(first)) for first in log.expired_batches(len(happened))),
    )


class Cache:
    """Holds the event log in memory, once the active coordinator has read it from the store."""

    log: Log | None = None
