"""Sets up the distribution of published keys on a site relay (the `ic` role). The relay replicates the keys from
the coordinator and serves them to the servers of its site.
"""

import pathlib
from collections.abc import Callable

from coordinator import errors, names, role
from coordinator.config import published_keys
from coordinator.hop.keys import follower, replica, service
from coordinator.propagation import mirror
from coordinator.propagation.keys import snapshot
from coordinator.propagation.parent import authorization
from coordinator.propagation.protocol import objects
from coordinator.propagation.transfer import encoding
from coordinator.runtime import server_state
from coordinator.support import redaction

FOLDER = "published"
STORE_AFTER_S = 1.0  # without an etcd port, nothing reads the stored copy before the next start


class RelayKeys:
    """Keeps a site relay's replica of the published keys, and passes those keys on to the site's servers."""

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
            pathlib.Path(context.state_directory, FOLDER),
            context.clock,
            keeps_history=keeps_history,
            store_after_s=0.0 if keeps_history else STORE_AFTER_S,
        )
        self.service = service.Service(
            service.Source(content, self._accepts, self._current), home.own, context.clock
        )
        self.follower = follower.Follower(
            self.copy, home.ground(context), home.identity.cluster, lambda: self.service.report(self._site)
        )
        self.copy.listeners.append(lambda: self.service.notify(self._site))
        self.copy.on_problem = context.changed
        context.background(self._run)

    @property
    def trouble(self) -> role.Report | None:
        """Return a degraded health report if the relay cannot store the published keys, and None otherwise."""
        if (problem := self.copy.problem) is None:
            return None
        detail = (
            f"the relay forwards published keys, but its own copy is out of date: {redaction.reason(problem)}"
        )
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
        return member.site == self._site and not is_relay

    def _current(self, site: names.SiteName) -> snapshot.Snapshot | None:
        newest = self.copy.verified
        return newest if newest is not None and newest.head.site == site else None
