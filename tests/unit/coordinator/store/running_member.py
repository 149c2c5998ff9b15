"""A running single-member store on a fake disk."""

from coordinator.store import commands, mvcc
from coordinator.store.backends.raft import member
from coordinator.store.backends.raft.disk import journal, recovery
from tests.support import store_disk, store_writer
from tiercast_core import names

CLUSTER = names.ClusterId("c1")


def put(number: int) -> bytes:
    return commands.encode(commands.Txn(success=(commands.put(b"/k", b"%d" % number),)))


class Running:
    """A single-member store on a fake disk, and the error that stopped it."""

    def __init__(self, disk: store_disk.FakeFiles) -> None:
        if not journal.exists(disk):
            recovery.create_member(disk, journal.Identity(CLUSTER, "m", ("m",)), store_disk.SeededRandom(1))
        opened = recovery.open_member(disk, CLUSTER, store_disk.SeededRandom(2))
        self.stops: list[BaseException] = []
        self.member = member.Member(opened, store_writer.RealClock(), store_disk.SeededRandom(3), self.stops.append)

    async def commit(self, number: int) -> mvcc.Result:
        proposal = await self.member.propose(put(number))
        await proposal.accepted
        return await proposal.result
