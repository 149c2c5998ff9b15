"""Listen for other servers at this server's addresses in the current document.

A change of the document takes effect immediately. If an address cannot be used, for example because another
program has the port, it is tried again every `RETRY_S` seconds.
"""

import math
from collections.abc import Awaitable, Callable

import anyio
import anyio.abc

from tiercast import errors
from tiercast.common import limits, redaction
from tiercast_core import names
from tiercast_core.document import expansion, model, topology
from tiercast_core.hop import former_addresses
from tiercast_core.host import logs
from tiercast_core.support import dns_names

RETRY_S = 5.0
_LOG = logs.Log("servershell")


def addresses(expanded: expansion.Expanded | None, server: names.ServerName) -> tuple[str, ...]:
    """Return the addresses at which a server must listen for other servers.

    The current address of its control interface comes first, followed by former addresses that other servers may
    still use. The result is empty for an unassigned server, and for a server with the address `auto`.
    """
    if expanded is None or topology.placement_of(expanded.document, server) is None:
        return ()
    placed = expanded.document.servers[server]
    listed = expansion.listen_addresses(placed, expansion.control_interface(placed))
    return tuple(address for address in listed if address not in {"", model.AUTO})


class Listeners:
    """Keeps the server agent listening for other servers at the addresses that the document specifies."""

    def __init__(
        self,
        listen: Callable[[str], Awaitable[former_addresses.Listener]],
        wanted: Callable[[], tuple[str, ...]],
        on_problem: Callable[[str], None] = lambda _problem: None,
    ) -> None:
        """Create the set of listeners. `listen` opens a listener at an address, or raises `TiercastError`. `wanted`
        returns the addresses to listen at, with the server's current address first. `on_problem` receives the
        reason why the current address cannot be used, or an empty string.
        """
        self._listen = listen
        self._desired = wanted
        self._on_problem = on_problem
        self._open: dict[str, former_addresses.Listener] = {}
        self._followed: tuple[str, ...] = ()
        self._changed = anyio.Event()

    def notify(self) -> None:
        """Wake the listener task, because the server's addresses may have changed."""
        self._changed.set()

    async def run(self, *, task_status: anyio.abc.TaskStatus[None] = anyio.TASK_STATUS_IGNORED) -> None:
        """Keep the listeners at the wanted addresses until cancelled. The task reports that it has started after
        its first attempt to listen.
        """
        settled = await self._reconcile()
        task_status.started()
        while True:
            with anyio.move_on_after(math.inf if settled else RETRY_S):
                await self._changed.wait()
            settled = await self._reconcile()

    async def _reconcile(self) -> bool:
        """Open and close listeners so that the server listens at exactly the wanted addresses. Return whether the
        server now listens at its current address.

        Listeners that are still wanted keep their connections. A former address of the server is tried only once
        after each change of the wanted addresses, because the machine may no longer have that address.
        """
        self._changed = anyio.Event()
        wanted = self._desired()
        if any(map(dns_names.is_name, wanted)):
            wanted = (dns_names.WILDCARD,)
        for address in [address for address in self._open if address not in wanted]:  # first, to free the port
            await self._open.pop(address).close("the server no longer uses this address")
        candidates, self._followed = wanted[:1] if wanted == self._followed else wanted, wanted
        for address in candidates:
            if address not in self._open:
                try:
                    self._open[address] = await self._listen(address)
                except (errors.TiercastError, OSError) as problem:
                    self._report(address, problem, former=address != wanted[0])
        is_listening = all(address in self._open for address in wanted[:1])
        if is_listening:
            self._on_problem("")
        return is_listening

    def _report(self, address: str, problem: Exception, *, former: bool) -> None:
        facts = {"address": address, "port": limits.PORT_SHELL, "reason": redaction.reason(problem)}
        if former:
            _LOG.info("cannot listen on a former address", **facts)
        else:
            _LOG.warning("cannot listen", **facts)
            self._on_problem(f"the server agent accepts no connections from other servers: {facts['reason']}")
