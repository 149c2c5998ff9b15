"""Only a server that is assigned to a site may follow the services of another server."""

import contextlib

import pytest

from nodeagent.servershell.services import directory
from tests.security import cluster
from tests.unit.nodeagent.servershell import application_server
from tiercast import errors
from tiercast_core.propagation import operations
from tiercast_core.propagation.protocol import messages
from tiercast_core.trust import peers

pytestmark = pytest.mark.anyio


class FakeStream:
    """A connection that the peer closes after the first report."""

    def __init__(self, name, *, expired):
        self.peer = peers.PeerIdentity(cluster.sid(name), cluster.CLUSTER, expired, cluster.key(name))
        self.sent = b""

    async def send(self, data):
        self.sent += data

    async def receive(self):
        raise errors.UnreachableError("closed")


@pytest.mark.parametrize(
    ("name", "record_of", "expired", "is_allowed"),
    [
        ("n2", "n2", False, True),
        ("n2", "n2", True, False),
        ("p1", "p1", False, False),
        ("x1", "x1", False, False),
        ("r1", "r1", False, False),
        ("u1", "n2", False, False),
    ],
)
async def test_unassigned_revoked_and_expired_servers_get_no_report(name, record_of, expired, is_allowed):
    server, stream = (
        application_server.Server(application_server.document()),
        FakeStream(name, expired=expired),
    )
    admission = server.made.admissions[cluster.sid(record_of)].raw
    with contextlib.suppress(errors.UnreachableError if is_allowed else errors.NotAllowedError):
        await directory.ServiceDirectory(server.shell, None, None, None, None).serve_peer(stream, admission)
    assert (b"shop" in stream.sent, server.shell.observers) == (is_allowed, 0)


@pytest.mark.parametrize(
    ("sender", "target", "codes"),
    [
        ("n1", b"n2", []),
        ("n1", b"c2", ["unreachable"]),
        ("n1", b"\xff", ["unreachable"]),
        ("p1", b"n2", ["not_allowed"]),
    ],
)
def test_a_relay_requests_services_only_within_the_site_of_an_assigned_server(sender, target, codes):
    system = cluster.Cluster()
    relay = system.ic()
    for link, name in enumerate((sender, "n2", "c2"), 1):
        cluster.come(relay, link, cluster.sid(name), system.hello(cluster.KINDS.SHELL, "", name))
    outputs = cluster.hear(relay, 1, messages.Ask(1, operations.PEER_SERVICES.name, "", True, target))
    assert [answer.code for answer in cluster.sent_frames(outputs, messages.Answer)] == codes
    forwarded = [(frame.verb, frame.server) for frame in cluster.sent_frames(outputs, messages.Ask)]
    assert forwarded == ([] if codes else [("services", cluster.sid("n2"))])
