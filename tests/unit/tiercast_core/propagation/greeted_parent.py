"""A parent with admitted children that send it a hello."""

from tiercast_core import names
from tiercast_core.propagation import mirror
from tiercast_core.propagation.parent import publisher
from tiercast_core.propagation.protocol import events, messages, objects
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import signing

CLUSTER = names.ClusterId("c")
SCOPES = {
    messages.ChildKind.NODE: publisher.Scope.NODE,
    messages.ChildKind.SHELL: publisher.Scope.SERVER,
    messages.ChildKind.IC: publisher.Scope.EVERYTHING,
}


def admit(_peer: names.ServerId, hello: messages.Hello, _proof: events.PeerAuthInfo) -> publisher.Admit:
    return publisher.Admit(SCOPES[hello.kind], names.ServerName("s1"))


class Parent:
    """A parent with children that send it a hello."""

    def __init__(self) -> None:
        trust = mirror.SignedTrust(b"", signing.TrustBody(1, 1, (), ()))
        own = names.ServerId("parent")
        self.publisher = publisher.Publisher(CLUSTER, own, mirror.Content(trust), encoding.BodyCache(), admit)
        self.links = 0

    def greet(
        self,
        peer: str,
        kind: messages.ChildKind,
        name: str,
        now: float = 0.0,
        proof: events.PeerAuthInfo = events.NO_PROOF,
    ) -> tuple[publisher.Output, ...]:
        self.links += 1
        link = names.LinkId(self.links)
        hello = messages.Hello(
            messages.GREETING,
            CLUSTER,
            kind,
            name,
            1,
            objects.SerialNumbers(),
            "",
            b"",
            None,
            max_protocol=messages.PROTOCOL,
        )
        self.publisher.handle(events.ChildConnected(link, names.ServerId(peer), proof), now)
        return self.publisher.handle(events.FrameReceived(link, hello), now)

    def linked(self) -> list[int]:
        return list(self.publisher.children)
