"""Runs a member's part in the comparisons of contents. The `comparison` module makes the decisions.

Invariant: a digest is computed in short steps from an immutable state, so writes continue in the meantime.
"""

import asyncio
from collections.abc import Iterable
from typing import Final

from coordinator.store import mvcc
from coordinator.store.backends.raft import comparison, member, messages
from tiercast_core import effects

PAUSE_S: Final = 0.002  # after each step of about a millisecond, so that requests get most of the processor


class Comparer:
    """Connects a `comparison.Comparison` to the member's state, the network and the clock."""

    def __init__(self, raft_member: member.Member, links: member.Links, clock: effects.Clock) -> None:
        self._member, self._comparison = raft_member, raft_member.comparison
        self._links, self._clock = links, clock
        self._ticking = asyncio.create_task(self._tick())
        self._hashing: asyncio.Task[None] | None = None

    def on_connection(self, other: str, digest_format: int) -> None:
        self._comparison.on_connection(other, digest_format, self._clock.monotonic())

    def on_frame(self, sender: str, frame: messages.DigestFrame) -> None:
        self._perform(self._comparison.on_frame(sender, frame, self._clock.monotonic()))

    async def close(self) -> None:
        tasks = [task for task in (self._ticking, self._hashing) if task is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _tick(self) -> None:
        while True:
            await asyncio.sleep(comparison.TICK_S)
            self._perform(self._comparison.tick(self._clock.monotonic()))

    def _perform(self, outputs: Iterable[comparison.Output]) -> None:
        for output in outputs:
            match output:
                case comparison.Deliver(to, frame):
                    self._links.send(to, frame)
                case comparison.Compute(index):
                    if self._hashing is not None:
                        self._hashing.cancel()
                    # The state is requested at once, because the next frame may already commit further entries.
                    self._hashing = asyncio.create_task(self._hash(self._member.machine.capture_state(index)))
                case _:
                    self._member.enqueue_input(output)

    async def _hash(self, captured: asyncio.Future[mvcc.State | None]) -> None:
        digest = b""
        if (state := await captured) is not None:
            for digest in comparison.hash_in_steps(state):  # noqa: B007 only the last one is needed
                await asyncio.sleep(PAUSE_S)
        self._perform(self._comparison.on_digest(digest, self._clock.monotonic()))
