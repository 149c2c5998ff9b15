"""Stores the last known state of every server, grouped by site, and the progress of the rollout.

There is at most one commit per second for all sites together (fewer with thousands of servers), and one more when
a rollout ends. The coordinator's write rate therefore does not grow with the number of servers or acks. The next
leader uses the data only as history, never as the state of a connected server.
"""

from collections.abc import Mapping, Sequence

import anyio
import msgspec

from coordinator.releases.revisions import revision_changes, revision_traces
from coordinator.request import context, rollout_history
from coordinator.state import kept_events, keys, records
from coordinator.status import event_applications, events, past_events
from coordinator.store import commands
from tiercast.common import limits, wording
from tiercast_core import names
from tiercast_core.propagation import convergence
from tiercast_core.propagation.protocol import messages

DETAIL_CHARACTERS = 40
_REST = (
    50  # times longer than the commit: while 10,000 servers connect or take a revision, it is at most 2 % of MIC's time
)
SITE_BYTES = 1024 * 1024  # the stored state of one site, which is rewritten often
_FRAME_BYTES = 64  # of msgpack around all rows of a site
_KEY_BYTES = 5  # of msgpack around the id of a server


def save_delay_s(took_s: float) -> float:
    """Return the seconds to wait before the servers' state is saved again. `took_s` is the duration of the last
    save; a slow save leads to a longer wait.
    """
    return min(max(limits.SEEN_COMMIT_S, took_s * _REST), limits.SEEN_COMMIT_MAX_S)


def load_states(ctx: context.RequestContext) -> dict[names.ServerId, convergence.Seen]:
    """Read the stored state of all servers. If a server has moved between sites, its newer entry is used."""
    result: dict[names.ServerId, convergence.Seen] = {}
    for site in ctx.state.seen.values():
        for server, seen in site.servers.items():
            if server not in result or _recency_key(result[server]) < _recency_key(seen):
                result[server] = seen
    return result


def _recency_key(seen: convergence.Seen) -> tuple[names.Epoch, float, names.Version]:
    return names.Epoch(0, 0) if seen.ack is None else seen.ack.epoch, seen.last, seen.oldest


class ServersBySite:
    """The known servers, grouped by the store key of their site.

    The grouping is cached until the membership records change. Without the cache, the function `take_snapshot` would
    take twice as long to collect the servers' state.
    """

    def __init__(self) -> None:
        self._of: tuple[object, int] = None, 0
        self._sites: dict[str, list[tuple[names.ServerId, convergence.Facts]]] = {}

    def sites(self, ctx: context.RequestContext) -> Mapping[str, list[tuple[names.ServerId, convergence.Facts]]]:
        admissions, known = ctx.state.content.admissions, ctx.convergence.facts
        if self._of[0] is not admissions or self._of[1] != len(known):  # no server is ever forgotten there
            self._of, self._sites = (admissions, len(known)), {}
            for server, facts in known.items():
                admission = admissions.get(server)
                if admission is not None:
                    site = admission.content.site or keys.NOWHERE
                    self._sites.setdefault(site, []).append((server, facts))
        return self._sites


def take_snapshot(
    ctx: context.RequestContext, places: ServersBySite | None = None
) -> dict[str, records.LastKnownSiteState]:
    """Return the current state of all servers, grouped by the store key of their site."""
    wall, now = ctx.clock.wall(), ctx.clock.monotonic()
    remember = ctx.convergence.state_to_store
    nothing_owed = names.RolloutId("")
    seen_of = convergence.Seen
    result = dict[str, records.LastKnownSiteState]()
    for site, servers in (places or ServersBySite()).sites(ctx).items():
        rows: dict[names.ServerId, convergence.Seen] = {}
        for server, facts in servers:
            ack = facts.ack
            if (  # as most; the result is that of the other branch
                facts.done
                and facts.links
                and ack is not None
                and not (ack.code or ack.detail or ack.roles or ack.applications)
            ):
                rows[server] = seen_of(ack, wall, nothing_owed, facts.oldest, True)
                continue
            if ack is not None and (report := facts.report) and report is not ack and not report.roles:
                ack = msgspec.structs.replace(ack, level=report.level)  # the next leader needs it too
            ack = _shorten_ack(ack)
            last = wall if facts.links else wall - max(0.0, now - facts.since)
            seen = remember(server, ack, last)
            if ack is not None or seen != convergence.Seen(None, last):
                rows[server] = seen
        if rows:
            result[site] = records.LastKnownSiteState(rows)
    return result


def _shrink_to_value_limit(whole: records.LastKnownSiteState) -> tuple[records.LastKnownSiteState, bytes]:
    """Shorten the record of a site's servers so that it fits into one store value. Return the shortened record and
    its encoding. The record counts the servers that were left out.
    """
    encoded, rows = records.encode(whole), whole.servers
    if len(encoded) <= SITE_BYTES:
        return whole, encoded
    free_bytes, included = SITE_BYTES - _FRAME_BYTES, dict[names.ServerId, convergence.Seen]()
    for server, seen in rows.items():
        size = len(server.encode()) + _KEY_BYTES + len(msgspec.msgpack.encode(seen))
        if size <= free_bytes:
            included[server] = seen
            free_bytes -= size
    part = records.LastKnownSiteState(included, len(rows) - len(included))
    return part, records.encode(part)


def _shorten_ack(ack: messages.AckState | None) -> messages.AckState | None:
    if ack is None:
        return None
    if ack.applications:
        ack = msgspec.structs.replace(ack, applications=tuple(map(_shortened, ack.applications)))
    return _shortened(ack) if ack.roles or ack.code or ack.detail else ack


