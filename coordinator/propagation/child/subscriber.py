"""The child's side of a hop: connects to a parent, mirrors its content, and sends its own acks.

`parent_search` chooses the parent, `handshake` checks its identity, `intake` accepts its objects. A better parent is
tried while the present link stays in use (make-before-break), so a change of parent is not an absence.

Rules: a parent with older objects is offered the newer ones; a parent that is silent for `limits.SILENT_S` is left;
one that forwards no rising freshness object of MIC for `limits.STALE_S` is kept and reported as stale, and another
one is tried. The server of an IC asks others sooner, and leaves its IC for one that knows a newer target: MIC may have
moved, and the IC has missed where to. So only one server of a site asks.
"""

import msgspec

from coordinator import errors, limits, names
from coordinator.propagation import store_signs
from coordinator.propagation.child import freshness, handshake, intake, parent_search, referrals
from coordinator.propagation.protocol import events, messages, objects, versions
from coordinator.support import redaction

UNGREETED = (
    "closed the link without a greeting: it may not accept this server's certificate, as after a rotation of the CA that "
    "an expelled server has missed"
)
"""A parent refuses a certificate of a retired CA within the TLS handshake, which cannot carry a reason."""
REASON_CHARACTERS = 200  # of a parent whose identity is not verified yet

Me = handshake.Me
_Phase = parent_search.Phase
_Attempt = parent_search.Attempt


class Up(msgspec.Struct, frozen=True):
    """Output: linked; the parent knows this child's numbers and its last ack."""

    link: names.LinkId
    parent: events.Parent


class Down(msgspec.Struct, frozen=True):
    """Output: the link has ended."""

    reason: str


class RaiseBoot(msgspec.Struct, frozen=True):
    """Output: a greater boot counter of this server is known: store one above `known`, and send the ack again."""

    known: int


class TellAgain(msgspec.Struct, frozen=True):
    """Output: the parent has missed something: send it again."""


class Freshened(msgspec.Struct, frozen=True):
    """Output: a newer freshness object of MIC."""

    raw: bytes


Output = (
    intake.Output
    | events.Dial
    | events.Authenticated
    | events.Close
    | Up
    | Down
    | RaiseBoot
    | TellAgain
    | Freshened
)


