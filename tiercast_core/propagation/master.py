"""Implements the active coordinator's state machine, which sends the configuration to site relays and server
agents, tracks convergence, and sends requests to servers.

Invariants:

- Every object that the state machine distributes comes from the store, through a call of `serve`.
- The state machine never accepts an object from a child. It only reports what children have.
- If a child presents a verified target that is newer than the store's target, the state machine emits
  `NeedsRecovery` once.
"""

import collections
from collections.abc import Mapping, Sequence

import msgspec

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import core_params, expansion, site_heartbeat, topology
from tiercast_core.propagation import (
    application_convergence,
    convergence,
    coordinator_probe,
    mirror,
    operations,
    store_signs,
)
from tiercast_core.propagation.parent import (
    authorization,
    drain,
    failover_polls,
    machines,
    offered_revisions,
    parked_servers,
    publisher,
    requests,
)
from tiercast_core.propagation.protocol import events, messages, objects, split_acks
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import signing

_NO_LINK = names.LinkId(0)


class Released(msgspec.Struct, frozen=True):
    """Tells the caller that a server which was removed from the document has stopped its roles. The server can now
    become unassigned.
    """

    server: names.ServerId


class NewerAdmission(msgspec.Struct, frozen=True):
    """Tells the caller that a server presented a newer membership record than the store has. This shows that the
    store was restored from an older copy.
    """

    admission: objects.Admission


class NeedsRecovery(msgspec.Struct, frozen=True):
    """Tells the caller that a server has a newer configuration than the store, so the store needs recovery."""

    version: names.Version
    reason: str


class Drained(msgspec.Struct, frozen=True):
    """Tells the caller that every connected server has accepted the newest configuration, or the drain has timed
    out.
    """


class ServedState(msgspec.Struct, frozen=True):
    """The signed objects that the coordinator distributes, and the servers that must acknowledge them."""

    content: mirror.Content
    expanded: expansion.Expanded
    rollout: names.RolloutId
    asked: Mapping[names.ServerId, convergence.TargetServer]
    excused: frozenset[names.ServerId] = frozenset()
    """The servers that are in maintenance."""


class Relay(msgspec.Struct, frozen=True):
    """A connected site relay."""

    link: names.LinkId
    role: str
    server: names.ServerName
    site: names.SiteName


Output = (
    events.Send
    | events.Authenticated
    | events.Close
    | events.LogEntry
    | requests.RequestReceived
    | requests.Answered
    | Released
    | NewerAdmission
    | NeedsRecovery
    | Drained
)
_Inner = publisher.Output | requests.Output


class _Membership(msgspec.Struct, frozen=True):
    """An index of all servers that have not been revoked. The coordinator accepts acks only from these servers.

    The coordinator looks up every server of every relay report in this index. To keep that cheap, the index is
    rebuilt only when the membership records or the revocations change.
    """

    admissions: Mapping[names.ServerId, mirror.SignedAdmission]
    revoked: frozenset[names.ServerId]
    sites: Mapping[names.ServerId, names.SiteName]
    by_site: Mapping[names.SiteName, frozenset[names.ServerId]]
    """The servers of each site, excluding unassigned servers."""
    parked: frozenset[names.ServerId]

    @classmethod
    def build(
        cls, admissions: Mapping[names.ServerId, mirror.SignedAdmission], revoked: frozenset[names.ServerId]
    ) -> _Membership:
        """Build the index from the current membership records and the revoked identities."""
        expelled, parked = objects.AdmissionState.EXPELLED, objects.AdmissionState.PARKED
        unrevoked = {server: item.content for server, item in admissions.items() if server not in revoked}
        sites = {server: item.site for server, item in unrevoked.items() if item.state is not expelled}
        by_site = collections.defaultdict[names.SiteName, set[names.ServerId]](set)
        for server, site in sites.items():
            by_site[site].add(server)
        unassigned = frozenset(server for server, item in unrevoked.items() if item.state is parked)
        grouped = {site: frozenset(servers - unassigned) for site, servers in by_site.items()}
        return cls(admissions, revoked, sites, grouped, unassigned)


