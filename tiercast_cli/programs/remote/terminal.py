"""Sends the keystrokes and the size of this terminal to a command of `tiercast exec --tty`.

A thread does the sending, so that keystrokes do not wait for the request that reads the output.
"""

import contextlib
import os
import re
import select
import signal
import termios
import threading
import tty
from collections.abc import Iterator

from tiercast import errors
from tiercast.api import exec_messages, remote
from tiercast.common import limits
from tiercast_cli.console import session
from tiercast_cli.programs.remote import sessions

POLL_S = 0.2
LEAVE = b"\r~."
"""As in ssh, these keys end the session even if the server does not respond."""
END_OF_INPUT = b"\x04"
_KIND = re.compile(r"[A-Za-z0-9._+-]{1,64}")
_PENDING_BYTES = 1024 * 1024


def describe(console: session.Session) -> exec_messages.Terminal:
    """Return the size and the type of this terminal, or the defaults if there is no terminal."""
    default, kind = exec_messages.Terminal(), console.environment.get("TERM", "")
    try:
        columns, rows = os.get_terminal_size(console.stdin.fileno())
    except OSError:
        columns = rows = 0
    return exec_messages.Terminal(
        rows or default.rows, columns or default.columns, kind if _KIND.fullmatch(kind) else default.kind
    )


@contextlib.contextmanager
def forward_stdin(console: session.Session, session_id: str, server: str) -> Iterator[None]:
    """Forward standard input for the duration of the `with` block. A terminal is in raw mode during that time."""
    descriptor, done = console.stdin.fileno(), threading.Event()
    saved = termios.tcgetattr(descriptor) if os.isatty(descriptor) else None
    api = sessions.Sessions(console, console.client(), session_id)
    try:
        if saved is not None:
            tty.setraw(descriptor, termios.TCSANOW)
        threading.Thread(target=_forward, args=(console, api, server, done), daemon=True).start()
        yield
    finally:
        done.set()
        if saved is not None:
            with contextlib.suppress(termios.error):  # the terminal has been closed
                termios.tcsetattr(descriptor, termios.TCSADRAIN, saved)


def _forward(console: session.Session, api: sessions.Sessions, server: str, done: threading.Event) -> None:
    descriptor, size = console.stdin.fileno(), describe(console)
    sources, pending, offset, recent, pause_s = [descriptor], b"", 0, b"\r", POLL_S
    while not done.is_set():
        if select.select(sources if len(pending) < _PENDING_BYTES else [], [], [], pause_s)[0] and not done.is_set():
            keys = _read_keystrokes(descriptor)
            sources, pending = sources if keys else [], pending + (keys or END_OF_INPUT)
            recent = recent[-len(LEAVE) :] + keys
            if LEAVE in recent and os.isatty(descriptor):
                os.kill(os.getpid(), signal.SIGINT)
                return
        pause_s, current = POLL_S, describe(console)
        if pending or current != size:
            data = pending[: limits.EXEC_INPUT_BYTES]
            with contextlib.suppress(errors.TiercastError):  # the keys are sent again; the main thread reports errors
                request = remote.Input(id=api.id, server=server, offset=offset, data=data, terminal=current)
                accepted = max(0, api.post("input", request).as_(remote.Typed).offset - offset)
                pending, offset, size = pending[accepted:], offset + accepted, current
                pause_s = 0.0 if accepted and pending else POLL_S


def _read_keystrokes(descriptor: int) -> bytes:
    try:
        return os.read(descriptor, limits.EXEC_INPUT_BYTES)
    except OSError:
        return b""
