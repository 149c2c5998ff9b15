"""Finds the endpoints of the administration API, and the changes that would lock administrators out (rule D12).

An endpoint is identified by its address and port, not by its role's name. A change must keep at least one
endpoint that works now, and must keep the endpoint through which the request came. A new endpoint does not count
until it is running.
"""

from collections.abc import Iterable

import msgspec

from coordinator import limits, names
from coordinator.config import core_params, document_pair, expansion, topology
from coordinator.support import wording

NAMED = 3


class Way(msgspec.Struct, frozen=True):
    """An admin endpoint: a web role that serves the administration API."""

    role: names.RoleName
    server: names.ServerName
    address: str
    port: int
    former: tuple[str, ...] = ()
    """The previous addresses on which the web server still listens."""

    @property
    def place(self) -> tuple[str, int]:
        return self.address, self.port

    @property
    def url(self) -> str:
        host = f"[{self.address}]" if ":" in self.address else self.address
        return f"https://{host}:{self.port}"


class Lost(msgspec.Struct, frozen=True):
    """The reason why a change would lock administrators out, and the steps that avoid this. The list of steps is
    empty if a migration solves the problem.
    """

    message: str
    steps: tuple[str, ...] = ()


def ways(expanded: expansion.Expanded) -> tuple[Way, ...]:
    """Return the endpoints of the administration API, sorted by the `order` of their roles. Every web server on
    the master site is such an endpoint. A web server on another site is one only if it has `admin: true`.
    """
    master = document_pair.master_site(expanded)
    result = []
    for placed in topology.instances(expanded, core_params.WS):
        if placed.server is None or not (placed.site == master or placed.params.get("admin") is True):
            continue
        former = expansion.listens(expanded.document.servers[placed.server], placed.interface)[1:]
        result.append(Way(placed.name, placed.server, placed.address, port(placed), former))
    return tuple(result)


def port(placed: expansion.PlacedRole) -> int:
    """Return the port of a web server."""
    given = placed.params.get("port", limits.PORT_WS)
    return given if isinstance(given, int) else limits.PORT_WS


def linked(some: tuple[Way, ...], away: frozenset[names.ServerName]) -> tuple[Way, ...]:
    """Return the endpoints whose server is connected. If none of the servers is connected, return all endpoints."""
    return tuple(way for way in some if way.server not in away) or some


def places(some: Iterable[Way]) -> frozenset[tuple[str, int]]:
    """Return every address and port on which the endpoints listen, including previous addresses."""
    return frozenset((address, way.port) for way in some for address in (way.address, *way.former))


def lost(between: document_pair.Pair) -> Lost | None:
    """Return the reason to reject the change, or None if a working endpoint remains."""
    entry, old, new = between.entry, ways(between.old), ways(between.new)
    if entry is None or not old:
        return None
    through = () if entry.through is None else tuple(way for way in old if _carried(way, entry.through))
    answering = linked(old, between.away - {way.server for way in through})
    after = places(new)
    if not new:
        return _none_left(old)
    if not any(way.place in after for way in answering):
        return _all_other(answering, new)
    if through and not any(way.place in after for way in through):
        return _own(through[0], tuple(way for way in answering if way.place in after))
    return None


def _carried(way: Way, through: document_pair.Through) -> bool:
    return (way.server, way.role) == (through.server, through.role)


def _none_left(old: tuple[Way, ...]) -> Lost:
    return Lost(
        f"no web server would serve the administration API (currently {_listed(old)}), so administrators could not connect",
        (
            "keep an enabled role of type ws on the master site, or one with `admin: true` on another site",
            "or override D12 with a reason; you can then undo the change only on the active coordinator's machine, with `tiercast server rollback --local`",
        ),
    )


def _all_other(answering: tuple[Way, ...], new: tuple[Way, ...]) -> Lost:
    return Lost(
        f"every working admin endpoint would be removed ({_listed(answering)}) before a new endpoint has been tested ({_listed(new)})"
    )


def _own(through: Way, staying: tuple[Way, ...]) -> Lost:
    return Lost(
        f"this request came through {_listed((through,))}, which would be removed, so the command could not follow the rollout",
        (f"send the request through an endpoint that remains: --server {staying[0].url}",),
    )


def _listed(some: Iterable[Way]) -> str:
    return wording.listing((f"{way.role} at {way.url}" for way in some), NAMED)
