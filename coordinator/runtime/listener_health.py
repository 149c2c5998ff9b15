"""Turns the state of a core role's listeners into the role's warning, and publishes its count of connection errors."""

from collections.abc import Collection

import anyio

from tiercast_core import role
from tiercast_core.host import error_count
from tiercast_core.support import connection_errors


class ListenerHealth:
    """The warning of one role. Roles can share a worker process, so each names the `listeners` that it has."""

    def __init__(self, listeners: Collection[connection_errors.Listener]) -> None:
        self._listeners = listeners
        self._errors = self._socket_problem = ""

    @property
    def warning(self) -> role.Report | None:
        """The report of a role that is otherwise healthy. A client can cause errors, so they must not stop
        a rollout.
        """
        if self._errors:
            return role.Report(role.Health.HEALTHY, role.CONNECTION_ERRORS, self._errors)
        if self._socket_problem:
            return role.Report(role.Health.HEALTHY, role.NOT_LISTENING, self._socket_problem)
        return None

    def set_socket_problem(self, problem: str) -> None:
        """Record why the role's Unix socket is closed, or an empty string once it is open."""
        self._socket_problem = problem

    async def watch(self, context: role.Context) -> None:
        """Follow the errors of the worker process until cancelled."""
        tally = connection_errors.tally()

        def update() -> None:
            error_count.write(context.node_directory, tally.total)
            if (errors := tally.warning(self._listeners)) != self._errors:
                self._errors = errors
                context.changed()

        update()
        tally.observers.append(update)
        try:
            await anyio.sleep_forever()
        finally:
            tally.observers.remove(update)
