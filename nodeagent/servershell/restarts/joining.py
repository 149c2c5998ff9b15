"""Decides which revision a server starts if it has no record of what it ran, as after a replacement. The module is pure.

The target cannot name the revision that a site runs, because a site also changes its revision while it is offline.
The server therefore asks the other servers of its site and the coordinator.
"""

from coordinator import names
from coordinator.config import expansion, topology
from coordinator.propagation import site_reader
from coordinator.propagation.protocol import effective, objects, restarts

PEERS = 16  # so that a large site does not ask every pair of servers


def peers(expanded: expansion.Expanded, own: objects.Admission) -> dict[names.ServerName, str]:
    """Return the addresses of the other servers of a site."""
    others = sorted(set(topology.servers_of(expanded.document, own.site)) - {own.name})[:PEERS]
    places = ((name, topology.placement_of(expanded.document, name)) for name in others)
    return {name: place.control_address for name, place in places if place is not None}


def site_may_run_other_revision(target: objects.Target, active_body: bytes, own: objects.Admission) -> bool:
    """Return whether a window, a freeze or a rollout may keep a server's site on another revision than the active one."""
    if target.early is not None:
        return True
    if (restart_policy := target.restart_policy) is None or not restart_policy.pending:
        return False
    servers, wanted = (
        site_reader.server_names(active_body),
        effective.running_revision(target, own.server_id, own.site),
    )
    site = (own.name, *peers(site_reader.read(active_body, own.name, own.site), own))
    owed = (restarts.conditions(restart_policy, servers, name, 0, wanted.revision) for name in site)
    return any(
        one.period
        or restarts.frozen_until(restart_policy, one, own.site)
        or restart_policy.hold.is_held_by_halted_rollout
        for one in filter(None, owed)
    )


def unverified_start_warning(revision: int) -> str:
    """Return the warning of a server that has started a revision without a response from its site."""
    return (
        f"it started revision {revision} regardless of windows and freezes, because neither its site nor the coordinator "
        "said which revision the site runs; check its programs (this warning ends with its next revision)"
    )
