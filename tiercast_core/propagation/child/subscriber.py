"""Implements the child's side of a hop, which connects to a parent, mirrors the parent's signed objects, and sends
acks.

`parent_search` chooses the parent, `handshake` verifies the parent's identity, and `verifier` accepts the parent's
objects. The current connection stays in use while a preferable parent is tried (make-before-break), so a server
that changes its parent never appears offline.

The subscriber follows these rules:

- If the parent has older objects than the child, the subscriber offers the parent the newer objects.
- If the parent is silent for `limits.SILENT_S`, the subscriber disconnects. A frame that is still arriving does not
  count as silence. If the parent has announced a longer heartbeat interval, that interval is added to the timeout.
- If the parent forwards no new coordinator heartbeat for `limits.STALE_S`, the subscriber stays connected, reports
  itself as stale, and tries another parent.
- A server that hosts a site relay tries other parents sooner, and switches to a parent that has a newer target or
  coordinator heartbeat. The reason is that the relay may have missed a move of the coordinator. The other servers
  of the site try only the site's other relays that early.
- A server returns to a preferable parent only if that parent receives the coordinator's heartbeats too.
"""

import math

import msgspec

from tiercast import errors
from tiercast.common import limits, redaction
from tiercast_core import names
from tiercast_core.document import site_heartbeat
from tiercast_core.propagation import store_signs
from tiercast_core.propagation.child import freshness, handshake, object_verifier, parent_search, referrals
from tiercast_core.propagation.parent import seniority
from tiercast_core.propagation.protocol import events, messages, objects

UNGREETED = (
    "the parent closed the connection before the handshake was complete. The parent may have "
    "rejected this server's certificate, for example because this server was revoked and missed a CA "
    "rotation"
)
"""The message to report when a parent closes the connection without an explanation. This happens if the parent
rejects a certificate from a retired CA, because the TLS handshake cannot carry a reason.
"""
PHASE_S = limits.HEARTBEAT_S / 4
"""A child sends its heartbeat in reply to the parent's, unless it has sent one within this time. The reply needs no
timer, and carries the TCP acknowledgement. If the parent's heartbeat is this late, the child sends its own anyway.
"""
REASON_CHARACTERS = 200  # limit for text from a parent whose identity has not been verified yet

Me = handshake.ChildIdentity
_Phase = parent_search.AttemptPhase
_GREETING, _LINKED = _Phase.GREETING, _Phase.LINKED  # looking up a member of an enum is slow in Python 3.11
_Attempt = parent_search.Attempt


class ParentConnected(msgspec.Struct, frozen=True):
    """Tells the caller that the child is connected to a parent. The parent has received the child's serial numbers
    and last ack.
    """

    link: names.LinkId
    parent: events.Parent


class ParentDisconnected(msgspec.Struct, frozen=True):
    """Tells the caller that the connection to the parent has closed."""

    reason: str


class BootCounterTooLow(msgspec.Struct, frozen=True):
    """Tells the caller that this server's boot counter is too low, because the parent knows the higher value
    `known`. The caller must store a boot counter above `known` and resend the ack.
    """

    known: int


class ResendRequired(msgspec.Struct, frozen=True):
    """Tells the caller that the parent has missed an ack or a site relay's report. The caller must resend the ack
    or the report.
    """


class HeartbeatReceived(msgspec.Struct, frozen=True):
    """Tells the caller that a newer signed heartbeat has arrived from the coordinator."""

    raw: bytes


Output = (
    object_verifier.Output
    | events.Dial
    | events.Authenticated
    | events.Close
    | ParentConnected
    | ParentDisconnected
    | BootCounterTooLow
    | ResendRequired
    | HeartbeatReceived
)


