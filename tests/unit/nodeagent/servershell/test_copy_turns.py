"""The copies of a role on one server take turns if the change has `keep`."""

import collections

import msgspec
import pytest

from nodeagent.basedrole import acks, follower
from tests.unit.nodeagent.servershell import application_server
from tiercast_core.document import model
from tiercast_core.propagation.protocol import events, messages, objects

COPIES = ("shop-1", "shop-2", "shop-3")


def document(shop, *, first_port=9000, note="", copies=COPIES, last=None):
    """`last` has further parameters for the last copy."""
    plain = {
        "schema": "tiercast/1",
        "general": {"master_domain": "acme"},
        "sites": {"north": {"type": "communication", "labels": {"note": note}}},
        "servers": {"n1": {"interfaces": {"lan": "10.2.0.11"}}},
        "templates": {"shop": {"type": "process", "params": {"command": ["shop", shop]}}},
        "roles": {
            name: {"like": "shop", "params": {"ready": {"tcp": port}}} for port, name in enumerate(copies, first_port)
        },
        "structure": {"north": {"n1": list(copies)}},
    }
    plain["roles"][copies[-1]]["params"] |= last or {}
    return model.canonical(msgspec.convert(plain, model.Document))


def with_keep(revision, keep):
    owed = application_server.owed(revision, "", "")
    return msgspec.structs.replace(owed, conditions=objects.RestartConditions("", keep))


class Server(application_server.Server):
    """A copy with another version than 1 stays down until the test calls `finish`."""

    def __init__(self, copies=COPIES, last=None):
        self.copies = copies
        self.configured, self.starting = collections.defaultdict(str), {}
        super().__init__(document("1", copies=copies, last=last))
        self.wait()

    def _from_worker(self, link, outputs):
        for output in outputs:
            if isinstance(output, events.Send):
                self.feed(events.FrameReceived(link, output.frame))
            elif isinstance(output, follower.Configure):
                (role,) = output.roles
                version, earlier = role.params["command"][1], self.configured[role.name]
                self.configured[role.name] = version
                is_ready = version == "1" or (version == earlier and role.name not in self.starting)
                self.starting[role.name] = link, output.view
                self._report(role.name, is_ready=is_ready)

    def _report(self, name, *, is_ready):
        link, view = self.starting.pop(name) if is_ready else self.starting[name]
        level = messages.Level.READY if is_ready else messages.Level.APPLIED
        ack = acks.roll_up(view.version, view.digest, [messages.RoleAck(name, level, messages.Outcome.OK)])
        self._from_worker(link, self.workers[link][0].report(ack, self.now))

    def finish(self, name):
        self._report(name, is_ready=True)
        self.wait()

    @property
    def versions(self):
        return " ".join(self.configured[name] for name in self.copies)


def test_each_copy_waits_until_the_one_before_it_is_ready():
    server = Server()
    server.receive(2, document("2"), with_keep(2, 2))
    server.wait(10)
    for name, versions in zip(COPIES, ("2 1 1", "2 2 1", "2 2 2"), strict=True):
        assert (server.versions, server.ack().level < messages.Level.READY) == (versions, True)
        server.finish(name)
    assert (server.ack().version.revision, server.ack().level) == (2, messages.Level.READY)


@pytest.mark.parametrize(
    ("keep", "first_port", "versions"),
    [(0, 9000, "2 2 2"), (1, 9000, "2 2 1"), (5, 9000, "2 1 1"), (1, 9001, "2 2 2")],
)
def test_as_many_copies_restart_together_as_keep_and_their_ports_allow(keep, first_port, versions):
    server = Server()
    server.receive(2, document("2", first_port=first_port), with_keep(2, keep))
    server.wait(10)
    assert server.versions == versions


def test_replicas_with_names_of_their_own_take_turns_too():
    named = "blue", "green"
    server = Server(named)
    server.receive(2, document("2", copies=named), with_keep(2, 1))
    server.wait(10)
    assert server.versions == "2 1"
    server.finish("blue")
    assert server.versions == "2 2"


def test_a_role_that_starts_after_another_one_of_its_template_is_no_copy_of_it():
    named, last = ("api", "mailer"), {"start_after": ["api"]}
    server = Server(named, last)
    server.receive(2, document("2", copies=named, last=last), with_keep(2, 1))
    server.wait(10)
    assert server.versions == "2 2"


def test_an_unrelated_revision_does_not_end_the_turns_and_an_undo_leaves_the_waiting_copy_alone():
    server = Server()
    server.receive(2, document("2"), with_keep(2, 1))
    server.wait(10)
    server.receive(3, document("2", note="unrelated"))
    assert server.versions == "2 2 1"
    server.receive(4, document("1"))
    assert (server.versions, server.ack().version.revision, server.ack().level) == (
        "1 1 1",
        4,
        messages.Level.READY,
    )
