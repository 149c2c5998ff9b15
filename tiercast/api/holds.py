"""Defines the requests and responses for holds. A hold is a maintenance period or a change freeze."""

import msgspec


class Hold(msgspec.Struct, frozen=True):
    """A maintenance period or a change freeze that is currently in force."""

    kind: str
    """The kind of hold: `maintenance` or `freeze`."""
    server: str
    site: str
    """The site to which the hold applies. For a freeze of the whole system, both `server` and `site` are empty."""
    until: float
    """When the hold ends, as Unix time."""
    since: float
    author: str
    message: str


class ListHolds(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Requests the list of current maintenance periods and freezes."""


class Holds(msgspec.Struct, frozen=True):
    """All current maintenance periods and freezes, sorted by the time at which they end."""

    holds: tuple[Hold, ...]
    unreached: tuple[str, ...] = ()
    """In the response to a freeze, the frozen sites with an offline server, which learns of the freeze only when it
    reconnects.
    """


class _Lasting(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    until: float = 0.0
    """When the hold ends, as Unix time. Set either this field or `seconds`."""
    seconds: float = 0.0
    """The duration, counted from when the coordinator receives the request."""
    message: str = ""


class Maintain(_Lasting, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Puts servers and sites into maintenance. If a server and a site have the same name, write `server:NAME` or
    `site:NAME`.
    """

    names: tuple[str, ...]


class EndMaintenance(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    names: tuple[str, ...]


class Freeze(_Lasting, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Freezes the whole system or a comma-separated list of sites, so that changes to them are rejected."""

    site: str = ""


class Thaw(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Ends the freezes of a comma-separated list of sites. Without a site, it ends the freeze of the whole system."""

    site: str = ""
