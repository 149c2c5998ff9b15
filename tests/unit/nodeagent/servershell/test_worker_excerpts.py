"""What a worker process receives from its server agent for each revision."""

import msgspec
import pytest

from nodeagent.basedrole import follower
from nodeagent.servershell import events as shell_events
from tests.security import cluster
from tests.unit.nodeagent.servershell.running_workers import LINK, PROCESS
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.propagation.protocol import events, messages


class Pair:
    """A server agent and one worker process that exchange their frames directly."""

    def __init__(self, *, reads_document=False):
        self.made, self.revision = cluster.Cluster(), 1
        self.shell = self.made.shell()
        identity = follower.NodeIdentity(cluster.CLUSTER, "n1", cluster.NODE, 1, self.made.trust.raw, "socket")
        self.worker = follower.Follower(identity, reads_document=lambda _type: reads_document)
        self.shell.handle(shell_events.NodeStarted(cluster.NODE, PROCESS), 1.0)
        self.shell.handle(events.ChildConnected(LINK, names.ServerId("process 100")), 1.0)
        self.worker.begin(1.0)
        self.received, self.configured, self.notes, self.lost = [], [], [], ()
        self._from_worker(self.worker.handle(events.Opened(1, LINK, names.ServerId("process 1")), 1.0))

    def change(self, role, **params):
        """Activate a revision that differs from the first in one role, and return its document."""
        document = cluster.document()
        changed = msgspec.structs.replace(document.roles[role], params={**document.roles[role].params, **params})
        body = model.canonical(msgspec.structs.replace(document, roles={**document.roles, role: changed}))
        self.revision, self.received = self.revision + 1, []
        self.shell.verifier.bodies.add(model.digest(body), body)
        signed = self.made.pair(self.revision, model.digest(body), len(body))
        self.shell.verifier.content = self.shell.content.with_objects(signed)
        self._from_shell((*self.shell._on_content_changed(1.0), *self.shell.handle(events.Tick(), 1.0)))
        assert self.configured[-1].view.digest == model.digest(body)
        assert self.notes == []
        return body

    def _from_shell(self, outputs):
        for send in outputs:
            if isinstance(send, events.Send) and LINK in send.links and not isinstance(send.frame, self.lost):
                self.received.append(send.frame)
                self._from_worker(self.worker.handle(events.FrameReceived(LINK, send.frame), 1.0))

    def _from_worker(self, outputs):
        self.configured += [one for one in outputs if isinstance(one, follower.Configure)]
        self.notes += [one for one in outputs if getattr(one, "severity", None) is events.Severity.WARNING]
        for send in (one for one in outputs if isinstance(one, events.Send)):
            self._from_shell(self.shell.handle(events.FrameReceived(LINK, send.frame), 1.0))
            self._from_shell(self.shell.drained(LINK, 1.0))


def test_a_change_elsewhere_reaches_a_worker_process_without_any_document():
    pair = Pair()
    pair.change("icc1", port=7999)
    excerpt, offer = (one for one in pair.received if not isinstance(one, messages.Heartbeat))
    assert (excerpt.data, offer.body) == (b"", None)
    assert pair.configured[-1].roles == pair.configured[0].roles
    assert list(model.decode(pair.configured[-1].view.body).roles) == ["web1"]


def test_a_role_type_that_reads_the_document_gets_the_whole_document():
    pair = Pair(reads_document=True)
    assert pair.configured[-1].view.body == pair.made.body
    body = pair.change("icc1", port=7999)
    assert pair.configured[-1].view.body == body


@pytest.mark.parametrize("lost", [(), messages.Excerpt], ids=["delivered", "lost"])
def test_a_worker_process_gets_its_new_parameters_with_or_without_the_excerpt(lost):
    pair = Pair()
    pair.lost = lost
    pair.change("web1", reload="SIGHUP")
    pair.lost = ()
    pair.change("web1", reload="SIGHUP", stateful=False)
    assert [one.roles[0].params.get("reload") for one in pair.configured[1:]] == ["SIGHUP"] * 2


def test_a_worker_process_gets_the_whole_document_while_its_excerpt_is_too_large_for_a_frame():
    pair = Pair()
    body = pair.change("web1", files={"large": "x" * limits.CHUNK_BYTES})
    assert pair.configured[-1].view.body == body
    body = pair.change("web1", files={"small": "x"})
    assert len(pair.configured[-1].view.body) < len(body)
