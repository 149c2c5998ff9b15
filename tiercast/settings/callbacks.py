"""Calls a program's `on_change`, and tells when and how the call has ended, even if an event loop runs it later."""

import logging
import queue
from collections.abc import Callable
from concurrent import futures
from typing import NamedTuple, TypeVar

from tiercast.connection.portable import threads

PATIENCE_S = 5.0  # for which later changes wait for a call

_M = TypeVar("_M")
_LOG = logging.getLogger("tiercast")


class Pending(NamedTuple):
    """The result of a call that continues in an event loop or in another thread. The calls must end in their order."""

    future: "futures.Future[None] | futures.Future[Outcome]"


Outcome = str | Pending
"""The type of a call's exception, whose message may quote a secret. It is empty after a success."""


def call(on_change: Callable[[_M], object], settings: _M, prefix: str) -> Outcome:
    """Run a callback, and log its exception."""

    def log(error: BaseException | None) -> None:
        if error is not None:
            _LOG.error("on_change has failed for the settings in %s", prefix, exc_info=error)

    try:
        result = on_change(settings)
    except Exception as error:  # noqa: BLE001 the next change must still arrive
        log(error)
        return type(error).__name__
    if not isinstance(result, Pending):
        return ""
    result.future.add_done_callback(lambda future: log(None if future.cancelled() else future.exception()))
    return result


class Caller:
    """Makes calls in a thread of their own, so that a call that hangs cannot keep withdrawn settings in use. Of the
    calls that wait for a slow one, only the last is made.
    """

    def __init__(self) -> None:
        self._calls = queue.Queue[tuple[futures.Future[Outcome], Callable[[], Outcome]] | None]()
        self._last = futures.Future[Outcome]()
        self._last.cancel()
        self._has_thread = False

    def call(self, work: Callable[[], Outcome]) -> Outcome:
        self._has_thread = self._has_thread or threads.start_optional("on_change", self._run, takes_signals=True)
        if not self._has_thread:
            return work()
        earlier, self._last = self._last, futures.Future()
        is_idle = earlier.done()
        earlier.cancel()
        self._calls.put((self._last, work))
        futures.wait([self._last], PATIENCE_S if is_idle else 0)
        return self._last.result() if self._last.done() else Pending(self._last)

    def close(self) -> None:
        self._last.cancel()
        self._calls.put(None)

    def _run(self) -> None:
        for future, work in iter(self._calls.get, None):
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(work())
                except SystemExit:  # it would end only this thread
                    future.set_result("SystemExit")


def when_ended(outcome: Outcome, action: Callable[[str], None]) -> None:
    """Call `action` with the final outcome: at once, or later in the thread that ends the call."""

    def finish(future: "futures.Future[None] | futures.Future[Outcome]") -> None:
        if future.cancelled():
            action("CancelledError")
        elif (error := future.exception()) is not None:
            action(type(error).__name__)
        else:
            when_ended(future.result() or "", action)

    if isinstance(outcome, Pending):
        outcome.future.add_done_callback(finish)
    else:
        action(outcome)
