"""Passes `TIERCAST_DEFAULT_USER` from the server agent to its worker processes. They read it from a file, because they
outlive the agent.
"""

import contextlib
import os
import pathlib

from tiercast.common import atomic_file, settings

VARIABLE = f"{settings.PREFIX}DEFAULT_USER"
_FILE = "default-user"


def is_missing() -> bool:
    """Return whether this agent runs as root, and has not been told as which user a program without `user` runs."""
    return os.geteuid() == 0 and not settings.variable(os.environ, VARIABLE)


def of_agent() -> str | None:
    """Return the agent's default user, or None if that is its own user. Only root can switch to another one."""
    user = settings.variable(os.environ, VARIABLE)
    return None if os.geteuid() != 0 or user in {"", "root", "0"} else user


def publish(layout: settings.ServerDirectoryLayout) -> None:
    """Record the agent's default user. Raises `OSError`."""
    if (user := of_agent()) is None:
        (layout.root / _FILE).unlink(missing_ok=True)
    elif user != read(layout.root):
        atomic_file.replace(layout.root, _FILE, os.fsencode(user), durable=True)


def read(server_directory: str | pathlib.Path) -> str | None:
    """Return the default user that the server's agent has recorded, if any."""
    with contextlib.suppress(FileNotFoundError):
        return os.fsdecode(pathlib.Path(server_directory, _FILE).read_bytes())
    return None
