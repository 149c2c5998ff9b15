"""The state machine of the server agent. The agent receives the configuration from a parent, runs the worker
processes that the accepted document specifies, forwards the configuration to them, and reports their state.

To apply a revision, the agent stores the revision and reports `accepted`. It then stops the worker processes that
are no longer needed. Finally, it starts the missing worker processes and sends the new parameters to the others.
Attempts to connect to a parent delay none of these steps.

Invariants:

- The applied version never exceeds the accepted version.
- A worker process runs either the accepted version or its last good parameters.
- A worker process is never stopped because a parent is unreachable.
"""

from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from nodeagent.servershell import acks, events, placement, routing, server_ack
from nodeagent.servershell.monitoring import status
from nodeagent.servershell.restarts import running_set, scheduler
from nodeagent.servershell.upgrades import upgrade
from nodeagent.servershell.workers import copy_turns, node, node_set, worker_excerpts, worker_links
from tiercast import errors
from tiercast.api import group_states
from tiercast.common import limits
from tiercast_core import names, program
from tiercast_core.document import expansion, site_heartbeat
from tiercast_core.propagation import mirror, operations, site_reader
from tiercast_core.propagation.child import object_verifier, prepared_body, subscriber
from tiercast_core.propagation.parent import authorization, publisher, requests
from tiercast_core.propagation.protocol import events as protocol_events
from tiercast_core.propagation.protocol import messages, objects, server_status
from tiercast_core.propagation.transfer import encoding

Input = protocol_events.Input | events.NodeInput
Output = (
    protocol_events.Dial
    | protocol_events.Send
    | protocol_events.Authenticated
    | protocol_events.Close
    | protocol_events.Store
    | protocol_events.Validate
    | protocol_events.LogEntry
    | requests.RequestReceived
    | requests.Answered
    | events.NodeOutput
)
_Inner = subscriber.Output | publisher.Output | routing.Output | scheduler.Output

_OUTWARD = (
    protocol_events.Dial,
    protocol_events.Send,
    protocol_events.Authenticated,
    protocol_events.Close,
    protocol_events.Store,
    protocol_events.Validate,
    protocol_events.LogEntry,
    requests.Answered,
    events.RenewCertificate,
    events.FailoverDecisionsReceived,
    events.AskPeers,
    events.AskPartners,
)
_BOOT_DIGITS = 18  # of a counter that fits the 64 bits of the protocol
ACK_DELAY_S = 0.25  # each application's response to a revision would otherwise be an ack that crosses the site's line
_OWN = requests.Requester(None, 0)
_NO_LINK = names.LinkId(0)