class Master:
    """The active coordinator's state machine."""

    def __init__(
        self,
        cluster: names.ClusterId,
        server_id: names.ServerId,
        served: ServedState,
        shelf: encoding.BodyCache,
    ) -> None:
        self.served = served
        self.bodies = shelf
        self._convergence = application_convergence.Convergence()
        self._served_at: float | None = None
        """The time of the last `serve` call, if `convergence` has not been recomputed since that call."""
        self.sightings = parked_servers.UnassignedServerReports()
        self.machines = machines.ConnectedMachines()
        self._rejecting: dict[int, tuple[names.ServerId, messages.Claim]] = {}
        self.signs = store_signs.TermHeartbeats()
        """The store's commit positions that servers have seen in coordinator heartbeats. They reveal a store that
        has lost data.
        """
        self.asks = requests.RequestTracker()
        self.offers = offered_revisions.Offers()
        """The revisions of the children that `Target.recovered` protects."""
        self.relays_to_ask: set[names.LinkId] = set()
        """The site relays that may have membership records or revocations which the store has lost. The caller
        removes a relay when it asks that relay.
        """
        self.publisher = publisher.Publisher(cluster, server_id, served.content, shelf, self._authorize)
        self.publisher.metered.intervals_s = _relay_intervals_s(served.expanded)
        self._cluster = cluster
        self._drain = drain.Drain()
        self._recovering = False
        self.probed_state = coordinator_probe.State.ACTIVE
        """What a recovery learns if it probes this coordinator. The caller sets it."""
        self._reused_epochs: dict[names.ServerId, int] = {}
        """The servers that reuse ack numbers after a disk loss or restore, each with the boot counter that it
        must exceed.
        """
        self._raising: dict[int, names.ServerId] = {}
        self._raises = 0
        self._keyring = signing.Keyring(cluster, served.content.trust.content)
        self._cached_membership = _Membership.build({}, frozenset())
        self._replaced: dict[tuple[names.ServerName, str], names.SiteName] = {}
        """The site relays of earlier revisions that have since been removed or moved, each with its site.

        Such a relay may stay connected until its own server has applied the active revision, because the site
        receives that revision through the relay.
        """

    def _authorize(
        self, peer: names.ServerId, hello: messages.Hello, proof: events.PeerAuthInfo
    ) -> authorization.Verdict:
        if hello.kind is coordinator_probe.KIND and self.probed_state is not coordinator_probe.State.ACTIVE:
            return publisher.Refuse(self.probed_state.value)
        facts = self.convergence.facts.get(peer)
        if facts is not None and facts.heard and facts.ack is not None:
            self.publisher.record_epoch(peer, facts.ack.epoch)  # the welcome needs the server's boot counter
        return authorization.authorize(authorization.MIC, self._authorization_context, peer, hello, proof)

    @property
    def _authorization_context(self) -> authorization.AuthorizationContext:
        return authorization.AuthorizationContext(
            self.served.content, self._keyring, self.served.expanded, replaced=self._replaced
        )

    def _check_admission(self, child: publisher.Child) -> tuple[Output, ...]:
        """Emit `NewerAdmission` if an authorized server has presented a membership record that is newer than the
        store's copy.
        """
        stored = self.served.content.admissions.get(child.peer)
        if stored is not None and stored.raw == child.hello.admission:
            return ()  # the usual case
        newest = authorization.admission_of(self._authorization_context, child.peer, child.hello)
        if newest is None or (stored is not None and newest is stored.content):
            return ()
        return (NewerAdmission(newest),)

    @property
    def deadline(self) -> float:
        """Return when the next `Tick` is due."""
        others = (self.asks.deadline, self.convergence.deadline, self._drain.deadline)
        return min((self.publisher.deadline, *(d for d in others if d is not None)))

    def serve(self, served: ServedState, now: float) -> tuple[Output, ...]:
        """Start distributing the objects that have been committed to the store."""
        if self._served_at is not None:
            self._sync_convergence_with_served(self._served_at)
        content = served.content
        if content.trust.raw != self.served.content.trust.raw:
            self._keyring = signing.Keyring(self._cluster, content.trust.content)
        admissions_changed = content.admissions is not self.served.content.admissions
        if served.expanded is not self.served.expanded:
            self._replaced = _replaced_relays(self._replaced, self.served.expanded, served.expanded)
            self.publisher.metered.intervals_s = _relay_intervals_s(served.expanded)
        was_temporary, self.served = _servers_may_roll_back(self.served.content), served
        if admissions_changed:
            self.sightings.retain(self._membership.parked)
        self._forget_settled_offers()
        offers, self._served_at = self.publisher.publish(content), now
        outputs = self._process(offers, now)
        return (
            (*outputs, *self._release_removed_servers())
            if was_temporary and not _servers_may_roll_back(content)
            else outputs
        )

    def _forget_settled_offers(self) -> None:
        content = self.served.content
        self.offers.by_child = {
            key: offered
            for key, offered in self.offers.by_child.items()
            if content.spares(offered.content.numbers.target) and key[0] not in self._keyring.revoked
        }

    @property
    def newer_sites(self) -> dict[str, int]:
        """Return the sites that keep a newer revision than a recovery has found, each with that revision. A server
        without a site is listed under its own name.
        """
        sites, result = self._membership.sites, dict[str, int]()
        for (server, _kind), offered in self.offers.by_child.items():
            site = sites.get(server) or offered.server
            result[site] = max(offered.content.version.revision, result.get(site, 0))
        return dict(sorted(result.items()))

    def request_report(self, link: names.LinkId) -> tuple[Output, ...]:
        """Ask a site relay to report all of its servers again."""
        is_connected = link in self.publisher.children
        return (events.Send((link,), messages.Newest(objects.SerialNumbers())),) if is_connected else ()

    @property
    def convergence(self) -> application_convergence.Convergence:
        """Return the rollout state of all servers.

        The state is recomputed lazily, on its first use after `serve`, so that the computation does not delay
        sending a new configuration.
        """
        if self._served_at is not None:
            self._sync_convergence_with_served(self._served_at)
        return self._convergence

    def _sync_convergence_with_served(self, now: float) -> None:
        served, self._served_at = self.served, None
        content, target = served.content, served.content.target
        self._convergence.set_maintenance(served.excused, now)
        self._convergence.spare(frozenset(self.newer_sites), now)
        self._convergence.expect(None if target is None else target.content)
        self._convergence.activate(served.rollout, content.version, content.digest, served.asked, now)

    def _release_removed_servers(self) -> tuple[Output, ...]:
        """Emit `Released` for each server that was removed from the document and has reported that it runs no
        roles.

        No server is released while a revision is unconfirmed. This method runs afterwards, and releases the servers
        that had to wait.
        """
        facts = self.convergence.facts
        leaving = [server for server, expectation in self.convergence.targets.items() if expectation.leaving]
        return tuple(Released(server) for server in leaving if _has_stopped_roles(facts[server]))

    def set_heartbeat(self, raw: bytes) -> None:
        """Set the newly signed coordinator heartbeat, which is sent to the children with the next heartbeat frame."""
        self.publisher.set_heartbeat(raw)

    def handle(self, event: events.Input, now: float) -> tuple[Output, ...]:
        """Handle a tick or an event on a child's connection."""
        outputs: list[Output] = []
        match event:
            case events.FrameReceived(link, messages.Ask() as ask) if self._is_denied(link, ask):
                outputs.append(requests.not_allowed_response(link, ask))
            case events.FrameReceived(link, messages.Ask() as ask) if link in self.publisher.children:
                outputs += self._process(self._on_request_part(link, ask), now)
            case events.FrameReceived(link, messages.Answer() as answer) if link in self.publisher.children:
                outputs += self._process(self.asks.on_response(link, answer), now)
            case events.Tick():
                self.convergence.tick(now)
                outputs += self._process(self.asks.tick(now), now)
                outputs += self._process(self.publisher.handle(event, now), now)
                outputs += self._request_higher_boot_counters(now)
                outputs += self._resolve_duplicate_machines(now)
            case events.Disconnected(link):
                outputs += self._process(self.asks.on_disconnect(link), now)
                outputs += self._process(self.publisher.handle(event, now), now)
            case _:
                outputs += self._process(self.publisher.handle(event, now), now)
        if self.offers.by_child:
            outputs += self.offers.due_chunk_requests(now)
        if self._drain.is_over(self.publisher.children.values(), self.served.content.version, now):
            outputs.append(Drained())
        return tuple(outputs)

    def _is_denied(self, link: names.LinkId, ask: messages.Ask) -> bool:
        return link in self.publisher.children and not self.publisher.may_send_request(link, ask.verb)

    def answer(self, link: names.LinkId, ask_id: int, code: str, data: bytes, now: float) -> tuple[Output, ...]:
        """Send the response to a child's request, which the state machine reported earlier as a `RequestReceived`
        output.
        """
        return self._process(self.asks.answer(link, ask_id, code, data), now)

    def ask(self, number: int, server: names.ServerId, verb: str, data: bytes, now: float) -> tuple[Output, ...]:
        """Send a request to a server, directly or through its relay. The result arrives as `Answered(number,
        ...)`.
        """
        link = self.route_to(server)
        outputs = self.asks.ask(requests.Requester(None, number), link, verb, server, data, now)
        child = None if link is None or verb != operations.ACTIVITY.name else self.publisher.children.get(link)
        if child is not None and child.hello.kind is messages.ChildKind.IC and len(outputs) == 1:
            polls = (
                failover_polls.mark_for_shared_packet(one) if isinstance(one, events.Send) else one for one in outputs
            )
            outputs = (*polls, *self.publisher.send_heartbeat_early(child.link, now))
        return self._process(outputs, now)

    def ask_relay(
        self, number: int, link: names.LinkId, verb: str, now: float, data: bytes = b""
    ) -> tuple[Output, ...]:
        """Send a request to a site relay itself. The result arrives as `Answered(number, ...)`."""
        route = link if link in self.publisher.children else None
        return self._process(self.asks.ask(requests.Requester(None, number), route, verb, "", data, now), now)

    @property
    def relays(self) -> tuple[Relay, ...]:
        """Return the connected site relays that the current document assigns to a site."""
        result = []
        for child in self.publisher.children.values():
            if child.hello.kind is messages.ChildKind.IC:
                site = topology.site_of_ic(self.served.expanded, child.admit.server)
                if site is not None:
                    result.append(Relay(child.link, child.hello.name, child.admit.server, site))
        return tuple(result)

    def drained(self, link: names.LinkId, now: float) -> tuple[Output, ...]:
        """Note that the connection's write buffer is empty, so that another chunk can be sent."""
        return self._process(self.publisher.drained(link, now), now)

    def drain(self, now: float) -> tuple[Output, ...]:
        """Start draining, so that the coordinator stops only after the connected servers have the newest
        configuration.
        """
        self._drain.start(now)
        return self.handle(events.Tick(), now)

    def _on_request_part(self, link: names.LinkId, ask: messages.Ask) -> tuple[requests.Output, ...]:
        """Handle one part of a child's request. Web roles and domain centres get higher size and concurrency limits
        than other children, because they forward user requests, which may be large or long-polling.
        """
        kind = self.publisher.children[link].hello.kind
        if kind is messages.ChildKind.IC:  # forwards writes
            return self.asks.on_request(link, ask, most_bytes=requests.DOWNWARD_BYTES + limits.KV_FORWARDED_BYTES)
        if kind not in messages.PEOPLE:
            return self.asks.on_request(link, ask)
        most = limits.REQUESTS_IN_FLIGHT + limits.LONG_POLLS
        return self.asks.on_request(link, ask, most_bytes=limits.ASK_BYTES, most=most)

    def route_to(self, server: names.ServerId) -> names.LinkId | None:
        """Return the connection that leads to a server, or None if the server is offline."""
        facts = self.convergence.facts.get(server)
        if facts is not None and facts.links:
            return next(reversed(facts.links))
        return self.sightings.route_to(server)

    def _process(self, inner: tuple[_Inner, ...], now: float) -> tuple[Output, ...]:
        outputs: list[Output] = []
        for output in inner:
            match output:
                case publisher.ChildUp(link) | publisher.ChildAck(link) | publisher.ChildRemarked(link):
                    is_new = isinstance(output, publisher.ChildUp)
                    outputs += self._record_agent_state(self.publisher.children[link], now, is_new=is_new)
                case publisher.ChildDown() | publisher.ChildRefused():
                    self._on_disconnect(output, now)
                case publisher.ChildRollup(link, rollup):
                    outputs += self._on_rollup(link, rollup, now)
                case publisher.ChildSign(raw):
                    self.signs.verify_and_record(raw, self._keyring)
                case publisher.UpwardOffer(link, offer):
                    outputs += self._check_offer_for_stale_store(offer)
                    self.offers.record_offer(self.publisher.children[link], offer, self._keyring)
                    self._forget_settled_offers()
                    self.convergence.spare(frozenset(self.newer_sites), now)
                case publisher.UpwardChunk(link, chunk):
                    self.offers.add_chunk(link, chunk)
                case requests.Answered(number) if number in self._raising or number in self._rejecting:
                    self._on_own_response(output, now)
                case _:
                    outputs.append(output)
        return tuple(outputs)

    def _on_own_response(self, response: requests.Answered, now: float) -> None:
        self._raising.pop(response.id, None)
        rejected = self._rejecting.pop(response.id, None)
        if rejected is not None and not response.code:  # the response proves that the copy is running
            self.machines.record_rejection(*rejected, now)

    def _record_agent_state(self, child: publisher.Child, now: float, *, is_new: bool) -> tuple[Output, ...]:
        """Record the state that a directly connected server agent reports. `is_new` means that the agent has just
        connected.
        """
        if is_new:
            self._note_connected(child, now)
        if child.hello.kind is not messages.ChildKind.SHELL:
            if child.copy is not None:
                self.machines.record_rejection(child.peer, child.copy, now)
            return ()
        if is_new and child.hello.claim is not None:
            self._record_machine_claim(child.link, child.peer, child.hello.claim, now)
        if (child.link, child.peer) in self.machines.ignored:
            return ()
        row = messages.Row(child.peer, True, child.ack, child.warning)
        outputs = self._report_row(child.link, row, now)
        return (*outputs, *self._check_admission(child)) if is_new else outputs

    def _record_machine_claim(
        self, link: names.LinkId, server: names.ServerId, claim: messages.Claim, now: float
    ) -> None:
        gone = messages.Row(server, False, None)
        for ignored in self.machines.record_connect(link, server, claim, now):
            self.sightings.record_rows(ignored, [gone] if server in self._membership.parked else [], full=False)
            facts = self.convergence.facts.get(server)
            if facts is not None and ignored in facts.links:
                self.convergence.row(ignored, gone, now)

    def _resolve_duplicate_machines(self, now: float) -> list[Output]:
        """Let a machine take over whose rival has disconnected, and send the remaining copies away."""
        outputs: list[Output] = []
        for link in self.machines.promote_ignored_machines(now):
            outputs += self.request_report(link)
        for (link, server), copy in self.machines.take_duplicates_to_reject(now):
            self._raises -= 1
            self._rejecting[self._raises] = server, copy
            owner, verb = requests.Requester(None, self._raises), operations.REJECT_COPY.name
            outputs += self._process(self.asks.ask(owner, link, verb, server, copy.boot.encode(), now), now)
        self.convergence.set_duplicate_warnings(self.machines.warnings(now))
        return outputs

    def _note_connected(self, child: publisher.Child, now: float) -> None:
        own, held = self.served.content.numbers, child.hello.numbers
        key = child.peer, child.hello.kind
        if key in self.offers.by_child and not self.served.content.spares(held.target):
            del self.offers.by_child[key]
            self.convergence.spare(frozenset(self.newer_sites), now)
        is_from_before_recovery = 0 < held.target.generation < own.target.generation
        is_ahead = held.admission > own.admission or held.trust > own.trust
        if child.hello.kind is messages.ChildKind.IC and (is_from_before_recovery or is_ahead):
            self.relays_to_ask.add(child.link)

    def _on_disconnect(self, event: publisher.ChildDown | publisher.ChildRefused, now: float) -> None:
        if isinstance(event, publisher.ChildDown):
            silent = event.reason == publisher.SILENT
            self.convergence.link_down(event.child.link, now, event.child.heard if silent else None)
            self.sightings.link_down(event.child.link)
            self.machines.retain(event.child.link)
            self.offers.on_disconnect(event.child.link)
        elif event.peer in self.convergence.targets:
            # The agent beside an old relay stays connected to that relay for minutes.
            is_only_sign = event.is_too_old and not self.convergence.facts[event.peer].links
            if event.kind is messages.ChildKind.SHELL or is_only_sign:
                self.convergence.row(_NO_LINK, messages.Row(event.peer, False, None, event.reason), now)

    def _on_rollup(self, link: names.LinkId, rollup: messages.Rollup, now: float) -> list[Output]:
        """Record a site relay's report of its servers' acks. Acks from servers outside the relay's own site are
        ignored (invariant I11).
        """
        child = self.publisher.children[link]
        site = topology.site_of_ic(self.served.expanded, child.admit.server)
        site = self._replaced.get((child.admit.server, child.hello.name), site)
        if site is None:
            return []
        if rollup.full:
            self.machines.retain(link, rollup.claims)
        for server, claim in rollup.claims.items():
            if self._membership.sites.get(server) == site or server in self._membership.parked:
                self._record_machine_claim(link, server, claim, now)
        if rollup.full or self._reused_epochs or self._replaced:  # these cases need a check of each server
            return self._record_rows(
                link,
                site,
                (*rollup.rows, *split_acks.expand_groups_to_rows(rollup.groups)),
                now,
                full=rollup.full,
            )
        outputs = self._record_rows(link, site, rollup.rows, now)
        site_servers = self._membership.by_site.get(site, frozenset())
        for group in rollup.groups:
            is_own_site = site_servers.issuperset(group.servers)
            remaining = (
                self.convergence.group(link, group, now) if is_own_site else split_acks.expand_groups_to_rows([group])
            )
            outputs += self._record_rows(link, site, remaining, now)
        return outputs

    def _record_rows(
        self,
        link: names.LinkId,
        site: names.SiteName,
        reported_rows: Sequence[messages.Row],
        now: float,
        *,
        full: bool = False,
    ) -> list[Output]:
        if not (reported_rows or full):
            return []
        reported_rows = self._without_duplicate_machines(link, reported_rows)
        parked, rows = self._membership.parked, self._trusted_rows(reported_rows, site)
        self.sightings.record_rows(link, [row for row in reported_rows if row.server in parked], full=full)
        self.convergence.record_rows(link, full, rows, now)
        if len(rows) < len(reported_rows):
            known = self._membership.admissions
            if any(row.linked and row.server not in known for row in reported_rows):
                self.relays_to_ask.add(link)
        return [output for row in rows for output in self._after_row(row)]

    def _without_duplicate_machines(self, link: names.LinkId, rows: Sequence[messages.Row]) -> list[messages.Row]:
        counted = [row for row in rows if (link, row.server) not in self.machines.ignored]
        for row in rows:
            if not row.linked:
                self.machines.record_disconnect(link, row.server)
        return counted

    def _trusted_rows(self, rows: Sequence[messages.Row], site: names.SiteName) -> Sequence[messages.Row]:
        """Return the entries of a site relay's report that the coordinator can trust.

        The relay is fully trusted about the servers of its own site. About any other server, the relay may report
        only a disconnect. This exception is needed because a server may become unassigned while it is connected to
        the relay.
        """
        trusted: list[messages.Row] = []
        sites = self._membership.sites
        for row in rows:
            if sites.get(row.server) == site:
                trusted.append(row)
            elif not row.linked and row.server in self.convergence.facts:
                trusted.append(messages.Row(row.server, False, None))
        return trusted

    @property
    def _membership(self) -> _Membership:
        admissions, revoked = self.served.content.admissions, self._keyring.revoked
        if self._cached_membership.admissions is not admissions or self._cached_membership.revoked is not revoked:
            self._cached_membership = _Membership.build(admissions, revoked)
        return self._cached_membership

    def _report_row(self, link: names.LinkId, row: messages.Row, now: float) -> tuple[Output, ...]:
        self.convergence.row(link, row, now)
        return self._after_row(row)

    def _after_row(self, row: messages.Row) -> tuple[Output, ...]:
        """Follow up on a server's ack after it has been recorded.

        This method checks for reused ack sequence numbers, and stops accepting a site relay that the server no
        longer runs. It emits `Released` if the server was removed from the document and has stopped its roles.
        """
        expectation = self.convergence.targets.get(row.server)
        if row.ack is not None:
            self._track_epoch(row.server, row.ack, linked=row.linked)
            if self._replaced and row.ack.version == self.served.content.version:
                self._forget_replaced_relay(row)
        if expectation is None or not expectation.leaving or _servers_may_roll_back(self.served.content):
            return ()
        return (Released(row.server),) if _has_stopped_roles(self.convergence.facts[row.server]) else ()

    def _forget_replaced_relay(self, row: messages.Row) -> None:
        """Stop accepting connections from a removed site relay once its server has applied the active revision.
        Applying that revision stops the relay.
        """
        request = self.convergence.targets.get(row.server)
        if request is not None and row.ack is not None and row.ack.level >= messages.Level.APPLIED:
            for key in [key for key in self._replaced if key[0] == request.name]:
                del self._replaced[key]

    def _track_epoch(self, server: names.ServerId, ack: messages.AckState, *, linked: bool) -> None:
        """Detect a server whose acks have gone back to a lower epoch (boot counter and sequence number), as happens
        after a disk restore. Such acks are ignored until the server raises its boot counter.
        """
        known = self.convergence.facts[server].ack
        if known is not None and known is not ack and ack.epoch < known.epoch:
            if linked:
                self._reused_epochs[server] = known.epoch.boot
            return
        self.publisher.record_epoch(server, ack.epoch)
        if (
            linked and self._reused_epochs
        ):  # a relay's record of a closed connection says nothing about the server's current state
            self._reused_epochs.pop(server, None)

    def _request_higher_boot_counters(self, now: float) -> tuple[Output, ...]:
        """Tell servers to raise their boot counter if they reuse old ack sequence numbers, as happens after a disk
        restore.

        A site relay cannot detect the reuse. It does not know the numbers that a server used in other sites, or
        before the relay started.
        """
        outputs: list[Output] = []
        for server, boot in self._reused_epochs.items():
            if server in self._raising.values() or self.route_to(server) is None:
                continue
            self._raises -= 1  # negative, because `context` numbers its own requests from 1
            self._raising[self._raises] = server
            outputs += self.ask(self._raises, server, operations.RAISE_BOOT.name, str(boot).encode(), now)
        return tuple(outputs)

    def _check_offer_for_stale_store(self, offer: messages.Offer) -> list[Output]:
        """Check whether a child's offer proves that the coordinator's store is out of date.

        If the offer contains a validly signed target that is newer than the store's, emit `NeedsRecovery`. The
        coordinator never accepts the offered objects.
        """
        content = self.served.content
        for signed in mirror.valid_objects(offer.objects, self._keyring):
            if isinstance(signed, mirror.SignedTarget) and self._is_newer(signed.content) and not self._recovering:
                self._recovering = True
                reason = f"a server has {signed.content.version}, but the store has {content.version}"
                return [NeedsRecovery(signed.content.version, reason)]
        return []

    def _is_newer(self, target: objects.Target) -> bool:
        return target.serial > self.served.content.numbers.target


