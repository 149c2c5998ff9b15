"""Asks the server agents for the programs that read their copies of a published folder.

Invariants:

- A server is asked only while somebody waits for the result.
- A response counts as complete only if the server has stored the keys that its site has now.
- A response describes only its own server, because the coordinator supplies the names of the server and the site.
"""

import collections
import itertools
from collections.abc import Container, Iterator
from typing import NamedTuple, cast

import anyio
import msgspec

from coordinator.keys import publishing
from coordinator.request import context, server_requests
from coordinator.store import port
from tiercast.api import readers
from tiercast.common import backoff
from tiercast_core import names
from tiercast_core.propagation import operations
from tiercast_core.propagation.keys import reader_table

HOLD_S = 1.0  # how long an agent may wait for its programs before it responds
ROUND_S = 6.0  # the longest wait for the responses to one round of requests
LAST_ROUND_S = 1.5  # the time that a round gets even if the deadline is closer
PAUSE_FIRST_S, PAUSE_LIMIT_S = 0.01, 1.0  # between two rounds of requests
FRESH_S = 5.0  # an older response is requested again before the list is returned
REMEMBERED = 256  # other folders of one server, which is as many as can be owned


class _Response(NamedTuple):
    content: reader_table.ServerReaders
    received_at: float
    has_keys: bool

    @property
    def is_final(self) -> bool:
        return self.has_keys and not (self.content.collecting_s or self.content.counts.get(readers.WAITING))


class LastListings(dict[names.ServerId, set[str]]):
    """The folders for which each server has listed programs to this leader."""

    arrivals = 0
    """Counts the responses that have listed a new folder."""


class Stopping(set[names.ServerId]):
    """The servers whose last response to this leader has announced their shutdown."""


