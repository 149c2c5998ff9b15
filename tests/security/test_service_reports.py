"""Only a server that is assigned to a site may follow the services of another server."""

import contextlib

import pytest

from coordinator import errors
from coordinator.trust import peers
from nodeagent.servershell.services import directory
from tests.security import cluster
from tests.unit.nodeagent.servershell import application_server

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
        await directory.ServiceDirectory(server.shell, None, None).serve_peer(stream, admission)
    assert (b"shop" in stream.sent, server.shell.observers) == (is_allowed, 0)
