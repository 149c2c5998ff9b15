"""Where ServerShell listens for other servers: at this server's addresses in the document that it runs.

Laws: a change of the document takes effect at once; an address that cannot be used, as while another program has its port,
is tried again every `RETRY_S`.
"""

import math
from collections.abc import Awaitable, Callable

import anyio
import anyio.abc

from coordinator import errors, limits, names
from coordinator.config import expansion, topology
from coordinator.hop import former_addresses
from coordinator.host import logs
from coordinator.support import redaction

RETRY_S = 5.0
_LOG = logs.Log("servershell")


def addresses(expanded: expansion.Expanded | None, server: names.ServerName) -> tuple[str, ...]:
    """The present address of the control interface, then former ones, where other servers may still look for this one;
    none for a server that is not placed.
    """
    if expanded is None or topology.place(expanded.document, server) is None:
        return ()
    placed = expanded.document.servers[server]
    return tuple(filter(None, expansion.listens(placed, expansion.control_interface(placed))))


class Listeners:
    """The listeners of one ServerShell."""

    def __init__(
        self,
        listen: Callable[[str], Awaitable[former_addresses.Listener]],
        wanted: Callable[[], tuple[str, ...]],
    ) -> None:
        """`listen` takes an address, and raises a `TiercastError` where it cannot listen there; `wanted` returns what
        `addresses` does.
        """
        self._listen = listen
        self._wanted = wanted
        self._open: dict[str, former_addresses.Listener] = {}
        self._followed: tuple[str, ...] = ()
        self._changed = anyio.Event()

    def notify(self) -> None:
        """The wanted addresses may have changed."""
        self._changed.set()

    async def run(self, *, task_status: anyio.abc.TaskStatus[None] = anyio.TASK_STATUS_IGNORED) -> None:
        """Run until cancelled; reports its start after the first attempt."""
        settled = await self._follow()
        task_status.started()
        while True:
            with anyio.move_on_after(math.inf if settled else RETRY_S):
                await self._changed.wait()
            settled = await self._follow()

    async def _follow(self) -> bool:
        """Listen at the wanted addresses and at no others. An address that stays keeps its links, also as a former one.

        Returns whether the present address is in use; former ones, which the machine may not have any more, are tried once
        for each change of the addresses.
        """
        self._changed = anyio.Event()
        wanted = self._wanted()
        tried, self._followed = wanted[:1] if wanted == self._followed else wanted, wanted
        for address in tried:
            if address not in self._open:
                try:
                    self._open[address] = await self._listen(address)
                except (errors.TiercastError, OSError) as problem:
                    self._report(address, problem, former=address != wanted[0])
        for address in [address for address in self._open if address not in wanted]:
            await self._open.pop(address).close("this address is not in use any more")
        return all(address in self._open for address in wanted[:1])

    def _report(self, address: str, problem: Exception, *, former: bool) -> None:
        facts = {"address": address, "port": limits.PORT_SHELL, "reason": redaction.reason(problem)}
        if former:
            _LOG.info("no former address", **facts)
        else:
            _LOG.warning("cannot listen", **facts)
