"""The role type `greeter`: responds to every TCP connection with `<greeting> from <role> revision <r>`.

A new greeting is applied in place, and a new port needs a restart. The revision is the one that the server has
accepted.
"""

import anyio
import anyio.abc

from nodeagent.roles import durations, greeter_params, ports
from tiercast.common import limits
from tiercast_core import role

WRITE_TIMEOUT_S = 5.0


class GreeterRole:
    """The implementation of the `greeter` role, which listens on one port of the role's address."""

    def __init__(self) -> None:
        self._params: greeter_params.GreeterParams | None = None
        self._context: role.Context | None = None
        self._listener: anyio.abc.Listener[anyio.abc.SocketStream] | None = None
        self._serving = anyio.CancelScope()
        self._closed = anyio.Event()
        self._report = role.Report(role.Health.STOPPED)

    async def start(self, params: greeter_params.GreeterParams, context: role.Context) -> None:
        """Start listening. Raises `RoleRefusedError` with the code `port_taken`, `address_missing` or
        `cannot_listen` if that fails.
        """
        self._params, self._context = params, context
        try:
            self._listener = await anyio.create_tcp_listener(
                local_host=context.address, local_port=params.port, backlog=limits.LISTEN_BACKLOG
            )
        except OSError as error:
            raise ports.listen_error(error, context.address, params.port) from error
        self._report = role.Report(role.Health.PROGRESSING, "starting", f"healthy after {params.delay}")
        context.background(self._serve)
        if durations.seconds(params.delay) > 0:
            context.background(self._warm_up)
        else:
            self._report = role.Report(role.Health.HEALTHY)

    async def apply(self, old: greeter_params.GreeterParams, new: greeter_params.GreeterParams) -> role.Applied:
        """Apply a new greeting in place, or ask for a restart if the port has changed."""
        if old.port != new.port:
            return role.RestartNeeded(f"port {old.port} -> {new.port}")
        self._params = new
        return role.AppliedHot()

    async def configured(self, view: role.View) -> None:
        """Ignore a new configuration. The role needs only the revision number, which it looks up for each response."""

    async def stop(self) -> None:
        """Close the listener and all open connections, and return once the port is free."""
        self._report = role.Report(role.Health.STOPPED)
        self._serving.cancel()
        if self._listener is not None:
            await self._closed.wait()

    def report(self) -> role.Report:
        return self._report

    async def _warm_up(self) -> None:
        assert self._params is not None
        assert self._context is not None
        await anyio.sleep(durations.seconds(self._params.delay))
        self._report = role.Report(role.Health.HEALTHY)
        self._context.changed()

    async def _serve(self) -> None:
        assert self._listener is not None
        try:
            async with self._listener:
                with self._serving:
                    await self._listener.serve(self._greet)
        finally:
            self._closed.set()

    async def _greet(self, stream: anyio.abc.SocketStream) -> None:
        async with stream:
            with anyio.move_on_after(WRITE_TIMEOUT_S):
                try:
                    await stream.send(self._line())
                except anyio.BrokenResourceError, anyio.ClosedResourceError:
                    return  # the client has disconnected

    def _line(self) -> bytes:
        assert self._params is not None
        assert self._context is not None
        revision = self._context.view().version.revision
        return f"{self._params.greeting} from {self._context.role} revision {revision}\n".encode()
