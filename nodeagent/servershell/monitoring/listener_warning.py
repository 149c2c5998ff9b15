"""Derives the server's warning about the agent's own listeners: one is closed, or its connections keep failing."""

from collections.abc import Callable

import anyio

from tiercast.common import limits
from tiercast_core import role
from tiercast_core.support import connection_errors


class ListenerWarning:
    """Calls `on_changed` with the code and the message of the warning, or with two empty strings when it has ended."""

    def __init__(self, on_changed: Callable[[tuple[str, str]], None]) -> None:
        self._on_changed = on_changed
        self._closed: dict[str, str] = {}
        self._warning = "", ""

    def set_problem(self, listener: str, problem: str) -> None:
        """Record why a listener is closed, or an empty string once it is open."""
        self._closed[listener] = problem
        self._update()

    async def run(self) -> None:
        """Follow the connection errors of the server agent until cancelled."""
        observers = connection_errors.tally().observers
        observers.append(self._update)
        try:
            await anyio.sleep_forever()
        finally:
            observers.remove(self._update)

    def _update(self) -> None:
        closed = "; ".join(filter(None, self._closed.values()))
        text = (closed or connection_errors.tally().warning())[: limits.DETAIL_CHARACTERS]
        warning = (role.NOT_LISTENING if closed else role.CONNECTION_ERRORS, text) if text else ("", "")
        if warning != self._warning:
            self._warning = warning
            self._on_changed(warning)