class Subscriber:
    """The state machine with which a child connects to a parent and receives the configuration. The caller sets the
    attributes `boot` and `ack`, which are sent to the parent in the next hello.
    """

    def __init__(self, me: Me, taking: object_verifier.Verifier, boot: int) -> None:
        self.me = me
        self.verifier = taking
        self.boot = boot
        self.ack: messages.AckState | None = None
        self.acked = 0
        """The protocol version of the current connection, or of the last one."""
        self.turned_away = ""
        """Why the last parent denied the connection. It is cleared when the child connects."""
        self.rejections_as_copy = 0
        """How often this child was notified that another machine holds its identity."""
        self.freshness = freshness.StalenessTracker()
        self._freshness_error = ""
        self._unreported_freshness: list[bytes] = []
        """The coordinator heartbeats that still have to be reported to the parent (see `store_signs`)."""
        forwards_user_requests = me.kind in messages.PEOPLE
        self._search = parent_search.Search(
            limits.BACKOFF_PEOPLE_S if forwards_user_requests else limits.BACKOFF_CLAMP_MIN_S,
            is_urgent=forwards_user_requests,
        )
        self._referrals = referrals.ParentList(())
        self._unplaced = False
        self._check_at = 0.0
        self._last_beat_at = -math.inf

    # --- called by the owner ---------------------------------------------------------------------------------------

    @property
    def link(self) -> names.LinkId | None:
        """Return the id of the connection to the current parent, or None if the child is not connected."""
        main = self._search.main
        return main.link if main is not None and main.phase is _LINKED else None

    @property
    def parent(self) -> events.Parent | None:
        linked = self._search.current_attempt
        return None if linked is None else linked.parent

    @property
    def search(self) -> parent_search.Search:
        """The search for a parent, with which the owner may look for the successor of a silent coordinator."""
        return self._search

    def stale_since(self, now: float) -> float | None:
        """Return the monotonic time since which the child's configuration has been stale, or None if it is not
        stale. See `StalenessTracker.stale_since`.
        """
        return self.freshness.stale_since(now)

    def set_parents(
        self, parents: tuple[events.Parent, ...], now: float, *, unplaced: bool = False
    ) -> tuple[Output, ...]:
        """Set the list of parents, most preferred first. The current connection stays open until a connection to a
        preferable parent is established.

        Set `unplaced` if this server has no document, or if its document does not list it. Such a server also asks
        other server agents for the addresses of parents.
        """
        if parents == self._referrals.given and unplaced == self._unplaced:
            return ()
        self.freshness.since = now if self.freshness.since is None else self.freshness.since
        self._referrals, self._unplaced = referrals.ParentList(parents), unplaced
        self._search.set_parents(parents, now, self._referrals.referrers if unplaced else ())
        return self._seek_parent(now)

    def set_stream_parents(self, relays: tuple[events.Parent, ...], coordinators: tuple[events.Parent, ...]) -> None:
        """Tell a server which of its parents are the relays of its site, and which are coordinators."""
        self._search.relays, self._search.coordinators = relays, coordinators

    def stream_parents(self) -> parent_search.StreamSources:
        """Return the parents from which a server gets its artifacts and published keys."""
        search = self._search
        return parent_search.order_stream_parents(
            search.relays, search.coordinators, search.latest, search.cut_off_parents
        )

    def redial(self, now: float) -> tuple[Output, ...]:
        """Reconnect after a certificate renewal, because a connection that was opened with an expired certificate
        stays restricted.

        Connection attempts that are still in progress are abandoned too, because they may already have presented
        the old certificate.
        """
        bye = messages.Bye("reconnecting with a renewed certificate", 0.0)
        outputs: list[Output] = []
        for attempt in self._search.attempts:
            if attempt.phase is _Phase.DIALLING:
                self._search.remove_attempt(attempt, now)
            else:
                outputs += [
                    events.Send((attempt.link,), bye),
                    *self._drop(attempt, "another certificate", now),
                ]
        self._search.reset_backoff(now)
        return (*outputs, *self._seek_parent(now))

    def disconnect_as_duplicate(self, now: float) -> tuple[Output, ...]:
        """Disconnect and wait, because this machine is a copy. Trying any other parent would be pointless."""
        self.rejections_as_copy += 1
        self.turned_away = seniority.REJECTED
        outputs: list[Output] = [events.LogEntry(events.Severity.WARNING, seniority.REJECTED, {})]
        for attempt in self._search.attempts:
            if attempt.phase is _Phase.DIALLING:
                self._search.remove_attempt(attempt, now)
            else:
                outputs += self._drop(attempt, "this machine is a copy", now)
        self._search.pause(now + seniority.RETRY_S)
        return tuple(outputs)

    def send(self, frame: messages.AnyFrame) -> tuple[Output, ...]:
        """Send a frame to the parent. The frame is dropped if there is no connection."""
        link = self.link
        return () if link is None else (events.Send((link,), frame),)

    def on_child_heartbeat(self, raw: bytes) -> None:
        """Handle a signed coordinator heartbeat that a child has reported.

        Each heartbeat contains a Raft term and a commit position of the store. If the position is the latest that
        this process has seen in that term, the heartbeat is queued for the parent. The coordinator uses these
        positions to detect that its store has lost data.
        """
        if self.freshness.seen.verify_and_record(raw, self.verifier.keyring):
            self._unreported_freshness.append(raw)
            del self._unreported_freshness[: -store_signs.KEPT]

    def send_ack(self, ack: messages.AckState) -> tuple[Output, ...]:
        """Record the server's new ack, and send it to the parent if there is a connection."""
        self.ack, self.acked = ack, ack.epoch.seq
        return self.send(messages.Ack(ack))

    # --- inputs ----------------------------------------------------------------------------------------------------

    def handle(self, event: events.Input, now: float) -> tuple[Output, ...]:
        """Handle one input. Inputs for connections that do not belong to this subscriber are ignored."""
        # faster than `match`, for the two inputs of every revision
        if isinstance(event, events.FrameReceived):
            return self._on_frame(event, now)
        if isinstance(event, events.StoreResult):
            outputs = self.verifier.on_stored(event.ticket, event.problem, event.lacks)
            return (*outputs, *self._drop_revoked(now)) if self.verifier.keyring.revoked else outputs
        match event:
            case events.ValidationResult():
                return self.verifier.on_validated(event.digest, event.refusal)
            case events.Tick():
                return self._tick(now)
            case events.Opened():
                return self._on_opened(event, now)
            case events.DialFailed():
                return self._on_dial_failed(event, now)
            case events.Disconnected():
                return self._on_closed(event.link, event.reason, now)
            case events.SlowFrameArriving():
                return self._on_receiving(event.link, now)
            case events.ChildConnected():
                return ()

    @property
    def deadline(self) -> float:
        """Return when the next `Tick` is due."""
        return self._check_at

    def _tick(self, now: float) -> tuple[Output, ...]:
        return () if now < self._check_at else self._check(now, is_reply=False)

    def _check(self, now: float, *, is_reply: bool) -> tuple[Output, ...]:
        """Do the periodic work. While the parent's heartbeats arrive on time, they trigger it instead of a timer."""
        self._check_at = now + limits.HEARTBEAT_S / 2
        outputs: list[Output] = []
        for attempt in self._search.attempts:
            if attempt.phase is _Phase.LINKED and now - attempt.heard > attempt.interval_s + limits.SILENT_S:
                outputs += self._drop(attempt, "silent", now)
            elif attempt.phase is _Phase.GREETING and now - attempt.since > limits.HELLO_S:
                outputs += self._drop(attempt, "no welcome", now)
            elif attempt.phase is _Phase.DIALLING and now - attempt.since > parent_search.DIALLING_S:
                self._search.remove_attempt(attempt, now)
        own_numbers, announced = self.verifier.content.numbers, self.freshness.spoken
        own = self.verifier.content.admissions.get(self.me.server_id)
        parked = own is not None and own.content.state is objects.AdmissionState.PARKED
        self.freshness.compare(own_numbers, unserved=parked or self.verifier.has_rejected(announced.target), now=now)
        if (main := self._search.current_attempt) is not None:
            outputs += self._send_heartbeat(main, now, limits.HEARTBEAT_S - PHASE_S if is_reply else 0.0)
        outputs += self._seek_parent(now)
        if is_reply and self._search.current_attempt is not None and self._search.candidate is None:
            self._check_at = max(self._check_at, self._last_beat_at + limits.HEARTBEAT_S + PHASE_S)
        return tuple(outputs)

    def _send_heartbeat(self, main: _Attempt, now: float, early_s: float) -> tuple[Output, ...]:
        """Send a heartbeat to the parent if one is due, and repeat unanswered requests.

        A heartbeat tells the parent which objects the child has. If a frame from the parent is still arriving, the
        parent would conclude that the frame was lost, and would send its objects again. In that case, the child
        sends an `Offer` frame without objects instead, which only keeps the connection alive.
        """
        is_receiving = now - main.receiving_at <= limits.HEARTBEAT_S
        is_idle = not (is_receiving or self._unreported_freshness or self.verifier.is_busy)
        if now + early_s < self._last_beat_at + (
            main.interval_s if is_idle and main.interval_s else limits.HEARTBEAT_S
        ):
            return ()
        self._last_beat_at = now
        if is_receiving:
            return self.send(messages.Offer((), None))
        signed_heartbeat = self._unreported_freshness.pop() if self._unreported_freshness else b""
        beat = messages.Heartbeat(signed_heartbeat, self.verifier.content.numbers, self.acked)
        return (*self.send(beat), *self.verifier.retry_stalled(main.link))

    def _drop_revoked(self, now: float) -> tuple[Output, ...]:
        """Disconnect from any parent whose identity has been revoked."""
        revoked = self.verifier.keyring.revoked
        outputs: list[Output] = []
        for attempt in self._search.attempts:
            if attempt.phase is not _Phase.DIALLING and attempt.peer in revoked:
                outputs += self._drop(attempt, "the parent's identity is revoked", now)
        return (*outputs, *self._seek_parent(now)) if outputs else ()

    # --- dialling --------------------------------------------------------------------------------------------------

    def _seek_parent(self, now: float) -> tuple[Output, ...]:
        stale, main = self.stale_since(now) is not None, self._search.current_attempt
        if main is None:
            return self._search.seek(now, stale=stale)
        catching_up = self.verifier.is_busy and (stale or main.newer_only)
        if catching_up and now - main.since <= limits.STALE_S:
            return ()  # finish receiving first: the preferred parents may not have these objects
        quiet, hosts_parent = self.freshness.is_coordinator_silent(now), main.peer == self.me.server_id
        return self._search.seek(now, stale=stale, quiet=quiet, relays_only=not hosts_parent)

    def _on_opened(self, event: events.Opened, now: float) -> tuple[Output, ...]:
        attempt = self._search.by_dial(event.dial)
        if attempt is None:
            return (events.Close(event.link, "the connection is no longer needed"),)
        attempt.phase, attempt.link, attempt.peer = _Phase.GREETING, event.link, event.peer
        attempt.proof = event.proof
        attempt.since = now
        hello = handshake.hello(self.me, self.boot, self.verifier.content, self.ack)
        attempt.shown = hello.ack
        # TLS has authenticated a server of this cluster. Allow large frames: its welcome may carry many trusted keys.
        return (events.Authenticated(event.link), events.Send((event.link,), hello))

    def _on_dial_failed(self, event: events.DialFailed, now: float) -> tuple[Output, ...]:
        attempt = self._search.by_dial(event.dial)
        if attempt is None:
            return ()
        self._search.on_failure(attempt, now, busy=event.busy)
        return self._seek_parent(now)

    def _drop(self, attempt: _Attempt, reason: str, now: float) -> tuple[Output, ...]:
        close = events.Close(attempt.link, reason)
        return (close, *self._on_connection_lost(attempt, reason, now))

    def _on_closed(self, link: names.LinkId, reason: str, now: float) -> tuple[Output, ...]:
        attempt = self._search.attempt_by_link(link)
        if attempt is None:
            self.verifier.on_disconnect(link)
            return ()
        if attempt.phase is _Phase.GREETING and attempt.proof.key and not (self.turned_away or attempt.referrals_only):
            self.turned_away = f"{attempt.parent.address}:{attempt.parent.port}: {UNGREETED}"
        return (*self._on_connection_lost(attempt, reason, now), *self._seek_parent(now))

    def _on_connection_lost(self, attempt: _Attempt, reason: str, now: float) -> tuple[Output, ...]:
        self._check_at = min(self._check_at, now + limits.HEARTBEAT_S / 2)
        self.verifier.on_disconnect(attempt.link)
        return (ParentDisconnected(reason),) if self._search.remove_attempt(attempt, now) else ()

    # --- frames ----------------------------------------------------------------------------------------------------

    def _on_receiving(self, link: names.LinkId, now: float) -> tuple[Output, ...]:
        attempt = self._search.attempt_by_link(link)
        if attempt is not None:
            attempt.heard = attempt.receiving_at = now
        return ()

    def _on_frame(self, event: events.FrameReceived, now: float) -> tuple[Output, ...]:
        attempt = self._search.attempt_by_link(event.link)
        if attempt is None:
            return ()
        attempt.heard = now
        frame = event.frame
        if attempt.phase is _GREETING:
            return self._on_handshake_frame(attempt, frame, now)
        if type(frame) is messages.Offer:
            return self.verifier.on_offer(event.link, frame)
        match frame:
            case messages.Chunk():
                return self.verifier.on_chunk(event.link, frame)
            case messages.Heartbeat():
                return self._on_heartbeat(attempt, frame, now)
            case messages.Pull():
                return self._on_pull(event.link, frame)
            case messages.Newest():
                return (ResendRequired(),)
            case messages.Bye():
                return self._on_bye(attempt, frame, now)
            case _:
                return ()

    def _on_handshake_frame(self, attempt: _Attempt, frame: messages.AnyFrame, now: float) -> tuple[Output, ...]:
        match frame:
            case messages.Welcome():
                return self._on_welcome(attempt, frame, now)
            case messages.Bye():
                return self._on_bye(attempt, frame, now)
            case _:
                return self._drop(attempt, f"received a {type(frame).__name__.lower()} frame before the welcome", now)

    def _on_bye(self, attempt: _Attempt, frame: messages.Bye, now: float) -> tuple[Output, ...]:
        if frame.reason == seniority.REJECTED and attempt.peer not in self.verifier.keyring.revoked:
            return self.disconnect_as_duplicate(now)
        self._accept_referrals(attempt, frame.referrals)
        self._search.on_denied(attempt, frame.retry_after_s, now)
        if attempt.phase is _Phase.GREETING and not attempt.referrals_only:
            place = f"{attempt.parent.address}:{attempt.parent.port}"
            self.turned_away = f"{place}: {frame.reason[:REASON_CHARACTERS]}"
        return (*self._drop(attempt, f"bye: {frame.reason}", now), *self._seek_parent(now))

    def _accept_referrals(self, attempt: _Attempt, addresses: tuple[objects.ParentAddress, ...]) -> None:
        trusted = self.me.kind is messages.ChildKind.SHELL and attempt.peer not in self.verifier.keyring.revoked
        if trusted and self._referrals.update(attempt.parent, addresses):
            self._search.on_referral(self._referrals.parents)

    def _on_welcome(self, attempt: _Attempt, frame: messages.Welcome, now: float) -> tuple[Output, ...]:
        dialled = handshake.DialledPeer(attempt.parent, attempt.peer, attempt.proof)
        problem = handshake.rejection_reason(self.me, self.verifier.keyring, dialled, frame)
        if problem:
            note = events.LogEntry(events.Severity.WARNING, "rejected a parent", {"detail": problem})
            return (note, *self._drop(attempt, problem, now), *self._seek_parent(now))
        if self._unplaced:  # an assigned server needs no referrals, because it gets the document from this parent
            self._accept_referrals(attempt, frame.referrals)
        if attempt.referrals_only:
            return (
                *self._drop(attempt, "the connection was only needed for referrals", now),
                *self._seek_parent(now),
            )
        if attempt is not self._search.candidate:
            return self._on_connected(attempt, frame, now)
        if objection := self._reason_not_to_switch(attempt, frame, now):
            return self._drop(attempt, objection, now)
        freshened = self._on_coordinator_heartbeat(frame.fresh, now) if frame.fresh else ()
        return (*self._on_connected(attempt, frame, now), *freshened)

    def _reason_not_to_switch(self, candidate: _Attempt, frame: messages.Welcome, now: float) -> str:
        """Return why the child must not switch to the parent that has sent this welcome, or an empty string."""
        if self._is_parent_behind(frame.numbers):
            return "the parent has an older target"
        if frame.numbers.target > self.verifier.content.numbers.target:
            return ""
        lead = 0 if frame.fresh is None else self.freshness.lead_of(frame.fresh, self.verifier.keyring)
        if candidate.newer_only and lead <= 0:
            return "the parent has no newer target"
        if lead < 0 and not self.freshness.is_coordinator_silent(now) and self.stale_since(now) is None:
            self._search.mark_lagging(candidate)
            return "the parent has an older coordinator heartbeat"
        return ""

    def _on_connected(self, attempt: _Attempt, frame: messages.Welcome, now: float) -> tuple[Output, ...]:
        outputs = self._close_previous(self._search.on_welcome(attempt, now))
        self.turned_away = ""
        self._unreported_freshness = list(self.freshness.seen.signed_heartbeats)
        documents = self.me.kind in messages.PEOPLE
        authenticated = events.Authenticated(attempt.link, documents)
        outputs += [authenticated, ParentConnected(attempt.link, attempt.parent)]
        if frame.trust:
            outputs += self.verifier.on_offer(attempt.link, messages.Offer((frame.trust,), None))
        if frame.boot > self.boot:
            outputs.append(BootCounterTooLow(frame.boot))
        if self.ack != attempt.shown:
            # the ack changed during the handshake, or was too long for the hello
            outputs.append(ResendRequired())
        if frame.numbers.target < self.verifier.content.numbers.target:
            outputs += self._offer_objects_to_parent(attempt.link)
        return tuple(outputs)

    def _is_parent_behind(self, parent_numbers: objects.SerialNumbers) -> bool:
        """Return whether the parent has an older signed target than this child. If the parent announces no target,
        as it does to an unassigned server, the result is False.
        """
        return names.NO_SERIAL < parent_numbers.target < self.verifier.content.numbers.target

    def _close_previous(self, old: _Attempt | None) -> list[Output]:
        """Close the connection to the previous parent after switching to a new one."""
        if old is None:
            return []
        self.verifier.on_disconnect(old.link)
        bye = messages.Bye("switched to a preferred parent", 0.0)
        return [events.Send((old.link,), bye), events.Close(old.link, "moved")]

    def _offer_objects_to_parent(self, link: names.LinkId) -> tuple[Output, ...]:
        content = self.verifier.content
        if content.target is None or content.record is None:
            return ()
        trust = (content.trust.raw,) if content.trust.raw else ()
        offer = messages.Offer((*trust, content.record.raw, content.target.raw), None)
        return (events.Send((link,), offer),)

    def _on_pull(self, link: names.LinkId, frame: messages.Pull) -> tuple[Output, ...]:
        chunk = self.verifier.bodies.chunk(frame.digest, frame.base, frame.offset)
        return () if chunk is None else (events.Send((link,), chunk),)

    def _on_heartbeat(self, attempt: _Attempt, frame: messages.Heartbeat, now: float) -> tuple[Output, ...]:
        outputs: list[Output] = []
        if self.me.kind is messages.ChildKind.IC:
            attempt.interval_s = min(max(frame.seq_or_interval, 0), site_heartbeat.LONGEST_S)
        if frame.fresh:
            outputs += self._on_coordinator_heartbeat(frame.fresh, now)
        own_numbers = self.verifier.content.numbers
        parent_numbers = frame.numbers
        ahead = (
            parent_numbers.target > own_numbers.target
            or parent_numbers.trust > own_numbers.trust
            or parent_numbers.admission > own_numbers.admission
        )
        attempt.behind = attempt.behind + 1 if ahead and not self.verifier.is_busy else 0
        if attempt.behind >= 2 and not self.verifier.has_rejected(parent_numbers.target):
            attempt.behind = 0
            outputs.append(events.Send((attempt.link,), messages.Newest(own_numbers)))
        attempt.ahead = attempt.ahead + 1 if self._is_parent_behind(parent_numbers) else 0
        if attempt.ahead >= 2:  # the offer was lost, or the parent has lost its objects
            attempt.ahead = 0
            outputs += self._offer_objects_to_parent(attempt.link)
        return tuple(outputs) if self.verifier.is_busy else (*outputs, *self._check(now, is_reply=True))

    def _on_coordinator_heartbeat(self, raw: bytes, now: float) -> tuple[Output, ...]:
        try:
            newer = self.freshness.on_heartbeat(raw, self.verifier.keyring, now)
        except (errors.SignatureError, msgspec.DecodeError) as problem:
            previous_error, self._freshness_error = self._freshness_error, redaction.reason(problem)
            if previous_error == self._freshness_error:
                return ()  # log it only once, because every heartbeat repeats the same object
            note = {"detail": self._freshness_error}
            return (events.LogEntry(events.Severity.WARNING, "rejected an invalid coordinator heartbeat", note),)
        return (HeartbeatReceived(raw),) if newer else ()
