"""Runs many simulated server agents in one process. Each agent has its own connection and uses Tiercast's real code
for receiving revisions.

In *propagation* mode, an agent reports `ready` after it has checked the digest, and does not verify signatures. The
clients of the compared systems do the same work. In *full* mode, an agent verifies every signature, and writes the
revision to its local configuration cache before it acknowledges, as a real server agent does. Neither mode starts
programs.
"""

import pathlib
import sys

from bench.propagation import drivers as propagation_drivers
from bench.propagation import program, receipts, roster
from tiercast_core import names
from tiercast_core.hop import driver, ledger
from tiercast_core.host import disk
from tiercast_core.propagation import mirror
from tiercast_core.propagation.child import object_verifier, subscriber
from tiercast_core.propagation.protocol import events, messages
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import signing

_READY, _OK = messages.Level.READY, messages.Outcome.OK


class Believing(signing.Keyring):
    """A keyring that accepts every signature, and checks only the kind and the cluster of an object."""

    def verify_envelope(self, envelope: signing.Envelope, kind: str, cluster: names.ClusterId | None = None) -> bytes:
        self._check_kind_and_cluster(envelope, kind, cluster)
        return envelope.payload


class Agent:
    """A simulated server agent that acknowledges each revision as soon as it has accepted the revision."""

    def __init__(self, participants: roster.Roster, number: int, received: receipts.Receipts, mode: str) -> None:
        me = subscriber.Me(participants.cluster, messages.ChildKind.SHELL, "", participants.agent(number))
        kind = signing.Keyring if mode == roster.FULL else Believing
        keyring = kind.from_trusted_bundle(participants.seed.trust, participants.cluster)
        content = mirror.Content(mirror.SignedTrust(participants.seed.trust, keyring.body))
        taking = object_verifier.Verifier(content, encoding.BodyCache(), participants.cluster, lambda _body: None)
        taking.keyring = keyring
        self.subscriber = subscriber.Subscriber(me, taking, boot=1)
        self._received = received
        self._seq = 0

    @property
    def deadline(self) -> float:
        return self.subscriber.deadline

    def handle(self, event: events.Input, now: float) -> tuple[object, ...]:
        outputs: tuple[object, ...] = ()
        for output in self.subscriber.handle(event, now):
            if type(output) is events.Accepted:
                self._received.note(output.digest)
                self._seq += 1
                ack = messages.AckState(output.version, output.digest, _READY, _OK, names.Epoch(1, self._seq))
                outputs += self.subscriber.send_ack(ack)
            elif type(output) is subscriber.ResendRequired and self.subscriber.ack is not None:
                outputs += self.subscriber.send(messages.Ack(self.subscriber.ack))
            elif type(output) is not object_verifier.ContentStored:
                outputs += (output,)
        return outputs

    def drained(self, link: names.LinkId, now: float) -> tuple[object, ...]:  # noqa: ARG002 it has no children
        return ()

    def perform(self, output: object) -> None:
        """Update the count of connected agents when this agent connects or disconnects. Other outputs are ignored."""
        match output:
            case subscriber.ParentConnected():
                self._received.linked += 1
                self._received.ups.append(propagation_drivers.CLOCK.monotonic())
            case subscriber.ParentDisconnected():
                self._received.linked -= 1
            case _:
                pass


async def work(line: program.Line) -> None:
    """Run many simulated server agents in this process.

    The command-line arguments are the run's directory, the number of the first agent, the number of the last agent
    plus one, the ports of the site relays, and the mode. The process responds to the benchmark's requests `settle`,
    `linked`, `returned` and `report` (with a digest).
    """
    directory, first, last = pathlib.Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3])
    ports, mode = [int(port) for port in sys.argv[4].split(",")], sys.argv[5]
    participants = roster.load(directory / roster.FILE)
    received, drivers = receipts.Receipts(), []
    for number in range(first, last):
        agent = Agent(participants, number, received, mode)
        disk_cache = (
            ledger.ConfigCache(disk.DirectoryDisk(directory / f"agent{number}", ledger.OFTEN))
            if mode == roster.FULL
            else None
        )
        network_driver = propagation_drivers.create_driver(
            agent, participants, participants.agent(number), agent.perform, disk_cache
        )
        network_driver.start()
        site = number % participants.sites
        parent = events.Parent(names.ServerName(f"relay{site}"), roster.ADDRESS, ports[site])
        network_driver.act(agent.subscriber.set_parents((parent,), propagation_drivers.CLOCK.monotonic()))
        drivers.append(network_driver)
    line.print_reply(agents=len(drivers))
    while (question := await line.next()) is not None:
        if "settle" in question:
            program.settle()
            line.print_reply(linked=received.linked)
        elif "linked" in question:
            line.print_reply(linked=received.linked)
        elif "returned" in question:
            line.print_reply(ups=received.ups)
            received.ups = []
        else:
            line.print_reply(**received.report(question["report"]), traffic=_sum(drivers))
    for network_driver in drivers:
        await network_driver.close("the bench is over")


def _sum(drivers: list[driver.Driver]) -> dict[str, int]:
    parts = [propagation_drivers.traffic(item.traffic) for item in drivers]
    return {key: sum(part[key] for part in parts) for key in parts[0]} if parts else {}


if __name__ == "__main__":
    program.run(work)
