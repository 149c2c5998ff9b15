"""Serves the page to every client."""

import errno
import functools

import anyio
import anyio.abc

from coordinator import role
from notice import NoticeParams


class Notice:
    def __init__(self) -> None:
        self._report = role.Report(role.Health.STOPPED)
        self._listener: anyio.abc.Listener[anyio.abc.SocketStream] | None = None

    async def start(self, params: NoticeParams, context: role.Context) -> None:
        self._params = params
        try:
            self._listener = await anyio.create_tcp_listener(local_host=context.address, local_port=params.port)
        except OSError as problem:
            code = "port_taken" if problem.errno == errno.EADDRINUSE else "cannot_listen"
            raise role.RoleRefusedError(code, f"port {params.port}: {problem.strerror}") from problem
        context.background(functools.partial(self._listener.serve, self._answer))
        self._report = role.Report(role.Health.HEALTHY)

    async def apply(self, old: NoticeParams, new: NoticeParams) -> role.Applied:
        if old.port != new.port:
            return role.RestartNeeded("the port has changed")
        self._params = new
        return role.AppliedHot()

    async def configured(self, view: role.View) -> None:
        pass

    async def stop(self) -> None:
        if self._listener is not None:  # `stop` is also called after a start that has failed
            await self._listener.aclose()
        self._report = role.Report(role.Health.STOPPED)

    def report(self) -> role.Report:
        return self._report

    async def _answer(self, stream: anyio.abc.SocketStream) -> None:
        body = self._params.page.replace("{text}", self._params.text).encode()
        head = f"HTTP/1.0 200 OK\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: {len(body)}\r\n\r\n"
        async with stream:
            try:
                await stream.receive()  # every request gets the same page
                await stream.send(head.encode() + body)
            except (anyio.EndOfStream, anyio.BrokenResourceError):
                pass  # the client has disconnected
