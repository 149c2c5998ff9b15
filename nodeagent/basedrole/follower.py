"""The worker process's end of its connection to the server agent. This pure state machine receives the
configuration and extracts the roles of this worker process.

The follower verifies the signed target itself, with the same `Subscriber` that every other connection uses. Instead
of the document, it normally gets an excerpt from the server agent. It pulls the whole document only if it has no
excerpt, or if one of its role types reads the document. The follower stores nothing on disk, because the server
agent's configuration cache is on the same machine.
"""

from collections.abc import Callable, Iterable

import msgspec

from nodeagent.basedrole import acks, events
from tiercast_core import names, role
from tiercast_core.document import active_references, expansion, model, topology
from tiercast_core.propagation import mirror, operations, site_reader
from tiercast_core.propagation.child import object_verifier, subscriber
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import events as protocol_events
from tiercast_core.propagation.protocol import messages
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import signing


class Configure(msgspec.Struct, frozen=True):
    """Tells the caller that the server has accepted this configuration. `roles` lists all roles of this worker
    process.
    """

    view: role.View
    roles: tuple[events.DesiredRole, ...]


class Retry(msgspec.Struct, frozen=True):
    """Tells the caller that the server agent has asked to retry the parameters that were rejected or have failed."""

    name: str = ""
    """The role, or an empty string for all roles."""


class Restart(msgspec.Struct, frozen=True):
    """An output that asks the caller to restart a role, and then to call `answer`."""

    role: names.RoleName
    link: names.LinkId
    id: int


class RestartQuery(Restart, frozen=True):
    """An output that asks the caller whether a role postpones a planned restart. The caller passes the reason to
    `answer`.
    """


class NodeIdentity(msgspec.Struct, frozen=True):
    """The identity that a worker process receives when it is started."""

    cluster: names.ClusterId
    server: names.ServerName
    node: names.NodeName
    boot: int
    """A counter that increases with every start of this worker process."""
    trust: bytes
    """The signed list of keys that the server trusts."""
    socket: str


class _Excerpt(msgspec.Struct, frozen=True):
    """The latest excerpt from the server agent, with the digests of the whole document and of the excerpt."""

    digest: names.Digest
    checksum: names.Digest
    data: bytes
    expanded: expansion.Expanded


Output = (
    protocol_events.Dial
    | protocol_events.Send
    | protocol_events.Authenticated
    | protocol_events.Close
    | protocol_events.LogEntry
    | Configure
    | Retry
    | Restart
)


