"""Defines the requests and responses of `tiercast exec`, `cp` and `port-forward`.

The caller chooses an `id`, starts sessions under it on one or more servers, and then reads from them until they have
finished. Only the token that started a session can use it.
"""

from typing import Annotated

import msgspec

from tiercast.api import exec_messages
from tiercast.common import limits

_Id = Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z0-9_-]{8,32}$")]
_Offset = Annotated[int, msgspec.Meta(ge=0, le=2**62)]


class _Request(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    """The base class of the requests. Defaults are omitted."""


class Select(_Request, frozen=True, kw_only=True):
    """Selects servers, with the same selectors as the list of servers."""

    site: str = ""
    server: str = ""
    label: str = ""
    like: str = ""
    role: str = ""
    """Selects the server of this role. For a role with a standby, `server` may name the instance. Together with another
    selector, a short name selects the servers of its copies.
    """


class Target(msgspec.Struct, frozen=True):
    server: str
    site: str
    online: bool
    user: str
    """The user that commands run as, or an empty string if the document does not allow them."""
    ports: tuple[int, ...] = ()
    """The ports that may be forwarded."""
    installed: bool = True
    """False if the server has never connected."""


class Targets(msgspec.Struct, frozen=True):
    servers: tuple[Target, ...]


class Start(_Request, frozen=True, kw_only=True):
    """Starts a command on servers. A server that already has a session with this `id` is left alone."""

    id: _Id
    servers: Annotated[tuple[str, ...], msgspec.Meta(min_length=1, max_length=limits.EXEC_AT_ONCE)]
    command: Annotated[tuple[str, ...], msgspec.Meta(min_length=1)]
    """The program and its arguments. No shell interprets them."""
    timeout_s: Annotated[float, msgspec.Meta(gt=0, le=limits.EXEC_TIMEOUT_MAX_S)] = limits.EXEC_TIMEOUT_S
    terminal: exec_messages.Terminal | None = None
    unlimited: bool = False
    """Whether the command waits for its reader, instead of losing the output beyond 1 MiB."""
    stdin: bool = False
    """Whether the caller sends the command's standard input."""
    separate_stderr: bool = False
    """Whether the data consists of frames. A frame has the descriptor (1 or 2) in one byte, a length in four bytes
    (big-endian), and that much output.
    """
    role: Annotated[str, msgspec.Meta(max_length=limits.NAME_CHARACTERS)] = ""
    """The role with whose user, directory and environment the command runs, by its full or its short name."""


class Open(_Request, frozen=True, kw_only=True):
    """Starts reading a file from the state directory of a role."""

    id: _Id
    role: str
    path: Annotated[str, msgspec.Meta(max_length=4096)]
    on: str = ""
    """The server, if the role has an instance on several servers."""
    offset: _Offset = 0


class Put(_Request, frozen=True, kw_only=True):
    """Starts or resumes writing a file to the state directory of a role."""

    id: _Id
    role: str
    path: Annotated[str, msgspec.Meta(max_length=4096)]
    name: Annotated[str, msgspec.Meta(pattern=r"^[^/\x00]{1,255}$")]
    """The name of the file, if `path` is a directory."""
    size: _Offset
    digest: Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{64}$")]
    """The SHA-256 digest of the file."""
    on: str = ""
    mode: Annotated[int, msgspec.Meta(ge=0, le=0o777)] = exec_messages.ANY_MODE
    """The permission bits of the source. The copy gives its group and other users no more access than the source."""


class Connect(_Request, frozen=True, kw_only=True):
    """Opens a connection to a port of a server. Further requests name its session `SERVER#NUMBER`."""

    id: _Id
    server: str
    port: Annotated[int, msgspec.Meta(ge=1, le=65535)]
    number: _Offset
    """A number that no other connection under this `id` has."""
    half_close: bool = False
    """Whether the session still takes input after the program on the server has ended its output."""


class Send(_Request, frozen=True, kw_only=True):
    """Sends input to commands, to a file or to a connection. Each session skips what it already has."""

    id: _Id
    servers: Annotated[tuple[str, ...], msgspec.Meta(min_length=1, max_length=limits.EXEC_AT_ONCE)]
    offset: _Offset
    data: Annotated[bytes, msgspec.Meta(max_length=limits.EXEC_SEND_BYTES)]
    last: bool = False
    """Whether the input ends with this data."""


class Accepted(msgspec.Struct, frozen=True):
    offset: int
    """How many bytes the session has accepted in total. The caller sends the rest again."""
    closed: bool = False
    """Whether the session takes no more input."""


class Sent(msgspec.Struct, frozen=True):
    servers: dict[str, Accepted]


class Read(_Request, frozen=True, kw_only=True):
    """Reads from sessions, and shows that the caller is still there."""

    id: _Id
    offsets: Annotated[dict[str, _Offset], msgspec.Meta(max_length=limits.EXEC_AT_ONCE)]
    """For each server, how many bytes the caller has. The earlier bytes cannot be read again."""
    wait_s: float = 0.0
    stop: bool = False
    """Whether to end these sessions."""


class Input(_Request, frozen=True, kw_only=True):
    """Sends keystrokes and the size of the terminal to a command that was started with `terminal`."""

    id: _Id
    server: str
    offset: _Offset
    """How many bytes the server has accepted before."""
    data: Annotated[bytes, msgspec.Meta(max_length=limits.EXEC_INPUT_BYTES)]
    terminal: exec_messages.Terminal


class Typed(msgspec.Struct, frozen=True):
    offset: int
    """How many bytes the server has accepted in total."""


class Session(msgspec.Struct, frozen=True):
    """The state of one session, with the data that follows the requested offset."""

    server: str
    state: str
    """`running` until the last data has been returned, and then `succeeded`, `failed`, `timed-out`, `stopped`,
    `forbidden`, `changed`, `offline` or `unknown`.
    """
    data: bytes = b""
    size: int = 0
    """The length of the command's whole output so far, or the size of the file."""
    connected: bool = True
    """Whether the server has responded to the coordinator's latest request."""
    exit_code: int | None = None
    detail: str = ""
    duration_s: float = 0.0
    digest: str = ""
    """The SHA-256 digest of the file."""
    stopped_processes: int = 0
    """How many processes the command had left running when it exited."""
    input_bytes: int = 0
    """How much of its standard input the command has read."""
    half_closed: bool = False
    """Whether this is the last data of a connection that still takes input."""


class Sessions(msgspec.Struct, frozen=True):
    sessions: tuple[Session, ...]
