"""Defines the request that asks a server which ports are unavailable, and its response."""

import msgspec

PLACES = 100
"""The maximum number of addresses in one request. Any further addresses are ignored."""


class PortCheck(msgspec.Struct, frozen=True):
    """Asks a server whether certain addresses and ports are available, because roles are going to listen on them."""

    places: tuple[tuple[str, int], ...]


class UnavailablePort(msgspec.Struct, frozen=True):
    """An address and port on which a role cannot listen."""

    address: str
    port: int
    why: str
    """Why the address and port are unavailable, for example `nginx (pid 812) listens there`."""


class PortCheckResult(msgspec.Struct, frozen=True):
    """A server's response to a port check, which lists the requested addresses and ports that are unavailable."""

    places: tuple[UnavailablePort, ...]
