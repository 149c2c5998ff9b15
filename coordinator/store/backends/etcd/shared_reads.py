"""Lets many concurrent reads of one key share their requests to etcd.

Each request in progress needs a connection. Thousands of watches resume together after a restart, and each of them
reads its API token.

Invariant: a caller gets only the result of a request that was sent after its call began, so reads stay linearizable.
"""

import asyncio
import copy
from collections.abc import Awaitable, Callable
from typing import Final

from coordinator.store import port
from tiercast import errors

AT_ONCE: Final = 8  # requests for one key; further callers wait for a later request


class _Readers:
    """The callers that are reading one key, and the outcome of the newest request that has ended."""

    def __init__(self) -> None:
        self.callers = self.sent = self.newest = 0
        self.slots = asyncio.Semaphore(AT_ONCE)
        self.outcome: port.KeyValue | errors.TiercastError | None = None


class SharedReads:
    def __init__(self) -> None:
        self._readers: dict[bytes, _Readers] = {}

    async def get(self, key: bytes, read: Callable[[bytes], Awaitable[port.KeyValue | None]]) -> port.KeyValue | None:
        """Return the result of `read`, or raise its error."""
        readers = self._readers[key] = self._readers.get(key) or _Readers()
        sent_before = readers.sent
        readers.callers += 1
        try:
            async with readers.slots:
                if readers.newest <= sent_before:
                    return await _send(readers, read(key))
        finally:
            readers.callers -= 1
            if not readers.callers:
                del self._readers[key]
        if isinstance(readers.outcome, errors.TiercastError):
            raise copy.copy(readers.outcome)
        return readers.outcome


async def _send(readers: _Readers, read: Awaitable[port.KeyValue | None]) -> port.KeyValue | None:
    number = readers.sent = readers.sent + 1
    outcome: port.KeyValue | errors.TiercastError | None
    try:
        outcome = await read
    except errors.TiercastError as error:
        outcome = error
    if number > readers.newest:
        readers.newest, readers.outcome = number, outcome
    if isinstance(outcome, errors.TiercastError):
        raise outcome
    return outcome
