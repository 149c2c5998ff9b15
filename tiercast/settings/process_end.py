"""Finds out how this process ends, for its last report. A handler of `atexit` cannot see the exit code itself.

The module watches only the outermost code of the main thread, and that of a `multiprocessing` worker. It changes
neither `sys.exit` nor a signal handler, so a process that a signal ends sends no last report.
"""

import signal
import sys
import threading
from typing import Any, NamedTuple

from tiercast.api import readers

_TOOLS = 4, 3  # the IDs of `sys.monitoring` that Python has not assigned
_STOP_CODES = frozenset(128 + number for number in (signal.SIGINT, signal.SIGTERM))
_MAIN_MODULES = frozenset({"__main__", "runpy"})


class Outcome(NamedTuple):
    """Both fields are empty if nothing is known."""

    end: str = ""
    """The field of `readers.Ack`, after an orderly end."""
    error: str = ""
    """Otherwise, the type of the exception."""


class _Watch:
    def __init__(self) -> None:
        self.tool: int | None = None
        self.codes: set[object] = set()
        self.outcome = Outcome()

    def on_unwind(self, code: object, _offset: int, error: BaseException) -> None:
        if code in self.codes:
            self.outcome = _classify(error)

    def on_return(self, _code: object, _offset: int, result: object) -> None:
        """Only the outermost code of a `multiprocessing` worker returns an exit code."""
        code = result if isinstance(result, int) else 0
        if not (code and self.outcome.error):
            self.outcome = _classify(SystemExit(code))


_watch = _Watch()


def watch() -> None:
    """Begin to watch. Before Python 3.12, only an uncaught exception is noticed."""
    monitoring: Any = getattr(sys, "monitoring", None)
    if monitoring is None or not _claim_tool(monitoring):
        return
    frame = sys._current_frames().get(threading.main_thread().ident or 0)  # noqa: SLF001 a documented function
    while frame is not None and frame.f_back is not None:
        frame = frame.f_back
    events = monitoring.events
    wanted = {}
    if frame is not None and frame.f_globals.get("__name__") in _MAIN_MODULES:  # a greenlet has a stack of its own
        wanted[frame.f_code] = events.PY_RETURN
    if (workers := sys.modules.get("multiprocessing.process")) is not None:
        wanted[workers.BaseProcess._bootstrap.__code__] = events.PY_RETURN  # noqa: SLF001 it catches all exceptions
        wanted[workers.BaseProcess.run.__code__] = 0
    _watch.codes.update(wanted)
    is_local = sys.version_info >= (3, 15)  # earlier versions report the exceptions of all functions, or of none
    monitoring.set_events(_watch.tool, 0 if is_local else events.PY_UNWIND)
    for code, own in wanted.items():
        monitoring.set_local_events(_watch.tool, code, own | events.PY_UNWIND * is_local)


def _claim_tool(monitoring: Any) -> bool:  # noqa: ANN401 Python 3.11 lacks the module
    if _watch.tool is None:
        _watch.tool = next((one for one in _TOOLS if monitoring.get_tool(one) is None), None)
        if _watch.tool is not None:
            monitoring.use_tool_id(_watch.tool, "tiercast")
            monitoring.register_callback(_watch.tool, monitoring.events.PY_UNWIND, _watch.on_unwind)
            monitoring.register_callback(_watch.tool, monitoring.events.PY_RETURN, _watch.on_return)
    return _watch.tool is not None


def find_outcome(*, is_exiting: bool) -> Outcome:
    """Return how the process ends. Before it exits, return how a `with` block is being left."""
    if (error := sys.exception()) is not None:
        return _classify(error)
    if not is_exiting:
        return Outcome(readers.FINISHED)
    error = getattr(sys, "last_value", None)
    return _watch.outcome if error is None or any(_watch.outcome) else _classify(error)


def _classify(error: BaseException) -> Outcome:
    if isinstance(error, SystemExit) and (error.code is None or error.code == 0):
        return Outcome(readers.FINISHED)
    has_stop_code = isinstance(error, SystemExit) and isinstance(error.code, int) and error.code in _STOP_CODES
    if has_stop_code or isinstance(error, KeyboardInterrupt):
        return Outcome(readers.STOPPED)
    return Outcome(error=type(error).__name__)
