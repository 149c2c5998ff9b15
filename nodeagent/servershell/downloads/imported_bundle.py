"""Lets the server agent receive revisions from bundle files at a site that has no connection to the coordinator. A
`bundle_forwarder.BundleForwarder` serves the imported bundle in place of the coordinator.
"""

import pathlib
from collections.abc import Awaitable, Callable

from nodeagent.servershell import core
from nodeagent.servershell.requests import job_requests
from tiercast.api import job_messages
from tiercast_core import effects, names
from tiercast_core.hop import bundle_forwarder, driver
from tiercast_core.propagation.child import object_verifier
from tiercast_core.propagation.protocol import messages

NAME = "server.agent"  # no role can have this name


class ImportedBundle:
    """Gives the server agent access to the bundle file that was last imported on this server."""

    def __init__(
        self,
        directory: pathlib.Path,
        shell: core.Shell,
        links: driver.Driver,
        clock: effects.Clock,
        adopt_keys: Callable[[bytes, float], Awaitable[bool]],
        ask_parent: Callable[[str, bytes], Awaitable[tuple[str, bytes]]],
    ) -> None:
        self._shell, self._links, self._clock, self._ask_parent = shell, links, clock, ask_parent
        self._jobs = job_requests.JobRequests(directory, shell, clock)
        receiver = bundle_forwarder.Receiver(
            NAME,
            shell.me.server_id,
            lambda: shell.verifier,
            self._perform,
            self._rows,
            adopt_keys,
            self._job_report,
            owns_file=True,
        )
        self.bundle_forwarder = bundle_forwarder.BundleForwarder(directory, receiver)

    async def ask(self, verb: str, request: bytes) -> tuple[str, bytes]:
        """Send a request to the coordinator, and return the error code and the response. If the request fails and
        the imported bundle contains a response to it, return that response instead.
        """
        code, response = await self._ask_parent(verb, request)
        bundled = self.bundle_forwarder.answer(verb, request) if code else None
        return (code, response) if bundled is None else ("", bundled)

    async def _job_report(self, _server: names.ServerId) -> job_messages.Report:
        return await self._jobs.report(job_messages.ReportRequest())

    def _perform(self, outputs: list[object_verifier.Output]) -> None:
        self._links.act(self._shell.on_imported(outputs, self._clock.monotonic()))

    def _rows(self) -> tuple[messages.Row, ...]:
        return (messages.Row(self._shell.me.server_id, False, self._shell.subscriber.ack),)
