"""A child below a site relay, and other servers that respond when it polls them."""

from tiercast_core import names
from tiercast_core.propagation import mirror
from tiercast_core.propagation.child import object_verifier, subscriber
from tiercast_core.propagation.protocol import events, messages, objects
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import signing

CLUSTER = names.ClusterId("c")
IC, OTHER, LAST = (events.Parent(names.ServerName(name), name, 7402) for name in ("n1", "n2", "c2"))


class Child:
    """A server `n1` whose parent is a site relay. Every other server responds, and has the target `theirs`."""

    def __init__(self, peer: str, theirs: int) -> None:
        trust = mirror.SignedTrust(b"", signing.TrustBody(1, 1, (), ()))
        taking = object_verifier.Verifier(mirror.Content(trust), encoding.BodyCache(), CLUSTER, lambda _body: None)
        me = subscriber.Me(CLUSTER, messages.ChildKind.NODE, "hello1", names.ServerId("n1"))
        self.machine = subscriber.Subscriber(me, taking, 1)
        self.numbers = objects.SerialNumbers(names.Serial(1, theirs) if theirs else names.NO_SERIAL)
        self.links = 0
        self.polled_at: dict[str, float] = {}
        """The time of the first request to each address."""
        self._carry_out(self.machine.set_parents((IC, OTHER, LAST), 0.0), names.ServerId(peer), 0.0)

    def _carry_out(self, outputs: tuple[object, ...], peer: names.ServerId, now: float) -> None:
        for dial in [output for output in outputs if isinstance(output, events.Dial)]:
            self.links += 1
            link = names.LinkId(self.links)
            self.polled_at.setdefault(dial.parent.address, now)
            self.machine.handle(events.Opened(dial.dial, link, peer, events.NO_PROOF), now)
            numbers = objects.SerialNumbers() if dial.parent == IC else self.numbers
            welcome = messages.Welcome(messages.GREETING, CLUSTER, 0, numbers, b"", b"", max_protocol=messages.PROTOCOL)
            self.machine.handle(events.FrameReceived(link, welcome), now)

    def passes(self, until: float) -> None:
        """Advance the time, while the parent sends heartbeats that contain nothing new."""
        now = 0.0
        while now < until:
            now += 1.0
            assert self.machine.link is not None
            beat = messages.Heartbeat(b"", objects.SerialNumbers(), 0)
            for event in (events.FrameReceived(self.machine.link, beat), events.Tick()):
                self._carry_out(self.machine.handle(event, now), names.ServerId("elsewhere"), now)
