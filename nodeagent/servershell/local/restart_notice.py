"""Tells local senders whether a server agent that does not respond is restarting or stopped.

The notice is the modification time of an empty file, so that every user who can reach `keys.sock` can read it. If the
file cannot be written, senders fail without waiting.
"""

import contextlib
import os
from collections.abc import Iterator

from tiercast.common import clock, settings
from tiercast.connection.portable import agent


@contextlib.contextmanager
def announcing_start(layout: settings.ServerDirectoryLayout) -> Iterator[None]:
    """Announce the agent that runs in the block. If the agent fails, senders no longer wait for it."""
    announce_start(layout)
    try:
        yield
    except Exception:
        withdraw(layout)
        raise


def announce_start(layout: settings.ServerDirectoryLayout) -> None:
    """Announce that an agent is starting, or is certain to start."""
    _announce(layout, agent.RESTART_S)


def announce_exit(layout: settings.ServerDirectoryLayout) -> None:
    """Announce that the agent ends without knowing whether its service manager will start another."""
    _announce(layout, agent.RESPAWN_S)


def _announce(layout: settings.ServerDirectoryLayout, duration_s: float) -> None:
    file, deadline = layout.root / agent.RESTART_FILE, clock.SystemClock().wall() + duration_s
    with contextlib.suppress(OSError):
        if not file.exists():
            file.touch()
        os.utime(file, (deadline, deadline))


def withdraw(layout: settings.ServerDirectoryLayout) -> None:
    """Remove every sign of a restart, including the sockets of a killed agent. The caller must hold the directory's
    lock.
    """
    for path in (layout.root / agent.RESTART_FILE, layout.keys_socket, layout.socket("view")):
        with contextlib.suppress(OSError):
            os.unlink(path)  # noqa: PTH108 one of the paths is text
