"""Gives the tests of known defects the same operations on the files of our store and of pysyncobj."""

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

from coordinator.store import commands, port
from coordinator.store.backends import raft
from tests.support import conditions, stock_group, stock_store, stock_writer, store_group, store_writer
from tiercast import errors


class Side(NamedTuple):
    """The operations that a scenario needs on a single-member store in a directory."""

    opening: Callable[[pathlib.Path], Awaitable[Any]]
    """Open the store, or create it if the directory is empty. Return a `port.Store`."""
    create_group_member: Callable[[pathlib.Path], Awaitable[None]]
    """Create one member of a three-member group in the directory, and close it."""
    start_group_member: Callable[[pathlib.Path], Awaitable[None]]
    """Start and stop the member of a three-member group that was created in the directory."""
    snapshot: Callable[[Any], Awaitable[None]]
    journal_pattern: str
    """The names of the journal's files, as a pattern."""
    upgrade: Callable[[pytest.MonkeyPatch], None]
    """Simulate an upgrade to a later version, whose log may contain one more kind of command."""
    writer_module: str
    """A program that writes until it is killed, and prints each acknowledged write."""
    missing: Callable[[pathlib.Path, list[int]], Awaitable[list[int]]]
    """Return the acknowledged writes that are missing after the store is reopened."""
    append_invalid_command: Callable[[Any], Awaitable[None]]
    """Append a command that no member can apply."""
    put_with_failing_callback: Callable[[Any, bytes], Awaitable[None]]
    """Put a key for a caller that raises an exception when it receives the outcome."""
    put_timeout_s: float
    """How long a put may take until it counts as never acknowledged."""

    async def acknowledges(self, store: port.Store, key: bytes, value: bytes = b"") -> bool:
        """Put the key, and return whether the write was acknowledged."""
        try:
            async with asyncio.timeout(self.put_timeout_s):
                await put(store, key, value)
        except TimeoutError:
            return False
        return True


async def open_raft(directory: pathlib.Path) -> raft.RaftStore:
    return await store_writer.opened(directory, create=not directory.exists())


def group_of_three(directory: pathlib.Path) -> store_group.Group:
    return store_group.Group(directory.parent, (directory.name, "m2", "m3"))


async def raft_create_member(directory: pathlib.Path) -> None:
    await group_of_three(directory).make()


async def raft_start_member(directory: pathlib.Path) -> None:
    group = group_of_three(directory)
    await group.open(directory.name)
    await group.close()


async def stock_create_member(directory: pathlib.Path) -> None:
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


async def raft_append_invalid_command(store: raft.RaftStore) -> None:
    proposal = await store._member.propose(commands.encode(commands.LeaseRevoke(2**40)))
    await proposal.accepted


async def stock_append_invalid_command(store: stock_store.StockStore) -> None:
    store.node.apply(b"", "one argument too many")


class NewCommand(msgspec.Struct, frozen=True, array_like=True, tag=99):
    """A command that only a later version has."""


def raft_upgrade(monkeypatch: pytest.MonkeyPatch) -> None:
    later = msgspec.msgpack.Decoder(tuple[int, NewCommand | commands.Command])
    monkeypatch.setattr(commands, "_DECODER", later)


def stock_upgrade(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stock_store, "Node", stock_store.LaterNode)


class CallerError(Exception):
    """The exception that a failing caller raises."""


def _fail(*_response: object) -> None:
    raise CallerError


async def raft_put_with_failing_callback(store: raft.RaftStore, key: bytes) -> None:
    asyncio.get_running_loop().set_exception_handler(lambda _loop, _context: None)
    proposal = await store._member.propose(commands.encode(commands.Txn(success=(commands.put(key, b""),))))
    proposal.result.add_done_callback(_fail)
    await proposal.result


async def stock_put_with_failing_callback(store: stock_store.StockStore, key: bytes) -> None:
    store.node.apply(commands.encode(commands.Txn(success=(commands.put(key, b""),))), callback=_fail)

    async def failed() -> bool:
        return any(isinstance(error, CallerError) for error in store.failures)

    await conditions.eventually(failed)


SIDES: Final[Mapping[str, Side]] = {
    "raft": Side(
        opening=open_raft,
        create_group_member=raft_create_member,
        start_group_member=raft_start_member,
        snapshot=raft_snapshot,
        journal_pattern="journal-*",
        upgrade=raft_upgrade,
        writer_module="tests.support.store_writer",
        missing=store_writer.missing,
        append_invalid_command=raft_append_invalid_command,
        put_with_failing_callback=raft_put_with_failing_callback,
        put_timeout_s=10.0,
    ),
    "pysyncobj": Side(
        opening=stock_store.open_store,
        create_group_member=stock_create_member,
        start_group_member=stock_create_member,  # pysyncobj creates any missing files
        snapshot=stock_snapshot,
        journal_pattern="journal*",
        upgrade=stock_upgrade,
        writer_module="tests.support.stock_writer",
        missing=stock_writer.missing,
        append_invalid_command=stock_append_invalid_command,
        put_with_failing_callback=stock_put_with_failing_callback,
        put_timeout_s=0.5,
    ),
}


async def put(store: port.Store, key: bytes, value: bytes = b"") -> port.TxnResult:
    return await store.commit(commands.Txn(success=(commands.put(key, value),)))


async def open_error(side: Side, directory: pathlib.Path) -> errors.TiercastError | None:
    """Return the reason why the store cannot be opened, or None if it opens."""

    async def open_and_close() -> None:
        await (await side.opening(directory)).close()

    return await startup_error(open_and_close())


async def startup_error(startup: Awaitable[None]) -> errors.TiercastError | None:
    """Return the error that the store raises for the content of the disk, or None if it raises none."""
    try:
        await startup
    except (errors.DamagedError, errors.IdentityError, errors.NotFoundError) as error:
        return error
    return None


class Writer:
    """A process that writes until it is killed."""

    def __init__(self, side: Side, directory: pathlib.Path, start: int) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-m", side.writer_module, str(directory), str(start)],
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
