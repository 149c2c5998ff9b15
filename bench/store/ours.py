"""Runs Tiercast's store embedded in this process, as the coordinator does. Other members are separate processes,
over mutual TLS.
"""

import asyncio
import pathlib
import random
import sys
import time

import msgspec

from bench import ports
from bench.store import counting
from coordinator.store import commands
from coordinator.store.backends import raft
from tiercast_core import names
from tiercast_core.trust import authority, tls

CLUSTER = names.ClusterId("bench")
HOST = "127.0.0.1"


class Clock:
    def monotonic(self) -> float:
        return time.monotonic()

    def wall(self) -> float:
        return time.time()


class Random:
    def __init__(self) -> None:
        self._source = random.SystemRandom()

    def uniform(self, low: float, high: float) -> float:
        return self._source.uniform(low, high)

    def token(self, size_bytes: int) -> str:
        return self._source.randbytes(size_bytes).hex()


class Plan(msgspec.Struct, frozen=True):
    """The shared configuration of a store cluster, which every member's process reads."""

    addresses: dict[str, tuple[str, int]]
    identities: dict[str, authority.Identity]


class Ours:
    """Tiercast's store with one or three members. Puts go to the member in this process, even if another member is
    the leader.
    """

    name = "tiercast"

    def __init__(self, base: pathlib.Path, members: int) -> None:
        self._base = base
        self._members = members
        self._processes: list[asyncio.subprocess.Process] = []
        self._store: raft.RaftStore

    async def start(self) -> None:
        if self._members == 1:
            self._store = await alone(self._base / "store")
            return
        members = tuple(f"m{number}" for number in range(1, self._members + 1))
        issuer = authority.create_authority(CLUSTER, Clock().wall())
        plan = Plan(
            {name: (HOST, free_port()) for name in members},
            {name: authority.create_identity(issuer, names.ServerId(name), Clock().wall()) for name in members},
        )
        (self._base / "plan").write_bytes(msgspec.msgpack.encode(plan))
        for name in members:
            await raft.create_member(self._base / name, raft.Identity(CLUSTER, name, members), Random())
        for name in members[1:]:
            argv = (sys.executable, "-P", "-m", "bench.store.member", str(self._base), name)
            self._processes.append(await asyncio.create_subprocess_exec(*argv))
        self._store = await opened(self._base, members[0])
        async with asyncio.timeout(20):
            while (await self._store.status()).leader is None:  # noqa: ASYNC110 an election sends no event
                await asyncio.sleep(0.05)

    async def put(self, key: bytes, value: bytes) -> None:
        await self._store.commit(commands.Txn(success=(commands.put(key, value),)))

    async def syncs(self) -> float:
        """Return the number of journal syncs of the member in this process."""
        return counting.syncs()

    @property
    def pids(self) -> list[int]:
        """Return the process ids of the members in other processes."""
        return [process.pid for process in self._processes]

    async def close(self) -> None:
        await self._store.close()
        for process in self._processes:
            assert process.returncode is None, "a member exited unexpectedly, so the measurement is invalid"
            process.kill()
            await process.wait()


async def alone(directory: pathlib.Path) -> raft.RaftStore:
    """Create and open a store that has a single member."""
    return await raft.open_store(directory, cluster=CLUSTER, clock=Clock(), random=Random(), create=True)


async def opened(base: pathlib.Path, name: str) -> raft.RaftStore:
    """Open the store member `name`, using the shared configuration file in `base`."""
    plan = msgspec.msgpack.decode((base / "plan").read_bytes(), type=Plan)
    identity = plan.identities[name]

    def identify(certificate: bytes) -> str:
        return tls.identity_from_der(certificate, CLUSTER, 0.0).server_id

    server, client = tls.server_context(identity), tls.client_context(identity)
    group = raft.GroupSettings(plan.addresses, lambda: server, lambda: client, identify)
    return await raft.open_store(
        base / name, cluster=CLUSTER, clock=Clock(), random=Random(), create=False, group=group
    )


def free_port() -> int:
    return ports.free(HOST)
