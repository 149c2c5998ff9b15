"""Defines the requests for the logs and the recent exits of a server's programs, and the responses."""

from collections.abc import Mapping

import msgspec

NO_LOG, NO_RUN, BAD_CURSOR = "no_log", "no_run", "bad_cursor"
"""The error codes for a page of a log that does not exist."""


class Exit(msgspec.Struct, frozen=True):
    """A record of one time that a program exited. `at` is the Unix time of the exit."""

    at: float
    why: str
    """Why the program exited: `crash`, `probe`, `change`, `request`, `stop`, `done`, or `lost` if the program
    ended together with its worker process or machine.
    """
    status: int | None = None
    """The exit status, or null if the program was killed by a signal or the status is unknown."""
    signal: str = ""
    ran_s: float = 0.0
    said: tuple[str, ...] = ()
    """The last lines of the program's output."""


class History(msgspec.Struct, frozen=True):
    """The start time, restart counts and recent exits of one program, as its server reports them."""

    began: float = 0.0
    restarts: Mapping[str, int] = {}
    exits: tuple[Exit, ...] = ()
    memory_limit: str = ""
    """How the memory limit of the latest run is enforced. It is reported only if one role was requested."""


class LogRange(msgspec.Struct, frozen=True, kw_only=True):
    """Selects which part of a log to read. To read the following page, set `after` to the `next` cursor of the
    previous page. The other fields select where the first page begins.
    """

    tail: int = -1
    """How many of the last lines to read, or -1 for all lines."""
    since: float = 0.0
    """Skip lines that are older than this time, in seconds since 1970."""
    previous: bool = False
    after: str = ""
    follow: bool = False
    """Whether to leave an incomplete last line for the next page."""


class LogRequest(LogRange, frozen=True, kw_only=True):
    role: str
    wait_s: float = 0.0


class ExitsRequest(msgspec.Struct, frozen=True):
    role: str = ""
    """The role whose exits are requested. If it is empty, the response has the last exit of every role, without
    its output.
    """


class LogLine(msgspec.Struct, frozen=True, gc=False):
    at: float | None
    """When the line was written, as Unix time, or null if that is unknown."""
    text: str


class LogPage(msgspec.Struct, frozen=True):
    """A page of a log, as the server returns it."""

    lines: tuple[LogLine, ...]
    next: str
    more: bool = False
    """Whether another page is available."""
    lost: bool = False
    """Whether some lines were deleted before they could be read, so that there is a gap before this page."""
