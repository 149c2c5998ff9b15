"""Reports how close a site relay's etcd port is to its limits: as a warning, and as metrics for the server agent."""

import contextlib
from collections.abc import Callable, Iterable

import anyio
import anyio.abc
import msgspec
from anyio.streams import buffered

from coordinator.keys import limit_usage
from tiercast.common import settings
from tiercast_core import role
from tiercast_core.host import ticks, unix_socket

SOCKET = "relay"
CHECK_S = 2.0
REQUEST_S, REQUEST_BYTES = 5.0, 1024
_GONE = (anyio.BrokenResourceError, anyio.IncompleteRead, anyio.DelimiterNotFound)


class PortUsage:
    """The usage of one port. `on_changed` is called when the warning changes."""

    def __init__(
        self,
        measure: Callable[[limit_usage.Scope], Iterable[limit_usage.Usage]],
        on_changed: Callable[[], None],
    ) -> None:
        self._measure, self._on_changed = measure, on_changed
        self.warning: role.Report | None = None

    async def watch(self) -> None:
        """Keep the warning current until cancelled."""
        while True:
            text = limit_usage.first_warning(self._measure(limit_usage.RELAY_PORT))
            warning = role.Report(role.Health.HEALTHY, role.NEAR_LIMIT, text) if text else None
            if warning != self.warning:
                self.warning = warning
                self._on_changed()
            await ticks.sleep_until_tick(CHECK_S)

    async def serve_metrics(
        self,
        layout: settings.ServerDirectoryLayout,
        on_problem: Callable[[str], None] = lambda _problem: None,
    ) -> None:
        """Respond to the server agent until cancelled. The relay keeps working without this socket."""
        await unix_socket.keep_serving(layout.socket(SOCKET), self._respond, on_problem)

    async def _respond(self, stream: anyio.abc.SocketStream) -> None:
        async with stream:
            with anyio.move_on_after(REQUEST_S), contextlib.suppress(*_GONE):
                await buffered.BufferedByteReceiveStream(stream).receive_until(b"\n", REQUEST_BYTES)
                families = tuple(limit_usage.metrics(self._measure(limit_usage.RELAY_PORT)))
                await stream.send(msgspec.json.encode({"metrics": families}) + b"\n")