def _shortened[Ack: (messages.AckState, messages.ApplicationAck)](ack: Ack) -> Ack:
    if not (ack.roles or len(ack.code) > DETAIL_CHARACTERS or len(ack.detail) > DETAIL_CHARACTERS):
        return ack
    code, detail = ack.code[:DETAIL_CHARACTERS], wording.shorten(ack.detail, DETAIL_CHARACTERS)
    return msgspec.structs.replace(ack, roles=(), code=code, detail=detail)


def _is_unchanged(seen: records.LastKnownSiteState, before: records.LastKnownSiteState | None) -> bool:
    """Return whether a site's current and stored server states are equal apart from their timestamps. A change of
    timestamps alone does not justify a commit.
    """
    if before is None or seen.servers.keys() != before.servers.keys():
        return False
    stored = before.servers
    return all(item == msgspec.structs.replace(stored[server], last=item.last) for server, item in seen.servers.items())


class Watcher:
    """Saves the last known state of the servers to the store when that state has changed."""

    def __init__(self, ctx: context.RequestContext) -> None:
        self._ctx = ctx
        self._index = -1
        self._settled = False
        self._links: frozenset[names.ServerId] = frozenset()
        self._servers_by_site = ServersBySite()
        self._rest_s = limits.SEEN_COMMIT_S
        self._due: float | None = None

    async def reconcile(self, ctx: context.RequestContext) -> float | None:
        """Save the state of the servers a second after it changes, or as soon as a rollout ends.

        The delay grows with the number of servers, so that saving takes only a small share of the coordinator's
        time.
        """
        if not self.has_changes:
            return None
        now = anyio.current_time()
        self._due = now + self._rest_s if self._due is None else self._due
        if now < self._due and not rollout_history.is_finish_unrecorded(ctx):
            return self._due - now
        self._due = None
        await self.commit()
        self._rest_s = save_delay_s(anyio.current_time() - now)
        await ctx.expect_revision()
        return 0.0

    @property
    def has_changes(self) -> bool:
        """Whether the state of the servers may have changed since it was last saved."""
        moved = self._ctx.convergence.index != self._index or self._ctx.settled != self._settled
        return moved and not self._ctx.recovery

    async def commit(self) -> bool:
        """Save the changed server states and the new events to the store, and return whether anything was written.
        Raises the error of the store if the commit fails.
        """
        if not self.has_changes:
            return False
        ctx = self._ctx
        index, settled = ctx.convergence.index, ctx.settled
        log = await past_events.load_event_log(ctx)
        changes, trace = None, ""
        await event_applications.load_recovery(ctx)
        if log.revision != ctx.state.version:
            changes = await revision_changes.load_summary(ctx, ctx.state.version.revision)
            trace = await revision_traces.trace_id_of(ctx, ctx.state.version.revision)
        async with ctx.write_lock:
            links = frozenset(s for s, facts in ctx.convergence.facts.items() if facts.links)
            happened = self._new_events(log, "" if changes is None else changes.line)
            happened = tuple(_with_trace(event, trace) for event in happened)
            change = self._change(links ^ self._links, kept_events.writes(log, happened))
            if change is not None:
                await ctx.commit(change)
            if happened:
                log.add_batch((log.next, happened))
        self._index, self._settled, self._links = index, settled, links
        return change is not None

    def _new_events(self, log: kept_events.Log, changed: str) -> tuple[records.Event, ...]:
        """Return the events to record. There are none until servers have had time to reconnect after a change of
        leader.
        """
        if not self._ctx.settled:
            return ()
        now, reasons = events.take_snapshot(self._ctx, log.unconverged_servers)
        return log.events_for_snapshot(now, reasons, changed)

    def _change(
        self, moved: frozenset[names.ServerId], happened: Sequence[commands.Operation]
    ) -> context.Change | None:
        """Build the change that stores the servers' state, or return None if there is nothing to store.

        `moved` lists the servers that connected or disconnected. `happened` contains the writes for the events
        since the last commit.
        """
        ctx = self._ctx
        operations, changed = list[commands.Operation](), dict[str, records.LastKnownSiteState]()
        for site, item in take_snapshot(ctx, self._servers_by_site).items():
            before = ctx.state.seen.get(site)
            part, encoded = _shrink_to_value_limit(item) if before is not None and before.left_out else (item, b"")
            if _is_unchanged(part, before) and moved.isdisjoint(part.servers):
                continue
            changed[site], encoded = (part, encoded) if encoded else _shrink_to_value_limit(part)
            operations.append(commands.put(keys.last_seen_key(site), encoded))
        operations += happened
        new_state = msgspec.structs.replace(ctx.state, seen={**ctx.state.seen, **changed})
        rollout = new_state.rollouts.get(new_state.rollout)
        current = None if rollout is None else rollout_history.with_end_noted(ctx, rollout)
        if current is not None and rollout is not None and _rollout_needs_saving(rollout, current):
            operations.append(commands.put(keys.rollout(current.id), records.encode(current)))
            new_state = msgspec.structs.replace(new_state, rollouts={**new_state.rollouts, current.id: current})
        return context.Change(tuple(operations), new_state) if operations else None


def _with_trace(event: records.Event, trace: str) -> records.Event:
    return msgspec.structs.replace(event, trace=trace) if trace and event.kind == "revision" else event


def _rollout_needs_saving(stored: records.Rollout, current: records.Rollout) -> bool:
    """Return whether the rollout must be stored again. A change of the rollout's state requires that, but the
    progress of a single server does not, until the rollout has ended.
    """
    return (stored.state, stored.converged_ms, stored.unproven) != (
        current.state,
        current.converged_ms,
        current.unproven,
    )
