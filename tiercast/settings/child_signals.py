"""Lets a validator start processes that take signals, although the thread of the settings blocks them.

A child inherits the signal mask of the thread that starts it, and `subprocess` has no hook that runs in the child.
While the thread takes signals, SIGTERM can kill a worker that has blocked it. The thread therefore takes them only
within the system call that starts the child. It sees that call as a profiler does, which patches nothing.
"""

import contextlib
import os
import pathlib
import signal
import sys
import threading
from collections.abc import Iterator
from typing import Final

from tiercast.connection.portable import threads
from tiercast.settings import model_fields

_MODULES: Final = frozenset({"posix", "_posixsubprocess"})
_CALLS: Final = frozenset({"fork", "forkpty", "fork_exec", "posix_spawn", "posix_spawnp", "system"})


@contextlib.contextmanager
def unblocked() -> Iterator[None]:
    """In the thread of the settings, give an empty signal mask to each process that the block starts."""
    is_our_thread = threading.current_thread().name == "tiercast settings" and not threads.may_use_greenlets()
    if not is_our_thread or not hasattr(signal, "pthread_sigmask") or sys.getprofile() is not None:
        yield
        return
    try:
        sys.setprofile(_Profiler().on_event)
    except OverflowError:  # Python 3.13 allows about four million such blocks
        model_fields.note("the processes that a validator starts block all signals; restart the program")
    try:
        yield
    finally:
        with contextlib.suppress(OverflowError):
            sys.setprofile(None)


class _Profiler:
    def __init__(self) -> None:
        self._pid = os.getpid()
        self._mask: set[int] = set()
        self._set_aside: list[int] = []

    def on_event(self, _frame: object, event: str, function: object) -> None:
        name = getattr(function, "__name__", "") if event.startswith("c_") else ""
        if name not in _CALLS or function.__module__ not in _MODULES or os.getpid() != self._pid:
            return
        if event == "c_call":
            self._unblock(_blocked_by_main_thread() if name == "system" else set())  # `system` also waits for the child
        else:
            signal.pthread_sigmask(signal.SIG_SETMASK, self._mask)
            while self._set_aside:
                os.kill(self._pid, self._set_aside.pop())

    def _unblock(self, kept: set[int]) -> None:
        """A signal that the program has postponed would arrive immediately, so it is taken, and sent again later."""
        while hasattr(signal, "sigtimedwait") and (taken := signal.sigtimedwait(signal.sigpending() - kept, 0)):
            self._set_aside.append(taken.si_signo)
        self._mask = {*signal.pthread_sigmask(signal.SIG_SETMASK, kept | signal.sigpending())}


def _blocked_by_main_thread() -> set[int]:
    """Only Linux shows the mask of another thread. Elsewhere, any signal may be blocked."""
    try:
        bits = int(pathlib.Path("/proc/self/status").read_bytes().partition(b"\nSigBlk:")[2].split()[0], 16)
    except (OSError, IndexError):
        bits = -1
    return {number for number in signal.valid_signals() if bits >> (number - 1) & 1}
