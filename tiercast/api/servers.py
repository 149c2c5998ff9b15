"""Defines the requests with which administrators manage join tokens, and accept or expel (revoke) servers.

The request that a joining machine sends is not defined here. That machine has no API token, so it proves that it
knows a join token instead; see `tiercast_core.propagation.protocol.join_messages`.
"""

import msgspec

from tiercast.api import secrets as api_secrets


class CreateLine(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Creates a join token. If `server` is empty, the joining server gets no name. That server then stays
    unassigned until an administrator names it with `servers.accept`.
    """

    server: str = ""
    ttl_s: float = 3600.0
    install: bool = False
    """Whether the token also permits the download of a release. Such a token can be created for a server that has
    joined already, if that server was installed with pip.
    """
    replace: bool = False
    """Whether the new machine takes the place of a coordinator's dead machine. The old machine's key is revoked when
    the new machine joins.
    """


class LineMade(msgspec.Struct, frozen=True):
    """A new join token. `line` is the complete token including its secret, and is returned only once. `at` lists
    the addresses that the new server can contact to join, as `address:port`.
    """

    id: str
    line: str
    server: str
    expires: float
    """When the token expires, as Unix time on the coordinator's clock."""
    at: tuple[str, ...]
    installer: str = ""
    """With `install`, the SHA-256 digest of the program that downloads the release."""


class ListLines(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    every: bool = False
    """Whether to include used, revoked and expired tokens."""


class LineView(msgspec.Struct, frozen=True):
    """A join token without its secret."""

    id: str
    state: str
    """The state of the join token: `open` (still usable), `used`, `expired` or `revoked`."""
    server: str
    """The server name that the token is bound to or that it was used for, or empty if there is none yet."""
    server_id: str
    author: str
    made: float
    expires: float


class Lines(msgspec.Struct, frozen=True):
    """A list of join tokens, newest first."""

    lines: tuple[LineView, ...]


class RevokeLine(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    id: str


class Accept(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Gives a name to a server that joined without one."""

    server: str
    """The server's id, or a unique prefix of it."""
    name: str


class Naming(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of an accept request, which contains the server's new name."""

    name: str


class Expel(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    server: str
    """The server's name or id."""
    reason: str = ""


class Expelling(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of an expel request, which contains the reason for revoking the server."""

    reason: str = ""
    """Why the server is revoked. The reason is recorded in the audit log."""


class Seat(msgspec.Struct, frozen=True):
    """The membership state of a server after it has been accepted or expelled."""

    server_id: str
    server: str
    state: str
    """The server's state: `placed` on a site, `parked` (unassigned) or `expelled` (revoked)."""
    site: str = ""
    secrets: tuple[api_secrets.Known, ...] = ()
    """In the response to `expel`, the secrets that the server has received at any time."""
    warning: str = ""
    """In the response to `expel`, a warning if the server has not stopped its programs."""
