"""Computes, on the coordinator, how far each server has progressed with the current rollout. The input is the
per-server states (rows) that site relays report.

A server is counted in up to three sets:

- A server is *targeted* (`targets`) if the active document lists it. A server that only an older document listed
  stays targeted until it has acked `released`.
- A server is *reachable* while it is connected. A server that has been connected since the activation also stays
  reachable until it has finished. If such a server disconnects before it has finished, it becomes `lost` after a
  grace period of `limits.SILENT_S`, which allows for a change of parent. A connection that fell silent before the
  activation does not count, even if the silence was only noticed afterwards.
- A server is *ready* if its latest ack is reported on an open connection and has exactly the expected version,
  digest and level.

Offline servers never block a rollout. docs/reference/states.md defines the states. The counts are updated as rows
arrive, so a row costs the same with ten servers as with ten thousand.

Invariants:

- An ack for another version or digest never counts.
- `ready <= reachable <= asked` always holds.
- The result does not depend on how the rows and disconnects of different connections are interleaved.
"""

from collections.abc import Iterable, Mapping, Sequence

from tiercast.common import limits
from tiercast_core import names, role
from tiercast_core.propagation import expected, server_facts, sync_states
from tiercast_core.propagation.parent import authorization, children
from tiercast_core.propagation.protocol import messages, objects, restarts, split_acks

TWOFOLD_S = 3 * limits.SILENT_S
"""How long a server may have two connections before the coordinator concludes that two machines share its
identity.

A server that changes its parent also has two connections, until the previous parent notices the change.
"""


Sync = sync_states.ServerSyncState
RolloutState = sync_states.RolloutState
WORST_FIRST = sync_states.WORST_FIRST
Summary = sync_states.Summary
TargetServer = server_facts.TargetServer
Seen = server_facts.StoredState
Facts = server_facts.Facts
# Every row needs these enum members, and looking one up costs a function call in Python 3.11.
_APPLYING, _CONVERGED = Sync.APPLYING, Sync.CONVERGED
_READY, _OK = messages.Level.READY, messages.Outcome.OK
_PROGRESS = (messages.Level.ACCEPTED, messages.Level.APPLIED, _READY)
_LAST_CONDITIONS = frozenset({restarts.Reason.DATA.value, restarts.Reason.CONFLICT.value})


