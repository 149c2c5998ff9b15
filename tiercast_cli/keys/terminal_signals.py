"""Tells the signals that a terminal sends to its whole foreground job from those that another process sends.

A Python handler cannot see who has sent its signal. All threads therefore block these signals, and one thread accepts
them with `sigwaitinfo`. Their handlers still run in the main thread, and still interrupt its system calls.
"""

import collections
import contextlib
import os
import signal
import threading
from collections.abc import Iterator

SIGNALS = frozenset({signal.SIGINT, signal.SIGQUIT, signal.SIGWINCH})
_WAKE_UP = signal.SIGURG  # ignored by default, so a late one does no harm
_SI_KERNEL = 0x80  # see sigaction(2)
_blocked: set[int] = set()
_handling: list[signal.struct_siginfo] = []


def is_from_terminal() -> bool:
    """Return whether the terminal has sent the signal whose handler is running."""
    return bool(_handling) and _handling[-1].si_code == _SI_KERNEL


def is_active() -> bool:
    return bool(_blocked)


def unblock() -> None:
    """Undo the blocking in a process that is about to become another program, which would inherit it."""
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _blocked)


@contextlib.contextmanager
def noting_senders() -> Iterator[None]:
    """Make `is_from_terminal` work within the block, which must begin before any other thread starts. Without a
    controlling terminal, nothing changes.
    """
    if _blocked or threading.current_thread() is not threading.main_thread() or not _has_terminal():
        yield
        return
    arrived, is_ending = collections.deque[signal.struct_siginfo](), threading.Event()

    def accept() -> None:
        while (info := signal.sigwaitinfo(SIGNALS)).si_pid != os.getpid() or not is_ending.is_set():
            arrived.append(info)
            signal.pthread_kill(main, _WAKE_UP)

    def handle(*_: object) -> None:
        while arrived:
            _run_handler(arrived.popleft())

    main, thread = threading.get_ident(), threading.Thread(target=accept, name="signals", daemon=True)
    previous = signal.signal(_WAKE_UP, handle)
    _blocked.update(SIGNALS - signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS))
    thread.start()
    try:
        yield
    finally:
        is_ending.set()
        signal.pthread_kill(thread.ident or 0, signal.SIGWINCH)
        thread.join()
        signal.signal(_WAKE_UP, previous)
        unblock()
        _blocked.clear()


def _run_handler(info: signal.struct_siginfo) -> None:
    number = info.si_signo
    _handling.append(info)
    try:
        if callable(handler := signal.getsignal(number)):
            handler(number, None)
        elif handler is signal.SIG_DFL and number != signal.SIGWINCH:
            signal.raise_signal(number)
            signal.pthread_sigmask(signal.SIG_SETMASK, signal.pthread_sigmask(signal.SIG_UNBLOCK, {number}))
    finally:
        _handling.pop()


def _has_terminal() -> bool:
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        return False
    return True
