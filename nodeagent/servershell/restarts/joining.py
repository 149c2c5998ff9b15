"""Decides which revision a server starts if it has no record of what it ran, as after a replacement. The module is
pure.

The target cannot name the revision that a site runs, because a site also changes its revision while it is offline.
The server therefore asks the other servers of its site and the coordinator.
"""

from collections.abc import Callable, Collection

import msgspec

from nodeagent.servershell.restarts import rotation
from tiercast_core import names
from tiercast_core.document import expansion, replica_sets, topology
from tiercast_core.propagation import site_reader
from tiercast_core.propagation.protocol import effective, objects, restarts

PEERS = 16  # so that a large site does not ask every pair of servers

Affects = Callable[[expansion.Expanded, expansion.Expanded, names.ServerName], bool]


def peers(expanded: expansion.Expanded, own: objects.Admission) -> dict[names.ServerName, str]:
    """Return the addresses of the other servers of a site."""
    others = sorted(set(topology.servers_of(expanded.document, own.site)) - {own.name})[:PEERS]
    places = ((name, topology.placement_of(expanded.document, name)) for name in others)
    return {name: place.control_address for name, place in places if place is not None}


def site_may_run_other_revision(target: objects.Target, active_body: bytes, own: objects.Admission) -> bool:
    """Return whether a window, a freeze or a rollout may keep a server's site on another revision than the
    active one.
    """
    if target.early is not None:
        return True
    if (restart_policy := target.restart_policy) is None or not restart_policy.pending:
        return False
    servers = site_reader.server_names(active_body)
    wanted = effective.running_revision(target, own.server_id, own.site)
    site = (own.name, *peers(site_reader.read(active_body, own.name, own.site), own))
    owed = (restarts.conditions(restart_policy, servers, name, 0, wanted.revision) for name in site)
    return any(_may_wait(restart_policy, one, own.site) for one in filter(None, owed))


def _may_wait(policy: objects.RestartPolicy, owed: objects.RestartConditions, site: names.SiteName) -> bool:
    return bool(owed.period or restarts.frozen_until(policy, owed, site) or policy.hold.is_held_by_halted_rollout)


class Revision(msgspec.Struct, frozen=True):
    """A revision, with the site's excerpt of one application."""

    version: names.Version
    excerpt: expansion.Expanded


class Evidence:
    """Judges what the revisions of the peers say about this server. A server passes every revision that does not
    affect it without waiting, so a peer may run a revision for which this server was still waiting.
    """

    def __init__(self, target: objects.Target, active_body: bytes, own: objects.Admission, affects: Affects) -> None:
        self._affects = affects
        self._generation, self._own = target.generation, own
        self._policy = target.restart_policy or objects.RestartPolicy("")
        self._servers = site_reader.server_names(active_body)

    def shows_switch(
        self, old: Revision, new: Revision, running_new: Collection[names.ServerName], owed_until: Revision
    ) -> bool:
        """Return whether this server should skip `old`, given that the peers `running_new` have started `new`. The
        server's pending changes up to `owed_until` decide whether it had to wait.
        """
        own, documents = self._own.name, (old.excerpt, new.excerpt)
        if not self._affects(*documents, own):
            return True
        shared, owed = rotation.for_switch(*documents, own), self._conditions(own, old, owed_until)
        if shared is not None and any(peer in shared.partners for peer in running_new):
            return True
        if shared is None and owed is None:
            return True
        changed = {name for _, name in replica_sets.changing_roles(*documents, own)}
        for peer in (one for one in running_new if self._affects(*documents, one)):
            if owed is None or not owed.period:
                return True
            if (of_peer := self._conditions(peer, old, new)) is not None:
                if of_peer.period:
                    return True  # the window has opened; otherwise, an urgent change has moved only the peer
            elif any(name in changed for _, name in replica_sets.changing_roles(*documents, peer)):
                return True
        return False

    def has_replica_behind(self, old: Revision, new: Revision, running_old: Collection[names.ServerName]) -> bool:
        """Return whether one of the peers `running_old` has yet to start a change that `new` makes to a program of this
        server.
        """
        own, *others = (
            {name for _, name in replica_sets.changing_roles(old.excerpt, new.excerpt, server)}
            for server in (self._own.name, *running_old)
        )
        return any(own & changed for changed in others)

    def lacks_witness(self, version: names.Version, responding: Collection[names.ServerName]) -> bool:
        """Return whether a revision has a change that waits on this server, but on none of the `responding` peers."""
        if version.generation != self._generation:
            return False
        pending = [one for one in self._policy.pending or () if not one.withdrawn]
        witnessed = {
            change.revision
            for peer in responding
            for change in restarts.changes_of_server(pending, self._servers, peer)
        }
        owed = restarts.combine_conditions(
            change.conditions
            for change in restarts.changes_of_server(pending, self._servers, self._own.name)
            if change.revision <= version.revision and change.revision not in witnessed
        )
        return owed is not None and _may_wait(self._policy, owed, self._own.site)

    def _conditions(self, server: names.ServerName, old: Revision, new: Revision) -> objects.RestartConditions | None:
        """A recovery keeps the revision numbers of the pending changes, so they apply within an earlier
        generation too.
        """
        since = old.version.revision if old.version.generation == new.version.generation else 0
        return restarts.conditions(self._policy, self._servers, server, since, new.version.revision)


def unverified_start_warning(revision: int) -> str:
    """Return the warning of a server that has started a revision without a response from its site."""
    return (
        f"it started revision {revision} regardless of windows and freezes, because neither its site nor the "
        "coordinator said which revision the site runs; check its programs (this warning ends with its next revision)"
    )
