"""Sets up the distribution of published keys on a site relay (the `ic` role). The relay replicates the keys from
the coordinator and serves them to the servers of its site. While the relay cannot reach the coordinator, it replicates
the keys from the other relays of its site.
"""

import pathlib
from collections.abc import Callable

from coordinator.runtime import server_state
from tiercast import errors
from tiercast.common import redaction
from tiercast_core import names, role
from tiercast_core.document import published_keys, topology
from tiercast_core.hop.keys import follower, replica, service
from tiercast_core.propagation import mirror, site_reader
from tiercast_core.propagation.child import parent_search
from tiercast_core.propagation.keys import snapshot
from tiercast_core.propagation.protocol import events, objects

FOLDER = "published"
STORE_AFTER_S = 1.0  # without an etcd port, nothing reads the stored copy before the next start


class RelayKeys:
    """Keeps a site relay's replica of the published keys, and passes those keys on to the site's servers."""

    def __init__(
        self,
        context: role.Context,
        local_state: server_state.ServerState,
        content: Callable[[], mirror.Content],
        parent: Callable[[], events.Parent | None],
        *,
        keeps_history: bool,
    ) -> None:
        """Start replicating. `parent` returns the coordinator to which the relay is connected, if any."""
        self._context, self._local_state, self._content, self._parent = context, local_state, content, parent
        self._coordinators: tuple[events.Parent, ...] = ()
        self._other_relays: tuple[events.Parent, ...] = ()
        self._site = names.SiteName("")
        self.copy = replica.Replica(pathlib.Path(context.state_directory, FOLDER), context.clock)
        self.set_readers(has_readers=keeps_history)
        self.service = service.Service(
            service.Source(content, self._may_receive_keys, self._current_snapshot),
            local_state.own,
            context.clock,
        )
        self.follower = follower.Follower(
            self.copy,
            local_state.driver_env(context),
            local_state.identity.cluster,
            lambda: self.service.report(self._site),
        )
        self.copy.listeners.append(lambda: self.service.notify(self._site))
        self.copy.on_problem = context.changed
        context.background(self._run)

    def set_readers(self, *, has_readers: bool) -> None:
        """Adapt the replica to whether the clients of an etcd port read it."""
        self.copy.configure(keeps_history=has_readers, store_after_s=0.0 if has_readers else STORE_AFTER_S)

    @property
    def problem(self) -> role.Report | None:
        """Return a degraded health report if the relay cannot store the published keys, and None otherwise."""
        if (problem := self.copy.problem) is None:
            return None
        detail = f"the relay forwards published keys, but its own copy is out of date: {redaction.reason(problem)}"
        return role.Report(role.Health.DEGRADED, errors.lacking(problem) or "cannot_store", detail)

    async def _run(self) -> None:
        try:
            await self.follower.run()
        finally:
            self.service.close()

    def follow(self, body: bytes) -> None:
        """Start or stop replicating published keys, and update the coordinator addresses, according to the
        configuration document `body`. A document that this version cannot read is ignored.
        """
        content = self._content()
        own = content.admissions.get(self._local_state.identity.server_id)
        if own is None or not body:
            return
        expanded = site_reader.read(body, own.content.name)
        self._site = own.content.site
        if not published_keys.prefixes_for_site(expanded.document, self._site):
            self.follower.follow(None)
            return
        self._coordinators = server_state.coordinator_addresses(self._local_state, body)
        self._other_relays = tuple(
            events.Parent(relay.server, relay.address, relay.port)
            for relay in topology.site_relays(expanded, own.content.name)
            if relay.server != own.content.name
        )
        self.follower.follow(follower.KeySources(own, lambda: self._content().trust.content, self._parents))

    def _parents(self) -> parent_search.StreamSources:
        current = self._parent()
        cut_off = self._coordinators if current is None else ()
        return parent_search.order_stream_parents(self._coordinators, self._other_relays, current, cut_off)

    def _may_receive_keys(self, member: objects.Admission, is_relay: bool) -> bool:
        is_other_relay = any(relay.server == member.name for relay in self._other_relays)
        return member.site == self._site and (is_other_relay or not is_relay)

    def _current_snapshot(self, site: names.SiteName) -> snapshot.Snapshot | None:
        newest = self.copy.verified
        return newest if newest is not None and newest.head.site == site else None
