"""Implements the site relay's state machine, which mirrors the coordinator's configuration, serves it to the
servers of one site, and reports their acks to the coordinator in batches.

The state machine combines a subscriber and a publisher with the ack table, request forwarding and draining.

Invariants:

- The relay never creates or alters a signed object.
- The relay reports only servers that have contacted it.
"""

from collections.abc import Callable, Iterable

import msgspec

from tiercast import errors
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import expansion
from tiercast_core.propagation import expected, holdings, mirror, operations, site_reader
from tiercast_core.propagation.child import object_verifier, subscriber
from tiercast_core.propagation.parent import (
    ack_table,
    authorization,
    drain,
    failover_polls,
    publisher,
    requests,
    restart_permits,
)
from tiercast_core.propagation.protocol import by_application, effective, events, messages, objects, split_acks
from tiercast_core.propagation.transfer import encoding


class Drained(msgspec.Struct, frozen=True):
    """Tells the caller that every connected child has accepted the newest configuration, or the drain has timed
    out.
    """


Output = (
    events.Dial
    | events.Send
    | events.Authenticated
    | events.Close
    | events.Store
    | events.Validate
    | events.Accepted
    | events.LogEntry
    | requests.RequestReceived
    | requests.Answered
    | Drained
)
_Inner = subscriber.Output | publisher.Output | requests.Output


_READY, _OK = messages.Level.READY, messages.Outcome.OK
_OUTWARD = (
    events.Dial,
    events.Send,
    events.Authenticated,
    events.Close,
    events.Store,
    events.Validate,
    events.Accepted,
    events.LogEntry,
)


