"""Implements the parent's side of a hop. The publisher tracks the connected children, the objects that each child
has been offered, and the state that each child has reported.

There is one `Child` per connection. The `Authorize` callback decides what each child may see. The decision is
repeated whenever the signed objects change, so a server that a revision adds or removes is notified without
reconnecting.

The publisher follows these rules:

- An offer contains only objects that are newer than those of the child. Each offer is encoded once for all children
  that need it.
- If a child has rejected a target, that target is not sent to the child again.
- At most `limits.SENDS_IN_FLIGHT` chunks are in flight, and a slow child does not affect the other children.
- A child that is silent for `limits.SILENT_S` is disconnected. `metered_sites` extends that timeout for the relays
  of metered sites.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec

from tiercast.common import limits
from tiercast_core import names, program
from tiercast_core.propagation import interim, mirror
from tiercast_core.propagation.parent import (
    child_acks,
    children,
    duplicate_identity,
    metered_sites,
    missing_objects,
    requests,
    seniority,
)
from tiercast_core.propagation.protocol import ack_bounds, events, messages, objects, permissions, versions
from tiercast_core.propagation.transfer import chunks, encoding

Scope = permissions.Scope
Admit = children.Admit
Refuse = children.Refuse
Authorize = children.Authorize
Child = children.Child
ChildUp = children.ChildUp
ChildRemarked = children.ChildWarningChanged
ChildDown = children.ChildDown
ChildRefused = children.ChildRefused
ChildAck = children.ChildAck
ChildRollup = children.ChildRollup
ChildSign = children.ChildHeartbeat
UpwardOffer = children.UpwardOffer
UpwardChunk = children.UpwardChunk

Output = (
    events.Send
    | events.Authenticated
    | events.Close
    | events.LogEntry
    | ChildUp
    | ChildRemarked
    | ChildDown
    | ChildRefused
    | ChildAck
    | ChildRollup
    | ChildSign
    | UpwardOffer
    | UpwardChunk
)

Acks = Sequence[tuple[names.LinkId, messages.AckState, float]]
"""Acks from children, each with its connection and arrival time."""
Parts = child_acks.Parts
Beats = Sequence[tuple[names.LinkId, messages.Heartbeat, float]]
"""Heartbeats from children, each with its connection and arrival time."""

EARLY_S = limits.HEARTBEAT_S / 4
"""How much earlier than usual a child may get its heartbeat, so that the heartbeat shares a packet with a request."""
SILENT = "silent"
"""The reason for closing the connection of a child that has stopped sending."""
CONTESTED = "another machine was just connected with this server's identity; checking whether it still runs"


class Publisher:
    """The state machine with which a parent distributes signed objects to its children. The attribute `content`
    holds those objects, and only `publish` changes it.
    """

    def __init__(
        self,
        cluster: names.ClusterId,
        server_id: names.ServerId,
        content: mirror.Content,
        shelf: encoding.BodyCache,
        authorize: Authorize,
    ) -> None:
        self.children: dict[names.LinkId, Child] = {}
        self._by_identity: dict[duplicate_identity.Key, Child] = {}
        """The connected children, indexed by the key that `_identity` returns."""
        self.content = content
        self._by_worker: Mapping[str, mirror.Content] = {}
        self._cluster = cluster
        self._server_id = server_id
        self._body_cache = shelf
        self._authorize = authorize
        self._epochs: dict[names.ServerId, names.Epoch] = {}
        """The highest known epoch (boot counter and sequence number) of each server's acks. The acks of a connected
        child are entered here only when its connection closes.
        """
        self._waiting: dict[names.LinkId, float] = {}
        self._peers: dict[names.LinkId, events.ChildConnected] = {}
        self._bodies = chunks.ChunkQueue(shelf)
        self._duplicates = duplicate_identity.DuplicateDetector()
        self._seniority = seniority.IdentityArbiter()
        self.deadline = 0.0
        """The time at which the next `Tick` is due."""
        self._beat_at = 0.0
        self._served_early: set[names.LinkId] = set()
        self.metered = metered_sites.HeartbeatSchedule()
        self.fresh = b""
        self._referrals: tuple[objects.ParentAddress, ...] = ()
        self.excerpt_for: Callable[[Child], bytes | None] | None = None
        """In a server agent, returns the excerpt that a worker process gets instead of the document, if any."""

    # --- called by the owner ---------------------------------------------------------------------------------------

    def publish(
        self,
        content: mirror.Content,
        *,
        same_rights: bool = False,
        by_worker: Mapping[str, mirror.Content] | None = None,
    ) -> tuple[Output, ...]:
        """Distribute new signed objects. Every child is authorized again, and is then offered the objects that it
        lacks.

        Set `same_rights` to skip the authorization if none of its inputs has changed. `by_worker` holds the objects for
        the worker processes whose application runs another revision.
        """
        may_change = content.runs != self.content.runs or by_worker or self._by_worker
        before = [(one, self.content_for(one.hello)) for one in self.children.values()] if may_change else ()
        self.content, self._by_worker = content, by_worker or {}
        for child, old in before:
            new = self.content_for(child.hello)
            if old.runs != new.runs or new.numbers.target < old.numbers.target:
                self._resend_target(child)
        outputs: list[Output] = []
        for child in () if same_rights else list(self.children.values()):
            outputs += self._authorize_again(child)
        return (*outputs, *self._offer(tuple(self.children.values()), same_admissions=same_rights))

    def content_for(self, hello: messages.Hello) -> mirror.Content:
        """Return the signed objects that are published to the child with this hello."""
        return self._by_worker.get(hello.name, self.content)

    def _group_children_by_content(self, below: Iterable[Child]) -> Iterable[tuple[mirror.Content, Iterable[Child]]]:
        if not self._by_worker:
            return ((self.content, below),)
        groups: dict[int, tuple[mirror.Content, list[Child]]] = {}
        for child in below:
            content = self.content_for(child.hello)
            groups.setdefault(id(content), (content, []))[1].append(child)
        return groups.values()

    def _resend_target(self, child: Child) -> bool:
        """Make sure that a worker process is offered the signed target again if it runs a different revision than
        its server. Return whether a new offer is needed.
        """
        content = self.content_for(child.hello)
        if child.admit.scope is not Scope.NODE or content.target is None:
            return False
        if child.ack is not None and child.ack.digest == content.digest:
            return False
        child.sent = msgspec.structs.replace(child.sent, target=names.NO_SERIAL)
        return True

    def record_epoch(self, server: names.ServerId, epoch: names.Epoch) -> None:
        """Record the highest known epoch (boot counter and sequence number) of a server's acks. The epoch may come
        from an ack that the server sent to another parent.
        """
        known = self._epochs.get(server)
        if known is None or epoch > known:
            self._epochs[server] = epoch

    def _known_boot(self, peer: names.ServerId, hello: messages.Hello) -> int:
        """Return the boot counter to send to a child in the `Welcome` frame.

        A child whose disk was lost or restored may reuse old ack sequence numbers. The parent would ignore those
        acks as outdated. The parent therefore sends such a child a higher boot counter, which makes the child raise
        its own counter.
        """
        known = self._epochs.get(peer)
        if known is None:
            return 0
        claimed = names.Epoch(hello.boot, 0) if hello.ack is None else hello.ack.epoch
        return known.boot + 1 if claimed < known and hello.boot == known.boot else known.boot

    def set_heartbeat(self, raw: bytes) -> None:
        """Set the newest signed coordinator heartbeat, which is sent to the children with the next heartbeat frame."""
        self.fresh = raw

    def set_referrals(self, addresses: tuple[objects.ParentAddress, ...]) -> tuple[Output, ...]:
        """Set the addresses of other parents (referrals). Each child receives these addresses when it connects.

        If the addresses have changed, unassigned children are disconnected with a `Bye` frame that carries the new
        addresses. The disconnect is needed because an offer cannot carry referrals.
        """
        if addresses == self._referrals:
            return ()
        self._referrals = addresses
        parked = tuple(link for link, child in self.children.items() if child.admit.scope is Scope.PARKED)
        return self._dismiss(
            parked, messages.Bye("the address of the coordinator or a site relay has changed", 0.0, addresses)
        )

    def newest_child_on_server(self, peer: names.ServerId, kind: messages.ChildKind) -> Child | None:
        """Return the most recently connected child of this `kind` on the server `peer`, or None."""
        if kind is messages.ChildKind.SHELL:  # a server agent has no name, so it has only one connection
            return self._by_identity.get((peer, kind, ""))
        result = [c for c in self.children.values() if c.peer == peer and c.hello.kind is kind]
        return result[-1] if result else None

    def deliver(self, delivery: interim.Delivery) -> tuple[events.Send, ...]:
        """Send an interim revision to its server. Return nothing if that server's agent is not a child."""
        child = self.newest_child_on_server(delivery.server, messages.ChildKind.SHELL)
        if child is None or not child.placed:
            return ()
        return tuple(events.Send((child.link,), frame) for frame in delivery.frames)

    def disconnect_all(self, reason: str, retry_after_s: float) -> tuple[Output, ...]:
        """Disconnect all children, after sending each a `Bye` frame with the reason and the time to wait before
        reconnecting.
        """
        return self._dismiss(tuple(self.children), messages.Bye(reason, retry_after_s))

    def _dismiss(self, links: tuple[names.LinkId, ...], bye: messages.Bye) -> tuple[Output, ...]:
        if not links:
            return ()
        closes: list[Output] = []
        for link in links:
            closes += self._drop(link, bye.reason)
        return (events.Send(links, bye), *closes)

    # --- inputs ----------------------------------------------------------------------------------------------------

    def handle(self, event: events.Input, now: float) -> tuple[Output, ...]:
        """Handle an input. Inputs that do not concern children are ignored."""
        match event:
            case events.FrameReceived():
                child = self.children.get(event.link)
                if child is not None:
                    return self._on_frame(child, event.frame, now)
                return self._on_hello(event.link, event.frame, now) if event.link in self._waiting else ()
            case events.Tick():
                return self._tick(now)
            case events.ChildConnected():
                self._waiting[event.link] = now
                self._peers[event.link] = event
                return ()
            case events.SlowFrameArriving() if event.link in self.children:
                self.children[event.link].heard = now
                return ()
            case events.Disconnected():
                return self._on_disconnect(event.link, event.reason)
            case _:
                return ()

    def may_send_request(self, link: names.LinkId, verb: str) -> bool:
        """Return whether the child may send this request. A child with an expired certificate may only request a
        certificate renewal. The caller checks any further permissions.
        """
        child = self.children.get(link)
        return child is not None and (not child.admit.expired or verb in requests.OF_EXPIRED)

    def is_child_link(self, link: names.LinkId) -> bool:
        """Return whether this connection belongs to a child."""
        return link in self.children or link in self._waiting

    def _tick(self, now: float) -> tuple[Output, ...]:
        if now < self.deadline:
            return ()
        outputs: list[Output] = []
        for link, since in list(self._waiting.items()):
            if now - since > limits.HELLO_S:
                outputs += self._drop(link, "no hello")
        for child in list(self.children.values()):
            if now - child.heard > limits.SILENT_S and not self.metered.is_silence_expected(child, now):
                outputs += self._drop(child.link, SILENT)
            elif child.doubled and not self._duplicates.is_duplicate(_key(child), now):
                child.doubled = False
                outputs.append(ChildRemarked(child.link))
            elif child.copy is not None and now > child.copy_until:
                child.copy = None
                outputs.append(ChildRemarked(child.link))
        for child, interval_s in self.metered.due(self.children.values(), self.content.numbers, now):
            beat = messages.Heartbeat(self.fresh, missing_objects.permitted_numbers(self.content, child), interval_s)
            outputs.append(events.Send((child.link,), beat))
        if now >= self._beat_at:
            self._beat_at = (now // limits.HEARTBEAT_S + 1) * limits.HEARTBEAT_S  # see `host.ticks`
            outputs += self._send_heartbeats()
        self.deadline = self._next_tick(now)
        return (*outputs, *self._bodies.tick(now))

    def _next_tick(self, now: float) -> float:
        """Return the time of the next heartbeat, or an earlier time if a connection may time out before then."""
        if self._waiting or self.metered.intervals_s:
            return min(self._beat_at, now + limits.HEARTBEAT_S / 2)
        oldest_contact = min((child.heard for child in self.children.values()), default=now)
        # The delay lets one tick find all the children that have fallen silent together.
        return min(self._beat_at, max(oldest_contact + limits.SILENT_S, now) + EARLY_S)

    def send_heartbeat_early(self, link: names.LinkId, now: float) -> tuple[events.Send, ...]:
        """Send a child its next heartbeat now, if that is almost due, for a packet that is being sent anyway."""
        if not self._beat_at - EARLY_S <= now < self._beat_at or link in self._served_early:
            return ()
        child = self.children[link]
        groups = missing_objects.heartbeat_groups(self.content_for(child.hello), self.metered.others([child]))
        self._served_early.add(link)
        beats = (messages.Heartbeat(self.fresh, numbers, 0) for numbers in groups)
        return tuple(events.Send((link,), beat, shares_packet=True) for beat in beats)

    def _send_heartbeats(self) -> list[Output]:
        due = self.metered.others(self.children.values())
        if served := self._served_early:
            due, self._served_early = [child for child in due if child.link not in served], set()
        return [
            events.Send(tuple(links), messages.Heartbeat(self.fresh, numbers, 0))
            for content, group in self._group_children_by_content(due)
            for numbers, links in missing_objects.heartbeat_groups(content, group).items()
        ]

    # --- hello -----------------------------------------------------------------------------------------------------

    def _on_hello(self, link: names.LinkId, frame: messages.AnyFrame, now: float) -> tuple[Output, ...]:
        if not isinstance(frame, messages.Hello):
            return self._drop(link, f"received a {type(frame).__name__.lower()} frame before the hello")
        peer, proof = self._peers[link].peer, self._peers[link].proof
        verdict = self._authorize_hello(peer, frame, proof)
        if isinstance(verdict, Refuse):
            bye = messages.Bye(verdict.reason, verdict.retry_after_s)
            fields = {"peer": peer, "kind": frame.kind.value, "reason": verdict.reason}
            note = events.LogEntry(events.Severity.INFO, "denied a connection from a child", fields)
            child_refused = ChildRefused(peer, frame.kind, verdict.reason, versions.is_too_old(frame))
            return (note, child_refused, events.Send((link,), bye), *self._drop(link, verdict.reason))
        outputs: list[Output] = []
        if (older := self._by_identity.get(_identity(peer, frame))) is not None:
            if frame.claim and not self._seniority.new_machine_wins(_key(older), older.hello.claim, frame.claim):
                return self._reject_duplicate_machine(link, frame.claim, older, now)
            outputs += self._replace_connection(older, frame, now)
        del self._waiting[link]
        ack = None if frame.ack is None else child_acks.limit_to_scope(verdict.scope, frame.ack)
        child = Child(link, peer, frame, verdict, frame.numbers, now, ack, holds=frame.base, proof=proof)
        child.doubled = self._duplicates.is_duplicate(_key(child), now)
        content = self.content_for(frame)
        child.sent = missing_objects.initial_sent_serials(content, frame)
        self.children[link] = self._by_identity[_identity(peer, frame)] = child
        self._resend_target(child)
        own = self.content.admissions.get(self._server_id)
        admission = b"" if own is None or verdict.scope is Scope.NODE else own.raw
        known = 0 if verdict.scope is Scope.NODE else self._known_boot(peer, frame)
        if ack is not None and verdict.scope is not Scope.NODE:
            self.record_epoch(peer, ack.epoch)
        due, trust = missing_objects.permitted_numbers(content, child), content.trust
        newer = verdict.scope is not Scope.NODE and frame.numbers.trust < trust.content.serial
        newer_trust = trust.raw if newer else b""
        items = (self._cluster, known, due, admission, newer_trust, messages.PROTOCOL, program.VERSION)
        fresh = self.fresh if verdict.scope is Scope.SERVER else None
        welcome = messages.Welcome(messages.GREETING, *items, self._referrals, fresh)
        authenticated = events.Authenticated(link, frame.kind in messages.PEOPLE)
        outputs += [authenticated, events.Send((link,), welcome), ChildUp(link)]
        return (*outputs, *self._offer((child,)))

    def _reject_duplicate_machine(
        self, link: names.LinkId, copy: messages.Claim, original: Child, now: float
    ) -> tuple[Output, ...]:
        """Deny a machine the place of a connected machine. The disk may have moved from a machine that has just
        died, so the new machine counts as a copy only after the connected one has responded.
        """
        if original.challenged_at is None:
            original.challenged_at = now
        if original.heard <= original.challenged_at:
            probe = events.Send((original.link,), messages.Newest(objects.SerialNumbers()))
            return (probe, *self._dismiss((link,), messages.Bye(CONTESTED, 1.0)))
        outputs: list[Output] = []
        if original.copy != copy:
            fields = {"server": original.admit.server, "machine": copy.label}
            note = events.LogEntry(events.Severity.WARNING, "rejected a copy of a server's disk", fields)
            outputs.append(note)
        original.copy, original.copy_until = copy, now + seniority.REPORTED_S
        original.challenged_at = None
        bye = messages.Bye(seniority.REJECTED, seniority.RETRY_S)
        return (*outputs, ChildRemarked(original.link), *self._dismiss((link,), bye))

    def _replace_connection(self, older: Child, hello: messages.Hello, now: float) -> tuple[Output, ...]:
        dropped = self._drop(older.link, "replaced by a new connection from the same child")
        if not self._duplicates.record_replaced_connection(_key(older), older.heard, now):
            return dropped
        fields: dict[str, str | int] = {
            "peer": older.peer,
            "server": older.admit.server,
            "kind": hello.kind.value,
        }
        fields |= {"name": hello.name, "boots": f"{older.hello.boot} and {hello.boot}"}
        return (events.LogEntry(events.Severity.WARNING, "two machines with one identity", fields), *dropped)

    def _authorize_hello(
        self, peer: names.ServerId, hello: messages.Hello, proof: events.PeerAuthInfo
    ) -> Admit | Refuse:
        if hello.cluster != self._cluster:
            return Refuse(
                f"the server belongs to another cluster: {hello.cluster[:32]} (expected {self._cluster})",
                limits.BACKOFF_CLAMP_MAX_S,
            )
        # The server agent must learn the protocol of its worker process, and refuses an incompatible one itself.
        if hello.kind is not messages.ChildKind.NODE and (too_far := versions.incompatibility_reason(hello)):
            return Refuse(too_far, limits.BACKOFF_CLAMP_MAX_S)
        return self._authorize(peer, hello, proof)

    def _authorize_again(self, child: Child) -> tuple[Output, ...]:
        verdict = self._authorize_hello(child.peer, child.hello, child.proof)
        if isinstance(verdict, Admit):
            child.set_permissions(verdict)
            return ()
        bye = messages.Bye(verdict.reason, verdict.retry_after_s)
        return (events.Send((child.link,), bye), *self._drop(child.link, verdict.reason))

    # --- offers ----------------------------------------------------------------------------------------------------

    def _offer(self, recipients: tuple[Child, ...], *, same_admissions: bool = False) -> tuple[Output, ...]:
        """Offer each child the signed objects that it lacks. Each distinct frame is built and encoded only once."""
        outputs: list[Output] = []
        recipients = tuple([child for child in recipients if not child.admit.withheld])
        if self.excerpt_for is not None:
            for child in recipients:
                is_due = (
                    missing_objects.permitted_numbers(self.content_for(child.hello), child).target > child.sent.target
                )
                if is_due and (excerpt := self.excerpt_for(child)) is not None:
                    outputs.append(self._send_excerpt(child, excerpt))
        for content, group in self._group_children_by_content(recipients):
            for lack, links in missing_objects.group_children(content, group, same_admissions=same_admissions).items():
                body = self._body_cache.inline(lack.wants, lack.base, local=lack.local) if lack.wants else None
                offers = missing_objects.build_offer_frames(content, lack.raws, body, lack.after)
                outputs += [events.Send(tuple(links), offer) for offer in offers]
        return tuple(outputs)

    def _send_excerpt(self, child: Child, excerpt: bytes) -> events.Send:
        """Send an excerpt, which keeps the document out of the following offer. The child may still pull it."""
        digest, checksum = self.content_for(child.hello).digest, encoding.digest_of(excerpt)
        frame = messages.Excerpt(digest, checksum, b"" if checksum == child.excerpt else excerpt)
        child.pulled, child.excerpt = digest, checksum
        return events.Send((child.link,), frame)

    # --- frames ----------------------------------------------------------------------------------------------------

    def _on_frame(self, child: Child, frame: messages.AnyFrame, now: float) -> tuple[Output, ...]:
        match frame:  # acks are the most frequent frames, so test for them first
            case messages.Ack():
                state = child_acks.record_ack(child, frame.state, now)
                return () if state is None else (ChildAck(child.link, state),)
            case _:
                child.heard = now
        match frame:
            case messages.Heartbeat(fresh) if fresh and child.admit.scope in permissions.OFFERS:
                return (ChildSign(fresh), *self._on_heartbeat(child, frame))
            case messages.Heartbeat():
                return self._on_heartbeat(child, frame)
            case messages.Pull():
                child.pulled = frame.digest
                allowed = child.admit.scope in permissions.PULLS
                local = missing_objects.is_local(child)
                return self._bodies.on_pull(child.link, frame, now, local=local) if allowed else ()
            case messages.Rollup():
                return self._on_rollup(child, frame)
            case messages.Newest():
                child.sent = frame.numbers
                return self._offer((child,))
            case messages.Offer() | messages.Chunk():
                return self._on_upward_data(child, frame)
            case messages.Bye():
                return self._drop(child.link, f"bye: {frame.reason}")
            case _:
                return ()

    def _on_upward_data(self, child: Child, frame: messages.Offer | messages.Chunk) -> tuple[Output, ...]:
        """Handle an offer or a chunk from a child that has newer objects than this parent."""
        if child.admit.scope not in permissions.OFFERS or child.admit.expired:
            return ()
        if isinstance(frame, messages.Chunk):
            return (UpwardChunk(child.link, frame),)
        if len(frame.objects) > limits.OBJECTS_UPWARD:
            return self._drop(
                child.link,
                f"the offer has too many objects: {len(frame.objects)} (limit {limits.OBJECTS_UPWARD})",
            )
        return (UpwardOffer(child.link, frame),)

    def drained(self, link: names.LinkId, now: float) -> tuple[Output, ...]:
        """Note that the connection's write buffer is empty, so that another chunk can be sent."""
        return self._bodies.on_drained(link, now)

    def record_acks(self, acks: Acks) -> list[tuple[names.ServerId, messages.AckState]]:
        """Record the acks of many children. Return the accepted acks, each with the id of its server."""
        counted: list[tuple[names.ServerId, messages.AckState]] = []
        for link, ack, now in acks:
            child = self.children.get(link)
            if child is not None and (state := child_acks.record_ack(child, ack, now)) is not None:
                counted.append((child.peer, state))
        return counted

    def record_group(self, shared: messages.AckState, parts: Parts) -> tuple[child_acks.Counted, Parts]:
        """Record the compact acks of healthy servers that report the same progress, using a fast path.

        `shared` is the content that the acks have in common, and `parts` holds the bytes that differ for each
        server. Return the recorded acks and the leftover parts, which the fast path cannot handle. The caller must
        rebuild a complete ack from each leftover part, and pass those acks to `record_acks`.
        """
        return child_acks.record_group(self.children, self.content.digest, shared, parts)

    def record_heartbeats(self, beats: Beats) -> list[Output]:
        """Handle a batch of plain heartbeats from children. A plain heartbeat is a `Heartbeat` frame without a
        signed coordinator heartbeat in it.
        """
        outputs: list[Output] = []
        digest = self.content.digest
        for link, beat, now in beats:
            child = self.children.get(link)
            if child is None:
                continue
            child.heard, epoch = now, child.epoch
            if (  # fast path for a server that lacks nothing; the result equals that of `_on_heartbeat`
                epoch is not None
                and beat.seq_or_interval == epoch.seq
                and beat.numbers == child.sent
                and child.holds == digest
                and child.placed
            ):
                child.missing = 0
            else:
                outputs += self._on_heartbeat(child, beat)
        return outputs

    def _on_rollup(self, child: Child, rollup: messages.Rollup) -> tuple[Output, ...]:
        if child.admit.scope not in permissions.ROLLS_UP or rollup.seq <= child.rollup_seq:
            return ()
        if child.admit.expired:
            return ()  # a relay with an expired certificate may not report other servers
        if not rollup.full and rollup.seq != child.rollup_seq + 1:
            return ()  # a roll-up was lost; the next heartbeats reveal the gap, and the whole table is then requested
        child.rollup_seq = rollup.seq
        rollup, digest = ack_bounds.truncate_rollup(rollup), self.content.digest
        acks = [group.shared for group in rollup.groups] + [row.ack for row in rollup.rows if row.ack]
        if child.holds != digest and any(ack.digest == digest for ack in acks):
            child.holds = digest  # its servers got the body through it; a wrong guess costs one full pull
        return (ChildRollup(child.link, rollup),)

    def _on_heartbeat(self, child: Child, beat: messages.Heartbeat) -> tuple[Output, ...]:
        """Handle a child's heartbeat. If two consecutive heartbeats show that the child lacks objects, offer the
        objects again. If they show that an ack was lost, ask the child to resend the ack.
        """
        content = self.content_for(child.hello)
        if beat.numbers.target == content.numbers.target:
            child.holds = content.digest  # a relay sends no ack, and without this digest every delta would fail
        reported = child.rollup_seq
        if child.admit.scope is not Scope.EVERYTHING:
            reported = 0 if (epoch := child.epoch) is None else epoch.seq
        lost = beat.numbers.trust < child.sent.trust or beat.numbers.admission < child.sent.admission
        behind = lost or (beat.numbers.target < child.sent.target and not _has_rejected_version(child, content))
        behind = behind or (child.admit.scope is Scope.NODE and _runs_other_revision(child, content))
        reports_count = child.admit.scope is not Scope.EVERYTHING or not child.admit.expired
        report_lost = reports_count and beat.seq_or_interval != reported
        child.missing = child.missing + 1 if behind or report_lost else 0
        if child.missing < 2:
            return ()
        child.missing = 0
        outputs: list[Output] = []
        if report_lost:
            outputs.append(events.Send((child.link,), messages.Newest(objects.SerialNumbers())))
        if behind:
            child.sent = beat.numbers
            self._resend_target(child)
            outputs += self._offer((child,))
        return tuple(outputs)

    # --- disconnecting ---------------------------------------------------------------------------------------------

    def _drop(self, link: names.LinkId, reason: str) -> tuple[Output, ...]:
        return (events.Close(link, reason), *self._on_disconnect(link, reason))

    def _on_disconnect(self, link: names.LinkId, reason: str) -> tuple[Output, ...]:
        self._waiting.pop(link, None)
        self._peers.pop(link, None)
        self._bodies.on_disconnect(link)
        self.metered.on_disconnect(link)
        child = self.children.pop(link, None)
        if child is None:
            return ()
        del self._by_identity[_identity(child.peer, child.hello)]
        if (epoch := child.epoch) is not None and child.admit.scope is not Scope.NODE:
            self.record_epoch(child.peer, epoch)
        return (ChildDown(child, reason),)


def _key(child: Child) -> duplicate_identity.Key:
    return child.peer, child.hello.kind, child.hello.name


def _identity(peer: names.ServerId, hello: messages.Hello) -> duplicate_identity.Key:
    """Return the key by which the parent recognises a child across connections. A worker process is always local
    and has a unique name, so its key omits the server id.
    """
    return names.ServerId("") if hello.kind is messages.ChildKind.NODE else peer, hello.kind, hello.name


def _runs_other_revision(child: Child, content: mirror.Content) -> bool:
    """Return whether a worker process runs a different revision than its server."""
    return content.target is not None and child.ack is not None and child.ack.digest != content.digest


def _has_rejected_version(child: Child, content: mirror.Content) -> bool:
    ack = child.ack
    return ack is not None and ack.outcome is messages.Outcome.REFUSED and ack.version == content.version
