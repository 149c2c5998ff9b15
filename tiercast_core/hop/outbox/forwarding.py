"""Forwards the sessions of a site's servers to the coordinator. The relay stores nothing, and all sessions share one
window on the site's line.
"""

import socket
from collections.abc import Callable

import anyio

from tiercast import errors
from tiercast.common import limits, redaction
from tiercast_core import names
from tiercast_core.hop import driver, streams
from tiercast_core.hop.outbox import pipe
from tiercast_core.host import logs
from tiercast_core.propagation import mirror
from tiercast_core.propagation.child import parent_search
from tiercast_core.propagation.outbox import messages
from tiercast_core.propagation.protocol import events

_LOG = logs.Log("outbox")


class Forwarder:
    """Serves the stream `OUTBOX` at a site relay."""

    def __init__(
        self,
        ground: driver.DriverEnv,
        server: names.ServerId,
        content: Callable[[], mirror.Content],
        coordinator: Callable[[], events.Parent | None],
    ) -> None:
        """`coordinator` returns the coordinator to which the relay is connected, if any."""
        assert ground.own is not None
        self._own, self._local_address = ground.own, ground.local_address
        self._server, self._content, self._coordinator = server, content, coordinator
        self._line = pipe.SharedWindow()

    async def attend(self, connected: socket.socket, until: float) -> None:
        """Serve one connection until it ends. Errors are logged, not raised."""
        try:
            async with pipe.accept(connected, until, self._own) as below:
                with anyio.fail_after(limits.HELLO_S):
                    hello = await below.receive()
                await self._forward(below, hello)
        except pipe.FAILURES as error:
            _LOG.debug("an outbox connection ended", reason=redaction.reason(error))

    def _parents(self) -> parent_search.StreamSources:
        parent = self._coordinator()
        return parent_search.StreamSources(() if parent is None else ((parent.address, parent.port),))

    async def _forward(self, below: pipe.Pipe, hello: bytes) -> None:
        content = self._content()
        member = streams.authorize(content, below.peer, messages.HELLO.decode(hello).admission)
        own = content.admissions.get(self._server)
        if own is None or own.content.site != member.site:
            raise errors.NotAllowedError(f"this site relay does not serve server {member.name}")
        if not (addresses := self._parents().preferred):
            raise errors.UnreachableError("the site relay is not connected to the coordinator")
        async with (
            pipe.dial(addresses[0], self._own, self._local_address, self._line, self._parents) as above,
            pipe.background_task_group() as tasks,
        ):
            await above.send(hello)
            tasks.start_soon(_copy, above, below)
            await _copy(below, above)


async def _copy(source: pipe.Pipe, target: pipe.Pipe) -> None:
    while True:
        await target.send(await source.receive())
