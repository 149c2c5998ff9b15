"""Runs one site relay for the benchmark in its own process. The relay uses Tiercast's real code, so it verifies
signatures and writes revisions to disk.
"""

import os
import pathlib
import sys

from bench.lines import model
from bench.propagation import drivers, loop_delay, program, roster
from coordinator.ic import state_machine, timed_relay
from tiercast_core.hop import ledger
from tiercast_core.host import disk
from tiercast_core.propagation import mirror
from tiercast_core.propagation.child import subscriber
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import events, messages
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import signing


async def work(line: program.Line) -> None:
    """Run the relay. The arguments are the directory, the relay's number, the coordinator's port, the relay's own
    port (0 for any), and `watched` if its event loop is to be measured.

    The process responds to the requests `report` and `lag`.
    """
    directory, number, port = pathlib.Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3])
    participants = roster.load(directory / roster.FILE)
    me = subscriber.Me(
        participants.cluster, messages.ChildKind.IC, roster.relay_role(number), participants.relay(number)
    )
    keyring = signing.Keyring.from_trusted_bundle(participants.seed.trust, participants.cluster)
    disk_cache = ledger.ConfigCache(disk.DirectoryDisk(directory / f"ic{number}", ledger.OFTEN))
    content = mirror.from_ledger({mirror.TRUST_KEY: participants.seed.trust, **disk_cache.load().objects}, keyring)
    cache, body = encoding.BodyCache(), disk_cache.body(content.digest)
    if body is not None:
        cache.add(content.digest, body)
    machine = state_machine.Relay(me, content, cache, lambda _body: None)

    def perform(output: object) -> None:
        match output:
            case requests.RequestReceived(link, ask):
                driver.act(machine.answer(link, ask, "not_allowed", b"", drivers.CLOCK.monotonic()))
            case _:
                pass

    driver = drivers.create_driver(timed_relay.TimedRelay(machine), participants, me.server_id, perform, disk_cache)
    server = await driver.listen(roster.ADDRESS, int(sys.argv[4]))
    driver.start()
    parent = events.Parent(roster.MIC, os.environ.get(model.ADDRESSES, roster.ADDRESS), port)
    driver.act(machine.set_parents((parent,), drivers.CLOCK.monotonic()))
    line.print_reply(port=server.port)
    lag = loop_delay.Lag() if sys.argv[5:] else None
    while (question := await line.next()) is not None:
        if "lag" in question and lag is not None:
            line.print_reply(**lag.report())
        else:
            line.print_reply(traffic=drivers.traffic(driver.traffic))
    await driver.close("the bench is over")


if __name__ == "__main__":
    program.run(work)
