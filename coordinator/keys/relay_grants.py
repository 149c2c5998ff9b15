"""Works out what the site relays must know about the tokens in their `etcd_tokens`: whether each token is still
valid, when it expires, and which keys it may read. The coordinator signs these grants with the published keys.
"""

import contextlib
from collections.abc import Awaitable, Callable, Mapping

import anyio.to_thread

from coordinator.auth import accounts
from coordinator.keyspace import key_access
from coordinator.request import context, oldest_revisions
from tiercast_core import names
from tiercast_core.document import core_params, expansion, model
from tiercast_core.propagation.keys import messages, origin

_Listed = Mapping[names.SiteName, frozenset[str]]


class Grants:
    """Follows the stored tokens, and builds the grants of each site from them."""

    def __init__(self, ctx: context.RequestContext) -> None:
        self._ctx = ctx
        self._tokens: dict[bytes, bytes] | None = None
        self._listed: dict[names.Digest, _Listed] = {}
        """The token IDs in the documents, other than the active one, that a relay may be running."""

    async def follow(self, on_change: Callable[[], Awaitable[None]]) -> None:
        """Keep a copy of the stored tokens until cancelled, and call `on_change` after every change."""
        with contextlib.closing(self._ctx.store.watch(accounts.TOKENS)) as watch:
            while True:
                batch = await watch.next()
                if batch.reset is not None:
                    self._tokens = {item.key: item.value for item in batch.reset.items}
                assert self._tokens is not None, "a watch starts with all keys"
                for event in batch.events:
                    if event.deleted:
                        self._tokens.pop(event.item.key, None)
                    else:
                        self._tokens[event.item.key] = event.item.value
                await on_change()

    async def by_site(self) -> origin.Grants | None:
        """Return the grants of each site that has a relay with an etcd port. Return None until the tokens have
        been read.
        """
        others = await self._other_documents()
        if self._tokens is None:
            return None
        documents = (_listed(self._ctx.state.expanded), *others)
        result = {}
        for site in {site for listed in documents for site in listed}:
            identifiers = sorted({token for listed in documents for token in listed.get(site, ())})
            records = (self._tokens.get(accounts.token_key(identifier)) for identifier in identifiers)
            grants = (self._grant(accounts.TOKEN.decode(record)) for record in records if record)
            result[site] = tuple(grant for grant in grants if grant is not None)
        return result

    def _grant(self, record: accounts.TokenRecord) -> messages.Grant | None:
        ctx = self._ctx
        has_domain = record.domain == ctx.master_domain or record.domain in ctx.state.document.domains
        if record.is_expired(ctx.clock.wall()) or not has_domain:
            return None
        rights = key_access.Rights(record.person, ctx.master_domain)
        return messages.Grant(record.id, record.expires, rights.prefixes(writes=False))

    async def _other_documents(self) -> list[_Listed]:
        """Return the token IDs in the prepared revision and in the older revisions that relays still run. During a
        staged rollout or before a maintenance window, a relay checks its clients against such a revision.
        """
        ctx, state, cached = self._ctx, self._ctx.state, self._listed
        relays = {relay.server for relay in _relays(state.expanded)}
        by_revision = oldest_revisions.servers_by_oldest_revision(ctx) if relays else {}
        running = [number for number, servers in by_revision.items() if servers & relays]
        listed = {}
        for revision in running:
            if revision != state.version.revision and (record := state.records.get(revision)):
                known = cached.get(record.digest)
                listed[record.digest] = await _read(await ctx.body(revision)) if known is None else known
        if state.prepared is not None:
            known = cached.get(digest := state.prepared.record.digest)
            listed[digest] = await _read(state.prepared.body) if known is None else known
        self._listed = listed
        return list(listed.values())


def listed_tokens(expanded: expansion.Expanded) -> frozenset[str]:
    """Return the IDs of the tokens that the relays of a document accept."""
    return frozenset().union(*_listed(expanded).values())


async def _read(body: bytes | None) -> _Listed:
    if body is None or b'"etcd_tokens"' not in body:
        return {}
    return await anyio.to_thread.run_sync(lambda: _listed(expansion.expand(model.decode_by_parts(body))))


def _relays(expanded: expansion.Expanded) -> list[expansion.PlacedRole]:
    return [relay for relay in expanded.by_type.get(core_params.IC, ()) if relay.params.get("etcd_port")]


def _listed(expanded: expansion.Expanded) -> _Listed:
    result: dict[names.SiteName, frozenset[str]] = {}
    for relay in _relays(expanded):
        assert relay.site is not None, "the relay is placed"
        result[relay.site] = result.get(relay.site, frozenset()).union(relay.params.get("etcd_tokens") or ())
    return result
