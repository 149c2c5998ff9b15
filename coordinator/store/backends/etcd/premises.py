"""Spares the read of a key that rarely changes, such as the token of an API request. The key's last known item is used
as a *premise*, and the next scan or transaction carries the condition that the key is unchanged.

Invariant: nothing is written, and no result or rejection is returned, before etcd has confirmed the premise.
"""

import contextvars
from collections.abc import Awaitable, Callable
from typing import Final

from coordinator.store import commands, port
from tiercast import errors

REMEMBERED: Final = 4096  # keys; the one that was read first is forgotten first


class ChangedError(errors.BusyError):
    """etcd has not executed a request, because its premise is false."""

    def __init__(self) -> None:
        super().__init__("your rights changed during the request", hint="try again")


class Premise:
    def __init__(self, key: bytes, item: port.KeyValue | None, *, is_pending: bool) -> None:
        self.key, self.item = key, item
        self.condition = commands.compare_mod(key, 0 if item is None else item.mod_revision)
        self.is_pending = is_pending
        """Whether etcd has yet to confirm `condition`."""
        self.has_ended = False
        """Ends the premise for the tasks that have inherited it, which may outlive the request."""


_CURRENT: Final[contextvars.ContextVar[Premise | None]] = contextvars.ContextVar("premise", default=None)


def current() -> Premise | None:
    return premise if (premise := _CURRENT.get()) is not None and not premise.has_ended else None


def pending() -> Premise | None:
    """Return the premise that the current task's next scan or transaction must check."""
    return premise if (premise := current()) is not None and premise.is_pending else None


class Premises:
    """The last known items of the keys that have served as premises."""

    def __init__(self, read: Callable[[bytes], Awaitable[port.KeyValue | None]]) -> None:
        self._read = read
        self._items: dict[bytes, port.KeyValue] = {}

    async def run[R](self, key: bytes, act: Callable[[], Awaitable[R]]) -> R:
        """Implement `port.External.run_presuming`."""
        if (known := self._items.get(key)) is None:
            item = await self._refresh(key)
        else:
            premise = Premise(key, known, is_pending=True)
            try:
                result = await _run_with(premise, act)
            except errors.NoQuorumError, errors.UnknownOutcomeError:
                raise  # they reveal nothing, and a write that may have been executed must not be repeated
            except errors.TiercastError:
                if not premise.is_pending or (item := await self._refresh(key)) == known:
                    raise
            else:
                if not premise.is_pending or (item := await self._refresh(key)) == known:
                    return result
        return await _run_with(Premise(key, item, is_pending=False), act)

    async def _refresh(self, key: bytes) -> port.KeyValue | None:
        item = await self._read(key)
        self._items.pop(key, None)
        if item is not None:
            self._items[key] = item
        if len(self._items) > REMEMBERED:
            del self._items[next(iter(self._items))]
        return item


async def _run_with[R](premise: Premise, act: Callable[[], Awaitable[R]]) -> R:
    previous = _CURRENT.set(premise)
    try:
        return await act()
    finally:
        premise.has_ended = True
        _CURRENT.reset(previous)
