"""Lists the backends on which the store's contract tests run.

Each backend is an async context manager that yields a new, empty store. A new backend needs one row here.

Invariant: no test is skipped silently. If a backend lacks a guarantee, its row gives the test's name and the reason,
and that test is a strict expected failure.
"""

import contextlib
import pathlib
import time
from collections.abc import AsyncIterator, Callable, Mapping
from types import MappingProxyType
from typing import Any, Final, NamedTuple

import pytest

from bench import memory_store as memory
from coordinator.store import port
from coordinator.store.backends import raft
from tests.support import etcd_cluster, store_disk, store_group
from tests.support import stock_store as support_stock_store
from tiercast_core import names

Opening = Callable[[pathlib.Path], contextlib.AbstractAsyncContextManager[port.Store]]
"""Opens a store in a directory of its own that does not exist yet."""


class Backend(NamedTuple):
    """One backend: how to open it, what its tests need, and which guarantees it lacks (test name -> reason)."""

    opening: Opening
    marks: tuple[pytest.MarkDecorator, ...] = ()
    lacks: Mapping[str, str] = MappingProxyType({})

    def param(self, name: str) -> Any:
        """Return the backend as a parameter of a fixture."""
        return pytest.param(self, id=name, marks=self.marks)


class RealClock:
    def monotonic(self) -> float:
        return time.monotonic()

    def wall(self) -> float:
        return 0.0


@contextlib.asynccontextmanager
async def memory_store(_directory: pathlib.Path) -> AsyncIterator[port.Store]:
    async with memory.MemoryStore(RealClock()) as opened:
        yield opened


@contextlib.asynccontextmanager
async def raft_store(directory: pathlib.Path) -> AsyncIterator[port.Store]:
    async with await raft.open_store(
        directory,
        cluster=names.ClusterId("c1"),
        clock=RealClock(),
        random=store_disk.SeededRandom(1),
        create=True,
    ) as opened:
        yield opened


@contextlib.asynccontextmanager
async def raft_follower(directory: pathlib.Path) -> AsyncIterator[port.Store]:
    """Open a group of three members, and yield a follower."""
    group = store_group.Group(directory)
    await group.make()
    try:
        await group.open()
        leader = await group.leader()
        await group.risen()
        yield group.stores[next(name for name in group.members if name != leader)]
    finally:
        await group.close()


@contextlib.asynccontextmanager
async def stock_store(directory: pathlib.Path) -> AsyncIterator[port.Store]:
    async with await support_stock_store.open_store(directory) as opened:
        yield opened


def etcd_store(members: int, *, grpc: bool) -> Opening:
    """Open a store under its own prefix in the etcd cluster that these tests share."""

    @contextlib.asynccontextmanager
    async def opening(_directory: pathlib.Path) -> AsyncIterator[port.Store]:
        cluster = etcd_cluster.shared(members)
        async with await cluster.store(f"/t-{etcd_cluster.RANDOM.token(4)}", grpc=grpc) as opened:
            yield opened

    return opening


BACKENDS: Final[Mapping[str, Backend]] = {
    "memory": Backend(memory_store),
    "raft": Backend(raft_store),
    "raft of three": Backend(raft_follower),
    # As a single member without faults, this backend passes every test. `defects` lists the guarantees that it breaks
    # otherwise.
    "pysyncobj": Backend(stock_store),
    "etcd": Backend(etcd_store(1, grpc=True), (pytest.mark.etcd,)),
    "etcd of three": Backend(etcd_store(3, grpc=False), (pytest.mark.etcd,)),
}
