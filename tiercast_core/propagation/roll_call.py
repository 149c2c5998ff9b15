"""Implements the state machine with which a recovery listens on the coordinator's port before it issues anything.

Sites behind NAT cannot be dialled, but they keep trying to connect to their coordinator. The state machine accepts
them as a parent that has no configuration, so each child offers its own. The state machine also collects the
servers' acks, membership records and revocations.

Invariants:

- No target is sent, so no server changes what it runs.
- Only verified objects are collected.
"""

from tiercast import errors
from tiercast_core import names
from tiercast_core.propagation import holdings, mirror, operations
from tiercast_core.propagation.parent import authorization, offered_revisions, publisher, requests
from tiercast_core.propagation.protocol import events, messages, objects, split_acks
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import signing

Output = events.Send | events.Authenticated | events.Close


def _admit_relay(
    _situation: authorization.AuthorizationContext, admission: objects.Admission, _hello: messages.Hello
) -> authorization.Verdict:
    """Admit a relay without checking the document, because the relay may be newer than every known document."""
    return publisher.Admit(publisher.Scope.EVERYTHING, admission.name)


_CHILDREN: authorization.Table = {
    messages.ChildKind.IC: _admit_relay,
    messages.ChildKind.SHELL: authorization.MIC[messages.ChildKind.SHELL],
}


class SiteInventoryCollector:
    """Collects what the connecting sites hold."""

    def __init__(self, cluster: names.ClusterId, server_id: names.ServerId, known: mirror.Content) -> None:
        """`known` has the trust bundle and the membership records that the recovery has found so far."""
        content = mirror.Content(known.trust, admissions=known.admissions)
        self._situation = authorization.AuthorizationContext(
            content, signing.Keyring(cluster, known.trust.content), None
        )
        self._publisher = publisher.Publisher(cluster, server_id, content, encoding.BodyCache(), self._authorize)
        self._asks = requests.RequestTracker()
        self._pending_requests: set[int] = set()
        self.offers = offered_revisions.Offers()
        self.admissions: dict[names.ServerId, mirror.SignedAdmission] = dict(known.admissions)
        self.trusts: dict[bytes, mirror.SignedTrust] = {}
        self.acks: dict[names.ServerId, messages.AckState] = {}
        self.refusals: dict[names.ServerId, str] = {}
        """Why each denied server that is not revoked was denied."""

    @property
    def deadline(self) -> float:
        return self._publisher.deadline

    @property
    def is_transferring(self) -> bool:
        """Whether a document or a relay's membership records are still being transferred."""
        return self.offers.is_downloading or bool(self._pending_requests)

    def handle(self, event: events.Input, now: float) -> tuple[Output, ...]:
        inner: list[publisher.Output | requests.Output] = []
        match event:
            case events.FrameReceived(link, messages.Ask() as ask) if ask.last and link in self._publisher.children:
                inner += self._asks.answer(link, ask.id, requests.UNREACHABLE, b"")
            case events.FrameReceived(link, messages.Answer() as answer):
                inner += self._asks.on_response(link, answer)
            case events.Disconnected(link):
                inner += self._asks.on_disconnect(link)
            case events.Tick():
                inner += self._asks.tick(now)
            case _:
                pass
        inner += self._publisher.handle(event, now)
        return (
            *(output for one in inner for output in self._process(one, now)),
            *self.offers.due_chunk_requests(now),
        )

    def drained(self, _link: names.LinkId, _now: float) -> tuple[Output, ...]:
        return ()

    def _authorize(
        self, peer: names.ServerId, hello: messages.Hello, proof: events.PeerAuthInfo
    ) -> authorization.Verdict:
        return authorization.authorize(_CHILDREN, self._situation, peer, hello, proof)

    def _process(self, output: publisher.Output | requests.Output, now: float) -> tuple[Output, ...]:
        keyring = self._situation.keyring
        match output:
            case events.Send() | events.Authenticated() | events.Close():
                return (output,)
            case publisher.ChildUp(link):
                return self._on_connected(self._publisher.children[link], now)
            case publisher.ChildAck(link, ack):
                self.acks[self._publisher.children[link].peer] = ack
            case publisher.ChildRollup(_, rollup):
                rows = (*rollup.rows, *split_acks.expand_groups_to_rows(rollup.groups))
                self.acks |= {row.server: row.ack for row in rows if row.linked and row.ack is not None}
            case publisher.UpwardOffer(link, offer):
                self.offers.record_offer(self._publisher.children[link], offer, keyring)
            case publisher.UpwardChunk(link, chunk):
                self.offers.add_chunk(link, chunk)
            case publisher.ChildDown(child):
                self.offers.on_disconnect(child.link)
            case publisher.ChildRefused(peer, kind, reason) if kind in _CHILDREN and peer not in keyring.revoked:
                self.refusals[peer] = reason
            case requests.Answered():
                self._on_holdings(output)
            case _:
                pass
        return ()

    def _on_connected(self, child: publisher.Child, now: float) -> tuple[Output, ...]:
        self.refusals.pop(child.peer, None)
        self._keep(
            holdings.RelayInventory(admissions=(child.hello.admission,)).verified_objects(self._situation.keyring)
        )
        if child.hello.kind is not messages.ChildKind.IC:
            self.acks |= {} if child.ack is None else {child.peer: child.ack}
            return ()
        self._pending_requests.add(child.link)
        owner = requests.Requester(None, child.link)
        sent = self._asks.ask(owner, child.link, operations.HOLDINGS.name, "", b"", now)
        return tuple(output for one in sent for output in self._process(one, now))

    def _on_holdings(self, answered: requests.Answered) -> None:
        self._pending_requests.discard(answered.id)
        if answered.code:
            return
        try:
            self._keep(operations.HOLDINGS.decode_response(answered.data).verified_objects(self._situation.keyring))
        except errors.ProtocolError:
            return

    def _keep(self, signed_objects: tuple[mirror.AnySigned, ...]) -> None:
        for signed in signed_objects:
            if isinstance(signed, mirror.SignedTrust):
                self.trusts[signed.raw] = signed
            elif isinstance(signed, mirror.SignedAdmission):
                known = self.admissions.get(signed.content.server_id)
                if known is None or known.content.serial < signed.content.serial:
                    self.admissions[signed.content.server_id] = signed