class Shell:
    """The state machine of the server agent. `boot` is the durable counter that increases with each start of the
    agent.
    """

    owes_goodbye: Callable[[], bool] = bool
    """Returns whether the coordinator must learn of a shutdown before it begins. The caller sets the function."""

    def __init__(
        self,
        me: subscriber.Me,
        content: mirror.Content,
        shelf: encoding.BodyCache,
        boot: int,
        joined: tuple[protocol_events.Parent, ...],
        floor: names.Version = names.NO_VERSION,
    ) -> None:
        """Create the state machine of the server agent.

        - `shelf` caches the configuration documents by digest.
        - `joined` holds the parent addresses that are stored with the server's identity. The server tries these
          addresses last, after those in the document and in its membership record.
        - `floor` is the version that the server had accepted before the agent started. The server accepts no older
          version, even if it has lost the document of that version.
        """
        self.me = me
        self.workers = node_set.WorkerSet()
        check = site_reader.check_readable
        self.verifier = object_verifier.Verifier(content, shelf, me.cluster, check, floor=floor, own=me.server_id)
        self.verifier.patient = True
        self.verifier.enable_prefetch(lambda: self._admission_state is objects.AdmissionState.PLACED)
        self.revisions = running_set.RevisionTrackers(me.server_id, self.verifier, floor)
        self.running = self.revisions.default
        """The revision of the application `default`, which governs everything that is not a role."""
        self.workers.stock = self.running.stock
        self.subscriber = subscriber.Subscriber(me, self.verifier, boot)
        self.peers = publisher.Publisher(me.cluster, me.server_id, content, shelf, self._authorize_peer)
        excerpts = worker_excerpts.Excerpts(shelf, self.revisions.documents)
        self._workers = worker_links.WorkerLinks(me, self.verifier, self.workers, excerpts, lambda: self.admission)
        self._copy_turns = copy_turns.CopyTurns(self._template_of, self._keep_of)
        self.below = self._workers.publisher
        self.router = routing.Router(self.subscriber, self.peers, self.below, self.workers)
        self.asks = self.router.asks
        self._scheduler = scheduler.Schedulers(self.revisions, self.subscriber, self.asks, self._workers.link_of)
        self.groups: Callable[[], tuple[group_states.Group, ...]] = tuple
        """Returns the state of this server's standby groups."""
        self.upgrade: upgrade.Progress | None = None
        """The state of this server's version, which the caller keeps up to date. It is None after a pip
        installation.
        """
        self.requires_user: bool | None = None
        """Whether programs must name their user on this server. The caller sets the value."""
        self.default_user = ""
        """See `messages.AckState.default_user`. The caller sets the value."""
        self.retries = 0
        """How often an operator has asked this agent to retry what has failed."""
        self.observers = 0
        """How many of the caller's tasks are waiting for the output `StateChanged`."""
        self._joined, self._epoch = joined, names.Epoch(boot, 0)
        self._refused: tuple[names.Version, names.Digest, object_verifier.Refusal] | None = None
        self._reported: messages.AckState | None = None
        self._ack_due: float | None = None
        """Until when the next ack waits for the worker processes that have just been sent a revision."""
        self._papers, self._downloads = status.CertificateInfo(), events.Downloads({})
        self._is_socket_crowded, self._listener_warning, self._full_disk = False, ("", ""), ""
        self._now = 0.0

    # --- state -----------------------------------------------------------------------------------------------------

    @property
    def nodes(self) -> dict[names.NodeName, node.Node]:
        return self.workers.nodes

    @property
    def role_acks(self) -> list[messages.RoleAck]:
        """The latest reports of the roles in all connected worker processes."""
        return [ack for item in self.nodes.values() if item.ack is not None for ack in item.ack.roles]

    @property
    def ready_periods(self) -> dict[str, object]:
        return {name: period for item in self.nodes.values() for name, period in item.ready_periods.items()}

    @property
    def content(self) -> mirror.Content:
        return self.verifier.content

    @property
    def admission(self) -> objects.Admission | None:
        """The server's own membership record."""
        own = self.content.admissions.get(self.me.server_id)
        return None if own is None else own.content

    @property
    def expanded(self) -> expansion.Expanded | None:
        """The site's excerpt (see `document.excerpts`) that shows each role as its application runs it, or None if the
        server has no document.
        """
        return self.revisions.expanded(self.admission)

    def _keep_of(self, application: str) -> int:
        return self.revisions.tracker_for(application).keep.replicas

    def _template_of(self, role: names.RoleName) -> str:
        written = None if (expanded := self.expanded) is None else expanded.document.roles.get(role)
        return "" if written is None else written.like or ""

    def content_of(self, worker: names.NodeName) -> mirror.Content:
        """Return the revision that the application of a worker process runs."""
        item = self.nodes.get(worker)
        return (self.running if item is None else self.revisions.tracker_for(item.application)).content

    @property
    def is_placed(self) -> bool:
        """Whether this server is listed in the configuration document that it runs."""
        return placement.is_placed(self.admission, self.expanded)

    @property
    def deadline(self) -> float:
        """The time at which the caller must send the next `Tick` input."""
        others = (self.asks.deadline, self._ack_due, *self.revisions.deadlines, *self.workers.deadlines)
        deadlines = (due for due in others if due is not None)
        return min(self.subscriber.deadline, self.peers.deadline, self.below.deadline, *deadlines)

    # --- authorization of peers ------------------------------------------------------------------------------------

    def _authorize_peer(
        self, peer: names.ServerId, hello: messages.Hello, proof: protocol_events.PeerAuthInfo
    ) -> authorization.Verdict:
        situation = authorization.AuthorizationContext(self.content, self.verifier.keyring, None)
        return authorization.authorize(authorization.SHELL, situation, peer, hello, proof)

    # --- inputs ----------------------------------------------------------------------------------------------------

    def handle(self, event: Input, now: float) -> tuple[Output, ...]:
        """Handle one input of the server agent's state machine, and return the outputs. The `propagation` package
        describes the order in which the caller must perform them.
        """
        self._now = now
        outputs: list[Output] = []
        if isinstance(event, events.NodeInput):
            outputs += self._handle_worker_event(event, now)
        else:
            outputs += self._handle_connection_event(event, now)
            if not outputs and self._is_child_heartbeat(event):
                return ()  # many arrive each second, and neither the ack nor a node depends on them
        has_contact_changed = self.revisions.check_trials(self.admission, self.subscriber.freshness, now)
        if self.revisions.is_due(now) or has_contact_changed:
            outputs += self._on_content_changed(now)
        if sum(one.deferral.take_due_clock_reading(now) for one in self.revisions.by_name.values()):
            outputs.append(events.ReadClock())
        if _has_only_routine_outputs(event, outputs):
            if self._is_ready_and_idle and (
                isinstance(event, protocol_events.FrameReceived) or events.ReadClock() in outputs
            ):
                return tuple(outputs)  # the time follows at once, and a tick within a heartbeat
        elif outputs or not (
            isinstance(event, protocol_events.FrameReceived) and isinstance(event.frame, messages.Ack)
        ):
            outputs += self._send_ack_if_changed()  # accepted is reported before any process changes
        outputs += self._reconcile(now)
        if self.observers:
            outputs.append(events.StateChanged())
        return (*outputs, *self._send_ack_if_changed())

    def set_boot(self, boot: int) -> tuple[Output, ...]:
        """Switch to the increased boot counter `boot`, and resend the server's acknowledgement so that the parent
        no longer ignores it as outdated.
        """
        self.subscriber.boot = boot
        self._epoch = names.Epoch(boot, self._epoch.seq)
        self._reported = None
        return self._send_ack_if_changed()

    def set_certificate_info(self, papers: status.CertificateInfo, now: float) -> tuple[Output, ...]:
        """Record the details of the server's current certificate, such as its expiry. If the server's
        acknowledgement changes as a result, send the new acknowledgement to the parent.
        """
        self._papers, self._now = papers, now
        return self._send_ack_if_changed()

    def set_socket_crowded(self, is_crowded: bool) -> tuple[Output, ...]:
        """Record whether the local socket is close to its limit of connections, and send the resulting ack."""
        self._is_socket_crowded = is_crowded
        return self._send_ack_if_changed()

    def set_listener_warning(self, warning: tuple[str, str]) -> tuple[Output, ...]:
        """Record the code and the message of a warning about the agent's listeners, and send the resulting ack."""
        self._listener_warning = warning
        return self._send_ack_if_changed()

    def set_full_disk(self, mount: str) -> tuple[Output, ...]:
        """Record the mount point of a disk that rejects writes, or an empty string, and send the resulting ack."""
        self._full_disk = mount
        return self._send_ack_if_changed()

    def redial(self, now: float) -> tuple[Output, ...]:
        """Reconnect to the parent after a certificate renewal; see `Subscriber.redial`."""
        return tuple(self._route_outputs(self.subscriber.redial(now), now))

    def on_imported(self, outputs: Iterable[object_verifier.Output], now: float) -> tuple[Output, ...]:
        """Handle a revision that was imported from a bundle file. `outputs` are the result of verifying the bundle
        with the `verifier` state machine.
        """
        return (*self._route_outputs(outputs, now), *self._send_ack_if_changed())

    def accept_objects(self, objects_: tuple[bytes, ...], now: float) -> tuple[Output, ...]:
        """Verify and store the signed objects in a response from the coordinator, such as a membership record. The
        objects are handled as if a parent had sent them.
        """
        return tuple(self._route_outputs(self.verifier.on_offer(_NO_LINK, messages.Offer(objects_, None)), now))

    def answer(self, link: names.LinkId, ask_id: int, code: str, data: bytes, now: float) -> tuple[Output, ...]:
        """Send the caller's response to a request. The state machine passed that request to the caller earlier, in
        a `RequestReceived` output.
        """
        return tuple(self._route_outputs(self.asks.answer(link, ask_id, code, data), now))

    def request_coordinator(self, number: int, verb: str, data: bytes, now: float) -> tuple[Output, ...]:
        """Send a request to the coordinator on behalf of this server. The response arrives later as an `Answered`
        output with the same `number`, which must be positive.
        """
        owner = requests.Requester(None, number)
        return tuple(self._route_outputs(self.asks.ask(owner, self.subscriber.link, verb, "", data, now), now))

    @property
    def _admission_state(self) -> objects.AdmissionState | None:
        own = self.admission
        return None if own is None else own.state

    @property
    def prepared_body(self) -> bytes | None:
        """The document of the prepared revision, if it is stored here."""
        holding = self.verifier.holding
        return self.verifier.bodies.get(holding.digest) if holding.stage is prepared_body.DownloadStage.HELD else None

    def drained(self, link: names.LinkId, now: float) -> tuple[Output, ...]:
        """Note that all data written to this connection has been sent."""
        side = self.below if self.below.is_child_link(link) else self.peers
        return tuple(self._route_outputs(side.drained(link, now), now))

    def _handle_connection_event(self, event: protocol_events.Input, now: float) -> list[Output]:
        match event:
            case protocol_events.FrameReceived(link, messages.Ask() as ask) if self.router.is_established(link):
                return self._route_outputs(self.router.on_frame(link, ask, now), now)
            case protocol_events.FrameReceived(link, messages.Answer() as answer) if self.router.is_established(link):
                return self._route_outputs(self.asks.on_response(link, answer), now)
            case protocol_events.Tick():
                outputs = self._route_outputs(self.asks.tick(now), now)
                for part in (self.subscriber, self.peers, self.below):
                    outputs += self._route_outputs(part.handle(event, now), now)
                return [*outputs, *self.workers.check_responsive(now)]
            case protocol_events.ChildConnected(peer=peer):
                side = self.below if peer.startswith(worker_links.UNIX_PEER) else self.peers
                return self._route_outputs(side.handle(event, now), now)
            case protocol_events.Disconnected(link):
                outputs = self._route_outputs(self.asks.on_disconnect(link), now)
                return outputs + self._route_outputs(self._link_owner(link).handle(event, now), now)
            case protocol_events.FrameReceived(link):
                return self._route_outputs(self._link_owner(link).handle(event, now), now)
            case _:
                return self._route_outputs(self.subscriber.handle(event, now), now)

    def _is_child_heartbeat(self, event: protocol_events.Input) -> bool:
        if not isinstance(event, protocol_events.FrameReceived) or not isinstance(event.frame, messages.Heartbeat):
            return False
        return self._link_owner(event.link) is not self.subscriber

    @property
    def _is_ready_and_idle(self) -> bool:
        """Whether the server is ready, and waits for nothing but its window."""
        reported = self._reported
        return (
            reported is not None
            and self._ack_due is None
            and reported.level is messages.Level.READY
            and {reported.code, *(one.code for one in reported.applications)} <= {"", messages.WINDOW_CLOSED}
        )

    def _link_owner(self, link: names.LinkId) -> subscriber.Subscriber | publisher.Publisher:
        if self.below.is_child_link(link):
            return self.below
        return self.peers if self.peers.is_child_link(link) else self.subscriber

    def _route_outputs(self, inner: Iterable[_Inner], now: float) -> list[Output]:
        outputs: list[Output] = []
        for output in inner:
            if isinstance(output, protocol_events.Store):
                outputs += (*self._save_running_revision(), output)
            elif isinstance(output, requests.Answered) and output.id < 0:
                outputs += self._route_outputs(self._scheduler.on_response(output, now), now)
            elif isinstance(output, _OUTWARD):
                outputs.append(output)
            elif isinstance(output, requests.RequestReceived):
                outputs += self._handle_request(output, now)
            elif isinstance(output, events.NodeInput):
                outputs += self._handle_worker_event(output, now)
            else:
                outputs += self._handle_internal(output, now)
        return outputs

    def _handle_internal(self, child_ack: _Inner, now: float) -> list[Output]:
        match child_ack:
            case object_verifier.ContentStored() | scheduler.ChooseRevisionAgain():
                return self._on_content_changed(now)
            case object_verifier.Refused(version, digest, refusal):
                self._refused = (version, digest, refusal)
            case subscriber.HeartbeatReceived(raw):
                self.peers.set_heartbeat(raw)
                self.below.set_heartbeat(raw)
            case subscriber.ResendRequired():
                self._reported = None
            case subscriber.BootCounterTooLow(known):
                return self._raise_boot(known)
            case publisher.UpwardOffer(link, offer):
                return self._route_outputs(self.verifier.on_offer(link, offer, below=True), now)
            case publisher.UpwardChunk(link, chunk):
                return self._route_outputs(self.verifier.on_chunk(link, chunk), now)
            case publisher.ChildUp() | publisher.ChildAck() | publisher.ChildDown():
                self._workers.on_child_event(child_ack)
            case _:
                pass
        return []

    # --- configuration ---------------------------------------------------------------------------------------------

    def _on_content_changed(self, now: float) -> list[Output]:
        """React to a newly stored signed object, such as the active revision, the trusted keys or a membership
        record. Update which revision the server runs, its worker processes and its list of parents.
        """
        if self._refused is not None and self._refused[0] <= self.content.version:
            self._refused = None
        self.workers.trust = self.content.trust.raw
        own = self.admission
        timer_starts = self.revisions.choose(own, now)
        trial = self.revisions.take_new_trial(own)
        outputs: list[Output] = [] if trial is None else [events.UnconfirmedStarted(trial)]
        outputs += [*self._save_running_revision(), events.ContentChanged()]
        outputs += [events.UnconfirmedStarted(self.content.version)] if timer_starts else []
        expanded = self.expanded
        self._plan_workers(own)
        outputs += self._route_outputs(self.peers.publish(self.content), now)
        outputs += self._route_outputs(self.peers.set_referrals(placement.referrals(own, expanded)), now)
        if own is not None and expanded is not None:
            self.subscriber.freshness.interval_s = site_heartbeat.interval_s(expanded.document, own.site)
        self.subscriber.set_stream_parents(*placement.stream_parents(own, expanded))
        parents = placement.parents(own, expanded, self._joined)
        return outputs + self._route_outputs(
            self.subscriber.set_parents(parents, now, unplaced=not self.is_placed), now
        )

    def _plan_workers(self, own: objects.Admission | None) -> None:
        revisions, nodes = self.revisions, self.revisions.nodes(own)
        owners = {planned.name: name for name, group in nodes.items() for planned in group}
        self.workers.plan((planned for group in nodes.values() for planned in group), owners)
        for name, one in revisions.by_name.items():
            timezone = placement.timezone(own, revisions.documents.site_excerpt(one.content.digest, own))
            self.workers.set_revision(one.content.version, one.content.digest, timezone, name)

    def _save_running_revision(self) -> list[Output]:
        record = self.revisions.record_to_save()
        return [] if record is None else [events.SaveRunningRevision(record)]

    # --- nodes -----------------------------------------------------------------------------------------------------

    def _handle_worker_event(self, event: events.NodeInput, now: float) -> list[Output]:
        match event:
            case events.AdoptionFinished():
                self.workers.began = True
                return self._on_content_changed(now)
            case events.Retry():
                return self._retry(now)
            case events.Downloads():
                self._downloads = event
                return []
            case _ if isinstance(event, events.RestartInput):
                return self._handle_restart_event(event, now)
            case events.WakeDormantWorker(name):
                self.nodes[name].dormancy.end()
                return list(self._send_ack_if_changed())
            case events.StopNodes() if self.revisions.announce_shutdown(self.admission) or self.owes_goodbye():
                return [events.SayGoodbye()]
            case events.StopNodes():
                self.workers.stop()
                return []
            case events.SuspendNodes():
                self.workers.set_suspended(on=True)
                return []
            case events.RestartOutdatedWorkers(everything):
                self.workers.refresh.begin(self.nodes, everything=everything)
                return []
            case _:
                return list(self.workers.handle_event(event, now))

    def _handle_restart_event(self, event: events.RestartInput, now: float) -> list[Output]:
        match event:
            case events.StoredItemsChanged():
                return self._route_outputs(self._scheduler.on_stock_changed(event), now)
            case events.PeersResponded():
                return self._route_outputs(self._scheduler.on_peer_reports(event, now), now)
            case events.PartnersResponded():
                return self._route_outputs(self._scheduler.on_partner_reports(event, now), now)
            case events.SiteLookedUp(revision, is_guess, application):
                if application in self.revisions.by_name:
                    self.revisions.tracker_for(application).adopt(revision, is_guess=is_guess)
                return self._on_content_changed(now)
            case events.UpgradeProgressChanged():
                return []  # only the ack changes
            case events.WallClock():
                outputs = self._route_outputs(self._scheduler.check_contact(now), now)
                checked = self._scheduler.check_restart_conditions(event, now, self._build_ack(), self.role_acks)
                return outputs + self._route_outputs(checked, now)

    def _retry(self, now: float) -> list[Output]:
        """Retry everything that was rejected or has failed. The request is also forwarded to every connected worker
        process, because each process tracks its own failures.
        """
        self.verifier.allow_refetch()
        self.retries += 1
        self.workers.set_suspended(on=False)
        self._refused = None
        outputs: list[Output] = []
        for item in self.nodes.values():
            item.on_configured()
            if item.link is not None:
                outputs += self._route_outputs(self.asks.ask(_OWN, item.link, operations.RETRY.name, "", b"", now), now)
        return outputs

    def _reconcile(self, now: float) -> list[Output]:
        """Start or stop worker processes to match the accepted document, one step at a time. When no unwanted
        process is running any more, send the configuration to the wanted ones.
        """
        self.workers.waits = self.revisions.is_undecided
        step, revisions = self.workers.converge(now), self.revisions.by_name
        proceeding = (revisions.keys() if step.settled else step.proceeding) - self.workers.applications_on_hold
        offers = self._workers.publish(
            {name: one.content for name, one in revisions.items() if name in proceeding}, self._copy_turns
        )
        if offers and len(revisions) > 1 and self._ack_due is None:
            self._ack_due = now + ACK_DELAY_S
        return [*step.outputs, *self._route_outputs(offers, now)]

    # --- requests --------------------------------------------------------------------------------------------------

    def decode_request[Request](self, operation: operations.Operation[Request, Any], data: bytes) -> Request:
        """Decode and verify a request that was passed to the caller; see `Router.decode_request`."""
        return self.router.decode_request(operation, data)

    def _handle_request(self, request: requests.RequestReceived, now: float) -> list[Output]:
        """Respond to a permitted request about the agent's own state. Any other request is passed to the caller."""
        match request.verb:
            case operations.STATUS.name:
                return self._respond(request, operations.STATUS.encode_response(self.status(now)), now)
            case operations.RAISE_BOOT.name:
                return self._respond(request, b"", now) + self._handle_raise_boot(request.data)
            case operations.REJECT_COPY.name:
                return self._handle_duplicate_rejection(request, now)
            case operations.OPEN_WINDOW.name:
                revision = self._scheduler.override_window(self.content.version.generation)
                response = operations.OPEN_WINDOW.encode_response(revision)
                return self._respond(request, response, now) + self._on_content_changed(now)
            case _:
                return [request]

    def _respond(self, request: requests.RequestReceived, data: bytes, now: float) -> list[Output]:
        return self._route_outputs(self.router.respond(request, data=data), now)

    def _handle_duplicate_rejection(self, request: requests.RequestReceived, now: float) -> list[Output]:
        """Yield to the original. The request names the copy's boot, because a relay may have changed its child."""
        claim = self.me.claim()
        if claim is None or request.data != claim.boot.encode():
            return self._route_outputs(self.router.respond(request, errors.ConflictError.code), now)
        response = self._respond(request, b"", now)
        return response + self._route_outputs(self.subscriber.disconnect_as_duplicate(now), now)

    def _handle_raise_boot(self, data: bytes) -> list[Output]:
        """Handle the coordinator's request to raise this server's boot counter above the value in `data`.

        The boot counter counts the starts of the server agent. The counter can go backwards, for example after a
        disk restore. Other servers then ignore this server's acknowledgements as outdated until the counter is
        raised.
        """
        if not data.isdigit() or len(data) > _BOOT_DIGITS or int(data) < self._epoch.boot:
            return []
        return self._raise_boot(int(data))

    def _raise_boot(self, known: int) -> list[Output]:
        """Return the output that raises the server's boot counter above the value `known`. The size of each
        increase is limited, so that a malicious parent cannot exhaust the counter.
        """
        known = min(known, self._epoch.boot + limits.BOOTS_AT_ONCE)
        return [events.RaiseBootCounter(known)] if known < limits.BOOTS else []

    def status(self, now: float) -> server_status.Status:
        """Return the status of this server."""
        own, verdict, parent = self.admission, self._reported or self._build_ack(), self.subscriber.parent
        stale = self.subscriber.stale_since(now)
        state = "unknown" if own is None else own.state.value
        return server_status.Status(
            server="" if own is None else own.name,
            site="" if own is None else own.site,
            state="leaving" if state == "placed" and not (self.is_placed or self.revisions.is_undecided) else state,
            accepted=str(self.revisions.oldest.version),
            digest=self.revisions.oldest.digest,
            level=verdict.level.label,
            outcome=verdict.outcome.value,
            detail=f"{verdict.code}: {verdict.detail}" if verdict.code else verdict.detail,
            boot=self._epoch.boot,
            parent="" if parent is None else f"{parent.server} {parent.address}:{parent.port}".strip(),
            turned_away="" if parent is not None else self.subscriber.turned_away,
            stale_since_s=None if stale is None else now - stale,
            nodes=tuple(status.node_status(item) for _name, item in sorted(self.nodes.items())),
            certificate_until=self._papers.until,
            certificate_expired=self._papers.expired,
            public_key=self._papers.public_key,
            program=program.VERSION,
            groups=self.groups(),
        )

    # --- the server's own ack --------------------------------------------------------------------------------------

    def _build_ack(self) -> messages.AckState:
        # Only placed servers receive the coordinator's heartbeats.
        hears_beats = self._admission_state is objects.AdmissionState.PLACED and self.subscriber.link is not None
        is_stale = hears_beats and self.subscriber.stale_since(self._now) is not None
        server = server_ack.ServerFacts(
            is_placed=self.is_placed,
            refused=self._refused,
            warning=acks.server_warning(
                self.verifier.last_rejection_reason,
                self._papers,
                stale=is_stale,
                is_socket_crowded=self._is_socket_crowded,
                of_listeners=self._listener_warning,
            ),
            issuer=self._papers.issuer,
            downloads=self._downloads.roles,
            progress=self.upgrade,
            desired_version="" if self.upgrade is None else self.upgrade.desired_version(self.expanded),
            full_disk=self._full_disk,
            requires_user=self.requires_user,
            default_user=self.default_user,
        )
        return server_ack.build(self.revisions, self.nodes, server)

    def _send_ack_if_changed(self) -> tuple[Output, ...]:
        """Send the server's ack to the parent as soon as it changes."""
        is_unassigned = self._admission_state is objects.AdmissionState.PARKED
        has_nothing = self.revisions.is_looking_up or (self.content.target is None and not is_unassigned)
        if self._ack_due is not None and (self._now >= self._ack_due or self._workers.have_all_workers_acked):
            self._ack_due = None
        if not self.workers.began or has_nothing or self._ack_due is not None:
            return ()
        verdict = self._build_ack()
        if verdict == self._reported:
            return ()
        earlier, self._reported = self._reported, verdict
        self._epoch = names.Epoch(self._epoch.boot, self._epoch.seq + 1)
        outputs = self.subscriber.send_ack(msgspec.structs.replace(verdict, epoch=self._epoch))
        facts = {
            "revision": str(verdict.version),
            "reached": verdict.level.label,
            "outcome": verdict.outcome.value,
        }
        has_changed = earlier is None or (earlier.version, earlier.level, earlier.outcome) != (
            verdict.version,
            verdict.level,
            verdict.outcome,
        )
        notes = [protocol_events.LogEntry(protocol_events.Severity.INFO, "server acks", facts)] if has_changed else []
        return (*notes, *(output for output in outputs if isinstance(output, _OUTWARD)))


def _has_only_routine_outputs(event: Input, outputs: list[Output]) -> bool:
    """Return whether `event` has led only to heartbeats, or to work whose result arrives as another input."""
    is_request = isinstance(event, protocol_events.FrameReceived) and isinstance(
        event.frame, messages.Heartbeat | messages.Ask | messages.Offer
    )
    return (isinstance(event, protocol_events.Tick | events.WallClock) or (is_request and bool(outputs))) and all(
        isinstance(
            one,
            events.FailoverDecisionsReceived | events.ReadClock | requests.RequestReceived | protocol_events.Store,
        )
        or (isinstance(one, protocol_events.Send) and isinstance(one.frame, messages.Heartbeat))
        for one in outputs
    )