class Subscriber:
    """The state machine. The caller sets `boot` and `ack`; the next hello contains both."""

    def __init__(self, me: Me, taking: intake.Intake, boot: int) -> None:
        self.me = me
        self.intake = taking
        self.boot = boot
        self.ack: messages.AckState | None = None
        self.acked = 0
        self.turned_away = ""
        """Why the last parent refused this child; empty once linked."""
        self.freshness = freshness.Freshness()
        self._false_sign = ""
        self._signs: list[bytes] = []
        """Signs of life that the parent is still to be shown."""
        people = me.kind in messages.PEOPLE
        self._search = parent_search.Search(limits.BACKOFF_PEOPLE_S if people else limits.BACKOFF_CLAMP_MIN_S)
        self._referrals = referrals.Referrals(())
        self._unplaced = False
        self._look_at = 0.0
        self._beat_at = 0.0

    # --- called by the owner ---------------------------------------------------------------------------------------

    @property
    def link(self) -> names.LinkId | None:
        """The link in use."""
        main = self._search.main
        return main.link if main is not None and main.phase is _Phase.LINKED else None

    @property
    def parent(self) -> events.Parent | None:
        linked = self._search.linked
        return None if linked is None else linked.parent

    def stale_since(self, now: float) -> float | None:
        """As `Freshness.stale_since`."""
        return self.freshness.stale_since(now)

    def follow(
        self, parents: tuple[events.Parent, ...], now: float, *, unplaced: bool = False
    ) -> tuple[Output, ...]:
        """Set the list of parents, best first; the present link stays until a better one is open.

        `unplaced`: of a server that no document of its own places, so that it asks ServerShells for referrals.
        """
        if parents == self._referrals.given and unplaced == self._unplaced:
            return ()
        self.freshness.since = now if self.freshness.since is None else self.freshness.since
        self._referrals, self._unplaced = referrals.Referrals(parents), unplaced
        self._search.follow(parents, now, self._referrals.referrers if unplaced else ())
        return self._seek(now)

    def redial(self, now: float) -> tuple[Output, ...]:
        """Reconnect after a renewal: a link opened with an expired certificate keeps its few rights."""
        main = self._search.linked
        if main is None:
            return ()
        self._search.hurry = True
        bye = messages.Bye("comes back with another certificate", 0.0)
        return (
            events.Send((main.link,), bye),
            *self._drop(main, "another certificate", now),
            *self._seek(now),
        )

    def send(self, frame: messages.AnyFrame) -> tuple[Output, ...]:
        """Send a frame to the parent; nothing where there is none."""
        link = self.link
        return () if link is None else (events.Send((link,), frame),)

    def shown(self, raw: bytes) -> None:
        """A child has shown a sign of life: where it says more than those known here, the parent is shown it as well."""
        if self.freshness.seen.shown(raw, self.intake.keyring):
            self._signs.append(raw)
            del self._signs[: -store_signs.KEPT]

    def send_ack(self, ack: messages.AckState) -> tuple[Output, ...]:
        """Send the changed ack."""
        self.ack, self.acked = ack, ack.epoch.seq
        return self.send(messages.Ack(ack))

    # --- inputs ----------------------------------------------------------------------------------------------------

    def handle(self, event: events.Input, now: float) -> tuple[Output, ...]:
        """Handle an input; those of other links are ignored."""
        match event:
            case events.Heard():
                return self._heard(event, now)
            case events.Stored():
                outputs = self.intake.stored(event.ticket, event.problem, event.lacks)
                return (*outputs, *self._banish(now)) if self.intake.keyring.revoked else outputs
            case events.Judged():
                return self.intake.judged(event.digest, event.refusal)
            case events.Tick():
                return self._tick(now)
            case events.Opened():
                return self._opened(event, now)
            case events.DialFailed():
                return self._failed(event, now)
            case events.Gone():
                return self._gone(event.link, event.reason, now)
            case events.Arrived():
                return ()

    @property
    def deadline(self) -> float:
        """When `Tick` is due."""
        return self._look_at

    def _tick(self, now: float) -> tuple[Output, ...]:
        if now < self._look_at:
            return ()
        self._look_at = now + limits.HEARTBEAT_S / 2
        outputs: list[Output] = []
        for attempt in self._search.attempts:
            if attempt.phase is _Phase.LINKED and now - attempt.heard > limits.SILENT_S:
                outputs += self._drop(attempt, "silent", now)
            elif attempt.phase is _Phase.GREETING and now - attempt.since > limits.HELLO_S:
                outputs += self._drop(attempt, "no welcome", now)
            elif attempt.phase is _Phase.DIALLING and now - attempt.since > parent_search.DIALLING_S:
                self._search.forget(attempt, now)
        mine, spoken = self.intake.content.numbers, self.freshness.spoken
        own = self.intake.content.admissions.get(self.me.server_id)
        parked = own is not None and own.content.state is objects.AdmissionState.PARKED
        self.freshness.compare(mine, unserved=parked or self.intake.refusing(spoken.target), now=now)
        if self.link is not None and now >= self._beat_at:
            self._beat_at = now + limits.HEARTBEAT_S
            sign = self._signs.pop() if self._signs else b""
            beat = messages.Heartbeat(sign, self.intake.content.numbers, self.acked)
            outputs += [*self.send(beat), *self.intake.nudge(self.link)]
        return (*outputs, *self._seek(now))

    def _banish(self, now: float) -> tuple[Output, ...]:
        """Trust has changed: leave a parent that it revokes."""
        revoked = self.intake.keyring.revoked
        outputs: list[Output] = []
        for attempt in self._search.attempts:
            if attempt.phase is not _Phase.DIALLING and attempt.peer in revoked:
                outputs += self._drop(attempt, "the parent's identity is revoked", now)
        return (*outputs, *self._seek(now)) if outputs else ()

    # --- dialling --------------------------------------------------------------------------------------------------

    def _seek(self, now: float) -> tuple[Output, ...]:
        stale, main = self.stale_since(now) is not None, self._search.linked
        if main is None:
            return self._search.seek(now, stale=stale)
        learning = self.intake.busy and (stale or main.newer_only)
        if learning and now - main.since <= limits.STALE_S:
            return ()  # it learns from this parent what the better ones may not know
        quiet = main.peer == self.me.server_id and self.freshness.is_quiet(now)
        return self._search.seek(now, stale=stale, quiet=quiet)

    def _opened(self, event: events.Opened, now: float) -> tuple[Output, ...]:
        attempt = self._search.by_dial(event.dial)
        if attempt is None:
            return (events.Close(event.link, "not wanted any more"),)
        attempt.phase, attempt.link, attempt.peer = _Phase.GREETING, event.link, event.peer
        attempt.proof = event.proof
        attempt.since = now
        hello = handshake.hello(self.me, self.boot, self.intake.content, self.ack)
        attempt.shown = hello.ack
        # TLS has authenticated a server of this cluster, and its welcome may contain a `trust` with many keys
        return (events.Authenticated(event.link), events.Send((event.link,), hello))

    def _failed(self, event: events.DialFailed, now: float) -> tuple[Output, ...]:
        attempt = self._search.by_dial(event.dial)
        if attempt is None:
            return ()
        self._search.forget(attempt, now)
        return self._seek(now)

    def _drop(self, attempt: _Attempt, reason: str, now: float) -> tuple[Output, ...]:
        close = events.Close(attempt.link, reason)
        return (close, *self._lost(attempt, reason, now))

    def _gone(self, link: names.LinkId, reason: str, now: float) -> tuple[Output, ...]:
        attempt = self._search.by_link(link)
        if attempt is None:
            self.intake.gone(link)
            return ()
        if (
            attempt.phase is _Phase.GREETING
            and attempt.proof.key
            and not (self.turned_away or attempt.referrals_only)
        ):
            self.turned_away = f"{attempt.parent.address}:{attempt.parent.port}: {UNGREETED}"
        return (*self._lost(attempt, reason, now), *self._seek(now))

    def _lost(self, attempt: _Attempt, reason: str, now: float) -> tuple[Output, ...]:
        self.intake.gone(attempt.link)
        return (Down(reason),) if self._search.forget(attempt, now) else ()

    # --- frames ----------------------------------------------------------------------------------------------------

    def _heard(self, event: events.Heard, now: float) -> tuple[Output, ...]:
        attempt = self._search.by_link(event.link)
        if attempt is None:
            return ()
        attempt.heard = now
        frame = event.frame
        if attempt.phase is _Phase.GREETING:
            return self._greeted(attempt, frame, now)
        match frame:
            case messages.Offer():
                return self.intake.offered(event.link, frame)
            case messages.Chunk():
                return self.intake.piece(event.link, frame)
            case messages.Heartbeat():
                return self._beaten(attempt, frame, now)
            case messages.Pull():
                return self._pulled(event.link, frame)
            case messages.Newest():
                return (TellAgain(),)
            case messages.Bye():
                return self._bye(attempt, frame, now)
            case _:
                return ()

    def _greeted(self, attempt: _Attempt, frame: messages.AnyFrame, now: float) -> tuple[Output, ...]:
        match frame:
            case messages.Welcome():
                return self._welcomed(attempt, frame, now)
            case messages.Bye():
                return self._bye(attempt, frame, now)
            case _:
                return self._drop(attempt, f"{type(frame).__name__.lower()} before welcome", now)

    def _bye(self, attempt: _Attempt, frame: messages.Bye, now: float) -> tuple[Output, ...]:
        self._refer(attempt, frame.referrals)
        self._search.turned_away(attempt, frame.retry_after_s, now)
        if attempt.phase is _Phase.GREETING and not attempt.referrals_only:
            place = f"{attempt.parent.address}:{attempt.parent.port}"
            self.turned_away = f"{place}: {frame.reason[:REASON_CHARACTERS]}"
        return (*self._drop(attempt, f"bye: {frame.reason}", now), *self._seek(now))

    def _refer(self, attempt: _Attempt, addresses: tuple[objects.ParentAddress, ...]) -> None:
        heeded = self.me.kind is messages.ChildKind.SHELL and attempt.peer not in self.intake.keyring.revoked
        if heeded and self._referrals.take(attempt.parent, addresses):
            self._search.referred(self._referrals.parents)

    def _welcomed(self, attempt: _Attempt, frame: messages.Welcome, now: float) -> tuple[Output, ...]:
        dialled = handshake.Dialled(attempt.parent, attempt.peer, attempt.proof)
        wrong = handshake.mistrust(self.me, self.intake.keyring, dialled, frame)
        if wrong:
            note = events.Note(events.Severity.WARNING, "parent refused", {"detail": wrong})
            return (note, *self._drop(attempt, wrong, now), *self._seek(now))
        if self._unplaced:  # a placed server gets the document from this parent
            self._refer(attempt, frame.referrals)
        if attempt.referrals_only:
            return (*self._drop(attempt, "asked for referrals only", now), *self._seek(now))
        if attempt is self._search.candidate:
            if self._behind(frame.numbers):  # a better parent, but it has to receive the newest objects first
                return self._drop(attempt, "behind us", now)
            if attempt.newer_only and frame.numbers.target <= self.intake.content.numbers.target:
                return self._drop(attempt, "knows nothing newer", now)
        return self._linked(attempt, frame, now)

    def _linked(self, attempt: _Attempt, frame: messages.Welcome, now: float) -> tuple[Output, ...]:
        outputs = self._left(self._search.welcomed(attempt, now))
        self.turned_away = ""
        self._signs = list(self.freshness.seen.raws)
        documents = self.me.kind in messages.PEOPLE
        known_as = events.Authenticated(attempt.link, documents, versions.agreed(frame.speaks))
        outputs += [known_as, Up(attempt.link, attempt.parent)]
        if frame.trust:
            outputs += self.intake.offered(attempt.link, messages.Offer((frame.trust,), None))
        if frame.boot > self.boot:
            outputs.append(RaiseBoot(frame.boot))
        if self.ack != attempt.shown:
            outputs.append(TellAgain())  # the ack changed meanwhile, or was too long for a hello
        if frame.numbers.target < self.intake.content.numbers.target:
            outputs += self._offer_upward(attempt.link)
        return tuple(outputs)

    def _behind(self, theirs: objects.Numbers) -> bool:
        """Whether a parent serves an older target than the one here; a parked server gets none."""
        return names.NO_SERIAL < theirs.target < self.intake.content.numbers.target

    def _left(self, old: _Attempt | None) -> list[Output]:
        """Leave the former parent after a change."""
        if old is None:
            return []
        self.intake.gone(old.link)
        bye = messages.Bye("moved to a better parent", 0.0)
        return [events.Send((old.link,), bye), events.Close(old.link, "moved")]

    def _offer_upward(self, link: names.LinkId) -> tuple[Output, ...]:
        content = self.intake.content
        if content.target is None or content.record is None:
            return ()
        trust = (content.trust.raw,) if content.trust.raw else ()
        offer = messages.Offer((*trust, content.record.raw, content.target.raw), None)
        return (events.Send((link,), offer),)

    def _pulled(self, link: names.LinkId, frame: messages.Pull) -> tuple[Output, ...]:
        chunk = self.intake.shelf.chunk(frame.digest, frame.base, frame.offset)
        return () if chunk is None else (events.Send((link,), chunk),)

    def _beaten(self, attempt: _Attempt, frame: messages.Heartbeat, now: float) -> tuple[Output, ...]:
        outputs: list[Output] = []
        if frame.fresh:
            outputs += self._freshen(frame.fresh, now)
        mine = self.intake.content.numbers
        theirs = frame.numbers
        ahead = theirs.target > mine.target or theirs.trust > mine.trust or theirs.admission > mine.admission
        attempt.behind = attempt.behind + 1 if ahead and not self.intake.busy else 0
        if attempt.behind >= 2 and not self.intake.refusing(theirs.target):
            attempt.behind = 0
            outputs.append(events.Send((attempt.link,), messages.Newest(mine)))
        attempt.ahead = attempt.ahead + 1 if self._behind(theirs) else 0
        if attempt.ahead >= 2:  # the offer was lost, or the parent has lost its objects
            attempt.ahead = 0
            outputs += self._offer_upward(attempt.link)
        return tuple(outputs)

    def _freshen(self, raw: bytes, now: float) -> tuple[Output, ...]:
        try:
            newer = self.freshness.heard(raw, self.intake.keyring, now)
        except (errors.SignatureError, msgspec.DecodeError, UnicodeDecodeError) as problem:
            text, self._false_sign = self._false_sign, redaction.reason(problem)
            if text == self._false_sign:
                return ()  # every heartbeat repeats it
            note = {"detail": self._false_sign}
            return (events.Note(events.Severity.WARNING, "freshness object refused", note),)
        return (Freshened(raw),) if newer else ()