class Relay:
    """The site relay's state machine."""

    def __init__(
        self,
        me: subscriber.Me,
        content: mirror.Content,
        shelf: encoding.BodyCache,
        check: object_verifier.Check,
        floor: names.Version = names.NO_VERSION,
    ) -> None:
        """Start from the signed objects in `content`, which were loaded from disk. `floor` is the oldest version to
        accept. It is set if the document of a previously accepted version was lost.
        """
        self.verifier = object_verifier.Verifier(content, shelf, me.cluster, check, floor=floor)
        self.verifier.relays = True
        self.verifier.enable_prefetch(server=me.server_id)
        self.subscriber = subscriber.Subscriber(me, self.verifier, boot=0)
        self.publisher = publisher.Publisher(me.cluster, me.server_id, content, shelf, self._authorize)
        self.asks = requests.RequestTracker()
        self.asks.timeouts_s = {name: row.timeout_s for name, row in operations.TABLE.items()}
        self.table = ack_table.Table()
        self.from_bundle: Callable[[str, bytes], bytes | None] = lambda _verb, _request: None
        """A callback that answers a request for the coordinator from an imported bundle, if the bundle contains the
        response.
        """
        self._unanswered: set[names.ServerId] = set()
        self._expected = expected.ExpectedRevisions()
        self._drain = drain.Drain()
        self._polls = failover_polls.ResponseBatcher()
        self._permits = restart_permits.RestartPermitIssuer()
        self._refusal = ""
        """Why this relay rejected the newest revision, or an empty string."""

    @property
    def content(self) -> mirror.Content:
        """Return the relay's copy of the coordinator's signed objects. Only objects that are already on disk are
        included.
        """
        return self.verifier.content

    def _authorize(
        self, peer: names.ServerId, hello: messages.Hello, proof: events.PeerAuthInfo
    ) -> authorization.Verdict:
        content = self.verifier.content
        own = content.admissions.get(self.subscriber.me.server_id)
        site = None if own is None else own.content.site
        # A relay's authorization does not depend on the document, and expanding it here would delay all children.
        situation = authorization.AuthorizationContext(content, self.verifier.keyring, None, site)
        return authorization.authorize(authorization.IC, situation, peer, hello, proof)

    @property
    def deadline(self) -> float:
        """Return when the next `Tick` is due."""
        due = min(self.subscriber.deadline, self.publisher.deadline)
        flush, drain = self.table.deadline, self._drain.deadline
        if flush is not None and flush < due:
            due = flush
        if drain is not None and drain < due:
            due = drain
        if self._polls.deadline is not None:
            due = min(due, self._polls.deadline)
        request = self.asks.deadline
        return request if request is not None and request < due else due

    def handle(self, event: events.Input, now: float) -> tuple[Output, ...]:
        """Handle one input, such as a timer tick or an event on the connection to the coordinator or to a server."""
        if isinstance(event, events.FrameReceived):
            return self._on_frame(event, now)
        outputs: list[Output] = []
        match event:
            case events.Tick():
                self.table.set_relay_warning(self._problem, now)
                if self._polls.deadline is not None and now >= self._polls.deadline:
                    outputs += self._polls.release()
                outputs += self._process(self.asks.tick(now), now)
                outputs += self._process(self.subscriber.handle(event, now), now)
                outputs += self._process(self.publisher.handle(event, now), now)
            case events.Disconnected(link):
                outputs += self._process(self.asks.on_disconnect(link), now)
                outputs += self._process(self._link_owner(link).handle(event, now), now)
            case events.ChildConnected():
                outputs += self._process(self.publisher.handle(event, now), now)
            case _:
                outputs += self._process(self.subscriber.handle(event, now), now)
        return (*outputs, *self._flush(now))

    def _on_frame(self, event: events.FrameReceived, now: float) -> tuple[Output, ...]:
        child = self.publisher.children.get(event.link)
        if child is None:
            outputs = self._process(self._on_other_frame(event, now), now)
            if isinstance(event.frame, messages.Hello):
                # The welcome makes a server leave its previous parent. The report must precede the welcome, or the
                # coordinator would show that server as offline in between.
                return (*self._flush(now), *outputs)
            return (*outputs, *self._flush(now))
        if isinstance(event.frame, messages.Ack):
            return self.take_acks(((event.link, event.frame.state, now),), now) or ()
        return (*self._process(self._on_child_frame(event, now), now), *self._flush(now))

    @property
    def awaited(self) -> int:
        """Return the number of connected servers that have not finished with the newest revision yet."""
        return len(self._unanswered)

    def take_acks(self, acks: publisher.Acks, now: float) -> tuple[Output, ...] | None:
        """Handle a batch of acks, with the same effect as passing each ack to `handle`. Return None if there is
        nothing to send and the time of the next report is unchanged.

        This method must be fast, because every server acks every revision.
        """
        before = self.table.deadline
        counted = self.publisher.record_acks(acks)
        unanswered, awaited = self._unanswered, len(self._unanswered)
        if self._expected:
            for server, ack in counted:
                if self._has_finished_rollout(server, ack):
                    unanswered.discard(server)
        elif unanswered:
            version = self.content.version
            for server, ack in counted:
                if ack.version == version and (ack.level >= _READY or ack.outcome is not _OK):
                    unanswered.discard(server)
        if counted:
            self.table.record_acks(counted, acks[0][2], awaited if unanswered else 0)
        return self._after_acks(before, now)

    def take_group(self, shared: messages.AckState, parts: publisher.Parts, now: float) -> tuple[Output, ...] | None:
        """Handle the compact acks of servers that report the same progress (`shared`). The effect is the same as
        that of passing the complete acks to `take_acks`.
        """
        before, unanswered, awaited = self.table.deadline, self._unanswered, len(self._unanswered)
        counted, remaining = ({}, parts) if self._expected else self.publisher.record_group(shared, parts)
        if counted:
            if shared.version == self.content.version and shared.level >= _READY:
                unanswered.difference_update(counted)
            self.table.record_group(shared, counted, parts[0][2], awaited if unanswered else 0)
        acks = [(link, split_acks.join(messages.SplitAck(shared, own)), at) for link, own, at in remaining]
        outputs = self.take_acks(acks, now) if acks else None
        return self._after_acks(before, now) if outputs is None else outputs

    def _after_acks(self, before: float | None, now: float) -> tuple[Output, ...] | None:
        """Return the outputs that are due after a batch of acks, such as a report to the coordinator. Return None
        if the driver has nothing to do.

        `before` is the deadline of the next report, as it was before the batch arrived.
        """
        due = self.table.deadline
        if due is before and (due is None or (self._unanswered and now < due)) and not self._drain.deadline:
            return None
        return self._flush(now)

    def take_beats(self, beats: publisher.Beats) -> tuple[Output, ...] | None:
        """Handle a batch of plain heartbeats from servers, and return None if nothing has to be resent. A plain
        heartbeat is a `Heartbeat` frame without a signed coordinator heartbeat in it.
        """
        outputs = self.publisher.record_heartbeats(beats)
        return tuple(self._process(outputs, beats[-1][2])) if outputs else None

    def _on_child_frame(self, event: events.FrameReceived, now: float) -> tuple[_Inner, ...]:
        link, frame = event.link, event.frame
        if isinstance(frame, messages.Ask):
            denied = not self.publisher.may_send_request(link, frame.verb)
            return (requests.not_allowed_response(link, frame),) if denied else self.asks.on_request(link, frame)
        if isinstance(frame, messages.Answer):
            return self.asks.on_response(link, frame)
        return self.publisher.handle(event, now)

    def _on_other_frame(self, event: events.FrameReceived, now: float) -> tuple[_Inner, ...]:
        """Handle a frame from the coordinator, or from a child that has not sent its hello yet. A child is not
        authorized before its hello, so its requests are not accepted.
        """
        link, frame = event.link, event.frame
        if link == self.subscriber.link:
            if isinstance(frame, messages.Ask):
                return self.asks.on_request(link, frame)
            if isinstance(frame, messages.Answer):
                return self.asks.on_response(link, frame)
        return self._link_owner(link).handle(event, now)

    def set_parents(self, parents: tuple[events.Parent, ...], now: float) -> tuple[Output, ...]:
        """Set the coordinator's addresses."""
        return tuple(self._process(self.subscriber.set_parents(parents, now), now))

    def forward_imported(self, outputs: Iterable[object_verifier.Output], now: float) -> tuple[Output, ...]:
        """Pass the configuration from an imported bundle on to the relay's servers. `outputs` are the outputs that
        the relay's `Verifier` returned for the bundle.
        """
        return tuple(self._process(outputs, now))

    def redial(self, now: float) -> tuple[Output, ...]:
        """Reconnect to the coordinator after a certificate renewal; see `Subscriber.redial`."""
        return tuple(self._process(self.subscriber.redial(now), now))

    def answer(self, link: names.LinkId, ask_id: int, code: str, data: bytes, now: float) -> tuple[Output, ...]:
        """Send the response to a request that the state machine reported earlier as a `RequestReceived` output."""
        return tuple(self._process(self.asks.answer(link, ask_id, code, data), now))

    def request_coordinator(self, number: int, verb: str, data: bytes, now: float) -> tuple[Output, ...]:
        """Send the relay's own request to the coordinator. The result arrives as `Answered(number, ...)`."""
        owner = requests.Requester(None, number)
        return tuple(self._process(self.asks.ask(owner, self.subscriber.link, verb, "", data, now), now))

    def request_server(
        self, server: names.ServerId, number: int, verb: str, data: bytes, now: float
    ) -> tuple[Output, ...]:
        """Send the relay's own request to one of its servers. The result arrives as `Answered(number, ...)`."""
        child = self.publisher.newest_child_on_server(server, messages.ChildKind.SHELL)
        owner = requests.Requester(None, number)
        down = None if child is None else child.link
        return tuple(self._process(self.asks.ask(owner, down, verb, server, data, now), now))

    def drained(self, link: names.LinkId, now: float) -> tuple[Output, ...]:
        """Note that the connection's write buffer is empty, so that another chunk can be sent."""
        return tuple(self._process(self.publisher.drained(link, now), now))

    def drain(self, now: float) -> tuple[Output, ...]:
        """Prepare to stop: keep serving until every connected child has accepted the newest configuration, for at
        most `limits.DRAIN_S`.
        """
        self._drain.start(now)
        return self._flush(now)

    @property
    def _problem(self) -> str:
        """Return the problem that prevents this relay from passing on newer configurations, or an empty string. The
        text is shown in the status of each of the relay's servers.
        """
        if self._refusal:
            return f"its site relay {self._refusal}"
        distrust = self.verifier.last_rejection_reason
        return f"its site relay receives objects that fail verification: {distrust}" if distrust else ""

    def _link_owner(self, link: names.LinkId) -> subscriber.Subscriber | publisher.Publisher:
        return self.publisher if self.publisher.is_child_link(link) else self.subscriber

    def _process(self, inner: Iterable[_Inner], now: float) -> list[Output]:
        """Pass outputs between the relay's subscriber (its connection to the coordinator) and its publisher (its
        connections to servers). Return the outputs that neither of them handles.
        """
        if not inner:
            return []
        outputs: list[Output] = []
        for output in inner:
            if self._polls.deadline is not None and isinstance(output, events.Send):
                outputs += self._polls.forward(output)
            elif isinstance(output, _OUTWARD):
                outputs.append(output)
            elif isinstance(output, requests.RequestReceived):
                outputs += self._route_request(output, now)
            elif isinstance(output, requests.Answered):
                outputs.append(output)
            elif isinstance(output, publisher.ChildSign):
                self.subscriber.on_child_heartbeat(output.raw)
            else:
                outputs += self._process(self._dispatch_internal(output, now), now)
        return outputs

    def _dispatch_internal(self, output: _Inner, now: float) -> tuple[_Inner, ...]:
        match output:
            case object_verifier.ContentStored():
                self._refusal = ""
                before, content = self.publisher.content, self.content
                if content.target is not before.target:
                    self._expect_acks(before, content)
                return self.publisher.publish(content, same_rights=_is_authorization_unchanged(before, content))
            case subscriber.HeartbeatReceived(raw):
                self.publisher.set_heartbeat(raw)
            case subscriber.ParentConnected() | subscriber.ResendRequired():
                self.table.schedule_full_report(now)
            case publisher.ChildUp() | publisher.ChildDown() | publisher.ChildRefused():
                self._on_child_event(output, now)
            case publisher.ChildRemarked(link):
                child = self.publisher.children[link]
                self.table.set_warning(child.peer, child.warning, now)
            case publisher.UpwardOffer(link, offer):
                return self.verifier.on_offer(link, offer, below=True)
            case publisher.UpwardChunk(link, chunk):
                return self.verifier.on_chunk(link, chunk)
            case object_verifier.Refused(version, digest, refusal):
                self._refusal = f"rejected {version}: {refusal.code}: {refusal.detail}"
                facts = {
                    "version": str(version),
                    "digest": digest,
                    "code": refusal.code,
                    "detail": refusal.detail,
                }
                return (events.LogEntry(events.Severity.WARNING, "rejected a revision", facts),)
            case _:
                pass
        return ()

    # --- acks ------------------------------------------------------------------------------------------------------

    def _expect_acks(self, before: mirror.Content, content: mirror.Content) -> None:
        """After a new signed target has arrived, start waiting for acks from the servers that must now run a
        different revision.
        """
        expected_before = self._expected
        self._expected = expected.ExpectedRevisions(None if content.target is None else content.target.content)
        peers = {child.peer for child in self.publisher.children.values() if child.placed}
        if content.version != before.version:
            self._unanswered = peers
        elif expected_before or self._expected:
            placed = [(peer, self._site(peer)) for peer in peers]
            self._unanswered.update(self._expected.changed_servers(expected_before, placed))

    def _site(self, server: names.ServerId) -> names.SiteName:
        """Return a server's site according to the relay's own copy of the membership record. If the server
        presented a newer record when it connected, that record is ignored.
        """
        admission = self.content.admissions.get(server)
        return names.SiteName("") if admission is None else admission.content.site

    def _has_finished_rollout(self, server: names.ServerId, ack: messages.AckState) -> bool:
        """Return whether this ack shows that the server is finished with the current rollout, so that the relay
        need not wait for another ack.
        """
        if ack.code in messages.DEFERRING:
            return True
        version = self.content.version
        if self._expected:
            early = self._expected.for_server(server, self._site(server))
            version = version if early is None else early[0]
            if self._expected.has_reverted(ack):
                return True
        return ack.version == version and (ack.level >= _READY or ack.outcome is not _OK)

    def _on_child_event(
        self, output: publisher.ChildUp | publisher.ChildDown | publisher.ChildRefused, now: float
    ) -> None:
        match output:
            case publisher.ChildRefused(peer, kind, reason):
                if kind is messages.ChildKind.SHELL and peer in self.content.admissions:
                    self.table.record_refusal(peer, reason[: limits.DETAIL_CHARACTERS], now)
            case publisher.ChildUp(link):
                self._on_child_connected(self.publisher.children[link], now)
            case publisher.ChildDown(child):
                self.verifier.on_disconnect(child.link)  # the child may have been sending newer objects
                self._unanswered.discard(child.peer)
                self.table.record_disconnect(child.peer, now)

    def _on_child_connected(self, child: publisher.Child, now: float) -> None:
        self.table.record_connect(child.peer, child.ack, now, child.warning)
        if child.hello.claim is not None:
            self.table.record_claim(child.peer, child.hello.claim)
        if child.ack is None or not self._has_finished_rollout(child.peer, child.ack):
            self._unanswered.add(child.peer)

    def _flush(self, now: float) -> tuple[Output, ...]:
        if self._drain.deadline is None and not self.table.is_due(now, answered=not self._unanswered):
            return ()
        outputs: list[Output] = []
        link = self.subscriber.link
        if link is not None:
            for rollup in self.table.flush(now, answered=not self._unanswered):
                self.subscriber.acked = rollup.seq
                outputs.append(events.Send((link,), rollup))
        elif self.table.deadline is not None and self.table.deadline <= now:
            self.table.cancel_report()
        if self._drain.is_over(self.publisher.children.values(), self.content.version, now):
            outputs.append(Drained())
        return tuple(outputs)

    # --- requests --------------------------------------------------------------------------------------------------

    def _route_request(self, request: requests.RequestReceived, now: float) -> list[Output]:
        """Answer or forward a request from a server or from the coordinator.

        - The relay itself answers a server's request for a restart permit.
        - A request for the services of another server of the site goes to that server.
        - Any other request from a server goes to the coordinator, provided that the operation is allowed. If the
          coordinator is unreachable, an imported bundle may supply the response.
        - A request from the coordinator goes to the server that it names. If it names no server, the relay handles
          it.
        """
        owner = requests.Requester(request.link, request.id)
        if self.publisher.is_child_link(request.link):
            operation = operations.find_permitted(request.verb, operations.SenderKind.RELAY_CHILD)
            if operation is operations.PERMIT:
                return self._process(
                    self.asks.answer(request.link, request.id, *self._handle_restart_request(request, now)),
                    now,
                )
            if operation is operations.PEER_SERVICES:
                return self._process(self._request_peer_services(request, now), now)
            if operation is None:
                return self._process(self.asks.answer(request.link, request.id, "not_allowed", b""), now)
            up = self.subscriber.link
            if up is None and (response := self.from_bundle(request.verb, request.data)) is not None:
                return self._process(self.asks.answer(request.link, request.id, "", response), now)
            return self._process(self.asks.ask(owner, up, request.verb, "", request.data, now), now)
        if not request.server and request.verb == operations.CHECK.name:
            data = operations.CHECK.encode_response(self.verifier.holding.status())
            return self._process(self.asks.answer(request.link, request.id, "", data), now)
        if not request.server and request.verb == operations.INTERIM.name:
            return self._process(self._deliver(request), now)
        if not request.server:
            return [request]
        if request.verb == operations.ACTIVITY.name:
            self._polls.expect(request.link, request.id, now)
        child = self.publisher.newest_child_on_server(names.ServerId(request.server), messages.ChildKind.SHELL)
        down = None if child is None else child.link
        return self._process(self.asks.ask(owner, down, request.verb, request.server, request.data, now), now)

    def _request_peer_services(self, request: requests.RequestReceived, now: float) -> tuple[_Inner, ...]:
        """Ask the server whose name is in the request for its services, on behalf of a server of the same site."""
        sender, name = self.publisher.children[request.link], request.data.decode(errors="replace")
        if sender.hello.kind is not messages.ChildKind.SHELL or not sender.placed:
            return self.asks.answer(request.link, request.id, "not_allowed", b"")
        named = (child.peer for child in self.publisher.children.values() if child.admit.server == name)
        site = self._site(sender.peer)
        server = next((peer for peer in named if site and self._site(peer) == site), names.ServerId(""))
        child = self.publisher.newest_child_on_server(server, messages.ChildKind.SHELL)
        owner, down = requests.Requester(request.link, request.id), None if child is None else child.link
        return self.asks.ask(owner, down, operations.SERVICES.name, server, b"", now)

    def _deliver(self, request: requests.RequestReceived) -> tuple[_Inner, ...]:
        """Pass an interim revision on to its server, which verifies it."""
        try:
            frames = self.publisher.deliver(operations.INTERIM.decode_request(request.data))
        except errors.UsageError:
            return self.asks.answer(request.link, request.id, errors.ProtocolError.code, b"")
        return (
            *frames,
            *self.asks.answer(request.link, request.id, "" if frames else requests.UNREACHABLE, b""),
        )

    def list_holdings(self, artifacts: tuple[str, ...]) -> holdings.RelayInventory:
        """Return what a restored coordinator may have lost. `artifacts` lists the digests in the relay's cache."""
        content, site = self.content, self._site(self.subscriber.me.server_id)
        stored = (
            signed.raw
            for signed in content.admissions.values()
            if signed.content.site == site or signed.content.state is objects.AdmissionState.EXPELLED
        )
        presented = (child.hello.admission for child in self.publisher.children.values())
        admissions = tuple(dict.fromkeys((*stored, *presented)))
        return holdings.RelayInventory(content.trust.raw, admissions, artifacts, content.trust.retirements)

    def _handle_restart_request(self, request: requests.RequestReceived, now: float) -> tuple[str, bytes]:
        """Handle a server's request for permission to restart its replicas. Return the response as (error code,
        data).
        """
        child = self.publisher.children[request.link]
        if child.hello.kind is not messages.ChildKind.SHELL or not child.placed:
            return "not_allowed", b""
        try:
            wanted = operations.PERMIT.decode_request(request.data)
        except errors.UsageError:
            return errors.ProtocolError.code, b""
        if wanted.is_return:
            self._permits.release_permit(child.admit.server, wanted, request.link)
            return "", b""

        def read_document(digest: names.Digest, server: names.ServerName) -> expansion.Expanded | None:
            body = self.verifier.bodies.get(digest)
            return None if body is None else site_reader.read(body, server)

        if (expanded := read_document(wanted.digest, child.admit.server)) is None:
            return errors.NotFoundError.code, b""

        def assigned_revision(name: names.ServerName) -> int | None:
            if self.content.target is None or name not in ids:
                return None
            target = by_application.target_for_application(self.content.target.content, wanted.application)
            return effective.running_revision(target, ids[name], self._site(ids[name])).revision

        def row(name: names.ServerName) -> messages.Row | None:
            return self.table.row(ids[name]) if name in ids else None

        ids = {  # a revoked server never returns, so its permit must not delay the other replicas
            signed.content.name: server
            for server, signed in self.content.admissions.items()
            if signed.content.state is not objects.AdmissionState.EXPELLED
        }
        ids |= {other.admit.server: other.peer for other in self.publisher.children.values()}
        revisions = restart_permits.SiteRevisions(read_document, assigned_revision)
        self._permits.record_request(child.admit.server, wanted, request.link)
        return "", self._permits.decide(child.admit.server, wanted, expanded, row, now, revisions).encode()


def _is_authorization_unchanged(before: mirror.Content, after: mirror.Content) -> bool:
    """Return whether the signed objects that authorization depends on are unchanged. If so, the relay need not
    authorize its children again. This is the usual case for a new revision, which changes only the target.
    """
    first = before.target is None and after.target is not None
    return not first and before.admissions is after.admissions and before.trust is after.trust
