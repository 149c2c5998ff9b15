"""Opens our store or pysyncobj on a disk, writes to it from a process that is killed, and passes its files on."""

import asyncio
import itertools
import pathlib
import signal
import subprocess
import sys
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, NamedTuple

import msgspec
import pytest

from coordinator import errors
from coordinator.store import commands, port
from coordinator.store.backends import raft
from tests.support import conditions, stock_group, stock_store, stock_writer, store_group, store_writer


class Side(NamedTuple):
    """The operations that a scenario needs on a single-member store in a directory."""

    opening: Callable[[pathlib.Path], Awaitable[Any]]
    """Open the store, or create it if the directory is empty. Return a `port.Store`."""
    one_of_three: Callable[[pathlib.Path], Awaitable[None]]
    """Create one member of a three-member group in the directory, and close it."""
    as_member: Callable[[pathlib.Path], Awaitable[None]]
    """Start and stop the member of a three-member group that was created in the directory."""
    snapshot: Callable[[Any], Awaitable[None]]
    journal: str
    """The names of the journal's files, as a pattern."""
    grow: Callable[[pytest.MonkeyPatch], None]
    """Simulate an upgrade to a later version, whose log may contain one more kind of command."""
    program: str
    """Write until the process is killed, and print each acknowledged write."""
    missing: Callable[[pathlib.Path, list[int]], Awaitable[list[int]]]
    """Return the acknowledged writes that are missing after the store is reopened."""
    poison: Callable[[Any], Awaitable[None]]
    """Append a command that no member can apply."""
    put_and_fail: Callable[[Any, bytes], Awaitable[None]]
    """Put a key for a caller that raises an exception when it receives the outcome."""
    patience_s: float
    """How long a put may take until it counts as never acknowledged."""

    async def acknowledges(self, store: port.Store, key: bytes, value: bytes = b"") -> bool:
        """Put the key, and return whether the write was acknowledged."""
        try:
            async with asyncio.timeout(self.patience_s):
                await put(store, key, value)
        except TimeoutError:
            return False
        return True


async def open_raft(directory: pathlib.Path) -> raft.RaftStore:
    return await store_writer.opened(directory, create=not directory.exists())


def three(directory: pathlib.Path) -> store_group.Group:
    return store_group.Group(directory.parent, (directory.name, "m2", "m3"))


async def raft_of_three(directory: pathlib.Path) -> None:
    await three(directory).make()


async def raft_member(directory: pathlib.Path) -> None:
    group = three(directory)
    await group.open(directory.name)
    await group.close()


async def stock_of_three(directory: pathlib.Path) -> None:
    nodes = [stock_group.named(name) for name in (directory.name, "m2", "m3")]
    wire = stock_group.Wire()
    settings = {**stock_store.LONE, **stock_store.kept(directory)}
    stock_store.Node(nodes[0], nodes[1:], settings, wire.end(nodes[0])).destroy()


async def raft_snapshot(store: raft.RaftStore) -> None:
    await store.take_snapshot()


async def stock_snapshot(store: stock_store.StockStore) -> None:
    dump = pathlib.Path(store.node.conf.fullDumpFile)
    store.node.forceLogCompaction()

    async def done() -> bool:
        return dump.exists()

    await conditions.eventually(done)


async def raft_poison(store: raft.RaftStore) -> None:
    proposal = await store._member.propose(commands.encode(commands.LeaseRevoke(2**40)))
    await proposal.accepted


async def stock_poison(store: stock_store.StockStore) -> None:
    store.node.apply(b"", "one argument too many")


class Adopt(msgspec.Struct, frozen=True, array_like=True, tag=99):
    """A command that only a later version has."""


def grow_raft(monkeypatch: pytest.MonkeyPatch) -> None:
    later = msgspec.msgpack.Decoder(tuple[int, Adopt | commands.Command])
    monkeypatch.setattr(commands, "_DECODER", later)


def grow_stock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stock_store, "Node", stock_store.LaterNode)


class CallerError(Exception):
    """The exception that a failing caller raises."""


def _fail(*_answer: object) -> None:
    raise CallerError


async def raft_put_and_fail(store: raft.RaftStore, key: bytes) -> None:
    asyncio.get_running_loop().set_exception_handler(lambda _loop, _context: None)
    proposal = await store._member.propose(commands.encode(commands.Txn(success=(commands.put(key, b""),))))
    proposal.result.add_done_callback(_fail)
    await proposal.result


async def stock_put_and_fail(store: stock_store.StockStore, key: bytes) -> None:
    store.node.apply(commands.encode(commands.Txn(success=(commands.put(key, b""),))), callback=_fail)

    async def failed() -> bool:
        return any(isinstance(error, CallerError) for error in store.failures)

    await conditions.eventually(failed)


SIDES: Final[Mapping[str, Side]] = {
    "raft": Side(
        opening=open_raft,
        one_of_three=raft_of_three,
        as_member=raft_member,
        snapshot=raft_snapshot,
        journal="journal-*",
        grow=grow_raft,
        program="tests.support.store_writer",
        missing=store_writer.missing,
        poison=raft_poison,
        put_and_fail=raft_put_and_fail,
        patience_s=10.0,
    ),
    "pysyncobj": Side(
        opening=stock_store.open_store,
        one_of_three=stock_of_three,
        as_member=stock_of_three,  # pysyncobj creates any missing files
        snapshot=stock_snapshot,
        journal="journal*",
        grow=grow_stock,
        program="tests.support.stock_writer",
        missing=stock_writer.missing,
        poison=stock_poison,
        put_and_fail=stock_put_and_fail,
        patience_s=0.5,
    ),
}


async def put(store: port.Store, key: bytes, value: bytes = b"") -> port.TxnResult:
    return await store.commit(commands.Txn(success=(commands.put(key, value),)))


async def refused(side: Side, directory: pathlib.Path) -> errors.TiercastError | None:
    """Return the reason why the store cannot be opened, or None if it opens."""

    async def act() -> None:
        await (await side.opening(directory)).close()

    return await refusal(act())


async def refusal(act: Awaitable[None]) -> errors.TiercastError | None:
    """Return the error that the store raises for the content of the disk, or None if it raises none."""
    try:
        await act
    except (errors.DamagedError, errors.IdentityError, errors.NotFoundError) as error:
        return error
    return None


class Writer:
    """A process that writes until it is killed."""

    def __init__(self, side: Side, directory: pathlib.Path, start: int) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-m", side.program, str(directory), str(start)],
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
        )

    def read(self, count: int) -> list[int]:
        """Return the given number of acknowledged writes."""
        assert self._process.stdout is not None
        return [int(line) for line in itertools.islice(self._process.stdout, count)]

    def stop(self) -> None:
        """Suspend the process until it is killed. ext4 reports success for some syncs that a power cut interrupts."""
        conditions.stopped([self._process.pid])

    def kill(self) -> list[int]:
        """Kill the process, and return its remaining acknowledged writes."""
        self._process.send_signal(signal.SIGKILL)
        assert self._process.stdout is not None
        rest = self._process.stdout.read().split("\n")
        self._process.wait()
        self._process.stdout.close()
        return [int(line) for line in rest[:-1]]
