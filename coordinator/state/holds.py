"""Determines which maintenance periods and freezes (together called holds) are in force, and which servers they
cover. This module does no I/O.

A hold expires at its end time, whether or not its record has been removed.
"""

from collections.abc import Container, Iterable, Mapping

import msgspec

from coordinator.state import records
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.propagation import convergence
from tiercast_core.propagation.protocol import objects

MAINTENANCE, FREEZE = "maintenance", "freeze"


def unexpired_holds(held: Iterable[records.Hold], wall: float, kind: str = "") -> tuple[records.Hold, ...]:
    """Return the maintenance periods and freezes that have not expired."""
    return tuple(one for one in held if one.until > wall and kind in {"", one.kind})


def freezes_for_target(held: Iterable[records.Hold], wall: float) -> tuple[objects.Freeze, ...]:
    """Return the freezes in force in the form for a signed target, with one entry for the sites that thaw together."""
    by_end: dict[tuple[float, bool], list[names.SiteName]] = {}
    for one in unexpired_holds(held, wall, FREEZE):
        by_end.setdefault((one.until, bool(one.site)), []).append(names.SiteName(one.site))
    return tuple(objects.Freeze(end, tuple(sorted(filter(None, sites)))) for (end, _), sites in sorted(by_end.items()))


def rename_sites(
    held: Iterable[records.Hold], sites: Mapping[names.SiteName, names.SiteName], in_use: Container[str]
) -> tuple[records.Hold, ...]:
    """Return the holds after a rename of sites. A hold also stays on an old name that is `in_use`, because a removed
    server keeps that name until it has stopped its roles.
    """
    result: dict[tuple[str, str, str], records.Hold] = {}
    for one in sorted(held, key=lambda item: item.until):  # of two holds on one site, the longer one remains
        moved = msgspec.structs.replace(one, site=sites.get(names.SiteName(one.site), one.site))
        result[moved.subject] = moved
        if one.site in in_use:
            result[one.subject] = one
    return tuple(result.values())


def servers_in_maintenance(
    held: Iterable[records.Hold], asked: Mapping[names.ServerId, convergence.TargetServer], wall: float
) -> frozenset[names.ServerId]:
    """Return the servers that are in maintenance, either individually or through their site."""
    current = unexpired_holds(held, wall, MAINTENANCE)
    if not current:
        return frozenset()
    servers, sites = {one.server for one in current}, {one.site for one in current if not one.server}
    return frozenset(server for server, item in asked.items() if item.name in servers or item.site in sites)


def maintenance_of(held: Iterable[records.Hold], item: convergence.TargetServer, wall: float) -> records.Hold | None:
    """Return the maintenance period that covers a server. If both the server and its site are in maintenance,
    return the server's period.
    """
    current = unexpired_holds(held, wall, MAINTENANCE)
    own = (one for one in current if one.server == item.name)
    return next(own, next((one for one in current if not one.server and one.site == item.site), None))


def format_hold(one: records.Hold) -> str:
    """Describe a maintenance period or freeze, for example `until 2026-12-18 18:00:00Z by ann: reason`."""
    suffix = f": {one.message}" if one.message else ""
    return f"until {wording.format_time(one.until)} by {one.author}{suffix}"