def _servers_may_roll_back(content: mirror.Content) -> bool:
    """Return whether servers may still roll back, because a revision is unconfirmed. While a rollback is
    possible, no server becomes unassigned.
    """
    return content.target is not None and content.target.content.unconfirmed is not None


def _has_stopped_roles(facts: convergence.Facts) -> bool:
    """Return whether a removed server has finished. A canary runs roles again if the staged revision lists it."""
    is_released = facts.ack is not None and facts.ack.level is messages.Level.RELEASED
    return is_released and facts.sync is convergence.Sync.CONVERGED


def _relay_intervals_s(expanded: expansion.Expanded) -> Mapping[names.ServerName, int]:
    """Return the heartbeat interval of each server that runs the relay of a metered site. A metered site uses a
    longer interval to save traffic.
    """
    by_site = site_heartbeat.intervals_s(expanded)
    relays = expanded.by_type.get(core_params.IC, ()) if by_site else ()
    return {
        relay.server: by_site[relay.site] for relay in relays if relay.server and relay.site and relay.site in by_site
    }


def _replaced_relays(
    before: Mapping[tuple[names.ServerName, str], names.SiteName],
    old: expansion.Expanded,
    new: expansion.Expanded,
) -> dict[tuple[names.ServerName, str], names.SiteName]:
    """Return the site relays that earlier documents had and the new document has removed or moved to another
    server. `before` is the result for the previous document, `old`.
    """
    result = dict(before)
    for placed in old.by_type.get(core_params.IC, ()):
        if placed.server is not None and placed.site is not None:
            result[placed.server, placed.name] = placed.site
    for placed in new.by_type.get(core_params.IC, ()):
        if placed.server is not None:
            result.pop((placed.server, placed.name), None)
    return result