class Convergence:
    """Tracks the progress of every server with the current rollout."""

    def __init__(self, applications: frozenset[str] = frozenset()) -> None:
        """`applications` are those that the acks describe, unless they describe whole servers."""
        self._applications = applications
        self.facts: dict[names.ServerId, Facts] = {}
        self.targets: dict[names.ServerId, TargetServer] = {}
        self.version = names.NO_VERSION
        self.digest = names.Digest("")
        self.rollout = names.RolloutId("")
        self.activated = 0.0
        self.converged_at: float | None = None
        self.index = 0
        """A counter that increases with every visible change to the rollout status."""
        self.in_maintenance: frozenset[names.ServerId] = frozenset()
        """The servers in maintenance. Unless they have converged, they count as offline whatever their actual
        state.
        """
        self._counts: dict[Sync, int] = dict.fromkeys(Sync, 0)
        self._reachable = 0
        self._grace: dict[names.ServerId, float] = {}
        self._duplicate_since: dict[names.ServerId, float] = {}
        """The servers that have more than one connection, each with the time at which that began."""
        self._duplicates: set[names.ServerId] = set()
        """The servers that have had two connections for longer than `TWOFOLD_S`. Either two machines share one
        identity, or a site relay reports a connection that does not exist.
        """
        self._copies: Mapping[names.ServerId, str] = {}
        self._by_link: dict[names.LinkId, dict[names.ServerId, Facts]] = {}
        """For each connection, the servers that are reported as connected through it."""
        self.expected = expected.ExpectedRevisions()
        self._has_window = False
        self._recovered: tuple[names.Serial, ...] = ()
        self._newer_sites: frozenset[str] = frozenset()
        self._newer: set[names.ServerId] = set()
        """The servers that have been `stale` because they kept a newer revision than a recovery has found."""
        self._leaving: tuple[names.ServerId, ...] = ()
        self._failed: set[names.ServerId] = set()
        """The servers whose state was `failed` when it was last computed."""

    # --- the target ------------------------------------------------------------------------------------------------

    def expect(self, target: objects.Target | None) -> None:
        """Record which servers should run a revision other than the active revision, as during a staged rollout.
        The caller must call `activate` afterwards.
        """
        before, self.expected = self.expected, expected.ExpectedRevisions(target, self._applications)
        self._has_window = target is not None and target.restart_policy is not None
        self._recovered = () if target is None else target.recovered
        targeted = ((server, item.site) for server, item in self.targets.items())
        for server in self.expected.changed_servers(before, targeted):
            facts = self.facts[server]
            facts.latched, facts.done, facts.silent = bool(facts.links), False, False

    def activate(
        self,
        rollout: names.RolloutId,
        version: names.Version,
        digest: names.Digest,
        request: Mapping[names.ServerId, TargetServer],
        now: float,
    ) -> None:
        """Start tracking the rollout of a configuration version, and recompute the state of every server. `request`
        lists the servers that the rollout targets. After a coordinator restart, this is also called for the rollout
        that was already in progress.
        """
        same = (version, digest) == (self.version, self.digest)
        placing = names.NO_VERSION if self.version == names.NO_VERSION else version
        self.rollout, self.version, self.digest = rollout, version, digest
        if not same:
            self.activated, self.converged_at = now, None
            self._grace.clear()
        self._set_targeted(request, placing)
        self._recount(now, anew=not same)

    def set_maintenance(self, servers: frozenset[names.ServerId], now: float) -> None:
        """Set the servers that are in maintenance. If a server is still disconnected when its maintenance ends, it
        counts as offline instead of `lost`.
        """
        if servers == self.in_maintenance:
            return
        self.in_maintenance = servers
        for server in servers & self.facts.keys():
            self._stop_awaiting_server(server, self.facts[server])
        self._recount(now)

    def spare(self, sites: frozenset[str], now: float) -> None:
        """Set the sites that have offered a newer revision than a recovery has found."""
        if sites != self._newer_sites:
            self._newer_sites = sites
            self._recount(now)

    def _stop_awaiting_server(self, server: names.ServerId, facts: Facts) -> None:
        if not facts.links:
            facts.latched = False
            self._grace.pop(server, None)

    def _set_targeted(self, request: Mapping[names.ServerId, TargetServer], placing: names.Version) -> None:
        """Set the servers that the rollout targets. `placing` is the oldest configuration version that a newly
        added server can have, or `NO_VERSION` if that is unknown.
        """
        if request == self.targets:
            return
        for server, item in request.items():
            facts, before = self.facts.setdefault(server, Facts({})), self.targets.get(server)
            released = facts.ack is not None and facts.ack.level is messages.Level.RELEASED
            placed = not item.leaving and (before is None or (before.leaving and released))
            if placed and facts.oldest == names.NO_VERSION:
                facts.oldest = placing
        self.targets = dict(request)
        self._leaving = tuple(server for server, item in request.items() if item.leaving)
        for server, facts in self.facts.items():
            facts.asked = self.targets.get(server)

    def seen(self, seen: Mapping[names.ServerId, Seen], now: float, wall: float, before: float = 0.0) -> None:
        """Load the server states that a previous leader committed to the store. A loaded state never makes a server
        count as connected.

        A server that had not finished the current rollout gets a grace period to reconnect. `before` is the last
        wall-clock time at which the previous leader is known to have been active.
        """
        for server, item in seen.items():
            facts = self.facts.setdefault(server, Facts({}))
            if facts.ack is None and not facts.links:
                last = max(item.last, before) if item.linked else item.last
                facts.ack, facts.since = item.ack, now - max(0.0, wall - last)
                facts.oldest = item.oldest
                if item.owes and item.owes == self.rollout and server not in self.in_maintenance:
                    facts.latched = True
                    self._grace[server] = now + _disconnect_grace_s(facts.ack)
        self._recount(now, keep_since=True)

    def state_to_store(self, server: names.ServerId, ack: messages.AckState | None, last: float) -> Seen:
        """Return the summary of a server's state that the coordinator writes to the store, so that the next leader
        can continue to track the server.

        `ack` is the server's last ack in its stored form, and `last` is the wall-clock time of the server's last
        message.
        """
        facts = self.facts[server]
        owes = server in self.targets and facts.latched and not facts.done and not facts.silent
        owed = self.rollout if owes else names.RolloutId("")
        return Seen(ack, last, owed, facts.oldest, bool(facts.links))

    # --- reports ---------------------------------------------------------------------------------------------------

    def row(self, link: names.LinkId, row: messages.Row, now: float) -> None:
        """Record a server's state, which its site relay or the server itself has reported on the connection `link`."""
        server, ack = row.server, row.ack
        facts = self.facts.get(server)
        if facts is None:
            facts = self.facts[server] = Facts({})
        if ack is not None and facts.is_outdated_by(ack):
            facts.keep_ack_before_shutdown(ack)
            facts.ack, facts.oldest, facts.heard = ack, _oldest_version(ack, facts.oldest), True
        if row.linked:
            facts.silent = False
            if link not in facts.links:
                self._by_link.setdefault(link, {})[server] = facts
                if facts.links:
                    self._duplicate_since.setdefault(server, now)
            facts.links[link] = None if ack is None else ack.epoch
        elif link in facts.links:
            del facts.links[link]
            self._by_link.get(link, {}).pop(server, None)
            self._clear_duplicate(server, facts)
            self._record_disconnect(
                facts, now, now - limits.SILENT_S
            )  # the relay waits this long before it reports a disconnect
        facts.remark, facts.refused = (row.remark, "") if row.linked else ("", row.remark)
        self._evaluate(server, facts, now)

    def record_rows(self, link: names.LinkId, full: bool, rows: Iterable[messages.Row], now: float) -> None:
        """Record the server states in a relay's report. A full report replaces the list of servers that the relay
        had reported as connected.
        """
        listed = tuple(rows)
        if full:
            listed_servers = {row.server for row in listed}
            for server in [s for s in self._by_link.get(link, {}) if s not in listed_servers]:
                self._unlink(link, server, now, now)
        for row in listed:
            self.row(link, row, now)

    def group(self, link: names.LinkId, group: messages.Group, now: float) -> Sequence[messages.Row]:
        """Record the acks of a group of servers that report the same progress, using a fast path. Return the rows
        of the servers that the fast path cannot handle. The caller must pass those rows to `rows`.

        The fast path handles a server that was applying the revision and is now either ready or still applying it.
        The result is the same as calling `row` for each server.
        """
        shared, version, linked = group.shared, self.version, self._by_link.get(link, {})
        is_expected = (shared.version, shared.digest, shared.outcome) == (version, self.digest, _OK)
        if self.expected or not is_expected or shared.level not in _PROGRESS:
            return split_acks.expand_groups_to_rows([group])
        others, ready = list[messages.Row](), shared.level is _READY
        acks = split_acks.rebuild_group_acks(shared, group.own)
        for server, facts, ack in zip(group.servers, list(map(linked.get, group.servers)), acks, strict=True):
            if facts is None or facts.sync is not _APPLYING or facts.ack is None or ack.epoch <= facts.ack.epoch:
                others.append(messages.Row(server, True, ack))
                continue
            if not ready:
                facts.keep_ack_before_shutdown(ack)
            facts.ack, facts.oldest, facts.heard, facts.remark, facts.refused = ack, version, True, "", ""
            facts.links[link] = ack.epoch
            if ready:
                facts.sync, facts.since, facts.done = _CONVERGED, now, True
            else:
                facts.since = facts.since or now
                self.index += 1
        if ready:
            self._became_ready(len(acks) - len(others), now)
        return others

    def _became_ready(self, servers: int, now: float) -> None:
        if servers:
            self._counts[_APPLYING] -= servers
            self._counts[_CONVERGED] += servers
            self.index += servers - 1
            self._mark_changed(now)

    def link_down(self, link: names.LinkId, now: float, heard: float | None = None) -> None:
        """Record that a site relay or a directly connected server has disconnected. All servers that were connected
        through that relay count as disconnected too.

        If the connection timed out, `heard` is the time of the peer's last message. If `heard` is None, the peer is
        assumed to have been alive until `now`.
        """
        for server in list(self._by_link.get(link, {})):
            self._unlink(link, server, now, now if heard is None else heard)
        self._by_link.pop(link, None)

    def _unlink(self, link: names.LinkId, server: names.ServerId, now: float, last_contact: float) -> None:
        facts = self.facts[server]
        facts.links.pop(link, None)
        self._by_link[link].pop(server, None)
        self._clear_duplicate(server, facts)
        self._record_disconnect(facts, last_contact, last_contact)
        self._evaluate(server, facts, now)

    def _record_disconnect(self, facts: Facts, last_contact: float, ended: float) -> None:
        """Record that a server has lost a connection. `last_contact` is the time of the server's last message, and
        `ended` is the earliest time at which the server can have disconnected.
        """
        if not facts.links:
            has_version = facts.ack is not None and facts.ack.version == self.version
            facts.since, facts.silent = last_contact, ended < self.activated and not has_version

    def _clear_duplicate(self, server: names.ServerId, facts: Facts) -> None:
        if len(facts.links) < 2:
            self._duplicate_since.pop(server, None)
            self._duplicates.discard(server)

    def set_duplicate_warnings(self, remarks: Mapping[names.ServerId, str]) -> None:
        """Set the warnings about the servers of which the coordinator has rejected a copy."""
        if remarks != self._copies:
            self._copies = remarks
            self.index += 1

    def tick(self, now: float) -> None:
        """Re-evaluate the disconnected servers that have not reconnected in time.

        Also flag each server that has had two connections for longer than `TWOFOLD_S`, because two machines
        probably share its identity.
        """
        for server, since in self._duplicate_since.items():
            if now - since > TWOFOLD_S and server not in self._duplicates:
                self._duplicates.add(server)
                self.index += 1
        for server in [s for s, until in self._grace.items() if until <= now]:
            self._evaluate(server, self.facts[server], now)

    @property
    def deadline(self) -> float | None:
        """Return the earliest deadline by which a disconnected server must reconnect, or None if there is no such
        deadline.
        """
        return min(self._grace.values()) if self._grace else None

    # --- evaluation -------------------------------------------------------------------------------------------------

    def _recount(self, now: float, *, keep_since: bool = False, anew: bool = False) -> None:
        """Recompute the rollout state of every server, and the number of servers in each state. If `anew` is set,
        the progress of all servers is reset, so servers that had finished must finish again.
        """
        counts, reachable = dict.fromkeys(WORST_FIRST, 0), 0
        version, applying, staged, in_maintenance = self.version, 0, bool(self.expected), self.in_maintenance
        for server, facts in self.facts.items():
            if anew:
                facts.latched, facts.done, facts.silent = bool(facts.links), False, False
            before, expectation, ack = facts.sync, facts.asked, facts.ack
            if (  # fast path for the usual case after an activation; the result equals that of `_compute_sync_state`
                not staged
                and server not in in_maintenance
                and ack is not None
                and facts.links
                and expectation is not None
                and not expectation.leaving
                and ack.version != version
                and not ack.code
                and ack.version.generation == version.generation
            ):
                if before is not _APPLYING and not keep_since:
                    facts.since = now
                facts.sync, facts.reachable = _APPLYING, True
                applying += 1
                continue
            sync = facts.sync = (
                Sync.PARKED if expectation is None else self._compute_sync_state(server, facts, expectation, now)
            )
            if not keep_since:
                self._update_state_entry_time(facts, before, now)
            facts.reachable = expectation is not None and self._is_reachable(facts)
            if expectation is not None:
                counts[sync] += 1
                reachable += facts.reachable
                if staged:
                    self.expected.count(server, expectation.site, facts)
        counts[_APPLYING] += applying
        self.expected.retain(self.targets)
        self._counts, self._reachable = counts, reachable + applying
        self._mark_changed(now)

    def _evaluate(self, server: names.ServerId, facts: Facts, now: float) -> None:
        """Recompute the rollout state of one server, and update the number of servers in each state."""
        before, was_reachable = facts.sync, facts.reachable
        if facts.links:
            facts.latched = True
        elif server in self.in_maintenance:
            self._stop_awaiting_server(server, facts)
        elif facts.latched and not facts.done and server not in self._grace and before is not Sync.LOST:
            self._grace[server] = now + _disconnect_grace_s(facts.ack)
        request = self.targets.get(server)
        sync = facts.sync = Sync.PARKED if request is None else self._compute_sync_state(server, facts, request, now)
        if sync is Sync.FAILED:
            self._failed.add(server)
        elif before is Sync.FAILED:
            self._failed.discard(server)
        if self._grace and (facts.links or sync not in sync_states.MOVING):
            self._grace.pop(server, None)
        self._update_state_entry_time(facts, before, now)
        facts.reachable = request is not None and self._is_reachable(facts)
        if request is not None:
            if sync is not before:
                self._counts[before] -= 1
                self._counts[sync] += 1
            self._reachable += facts.reachable - was_reachable
            if self.expected:
                self.expected.count(server, request.site, facts)
        self._mark_changed(now)

    @staticmethod
    def _update_state_entry_time(facts: Facts, before: Sync, now: float) -> None:
        """Update the time at which a server entered its current rollout state. An offline server keeps the time of
        its last message instead.
        """
        may_update = bool(facts.links) or facts.sync is Sync.UNKNOWN
        if facts.since == 0.0 or (facts.sync is not before and may_update):
            facts.since = now

    def _compute_sync_state(self, server: names.ServerId, facts: Facts, request: TargetServer, now: float) -> Sync:
        sync = self._actual_sync(server, facts, request, now)
        if sync is Sync.STALE and self.keeps_newer_revision(server):
            self._newer.add(server)
        return Sync.MAINTENANCE if server in self.in_maintenance and sync is not Sync.CONVERGED else sync

    def _actual_sync(self, server: names.ServerId, facts: Facts, request: TargetServer, now: float) -> Sync:
        reached = self._sync_from_ack(server, facts.ack, leaving=request.leaving)
        if self.expected:
            reached = self._staged_state(server, facts.ack, request, reached)
        if (
            reached is Sync.CONVERGED
            and facts.ack is not None
            and facts.ack.applications
            and self.is_waiting_for_window(server)
        ):
            reached = Sync.APPLYING  # one application is a canary that has not started the prepared revision
        if self.is_waiting_for_window(server) and reached in {Sync.APPLYING, Sync.LEAVING}:
            assert facts.ack is not None
            reached = Sync.HELD if facts.ack.outcome is _OK else Sync.FAILED
            facts.latched = bool(facts.links)  # the revision has not started, so it cannot cut the server off
        if facts.links:
            if facts.ack is None or facts.ack.epoch not in facts.links.values():
                return (
                    Sync.LEAVING if request.leaving else Sync.APPLYING
                )  # the server has reconnected but has not sent an ack yet
            facts.done = facts.done or reached is Sync.CONVERGED
            return reached
        if reached is Sync.CONVERGED:
            facts.done = True  # this was its last ack before it disconnected
        if facts.latched and not facts.done:
            until = self._grace.get(server)
            if until is not None and until > now:
                return Sync.LEAVING if request.leaving else Sync.APPLYING
            self._grace.pop(server, None)
            if not facts.silent:
                return Sync.LOST
            facts.latched = False
        return Sync.UNKNOWN if facts.ack is None else Sync.PENDING

    def _staged_state(
        self, server: names.ServerId, ack: messages.AckState | None, request: TargetServer, reached: Sync
    ) -> Sync:
        """Return a server's rollout state during a staged rollout, or while a revision is unconfirmed.

        In both situations, some servers may have to run a revision other than the active revision. `reached` is the
        state that this server has if it should run the active revision.
        """
        if self.expected.has_reverted(ack):
            return Sync.REVERTED
        early = self.expected.for_server(server, request.site)
        if early is None:
            return reached
        if ack is None or (ack.version, ack.digest) != early:
            return Sync.STALE if ack is not None and ack.code == messages.STALE else Sync.APPLYING
        released = ack.level is messages.Level.RELEASED  # the new revision may no longer contain the server
        return self._progress(ack, messages.Level.RELEASED if released else messages.Level.READY, Sync.APPLYING)

    def _sync_from_ack(self, server: names.ServerId, ack: messages.AckState | None, *, leaving: bool) -> Sync:
        """Return the rollout state that a connected server's ack implies. `leaving` means that the document no
        longer lists the server.
        """
        moving = Sync.LEAVING if leaving else Sync.APPLYING
        if ack is None or ack.version != self.version or ack.digest != self.digest:
            is_stale = ack is not None and (ack.code == messages.STALE or self.keeps_newer_revision(server))
            return Sync.STALE if is_stale else moving
        return self._progress(ack, messages.Level.RELEASED if leaving else messages.Level.READY, moving)

    def keeps_newer_revision(self, server: names.ServerId) -> bool:
        """Return whether a server keeps a newer revision than a recovery has found. No rollout can reach it.

        The ack of a server that waits to start a revision describes the running revision, so the site decides then.
        """
        ack = self.facts[server].ack if self._recovered else None
        if ack is None:
            return False
        is_waiting = ack.code in messages.DEFERRING and server in self.targets
        if is_waiting and self.targets[server].site in self._newer_sites:
            return True
        return objects.is_unrecovered(ack.stored_serials.target, self._recovered)

    @staticmethod
    def _progress(ack: messages.AckState, wanted: messages.Level, moving: Sync) -> Sync:
        """Return the rollout state of a server whose ack refers to the expected revision. `wanted` is the ack level
        at which the server has finished, and `moving` is the state to return until then.
        """
        if ack.outcome is messages.Outcome.REFUSED:
            return Sync.STALE
        if ack.outcome is messages.Outcome.FAILED:
            return Sync.FAILED
        if ack.level is wanted:
            return Sync.CONVERGED
        return Sync.HELD if ack.level is messages.Level.HELD else moving

    @staticmethod
    def _is_reachable(facts: Facts) -> bool:
        if facts.sync is Sync.MAINTENANCE:
            return False
        return bool(facts.links) or (facts.latched and not facts.done)

    def _mark_changed(self, now: float) -> None:
        self.index += 1
        if self.converged_at is None and self.targets and self._counts[Sync.CONVERGED] == len(self.targets):
            self.converged_at = now

    # --- results ----------------------------------------------------------------------------------------------------

    @property
    def summary(self) -> Summary:
        """Return the current counts for the active revision's rollout, without visiting every server.

        A server that has failed on an earlier revision and waits for its maintenance window counts as `held`, because
        that server has not tried the active revision yet. A server that keeps a newer revision after a recovery counts
        as unreachable, because it is not sent the active revision.
        """
        counts, reachable = self._counts, self._reachable
        if self._newer and counts[Sync.STALE]:
            kept = sum(
                self.facts[server].sync is Sync.STALE
                and self.keeps_newer_revision(server)
                and not self.expected.is_reached_by_staged_rollout(server)
                for server in self._newer & self.targets.keys()
            )
            counts, reachable = counts | {Sync.STALE: counts[Sync.STALE] - kept}, reachable - kept
        if self._has_window and counts[Sync.FAILED]:
            waiting = sum(
                self.facts[server].sync is Sync.FAILED
                and self.is_waiting_for_window(server)
                and not self.expected.is_reached_by_staged_rollout(server)
                for server in self._failed & self.targets.keys()
            )
            counts = counts | {
                Sync.FAILED: counts[Sync.FAILED] - waiting,
                Sync.HELD: counts[Sync.HELD] + waiting,
            }
        return self.expected.unreached_servers_summary(counts, reachable, len(self.targets))

    @property
    def released_count(self) -> int:
        """Return how many of the ready servers in `summary` have been removed, and are about to become unassigned."""
        counted = (server for server in self._leaving if not self.expected.is_reached_by_staged_rollout(server))
        return sum(self.facts[server].sync is _CONVERGED for server in counted)

    def is_waiting_for_window(self, server: names.ServerId) -> bool:
        """Return whether the server is waiting for its maintenance window, according to its last ack. Such a server
        keeps running an earlier revision.
        """
        ack = self.facts[server].ack if self._has_window else None
        return ack is not None and ack.code in messages.DEFERRING

    def reason(self, server: names.ServerId) -> str:
        """Return a phrase for the status output that explains why a server is not ready. Any warnings from the
        server's parent and from the server itself come first.
        """
        facts = self.facts[server]
        refused = f"refused: {facts.refused}" if facts.refused and not facts.links else ""
        if refused and facts.refused == authorization.REPLACED:
            refused = "its replaced machine was refused; switch that machine off, because it may block the address"
        state_reason = self._state_reason(server)
        if facts.links and facts.ack is not None and self.keeps_newer_revision(server):
            awaited = restarts.awaited_revision(facts.ack)
            state_reason = (
                f"keeps revision {awaited or facts.ack.version.revision}, which is newer than the recovered one"
                + (f"; {facts.ack.detail}" if awaited else "")
            )
        parts = (self.warning(server), state_reason, refused)
        return "; ".join(part for part in parts if part)

    def warning(self, server: names.ServerId) -> str:
        """Return the server's identity and trust warnings, or an empty string if it has none or is disconnected."""
        facts = self.facts[server]
        if not facts.links:
            return ""
        text = facts.ack.detail if facts.ack is not None and _is_warning(facts.ack) else ""
        return "; ".join(dict.fromkeys(filter(None, (self.identity_warning(server), text))))

    def identity_warning(self, server: names.ServerId) -> str:
        """Return the warnings of the parent and of the coordinator about a server's connection."""
        warning = self.facts[server].remark
        is_duplicate = server in self._duplicates and children.TWINS not in warning
        copy = self._copies.get(server, "")
        parts = (warning, "" if copy in warning else copy, children.TWINS if is_duplicate else "")
        return "; ".join(filter(None, parts))

    def is_converged_without_warning(self, server: names.ServerId) -> bool:
        """Return whether the server has converged and has no warning. This method must be fast, because it runs for
        every server each time that the coordinator checks the health of the system.
        """
        facts = self.facts[server]
        if facts.sync is not _CONVERGED:
            return False
        no_warning = not (facts.remark or server in self._duplicates or facts.ack is None or facts.ack.detail)
        return (no_warning and server not in self._copies) or not self.warning(server)

    def servers_with_warnings(self) -> list[names.ServerId]:
        """Return the servers in the current rollout that have a warning. The scan is fast, because three cheap
        tests rule out most servers.
        """
        return [
            server
            for server in self.targets
            if (
                (facts := self.facts[server]).remark
                or server in self._duplicates
                or server in self._copies
                or (facts.ack and facts.ack.detail)
            )
            and self.warning(server)
        ]

    def _state_reason(self, server: names.ServerId) -> str:
        facts = self.facts[server]
        ack = facts.ack
        early = self.expected.for_server(server, self.targets[server].site) if self.expected else None
        version = self.version if early is None else early[0]
        match facts.sync:
            case Sync.CONVERGED | Sync.PARKED:
                return ""
            case Sync.LOST:
                return "disconnected while applying the revision"
            case Sync.UNKNOWN:
                return "has not reported yet"
            case Sync.PENDING if ack is not None and restarts.awaited_revision(ack) == version.revision:
                return "not connected; it has the revision and was still waiting to start it"
            case Sync.PENDING:
                return "not connected"
            case _ if ack is not None and (self.is_waiting_for_window(server) or ack.wait_reason in _LAST_CONDITIONS):
                return ack.detail
            case Sync.REVERTED if ack is not None:
                return ack.detail
            case _ if (
                ack is not None
                and (ack.version == version or (ack.code == messages.ARTIFACT_PENDING and facts.links))
                and (ack.code or ack.detail)
                and not _is_warning(ack)
            ):
                is_plain = ack.code in messages.FETCHING or not ack.detail
                return (ack.detail or ack.code) if is_plain else f"{ack.code}: {ack.detail}"
            case _ if ack is None or ack.version != version:
                return "disconnected, expected to reconnect" if not facts.links else "has not accepted the revision yet"
            case _:
                return f"its roles {'have not stopped' if facts.sync is Sync.LEAVING else 'are not ready'} yet"


