"""Turns termination signals into `KeyboardInterrupt`, so that a benchmark can stop its processes and remove its
files.

A signal that was ignored at start-up, as under `nohup`, stays ignored.
"""

import contextlib
import signal
from collections.abc import Iterator, Sequence

_ENDING = (signal.SIGTERM, signal.SIGHUP)


def ending() -> Sequence[signal.Signals]:
    """Return the signals that end a run in addition to Ctrl-C, which are SIGTERM and SIGHUP."""
    return [number for number in _ENDING if signal.getsignal(number) is not signal.SIG_IGN]


@contextlib.contextmanager
def as_interrupts() -> Iterator[None]:
    """Make these signals raise `KeyboardInterrupt` for the duration of the context."""
    before = {number: signal.signal(number, signal.default_int_handler) for number in ending()}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
