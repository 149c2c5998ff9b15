"""Keeps a server listening on its previous addresses as well as on its current address.

During an address change, the document lists the previous addresses, so that servers and users who know only an old
address can still connect. It is not an error if the machine no longer has an old address. The server tries to
listen on that address again when the next document arrives.
"""

from collections.abc import Awaitable, Callable, Collection
from typing import Protocol

from tiercast import errors
from tiercast.common import redaction
from tiercast_core.host import logs

_LOG = logs.Log("hop")


class Listener(Protocol):
    """A listener that accepts connections on one address."""

    async def close(self, reason: str) -> None:
        """Stop listening and close the open connections."""
        ...


class FormerAddresses:
    """The listeners that keep one service reachable at the server's previous addresses."""

    def __init__(self, listen: Callable[[str], Awaitable[Listener]]) -> None:
        """Start without any listeners. `listen` opens a listener on an address, and raises `TiercastError` or
        `OSError` on failure.
        """
        self._listen = listen
        self._open: dict[str, Listener] = {}

    @property
    def addresses(self) -> Collection[str]:
        """Return the previous addresses on which the service is listening."""
        return self._open.keys()

    async def follow(self, wanted: Collection[str]) -> None:
        """Listen on each previous address in `wanted`, and close the listeners on all other previous addresses."""
        for address in [address for address in self._open if address not in wanted]:
            await self._open.pop(address).close("this address is no longer in use")
        for address in wanted:
            if address not in self._open:
                try:
                    self._open[address] = await self._listen(address)
                except (errors.TiercastError, OSError) as problem:
                    _LOG.info(
                        "cannot listen on a previous address",
                        address=address,
                        reason=redaction.reason(problem),
                    )
