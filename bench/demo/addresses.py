"""Lists the loopback addresses of the demo's six servers, which match `examples/two-sites.yaml`."""

import pathlib

import msgspec

from bench.demo import examples
from tiercast.common import limits


class ServerAddress(msgspec.Struct, frozen=True):
    """The name, site and loopback address of one server of the demo."""

    name: str
    site: str
    address: str


PLACES = {
    place.name: place
    for place in (
        ServerAddress("c1", "central", "127.0.10.1"),
        ServerAddress("c2", "central", "127.0.10.2"),
        ServerAddress("c3", "central", "127.0.10.3"),
        ServerAddress("n1", "north", "127.0.20.1"),
        ServerAddress("n2", "north", "127.0.20.2"),
        ServerAddress("n3", "north", "127.0.20.3"),
    )
}
FIRST = PLACES["c1"]
"""The server on which `server init` runs."""

MIC = (FIRST.address, limits.PORT_MIC)
WS = (FIRST.address, limits.PORT_WS)
ICS = ((FIRST.address, limits.PORT_IC), (PLACES["n1"].address, limits.PORT_IC))


def of_site(site: str) -> tuple[ServerAddress, ...]:
    """Return the servers of a site."""
    return tuple(place for place in PLACES.values() if place.site == site)


def document() -> pathlib.Path:
    """Return the path of the example document `two-sites.yaml`."""
    return examples.folder() / "two-sites.yaml"
