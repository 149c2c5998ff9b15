"""The worker process of an idle job exits, and its last acknowledgement stands in for it only while that is true."""

import msgspec
import pytest

from nodeagent.servershell import events
from nodeagent.servershell.workers import node_set
from tiercast_core import effects, names
from tiercast_core.document import expansion, topology
from tiercast_core.propagation.protocol import messages

NAME = names.NodeName("backup@10.0.0.1")
PROCESS = effects.ProcessId(7, 7, "boot")


def role(name="backup", kind="job", **params):
    return expansion.PlacedRole(
        name, kind, params, "lan", "10.0.0.1", None, None, None, True, False, None, "north", "n1"
    )


class Server:
    def __init__(self):
        self.workers, self.revision = node_set.WorkerSet(), 0
        self.workers.began = True
        self.apply()
        self.start()
        self.report(messages.Level.READY)

    def apply(self, *others, zone="UTC", **params):
        self.revision += 1
        self.version = names.Version(1, self.revision)
        self.workers.plan(
            [topology.Node(NAME, (role(**params),)), *(topology.Node(one.name, (one,)) for one in others)]
        )
        self.workers.set_revision(self.version, "digest", zone)

    def start(self):
        """Start the job's process if the agent wants that, and return whether it resumes."""
        outputs = self.workers.converge(0.0).outputs
        spawn = next((one for one in outputs if isinstance(one, events.SpawnNode) and one.name == NAME), None)
        if spawn is not None:
            self.workers.handle_event(events.NodeStarted(NAME, PROCESS), 0.0)
        return spawn and spawn.resumes

    def report(self, level, outcome=messages.Outcome.OK):
        verdict = messages.AckState(
            self.version,
            "digest",
            level,
            outcome,
            messages.NO_EPOCH,
            roles=(messages.RoleAck("backup", level, outcome),),
        )
        self.workers.nodes[NAME].update_ack(verdict.for_sending(names.Epoch(1, 1)))

    def ask_to_leave(self):
        return self.workers.handle_event(events.JobsIdle(NAME), 0.0)

    def exit(self):
        self.workers.nodes[NAME].on_disconnected()
        self.workers.handle_event(events.NodeExited(NAME, effects.Exit(PROCESS, None)), 0.0)

    @property
    def is_ready(self):
        return self.workers.nodes[NAME].level_for(self.version) is messages.Level.READY


@pytest.fixture
def dormant():
    server = Server()
    assert server.ask_to_leave()
    server.exit()
    return server


def test_a_dormant_job_stays_ready_through_an_unrelated_revision_and_a_run(dormant):
    dormant.apply()
    assert (dormant.start(), dormant.is_ready, dormant.workers.nodes[NAME].restarts) == (None, True, 0)
    dormant.workers.handle_event(events.JobDue(NAME), 0.0)
    assert dormant.start() is True
    dormant.report(messages.Level.ACCEPTED)
    assert dormant.is_ready


@pytest.mark.parametrize("failure", ["refusal", "crash"])
def test_a_job_that_cannot_start_again_is_no_longer_ready(dormant, failure):
    dormant.workers.handle_event(events.JobDue(NAME), 0.0)
    dormant.start()
    if failure == "crash":
        dormant.exit()
    else:
        dormant.report(messages.Level.ACCEPTED, messages.Outcome.REFUSED)
    assert not dormant.is_ready


@pytest.mark.parametrize("while_leaving", [False, True])
@pytest.mark.parametrize(
    "change",
    [
        lambda server: server.apply(command=["other"]),
        lambda server: server.apply(zone="Asia/Tokyo"),
        lambda server: server.apply(role("shop", "process", start_after=["backup"])),
    ],
)
def test_a_revision_that_concerns_the_job_starts_its_process_from_scratch(change, while_leaving):
    server = Server()
    server.ask_to_leave()
    for event in (change, Server.exit) if while_leaving else (Server.exit, change):
        event(server)
    assert (server.is_ready, server.start()) == (False, False)


def test_a_process_with_a_warning_stays():
    warned = Server()
    ack = warned.workers.nodes[NAME].ack
    roles = (msgspec.structs.replace(ack.roles[0], code="time_zone_unknown"),)
    warned.workers.nodes[NAME].update_ack(msgspec.structs.replace(ack, roles=roles))
    assert warned.ask_to_leave() == []
