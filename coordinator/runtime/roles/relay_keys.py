"""Assembles the published keys of the `ic` role: its replica, the connection to the coordinator, and the service."""

import pathlib
from collections.abc import Callable

from coordinator import names, role
from coordinator.config import published_keys
from coordinator.hop.keys import follower, replica, service
from coordinator.propagation import mirror
from coordinator.propagation.keys import snapshot
from coordinator.propagation.parent import authorization
from coordinator.propagation.protocol import objects
from coordinator.propagation.transfer import encoding
from coordinator.runtime import server_state

FOLDER = "published"


class RelayKeys:
    """The published keys of one site relay."""

    def __init__(
        self,
        context: role.Context,
        home: server_state.Home,
        content: Callable[[], mirror.Content],
        *,
        keeps_history: bool,
    ) -> None:
        self._context, self._home, self._content = context, home, content
        self._site = names.SiteName("")
        self.copy = replica.Replica(
            pathlib.Path(context.state_directory, FOLDER), context.clock, keeps_history=keeps_history
        )
        self.service = service.Service(
            service.Source(content, self._accepts, self._current), home.own, context.clock
        )
        self.follower = follower.Follower(
            self.copy, home.ground(context), home.identity.cluster, lambda: self.service.connected(self._site)
        )
        self.copy.listeners.append(lambda: self.service.notify(self._site))
        context.background(self._run)

    async def _run(self) -> None:
        try:
            await self.follower.run()
        finally:
            self.service.close()

    def follow(self, body: bytes) -> None:
        """Update the service from a configuration document, if this version can read the document."""
        content = self._content()
        own = content.admissions.get(self._home.identity.server_id)
        expanded = authorization.Reader().read(encoding.digest_of(body), body or None)
        if own is None or expanded is None:
            return
        self._site = own.content.site
        if not published_keys.of_site(expanded.document, self._site):
            self.follower.follow(None)
            return
        parents = [(parent.address, parent.port) for parent in server_state.coordinators(self._home, body)]
        self.follower.follow(follower.Route(own, lambda: self._content().trust.content, parents))

    def _accepts(self, member: objects.Admission, is_relay: bool) -> bool:
        return member.site == self._site and not is_relay and not self.copy.cannot_store

    def _current(self, site: names.SiteName) -> snapshot.Snapshot | None:
        current = self.copy.current
        return current if current is not None and current.head.site == site else None
