"""Counts the unexpected exceptions in the handlers of connections, and notices when they repeat.

Such an exception is a bug or a fault of the installation. It ends one connection or request, so the process looks
healthy unless the exception is counted. Each event loop, and thus each process, has one `Tally`.
"""

import asyncio  # noqa: TID251 the sockets of hop, api and store are asyncio's
import collections
import enum
import weakref
from collections.abc import Callable, Collection
from typing import Any, Final

from tiercast.common import redaction

REPEATED: Final = 3  # a single error deserves a log line, but not an operator's attention
QUIET_S: Final = 300.0  # longer than the delay between the retries of a client
NOTIFY_S: Final = 1.0  # a flood of errors causes one update in this time
LISTENER: Final = "listener"
"""The key with which `report` names the listener to the exception handler of the event loop."""
_COUNTED: Final = "_is_counted_connection_error"


class Listener(enum.StrEnum):
    """What a failed connection was for. The values complete the phrase "errors in ... connections"."""

    ETCD = "etcd"
    HTTP = "HTTP"
    DIRECT = "direct"
    HOP = "server"
    RAFT = "Raft"
    LOCAL = "local"
    UNKNOWN = "network"
    """The event loop has caught the exception, in a protocol that names no listener."""


class Tally:
    """The errors of one process. A series of errors ends when its listener has had none for `QUIET_S`."""

    def __init__(self) -> None:
        self.total = 0
        self.observers: list[Callable[[], None]] = []
        """The functions that are called soon after the total or a warning has changed."""
        self._series = collections.Counter[Listener]()
        self._causes: dict[Listener, str] = {}
        self._last_error: dict[Listener, float] = {}
        self._is_notifying = False

    def add(self, listener: Listener, error: BaseException) -> None:
        """Count an exception, unless an inner handler has already counted it."""
        if vars(error).get(_COUNTED):
            return
        vars(error)[_COUNTED] = True
        self.total += 1
        self._series[listener] += 1
        if listener not in self._last_error:
            asyncio.get_running_loop().call_later(QUIET_S, self._end_series, listener)
        self._last_error[listener] = asyncio.get_running_loop().time()
        if self._series[listener] == REPEATED:  # later errors leave the text alone, so they cause no new ack
            self._causes[listener] = redaction.summary(error)
        self._notify_soon()

    def warning(self, listeners: Collection[Listener] = frozenset(Listener)) -> str:
        """Describe the repeated errors of one of these listeners, or return an empty string."""
        for listener, cause in self._causes.items():
            if listener in listeners:
                return f"repeated internal errors in {listener} connections: {cause}"
        return ""

    def _end_series(self, listener: Listener) -> None:
        loop = asyncio.get_running_loop()
        if (left_s := self._last_error[listener] + QUIET_S - loop.time()) > 0:
            loop.call_later(left_s, self._end_series, listener)
            return
        del self._last_error[listener], self._series[listener]
        self._causes.pop(listener, None)
        self._notify_soon()

    def _notify_soon(self) -> None:
        if not self._is_notifying:
            self._is_notifying = True
            asyncio.get_running_loop().call_later(NOTIFY_S, self._notify)

    def _notify(self) -> None:
        self._is_notifying = False
        for observer in tuple(self.observers):
            observer()


_TALLIES = weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, Tally]()


def tally() -> Tally:
    """Return the tally of the running event loop."""
    loop = asyncio.get_running_loop()
    if loop not in _TALLIES:
        _TALLIES[loop] = Tally()
    return _TALLIES[loop]


def listener_of(protocol: object) -> Listener:
    """Return the listener that an asyncio protocol names in its attribute `listener_kind`."""
    return getattr(protocol, "listener_kind", Listener.UNKNOWN)


def count(listener: Listener, error: BaseException) -> None:
    """Count an exception that the caller has logged."""
    tally().add(listener, error)


def report(listener: Listener, error: BaseException) -> None:
    """Count an exception, and let the exception handler of the event loop log it. An exception that was already
    counted has also been logged.
    """
    if not vars(error).get(_COUNTED):
        count(listener, error)
        asyncio.get_running_loop().call_exception_handler(
            {"message": "unexpected error in a connection", "exception": error, LISTENER: listener}
        )


def report_task(listener: Listener, task: asyncio.Task[Any]) -> None:
    """Report the exception of a finished task that has handled a connection, if it has one."""
    if not task.cancelled() and (error := task.exception()) is not None:
        report(listener, error)
