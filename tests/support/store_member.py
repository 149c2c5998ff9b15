"""A member's process with injectable faults: `python -m tests.support.store_member BASE NAME`.

It takes snapshots often, so that faults happen during them too. On request its disk is slow, its disk returns errors,
its clock jumps, or its group ends in favour of others. It gives copies to future members.
"""

import asyncio  # noqa: TID251 the bench's links are asyncio's
import contextlib
import errno
import functools
import pathlib
import sys
import time

from bench.store import counting, member, ours, service
from coordinator.store.backends import raft
from coordinator.store.backends.raft import client_calls
from coordinator.store.backends.raft import member as raft_member
from coordinator.store.backends.raft.disk import files
from tests.support import store_copier
from tiercast import errors


class Fate:
    """The injected faults of this process."""

    slow_s = 0.0
    failing = False
    wall_s = 0.0
    monotonic_s = 0.0
    store: raft.RaftStore
    sealing: asyncio.Task[None] | None = None


class Suffering(counting.Counted):
    """A file on a slow or failing disk."""

    def sync(self) -> None:
        if Fate.slow_s:
            time.sleep(Fate.slow_s)
        if Fate.failing:
            raise OSError(errno.EIO, "the device is gone")
        super().sync()


class Jumping(ours.Clock):
    """The system's clocks with an offset."""

    def monotonic(self) -> float:
        return super().monotonic() + Fate.monotonic_s

    def wall(self) -> float:
        return super().wall() + Fate.wall_s


class Giving(service.Service):
    """The member also serves copies of the store."""

    async def serve(self, path: pathlib.Path) -> None:
        Fate.store = self._store
        host, port = store_copier.plan(path.parent).addresses[path.name.removesuffix(".socket")]
        give = functools.partial(store_copier.give, self._store)
        async with await asyncio.start_server(give, host, port):
            await super().serve(path)


async def _seal(members: tuple[str, ...]) -> None:
    """Run until the group is sealed."""
    while not Fate.store.next_members:
        with contextlib.suppress(errors.TiercastError):
            await Fate.store.seal(members)
        await asyncio.sleep(0.1)


def suffer(what: str, value: float) -> None:
    match what:
        case "slow":
            Fate.slow_s = value
        case "fail":
            Fate.failing = bool(value)
        case "wall":
            Fate.wall_s += value
        case "monotonic":
            Fate.monotonic_s += value
        case "careless":
            client_calls.GroupCalls.barrier = _nothing  # type: ignore[method-assign, assignment]
        case "seal":
            chosen = tuple(f"m{number}" for number in range(1, 64) if int(value) >> (number - 1) & 1)
            if Fate.sealing is None:
                Fate.sealing = asyncio.get_running_loop().create_task(_seal(chosen))
        case _:
            raise AssertionError(what)


async def _nothing(_self: client_calls.GroupCalls) -> None:
    """Replaces the read barrier, to inject a defect."""


if __name__ == "__main__":
    files.DiskAppender = Suffering  # type: ignore[misc]
    ours.Clock = Jumping  # type: ignore[misc]
    service.Service = Giving  # type: ignore[misc]
    raft_member.SNAPSHOT_ENTRIES, raft_member.KEEP_ENTRIES = 400, 20
    member.run(sys.argv[1:], suffer)
