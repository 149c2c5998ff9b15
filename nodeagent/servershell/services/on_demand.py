"""Loads the `directory` of services on first use, so that a server on which nobody lists services does not
pay for it.
"""

from collections.abc import AsyncGenerator, Callable
from typing import TYPE_CHECKING

import anyio.abc

from nodeagent.servershell import core
from tiercast.api import service_messages
from tiercast_core.hop import driver, parent_requests, streams

if TYPE_CHECKING:
    from nodeagent.servershell.services import directory


class LazyServiceDirectory:
    """The server agent's entry points to `directory.ServiceDirectory`."""

    def __init__(
        self,
        machine: core.Shell,
        env: driver.DriverEnv,
        get_tasks: Callable[[], anyio.abc.TaskGroup],
        links: driver.Driver,
        upward: parent_requests.PendingRequests,
    ) -> None:
        self._links, self._upward = links, upward
        self._machine, self._env, self._get_tasks = machine, env, get_tasks
        self._directory: directory.ServiceDirectory | None = None

    def _load(self) -> directory.ServiceDirectory:
        from nodeagent.servershell.services import directory  # noqa: PLC0415 the purpose of this module

        self._directory = self._directory or directory.ServiceDirectory(
            self._machine, self._env, self._get_tasks(), self._links, self._upward
        )
        return self._directory

    def notify(self) -> None:
        if self._directory is not None:
            self._directory.notify()

    def watch(self, template: str) -> AsyncGenerator[service_messages.ServiceList]:
        return self._load().watch(template)

    async def serve_peer(self, stream: streams.Stream, admission: bytes) -> None:
        await self._load().serve_peer(stream, admission)

    async def report(self, _request: None) -> service_messages.ServiceList:
        """Return this server's services, for its parent."""
        return await self._load().report_to_parent()
