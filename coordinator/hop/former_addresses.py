"""Listeners at former addresses of a server, beside the one at its present address.

A document lists them while an address is being changed, so that servers and people that know only the
old one find this server. The machine may not have an old address any more; that is no fault, and is tried again with
the next document.
"""

from collections.abc import Awaitable, Callable, Collection
from typing import Protocol

from coordinator import errors
from coordinator.host import logs
from coordinator.support import redaction

_LOG = logs.Log("hop")


class Listener(Protocol):
    """A server that listens at one address."""

    async def close(self, reason: str) -> None:
        """Stop listening, and end its links."""
        ...


class FormerAddresses:
    """The listeners of one service."""

    def __init__(self, listen: Callable[[str], Awaitable[Listener]]) -> None:
        """`listen` takes an address; it raises a `TiercastError` or `OSError` where it cannot listen there."""
        self._listen = listen
        self._open: dict[str, Listener] = {}

    @property
    def addresses(self) -> Collection[str]:
        """Those at which it listens."""
        return self._open.keys()

    async def follow(self, wanted: Collection[str]) -> None:
        """Listen at these addresses, and at no others."""
        for address in [address for address in self._open if address not in wanted]:
            await self._open.pop(address).close("this address is not in use any more")
        for address in wanted:
            if address not in self._open:
                try:
                    self._open[address] = await self._listen(address)
                except (errors.TiercastError, OSError) as problem:
                    _LOG.info("no former address", address=address, reason=redaction.reason(problem))