class Survey:
    """The responses of the servers to which a part of a prefix is published, for the keys at a store revision."""

    def __init__(
        self, ctx: context.RequestContext, prefix: str, revision: int, sites: Container[names.SiteName] | None = None
    ) -> None:
        """If `sites` is given, the servers of other sites are left out."""
        self._ctx, self._prefix, self._revision = ctx, prefix, revision
        self._publisher = cast("publishing.Publisher | None", ctx.kv and ctx.kv.publisher)
        published, wanted = {} if self._publisher is None else self._publisher.sites(), prefix.encode()
        reached = {
            site
            for site, prefixes in published.items()
            if (sites is None or site in sites)
            and (wanted.startswith(prefixes) or any(one.startswith(wanted) for one in prefixes))
        }
        self.servers = {server: one for server, one in ctx.convergence.targets.items() if one.site in reached}
        self.canary_s = 0.0
        """The field of each `Query`."""
        self._responses: dict[names.ServerId, _Response] = {}
        self._expired: set[names.ServerId] = set()

    async def run(self, deadline: float, least_s: float = LAST_ROUND_S) -> None:
        """Ask every reachable server once, and again until its response is final or the deadline has passed. Each
        round may take `least_s`.
        """
        ctx, pauses_s = self._ctx, backoff.delays_s(PAUSE_FIRST_S, PAUSE_LIMIT_S)
        while pending := self._pending():
            left_s = max(0.0, deadline - ctx.clock.monotonic())
            await self._ask(pending, min(left_s, HOLD_S), min(max(left_s, least_s), ROUND_S))
            ctx.require_writable()
            if (left_s := deadline - ctx.clock.monotonic()) <= 0 or not self._pending():
                return
            await anyio.sleep(min(next(pauses_s), left_s))

    def forget_old_responses(self) -> bool:
        """If no server is awaited, let the next `run` renew the old responses. Return whether there are any."""
        if not self._pending():
            oldest = self._ctx.clock.monotonic() - FRESH_S
            self._expired = {server for server, one in self._responses.items() if one.received_at < oldest}
        return bool(self._expired)

    def _is_reachable(self, server: names.ServerId) -> bool:
        """A new leader does not know yet which servers are offline."""
        facts = self._ctx.convergence.facts.get(server)
        return facts is not None and bool(facts.links or not self._ctx.settled)

    def _pending(self) -> list[names.ServerId]:
        return [
            server
            for server in self.servers
            if (server in self._expired or server not in self._responses or not self._responses[server].is_final)
            and self._is_reachable(server)
        ]

    async def _ask(self, servers: list[names.ServerId], hold_s: float, within_s: float) -> None:
        ctx, publisher = self._ctx, self._publisher
        assert publisher is not None, "a server is asked only for published keys"
        with anyio.move_on_after(within_s) as scope:
            if isinstance(ctx.store, port.External) and not publisher.has_read(self._revision):
                ctx.store.advance_watches()
            while (origin := publisher.origin) is None or not publisher.has_read(self._revision):  # noqa: ASYNC110 the publisher has no event
                await anyio.sleep(PAUSE_FIRST_S)
        if scope.cancelled_caught or origin is None:
            return
        queries = {}
        for server in servers:
            revision = min(self._revision, origin.revisions.get(self.servers[server].site, self._revision))
            queries[server] = server, reader_table.Query(self._prefix, revision, hold_s, self.canary_s)
        times: dict[names.ServerId, tuple[float, float]] = {}
        for server, response in (await ctx.servers.call_each(operations.READERS, queries, within_s, times)).items():
            if not isinstance(response, server_requests.Failure):
                has_keys = response.generation == ctx.state.version.generation and origin.includes(
                    self.servers[server].site, response.revision, queries[server][1].revision
                )
                self._responses[server] = _Response(response, times[server][1], has_keys)
                self._expired.discard(server)
                self._remember(server, response)

    def _remember(self, server: names.ServerId, response: reader_table.ServerReaders) -> None:
        listings, stopping = self._ctx.component(LastListings), self._ctx.component(Stopping)
        (stopping.add if response.is_stopping else stopping.discard)(server)
        kept = (
            one
            for one in listings.get(server, ())
            if response.collecting_s or not reader_table.overlap(one, self._prefix)
        )
        listed = {one.prefix for one in response.listed}
        listings.arrivals += not listed <= listings.get(server, set())
        listings[server] = {*itertools.islice(kept, REMEMBERED), *listed}

    def _known(self) -> dict[names.ServerId, _Response]:
        """Return the responses that still hold. The programs of a server that went offline while they were awaited are
        unknown.
        """
        return {server: one for server, one in self._responses.items() if one.is_final or self._is_reachable(server)}

    def counts(self) -> collections.Counter[str]:
        counts = collections.Counter[str]()
        for one in self._known().values():
            for state in readers.STATES:
                counts[_state(one, state)] += one.content.counts.get(state, 0)
        return counts

    def programs(self, *, with_ended: bool = False) -> Iterator[readers.Reader]:
        for server, response in self._known().items():
            name, site = self.servers[server].name, self.servers[server].site
            for one in (*response.content.listed, *response.content.ended * with_ended):
                if one.state in readers.STATES and reader_table.overlap(one.prefix, self._prefix):
                    state = _state(response, one.state)
                    yield msgspec.structs.replace(one, host=name, server=name, site=site, state=state)

    def departures(self) -> Iterator[reader_table.Departure]:
        for server, response in self._known().items():
            name, site = self.servers[server].name, self.servers[server].site
            for one in response.content.departures:
                program = msgspec.structs.replace(one.program, host=name, server=name, site=site)
                yield reader_table.Departure(program, one.end)

    def stopped_servers(self) -> tuple[str, ...]:
        return self._names(self._ctx.component(Stopping) & self.servers.keys())

    def rescued_servers(self) -> dict[str, str]:
        """Return the servers that have given up a trial, with their causes."""
        return {self.servers[key].name: one.content.rescue for key, one in self._known().items() if one.content.rescue}

    def settled_sites(self) -> set[names.SiteName]:
        """Return the sites whose responding servers have all run for a while."""
        sites = [(self.servers[server].site, one.content.has_settled) for server, one in self._known().items()]
        return {site for site, _ in sites} - {site for site, has_settled in sites if not has_settled}

    def incomplete_servers(self) -> tuple[str, ...]:
        """Return the reachable servers that may have programs which `programs` lacks."""
        partial = {server for server, one in self._known().items() if one.content.collecting_s or one.content.overflow}
        return tuple(sorted({*self.summary().waiting_servers, *self._names(partial)}))

    def summary(self) -> readers.Readers:
        """Return the fields that describe the servers."""
        known, pending = self._known(), self._pending()
        waiting = {one for one in pending if one not in known or not known[one].has_keys}
        offline = self.servers.keys() - known.keys() - waiting
        sites = {self.servers[one].site for one in offline}
        sites -= {target.site for server, target in self.servers.items() if server not in offline}
        return readers.Readers(
            revision=self._revision,
            collecting_s=max((one.content.collecting_s for one in known.values()), default=0.0),
            overflow=any(one.content.overflow for one in known.values()),
            servers=len(known),
            waiting_servers=self._names(waiting),
            offline_servers=self._names(offline),
            offline_sites=tuple(sorted(sites)),
        )

    def _names(self, servers: set[names.ServerId]) -> tuple[str, ...]:
        return tuple(sorted(self.servers[one].name for one in servers))


def _state(response: _Response, state: str) -> str:
    """A program's verdict on a copy from before a restore, or after a rescue, says nothing about the current keys."""
    is_verdict = state in {readers.CURRENT, readers.REJECTED, readers.CALLBACK_FAILED}
    return readers.WAITING if is_verdict and (not response.has_keys or response.content.rescue) else state