class Follower:
    """Receives the configuration from the server agent, and sends the worker process's acknowledgements back."""

    def __init__(
        self,
        identity: NodeIdentity,
        reads_document: Callable[[names.RoleTypeName], bool] = lambda _type: True,
    ) -> None:
        """Create the follower. Raises `errors.SignatureError` if the `trust` object fails verification against
        its own keys.

        `reads_document` returns whether a role type needs the whole document in its `View`.
        """
        self._reads_document = reads_document
        self.identity = identity
        self._excerpt: _Excerpt | None = None
        keyring = signing.Keyring.from_trusted_bundle(identity.trust, identity.cluster)
        content = mirror.Content(mirror.SignedTrust(identity.trust, keyring.body))
        self.verifier = object_verifier.Verifier(content, encoding.BodyCache(), identity.cluster, lambda _body: None)
        self.verifier.led = True
        me = subscriber.Me(identity.cluster, messages.ChildKind.NODE, identity.node, names.ServerId(""))
        self.subscriber = subscriber.Subscriber(me, self.verifier, identity.boot)
        self.asks = requests.RequestTracker()
        self.active: active_references.Active = {}
        """The active instance of each program with standbys, used to resolve references to those programs."""
        self.refers = False
        """Whether a role of this worker process may refer to a program with standbys."""
        self._view: role.View | None = None
        self._seq = 0

    @property
    def deadline(self) -> float:
        """The time at which the caller must send the next `Tick` input."""
        return self.subscriber.deadline

    def begin(self, now: float) -> tuple[Output, ...]:
        """Start connecting to the server agent."""
        return self._translate_outputs(
            self.subscriber.set_parents((protocol_events.Parent(self.identity.server, self.identity.socket, 0),), now),
            now,
        )

    def handle(self, event: protocol_events.Input, now: float) -> tuple[Output, ...]:
        """Handle an event of the connection to the server agent, or a tick."""
        match event:
            case protocol_events.FrameReceived(link, messages.Ask() as ask) if link == self.subscriber.link:
                return tuple(out for output in self.asks.on_request(link, ask) for out in self._handle_request(output))
            case protocol_events.FrameReceived(link, messages.Excerpt() as excerpt) if link == self.subscriber.link:
                self._take_excerpt(excerpt)
                return ()
            case protocol_events.Disconnected(link):
                self.asks.on_disconnect(link)
            case _:
                pass
        return self._translate_outputs(self.subscriber.handle(event, now), now)

    def _take_excerpt(self, frame: messages.Excerpt) -> None:
        if frame.data:
            expanded = expansion.expand(model.decode(frame.data))
            self._excerpt = _Excerpt(frame.digest, frame.checksum, frame.data, expanded)
        elif self._excerpt is not None and self._excerpt.checksum == frame.checksum:
            self._excerpt = msgspec.structs.replace(self._excerpt, digest=frame.digest)
        else:
            return
        roles = _placed_roles(self._excerpt.expanded, self.identity.server, self.identity.node)
        if not any(self._reads_document(placed.type) for placed in roles):
            self.verifier.take_excerpt(frame.digest, self._excerpt.data)

    def set_active_instances(self, active: active_references.Active) -> tuple[Output, ...]:
        """Record the active instance of each program with standbys. Then reconfigure the roles whose parameters
        refer to those programs.
        """
        self.active = active
        return () if self._view is None else (self._build_configure(self._view),)

    def drained(self, _link: names.LinkId, _now: float) -> tuple[Output, ...]:
        """Ignore the notification that a connection's send buffer has emptied. A worker process never sends enough
        data to fill the buffer.
        """
        return ()

    def report(self, ack: acks.NodeAck, now: float) -> tuple[Output, ...]:
        """Send a new acknowledgement to the server agent."""
        self._seq += 1
        epoch = names.Epoch(self.identity.boot, self._seq)
        state = messages.AckState(
            ack.version, ack.digest, ack.level, ack.outcome, messages.NO_EPOCH, ack.code, ack.detail, ack.roles
        )
        return self._translate_outputs(self.subscriber.send_ack(state.for_sending(epoch)), now)

    def _translate_outputs(self, inner: Iterable[subscriber.Output], now: float) -> tuple[Output, ...]:
        outputs: list[Output] = []
        for output in inner:
            match output:
                case protocol_events.Store(ticket):
                    outputs += self._translate_outputs(
                        self.subscriber.handle(protocol_events.StoreResult(ticket), now), now
                    )
                case protocol_events.Accepted(version, digest, body):
                    outputs.append(self._configure(version, digest, body))
                case subscriber.ResendRequired():
                    outputs += self._resend_ack(now)
                case (
                    protocol_events.Dial()
                    | protocol_events.Send()
                    | protocol_events.Authenticated()
                    | protocol_events.Close()
                    | protocol_events.LogEntry()
                ):
                    outputs.append(output)
                case _:
                    pass
        return (*outputs, *self._notify_if_confirmed())

    def _notify_if_confirmed(self) -> tuple[Output, ...]:
        """Tell the roles when their revision has been confirmed. A confirmation changes only the signed target."""
        view = self._view
        if view is None or not view.is_unconfirmed or view.version != self.verifier.content.version:
            return ()
        if self._is_unconfirmed(view.version):
            return ()
        return (self._configure(view.version, view.digest, view.body),)

    def is_on_trial(self) -> bool:
        """Return whether the roles run a prepared revision that is on trial."""
        signed, view = self.verifier.content.target, self._view
        if signed is None or view is None or (prepared := signed.content.prepared) is None:
            return False
        selections = (signed.content.early, *(one.early for one in signed.content.applications))
        return view.version.revision == prepared.revision and any(
            one is not None and one.is_on_trial for one in selections
        )

    def _is_unconfirmed(self, version: names.Version) -> bool:
        target = self.verifier.content.target
        unconfirmed = None if target is None else target.content.unconfirmed
        return unconfirmed is not None and version.revision > unconfirmed.previous.revision

    def _handle_request(self, output: requests.Output) -> tuple[Output, ...]:
        """Accept a retry or restart request from the server agent, and deny every other request."""
        match output:
            case requests.RequestReceived(verb=operations.RETRY.name):
                return (*self.answer(output.link, output.id, ""), Retry(output.data.decode(errors="replace")))
            case requests.RequestReceived(verb=operations.RESTART.name):
                return (Restart(names.RoleName(output.data.decode(errors="replace")), output.link, output.id),)
            case requests.RequestReceived(verb=operations.MAY_RESTART.name):
                return (RestartQuery(names.RoleName(output.data.decode(errors="replace")), output.link, output.id),)
            case requests.RequestReceived():
                return self.answer(output.link, output.id, "not_allowed")
            case protocol_events.Send():
                return (output,)
            case requests.Answered():
                return ()

    def answer(self, link: names.LinkId, request_id: int, code: str, data: bytes = b"") -> tuple[Output, ...]:
        """Respond to a request from the server agent. For a restart request, call this method only after the worker
        process has reported that the role is no longer ready.
        """
        sent = self.asks.answer(link, request_id, code, data)
        return tuple(send for send in sent if isinstance(send, protocol_events.Send))

    def _resend_ack(self, now: float) -> tuple[Output, ...]:
        ack = self.subscriber.ack
        if ack is None:
            return ()
        self._seq += 1
        new_ack = msgspec.structs.replace(ack, epoch=names.Epoch(self.identity.boot, self._seq))
        return self._translate_outputs(self.subscriber.send_ack(new_ack), now)

    def _configure(self, version: names.Version, digest: names.Digest, body: bytes) -> Configure:
        target = self.verifier.content.target
        is_second = target is not None and version.revision in target.content.second_schema
        self._view = role.View(version, digest, body, is_second, self._is_unconfirmed(version))
        return self._build_configure(self._view)

    def _build_configure(self, view: role.View) -> Configure:
        if self._excerpt is not None and self._excerpt.digest == view.digest:
            expanded = self._excerpt.expanded
        else:
            expanded = site_reader.read(view.body, self.identity.server)
        place = (expanded, self.identity.server, self.identity.node)
        self.refers = bool(active_references.addresses(self.active)) or any(
            active_references.referenced_identities(expanded, placed) for placed in _placed_roles(*place)
        )
        return Configure(view, desired_roles(*place, self.active))


def desired_roles(
    expanded: expansion.Expanded,
    server: names.ServerName,
    node: names.NodeName,
    active: active_references.Active = active_references.NOT_KNOWN,
) -> tuple[events.DesiredRole, ...]:
    """Return the roles of a worker process with their effective parameters."""
    roles = _placed_roles(expanded, server, node)
    return tuple(_desired_role(active_references.resolve(expanded, placed, active), server) for placed in roles)


def _desired_role(placed: expansion.PlacedRole, server: names.ServerName) -> events.DesiredRole:
    written = msgspec.structs.replace(placed, references={}).running_params
    return events.DesiredRole(
        name=placed.name,
        type=placed.type,
        params=dict(placed.running_params),
        server=server,
        site=placed.site or names.SiteName(""),
        address=placed.address,
        written=dict(written) if placed.references else None,
        references=dict(placed.references),
    )


def _placed_roles(
    expanded: expansion.Expanded, server: names.ServerName, node: names.NodeName
) -> tuple[expansion.PlacedRole, ...]:
    matches = (entry.roles for entry in topology.nodes(expanded, server) if entry.name == node)
    return next(matches, ())
