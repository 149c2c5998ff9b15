"""Only the coordinator's worker process binds former names, because bound names no longer warn."""

import pytest

from coordinator import names
from coordinator._former import loader
from coordinator.propagation.protocol import messages
from nodeagent.basedrole import acks
from tests.security import cluster
from tests.unit.nodeagent.main.following_worker import Stand, alone


@pytest.mark.anyio
@pytest.mark.parametrize(("role", "calls"), [("mic1", 1), ("app1", 0)])
async def test_only_the_worker_of_the_coordinator_binds_former_names(tmp_path, monkeypatch, role, calls):
    bound = []
    monkeypatch.setattr(loader, "bind_former_names", lambda: bound.append(role))
    worker = Stand(cluster.Cluster(), tmp_path, role)
    worker.accept(alone())
    assert not bound  # the role's modules are not loaded yet
    worker.node._on_ack(acks.NodeAck(names.Version(1, 1), names.Digest(b""), messages.Level.READY))
    assert len(bound) == calls
