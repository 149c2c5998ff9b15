"""The agent evaluates its standbys by the compatibility mode that the target or the environment selects."""

import anyio
import msgspec
import pytest

from coordinator.config import model
from coordinator.propagation import mirror
from coordinator.propagation.protocol import objects
from nodeagent.servershell.standbys import failover
from tests.support import builders
from tests.support.conditions import eventually
from tests.unit.nodeagent.servershell import application_server
from tiercast.common import settings

pytestmark = pytest.mark.anyio


class Server(application_server.Server):
    """A server whose target has only the first `fields` fields, as that of an earlier release does."""

    def __init__(self, mode, fields):
        self._mode, self._fields = mode, fields
        super().__init__(model.canonical(builders.document()))

    def boot(self):
        target = msgspec.structs.replace(self._stored.target.content, recent_mode=self._mode)
        payload = msgspec.msgpack.encode(msgspec.structs.astuple(target)[: self._fields])
        signed = mirror.SignedTarget(self.made.signer.sign(objects.Kind.TARGET, payload), target)
        self._stored = msgspec.structs.replace(self._stored, target=signed)
        super().boot()

    def _perform(self, outputs):
        """Start no worker process."""


@pytest.mark.parametrize(
    ("mode", "fields", "variable", "expected"),
    [
        ("0.5", None, "", True),
        ("", 15, "", True),
        ("", None, "0.5", True),
        ("0.6", None, "", False),
        ("", 14, "", False),
        ("", 16, "", False),
    ],
)
async def test_the_votes_follow_mode_0_5(tmp_path, monkeypatch, mode, fields, variable, expected):
    monkeypatch.setenv("TIERCAST_COMPAT", variable)
    agent = failover.Failover(settings.ServerDirectoryLayout(tmp_path), Server(mode, fields).shell, None, 1)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(agent.run)
        await eventually(lambda: agent.votes.revision is not None)
        tasks.cancel_scope.cancel()
    await agent.votes.close()
    assert agent.votes.is_mode_0_5 == expected
