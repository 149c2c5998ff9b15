"""Defines what a server reports about a remote session. A session is one command that runs on the server, one file that
is read or written there, or one forwarded connection.
"""

from typing import Annotated

import msgspec

RUNNING, SUCCEEDED, FAILED, TIMED_OUT = "running", "succeeded", "failed", "timed-out"
STOPPED = "stopped"
"""The session was ended early, for example because its caller went away."""
FORBIDDEN = "forbidden"
"""The document or the server's owner does not allow the session. It is both a state and an error code."""
CHANGED = "changed"
"""The file has changed while it was copied."""
OFFLINE = "offline"
"""The server could not be reached, and nothing was started."""
UNKNOWN = "unknown"
"""The command may have run, but its result did not arrive."""

NO_SESSION = "no_session"
"""The error code for a session that the server does not know, for example after a restart of its agent."""
NOT_STARTED = "not_started"
"""The error code for an order that arrived too late or not at all, and that can no longer start anything."""

TAKEN_OVER = "another command has resumed the upload"
"""Why an upload was stopped, if it must not be resumed again."""

ANY_MODE = 0o666
"""The mode of an upload's source if the caller does not state it."""

STDOUT, STDERR = 1, 2
HEADER_BYTES = 5
"""If a command's standard error is kept separate, its data is a sequence of frames. The header of a frame has the
number of the descriptor in one byte, and the length of the output that follows in four bytes, big-endian.
"""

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
    """The SHA-256 digest of a file's first `OutputChunk.size` bytes, which the server reads again after the
    transfer.
    """
    stopped_processes: int = 0
    """How many processes the command had left running when it exited."""
    input_bytes: int = 0
    """How much of its standard input the command has read."""


class OutputChunk(msgspec.Struct, frozen=True):
    """The requested part of a command's output or of a file."""

    data: bytes
    size: int
    """The length of the output so far, or the size that the file had when it was opened."""
    outcome: Outcome | None = None
    is_half_closed: bool = False
    """Whether the data of a connection ends at `size`, although the connection still takes input."""


class InputStatus(msgspec.Struct, frozen=True):
    """How much input a session has accepted."""

    offset: int
    space_bytes: int
    """How much more it can accept now."""
    is_closed: bool = False
    """Whether the input has ended, or the session takes no more of it."""


def frame(descriptor: int, data: bytes) -> bytes:
    return bytes([descriptor]) + len(data).to_bytes(HEADER_BYTES - 1, "big") + data
