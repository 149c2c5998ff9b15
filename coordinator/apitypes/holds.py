"""Requests and responses for maintenance and freezes."""

import msgspec


class Hold(msgspec.Struct, frozen=True):
    """A maintenance or a freeze that is in force."""

    kind: str
    """`maintenance` or `freeze`."""
    server: str
    site: str
    """For a freeze of the whole system, both `server` and `site` are empty."""
    until: float
    """Seconds since 1970."""
    since: float
    author: str
    message: str


class ListHolds(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request without parameters."""


class Holds(msgspec.Struct, frozen=True):
    """All holds in force, ordered by their end."""

    holds: tuple[Hold, ...]


class _Lasting(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    until: float = 0.0
    """The end, in seconds since 1970. Set either this or `seconds`."""
    seconds: float = 0.0
    """The duration, counted from when the coordinator receives the request."""
    message: str = ""


class Maintain(_Lasting, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Puts servers and sites into maintenance. If both have the same name, write `server:NAME` or `site:NAME`."""

    names: tuple[str, ...]


class EndMaintenance(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    names: tuple[str, ...]


class Freeze(_Lasting, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Freezes one site, or the whole system."""

    site: str = ""


class Thaw(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Ends the freeze of a site. Without a site, it ends the freeze of the whole system."""

    site: str = ""
