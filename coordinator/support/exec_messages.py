"""Defines what a server reports about a session of `tiercast exec` or `tiercast cp`. A session is one command that
runs on the server, or one file that is read from it.
"""

from typing import Annotated

import msgspec

RUNNING, SUCCEEDED, FAILED, TIMED_OUT = "running", "succeeded", "failed", "timed-out"
STOPPED = "stopped"
"""The session was ended early, for example because its caller went away."""
FORBIDDEN = "forbidden"
"""The document or the server's owner does not allow the session. It is both a state and an error code."""
CHANGED = "changed"
"""The file has become shorter than the part that was already copied."""
OFFLINE = "offline"
"""The server could not be reached, and nothing was started."""
UNKNOWN = "unknown"
"""The command may have run, but its result did not arrive."""

NO_SESSION = "no_session"
"""The error code for a session that the server does not know, for example after a restart of its agent."""
NOT_STARTED = "not_started"
"""The error code for an order that arrived too late or not at all, and that can no longer start anything."""

_Size = Annotated[int, msgspec.Meta(ge=0, le=65535)]


class Terminal(msgspec.Struct, frozen=True):
    """The size and the type of the caller's terminal."""

    rows: _Size = 24
    columns: _Size = 80
    kind: Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z0-9._+-]{1,64}$")] = "xterm"


class Outcome(msgspec.Struct, frozen=True):
    """How a session ended."""

    state: str
    exit_code: int | None = None
    detail: str = ""
    duration_s: float = 0.0
    dropped_bytes: int = 0
    """How much output was discarded, because it exceeded the limit."""
    digest: str = ""
    """The SHA-256 digest of a file's first `Piece.size` bytes, which the server reads again after the transfer."""


class Piece(msgspec.Struct, frozen=True):
    """The requested part of a command's output or of a file."""

    data: bytes
    size: int
    """The length of the output so far, or the size that the file had when it was opened."""
    outcome: Outcome | None = None
