"""Calls a program's `on_change`, and tells when and how the call has ended, even if an event loop runs it later."""

import logging
import math
import queue
import time
from collections.abc import Callable
from concurrent import futures
from typing import NamedTuple, TypeVar

from tiercast.connection.portable import threads
from tiercast.settings import own_writes

PATIENCE_S = 5.0  # for which later changes wait for a call
HANG_S = 240.0  # after which a call is left behind; a stage waits longer before it takes its change back

_M = TypeVar("_M")
_LOG = logging.getLogger("tiercast")


class Pending(NamedTuple):
    """The result of a call that continues in an event loop or in another thread. The calls must end in their order."""

    future: "futures.Future[None] | futures.Future[Outcome]"


Outcome = str | Pending
"""The type of a call's exception, whose message may quote a secret. It is empty after a success."""
_Calls = queue.Queue[tuple[futures.Future[Outcome], Callable[[], Outcome]] | None]


def call(on_change: Callable[[_M], object], settings: _M, prefix: str, changed_at: float) -> Outcome:
    """Run a callback, and log its exception."""

    def log(error: BaseException | None) -> None:
        if error is not None:
            _LOG.error("on_change has failed for the settings in %s", prefix, exc_info=error)

    token = own_writes.CALLED_AT.set(changed_at)
    try:
        result = on_change(settings)
    except Exception as error:  # noqa: BLE001 the next change must still arrive
        log(error)
        return type(error).__name__
    finally:
        own_writes.CALLED_AT.reset(token)
    if not isinstance(result, Pending):
        return ""
    result.future.add_done_callback(lambda future: log(None if future.cancelled() else future.exception()))
    return result


class Caller:
    """Makes calls in a thread of their own, so that a call that hangs cannot keep withdrawn settings in use. Of the
    calls that wait for a slow one, only the last is made.
    """

    def __init__(self) -> None:
        self._calls: _Calls | None = None
        self._last = futures.Future[Outcome]()
        self._last.cancel()
        self._work: Callable[[], Outcome] = str
        self._began_at = math.inf

    @property
    def is_hanging(self) -> bool:
        return time.monotonic() - self._began_at >= HANG_S

    def call(self, work: Callable[[], Outcome]) -> Outcome:
        is_idle, self._work = self._last.done(), work
        self._last.cancel()
        if self._calls is None or self.is_hanging:
            self.close()
            calls, is_idle = _Calls(), True
            if not threads.start_optional("on_change", lambda: self._run(calls), takes_signals=True):
                return work()
            self._calls = calls
        self._last = futures.Future()
        self._calls.put((self._last, work))
        futures.wait([self._last], PATIENCE_S if is_idle else 0)
        return self._last.result() if self._last.done() else Pending(self._last)

    def close(self) -> None:
        calls, self._calls, self._began_at = self._calls, None, math.inf
        self._last.cancel()
        if calls is not None:
            calls.put(None)

    def _run(self, calls: _Calls) -> None:
        for future, work in iter(calls.get, None):
            if not future.set_running_or_notify_cancel():
                continue
            self._began_at = time.monotonic()
            try:
                outcome = work()
            except SystemExit:  # it would end only this thread
                outcome = "SystemExit"
            if (current := self._calls) is calls:
                self._began_at = math.inf
            elif current is not None:  # the call that was left behind may just have applied older settings
                current.put((futures.Future(), self._work))
            future.set_result(outcome)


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