def _disconnect_grace_s(ack: messages.AckState | None) -> float:
    """Return how long a server that is applying a revision may be disconnected before it counts as lost."""
    is_upgrading = ack is not None and ack.code == messages.UPGRADE_PENDING
    return limits.UPGRADE_SILENT_S if is_upgrading else limits.SILENT_S


def _is_warning(ack: messages.AckState) -> bool:
    """Return whether the code and detail in an ack are only a warning, as opposed to the reason for a failure, a
    delay or a rollback.
    """
    return ack.outcome is messages.Outcome.OK and ack.code not in (
        "",
        messages.REVERTED,
        *messages.FETCHING,
        role.SECRET_MISSING,
        *messages.DEFERRING,
    )


def _oldest_version(ack: messages.AckState, before: names.Version) -> names.Version:
    """Return the oldest configuration version that a server may be running, given its latest ack.

    If the ack shows that the server has accepted a version, the result is that version. If the server has released
    its roles, the result is `NO_VERSION`. Otherwise the previous result, `before`, still applies.
    """
    if ack.level is messages.Level.RELEASED:
        return names.NO_VERSION
    has_version = ack.outcome is messages.Outcome.FAILED or ack.level >= messages.Level.ACCEPTED
    return ack.version if has_version and ack.outcome is not messages.Outcome.REFUSED else before
