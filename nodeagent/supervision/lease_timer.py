"""Makes the kernel kill an active program when its lease expires, even if no Tiercast process gets any CPU time.

A POSIX timer sends SIGKILL to the worker process, which works even while that process is suspended. The worker
process holds both ends of a pipe, and each end is configured to send SIGKILL to the program's process group
(fcntl(2), F_SETSIG). When the worker process dies, the kernel closes one end, and the other end sends that signal.
"""

import contextlib
import ctypes
import fcntl
import math
import os
import signal
import struct
import time

_SIGEV_SIGNAL = 0
_SIGEVENT_BYTES = 64
_TIMER_ABSTIME = 1


class LeaseTimer:
    """A kernel timer that kills one program, and its worker process, when the program's lease expires."""

    def __init__(self) -> None:
        self._timer: ctypes.c_void_p | None = None
        self._pipe: tuple[int, ...] = ()
        self._armed: tuple[float, int] = (math.inf, 0)

    def set(self, until_s: float, group: int) -> None:
        """Arm the timer to kill the process group `group` when CLOCK_BOOTTIME reaches `until_s`. Pass 0 as `group`
        while no program is running. Raises `OSError` on failure.

        If `until_s` is infinite, the timer is cancelled.
        """
        if (until_s, group) == self._armed:
            return
        if math.isinf(until_s):
            self.cancel()
            return
        if self._timer is None:
            timer, event = ctypes.c_void_p(), struct.pack("Pii", 0, signal.SIGKILL, _SIGEV_SIGNAL)
            _call("timer_create", time.CLOCK_BOOTTIME, event.ljust(_SIGEVENT_BYTES, b"\0"), ctypes.byref(timer))
            self._timer = timer
        self._pipe = self._pipe or os.pipe()
        for descriptor in self._pipe:
            fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGKILL)
            with contextlib.suppress(ProcessLookupError):  # the program has just exited
                fcntl.fcntl(descriptor, fcntl.F_SETOWN, -group)
            fcntl.fcntl(descriptor, fcntl.F_SETFL, os.O_ASYNC)
        expiry = struct.pack("4l", 0, 0, int(until_s), int(until_s % 1 * 1e9))
        _call("timer_settime", self._timer, _TIMER_ABSTIME, expiry, None)
        self._armed = (until_s, group)

    def cancel(self) -> None:
        """Disarm the lease timer without killing the program."""
        if self._timer is not None:
            _call("timer_delete", self._timer)
        for descriptor in self._pipe:
            fcntl.fcntl(descriptor, fcntl.F_SETFL, 0)
        for descriptor in self._pipe:
            os.close(descriptor)
        self._timer, self._pipe, self._armed = None, (), (math.inf, 0)


_LIBC = ctypes.CDLL(None, use_errno=True)
_TIMERS = _LIBC if hasattr(_LIBC, "timer_create") else ctypes.CDLL("librt.so.1", use_errno=True)  # glibc < 2.34


def _call(function: str, *arguments: object) -> None:
    if getattr(_TIMERS, function)(*arguments) != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
