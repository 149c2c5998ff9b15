"""Describes what every system has to deliver."""

import asyncio
import os
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence

import msgspec

from bench.kv import load as kv_load

ENTRY_BYTES = 1024
BEHIND_LINE = "198.18.0.1"
"""The address at which a branch reaches the head office over the emulated line."""
POLL_S, LONGEST_S = 0.05, 900.0
BATCH = 1000
"""The entries that a consumer fetches at a time."""
SENT_AT_ONCE = 100
_PART_ENTRIES = 1000


class Load(msgspec.Struct, frozen=True):
    """The backlog of each branch, and how many of its entries the measurement waits for."""

    branches: int
    entries: int
    awaited: int
    is_slow: bool = False
    is_live: bool = False
    """Whether the entries are sent during the measurement."""
    at_once: int = 1
    """How many entries a branch sends before it waits for their confirmation."""
    is_synced: bool = False
    """Whether every entry has an ID of its sender, and NATS too confirms it only when it is on disk."""

    def parts(self) -> Iterator[list[bytes]]:
        """Yield one branch's entries. They are random, so that compression does not help."""
        for first in range(0, self.entries, _PART_ENTRIES):
            yield [os.urandom(ENTRY_BYTES) for _ in range(min(_PART_ENTRIES, self.entries - first))]


class Drained(msgspec.Struct, frozen=True):
    entries: int
    took_s: float
    agent_peak_bytes: int = 0
    takes_per_s: Mapping[int, float] = {}
    """The rate at which a consumer has then taken the entries, by the size of its batches."""
    branches_cpu_s: float = 0.0
    """The CPU time of the branches' servers and of this process, which runs the senders and the consumer."""
    head_office_cpu_s: float = 0.0


class Handler:
    """Counts the entries that a consumer has finished."""

    def __init__(self, load: Load) -> None:
        self._left = load.branches * load.entries
        self._is_done = asyncio.Event()

    def handle(self, value: bytes) -> None:
        assert len(value) == ENTRY_BYTES
        self._left -= 1
        if not self._left:
            self._is_done.set()

    async def time(
        self,
        load: Load,
        send: Callable[[int, dict[str, bytes]], Awaitable[object]],
        consume: Coroutine[None, None, object],
        pids: Sequence[Sequence[int]] = ((), ()),
    ) -> Drained:
        """Measure from the first `send` until the last entry is handled. `send` gets a branch and values by their IDs.
        `pids` are the processes of the head office and those of the branches.
        """
        backlogs = [[value for part in load.parts() for value in part] for _ in range(load.branches)]

        async def sell(branch: int) -> None:
            for first in range(0, load.entries, load.at_once):
                values = enumerate(backlogs[branch][first : first + load.at_once], first)
                await send(branch, {str(number): value for number, value in values})

        head_office, branches = kv_load.Used(pids[0]), kv_load.Used([os.getpid(), *pids[1]])
        async with asyncio.timeout(LONGEST_S), asyncio.TaskGroup() as tasks:
            began, consumer = time.monotonic(), tasks.create_task(consume)
            for branch in range(load.branches):
                tasks.create_task(sell(branch))
            await self._is_done.wait()
            took_s = time.monotonic() - began
            consumer.cancel()
        return Drained(
            load.branches * load.entries,
            took_s,
            branches_cpu_s=branches.cpu_s(),
            head_office_cpu_s=head_office.cpu_s(),
        )
