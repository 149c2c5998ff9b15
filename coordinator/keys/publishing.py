"""Publishes keys from the active coordinator. The publisher watches the store and the document, and sends updates
over the sites' connections.
"""

import contextlib
import itertools
import sys
from collections.abc import Iterable, Iterator

import anyio
import anyio.to_thread
import msgspec

from coordinator.keys import relay_grants
from coordinator.keyspace import folder_keys, history_recorder
from coordinator.keyspace.stages import record, withdrawals
from coordinator.request import context
from coordinator.state import holds, keys
from coordinator.store import port
from tiercast import errors
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import core_params, model, published_keys, site_heartbeat
from tiercast_core.hop import link
from tiercast_core.hop.keys import service
from tiercast_core.propagation.keys import flow, messages, origin, sender, snapshot
from tiercast_core.propagation.protocol import objects

CONFIRMED_AT_ONCE = 50  # sites; requests wait meanwhile, and much longer if a thread also needs the interpreter lock


class Publisher:
    """Sends the published keys to the sites during one leadership term."""

    def __init__(self, ctx: context.RequestContext, own: link.LocalCredentials) -> None:
        self._ctx = ctx
        source = service.Source(lambda: ctx.state.content, self._accepts, self._current, self._heartbeat_s)
        self.service = service.Service(source, own, ctx.clock)
        self.origin: origin.Origin | None = None
        self._document: model.Document | None = None
        self._watch: port.Watch | None = None
        self._sites: origin.Sites = {}
        self._prefixes: tuple[bytes, ...] = ()
        self._restart = anyio.CancelScope()
        self._grants = relay_grants.Grants(ctx)
        self._has_grants = False
        self._trial_sites: dict[bytes, dict[str, messages.Trial]] = {}
        """For each folder on trial, what the heads of its sites say about it."""
        term = 0 if ctx.leadership is None else ctx.leadership.term
        self._signer = origin.Signer(0, term, lambda kind, payload: ctx.signer.sign(kind, payload))  # noqa: PLW0108 the key is rotated
        if ctx.kv is not None:
            ctx.kv.publisher = self

    def sites(self) -> origin.Sites:
        """Return the published prefixes of each site. If the active document has changed, update them first."""
        document = self._ctx.state.document
        if document is not self._document:
            self._document, sites = document, published_keys.by_site(document)
            if sites != self._sites:
                self._sites, self.origin = sites, None
                self._prefixes = tuple({prefix for own in sites.values() for prefix in own})
                self._restart.cancel()
                if self._ctx.kv is not None:
                    self._ctx.kv.usage.published = self._ctx.kv.usage.by_site(sites)
            elif self.origin is not None:  # a server that moves to another site must not go backwards there
                self.origin.advance(sites)
        return self._sites

    def prefixes(self) -> tuple[bytes, ...]:
        """Return the prefixes that are published to any site."""
        self.sites()
        return self._prefixes

    def has_read(self, revision: int) -> bool:
        """Return whether `origin` contains every change of the store up to `revision`."""
        if self.origin is None or self._watch is None:
            return False
        return max(self.origin.revision, self._watch.revision) >= revision

    def is_delivered(self, site: names.SiteName, server: names.ServerName, revision: int, *, is_current: bool) -> bool:
        """Return whether a server of the site is known to have stored the change at `revision`. If the server runs a
        site relay with an etcd port, the relay must have stored the change too.

        `is_current` says whether the server runs the active revision. If not, its relay may not exist yet.
        """
        if self.origin is None or not self.has_read(revision):
            return False
        copies = [self.service.stored.get(server, (0, 0))]
        if (is_current or server in self.service.stored_by_relay) and self._serves_etcd(server):
            copies.append(self.service.stored_by_relay.get(server, (0, 0)))
        return all(
            generation == self._ctx.state.version.generation and self.origin.includes(site, stored, revision)
            for generation, stored in copies
        )

    def _serves_etcd(self, server: names.ServerName) -> bool:
        roles = self._ctx.state.expanded.by_server.get(server, ())
        return any(
            placed.type == core_params.IC and placed.enabled and placed.params.get("etcd_port") for placed in roles
        )

    def whole_update(self, site: names.SiteName) -> bytes | None:
        """Return all keys that are published to a site, encoded as one update. Return None if the keys have not
        been loaded yet.
        """
        if site not in self.sites():
            return b""
        current = self._current(site)
        if current is None:
            return None
        from_nothing = sender.Sender(messages.Hello(b"", True, messages.NOWHERE, {}))
        (update,) = from_nothing.updates(current, sys.maxsize)
        return msgspec.msgpack.encode(update)

    def ask_servers(self, site: names.SiteName) -> None:
        self.service.request_acks(site)

    def _accepts(self, member: objects.Admission, is_relay: bool) -> bool:
        roles = self._ctx.state.expanded.by_server.get(member.name, ())
        return not is_relay or any(placed.type == core_params.IC for placed in roles)

    def _current(self, site: names.SiteName) -> snapshot.Snapshot | None:
        ctx = self._ctx
        if self.origin is None or ctx.leadership is None or not ctx.leadership.left_s or ctx.recovery or ctx.moving:
            return None
        if not self._has_grants:  # without them, a relay would accept revoked tokens again
            return None
        self._signer.generation = ctx.state.version.generation
        return self.origin.snapshot(site, self._signer, ctx.clock.monotonic())

    async def run(self) -> None:
        """Send updates of the published keys to the sites until the task is cancelled."""
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._follow_document)
                tasks.start_soon(self._follow_tokens)
                tasks.start_soon(self._confirm)
                while True:
                    sites = self.sites()
                    with anyio.CancelScope() as self._restart:
                        if sites:
                            with contextlib.suppress(errors.NoQuorumError):  # the store has closed
                                await self._follow_store(sites)
                        await anyio.sleep_forever()
        finally:
            self.service.close()

    async def _follow_document(self) -> None:
        granted: tuple[object, object] = None, None
        while True:
            self._update_withdrawals()
            state = self._ctx.state
            if granted[0] is state.expanded and granted[1] is state.prepared:
                await self._ctx.notifier.wait_for_change()
            else:
                granted = state.expanded, state.prepared
                await self._update_grants()

    async def _follow_tokens(self) -> None:
        with contextlib.suppress(errors.NoQuorumError):  # the store has closed
            await self._grants.follow(self._update_grants)

    async def _update_grants(self) -> None:
        """Compute the grants of all sites, and send them to the sites whose grants have changed."""
        try:
            grants = await self._grants.by_site()
        except errors.TiercastError:  # the store is unavailable, and the next confirmation tries again
            return
        if grants is None:
            return
        old, self._signer.grants = self._signer.grants, grants
        changed = [site for site in self.sites() if not self._has_grants or grants.get(site) != old.get(site)]
        self._has_grants = True
        self._sign_again(changed)

    def _update_withdrawals(self) -> None:
        """Tell the frozen sites which of their values have been withdrawn."""
        ctx, sites = self._ctx, self.sites()
        frozen = {one.site for one in holds.unexpired_holds(ctx.state.holds, ctx.clock.wall(), holds.FREEZE)}
        records = ctx.kv.owned.staged.values() if ctx.kv is not None and frozen else ()
        known = (one for stored in records for one in stored.record.withdrawals)
        old, new = self._signer.withdrawals, withdrawals.by_frozen_site(known, frozen, ctx.state.version.generation)
        self._signer.withdrawals = new
        self._sign_again([site for site in old.keys() | new.keys() if site in sites and old.get(site) != new.get(site)])

    def _update_heads(self, source: origin.Origin, events: Iterable[port.Event]) -> list[names.SiteName]:
        """Take in the events that concern the heads, and return the sites that must get a new one at once."""
        marked: list[names.SiteName] = []
        for event in events:
            if event.item.key == keys.KV_PURGED:  # a site without a deletion learns of it when it is confirmed
                source.last_purge = event.item.mod_revision
            elif event.item.key.startswith(keys.KV_STAGED):
                marked += self._update_trials(event.item, is_deleted=event.deleted)
        source.confirm(marked)
        return marked

    def _update_trials(self, item: port.KeyValue, *, is_deleted: bool = False) -> list[names.SiteName]:
        """Follow the record of a staged change, and return the sites whose heads change. The record comes from the
        same events as the values, so no site gets them without their mark.
        """
        folder, trials = keys.folder_of_record(item.key), self._signer.trials
        old, new = self._trial_sites.pop(folder, {}), {} if is_deleted else record.Stored(item).record.trial_sites
        if new:
            self._trial_sites[folder] = new
        changed = {site for site, _ in old.items() ^ new.items()}
        for site in changed:
            others = tuple(one for one in trials.pop(site, ()) if one.folder != folder)
            if own := others + ((new[site],) if site in new else ()):
                trials[site] = own
        return [site for site in map(names.SiteName, changed) if site in self._sites]

    def _sign_again(self, sites: list[names.SiteName]) -> None:
        if self.origin is not None:
            self.origin.confirm(sites)
            for site in sites:
                self.service.notify(site)

    async def _confirm(self) -> None:
        for turn in itertools.count(1):
            await anyio.sleep(limits.PUBLISHED_CONFIRM_S)
            await self._update_grants()
            self._update_withdrawals()
            due = [site for site in self.sites() if flow.is_confirmed(turn, self._heartbeat_s(site))]
            for start in range(0, len(due), CONFIRMED_AT_ONCE):
                if start:
                    await anyio.sleep(limits.KV_TURN_PAUSE_S)
                self._sign_again(due[start : start + CONFIRMED_AT_ONCE])

    def _heartbeat_s(self, site: names.SiteName) -> int:
        return site_heartbeat.interval_s(self._ctx.state.document, site)

    async def _follow_store(self, sites: origin.Sites) -> None:
        with contextlib.closing(self._ctx.store.watch(keys.KV_AND_HISTORY)) as watch:
            self._watch = watch
            while True:
                batch = await watch.next()
                if batch.reset is not None:
                    self.origin, entries = None, map(folder_keys.to_entry, batch.reset.items)
                    built = await anyio.to_thread.run_sync(origin.Origin, sites, entries, batch.revision)
                    if self.sites() is not sites:
                        return
                    purges = history_recorder.with_prefix(batch.reset.items, keys.KV_PURGED)
                    built.last_purge = max((item.mod_revision for item in purges), default=0)
                    self._trial_sites, self._signer.trials = {}, {}
                    for item in history_recorder.with_prefix(batch.reset.items, keys.KV_STAGED):
                        self._update_trials(item)
                    self.origin = built
                if (source := self.origin) is None:
                    return
                has_table = any(event.item.key.startswith(keys.KV_SITE_TABLES) for event in batch.events)
                if has_table or len(batch.events) > limits.KV_EVENTS_PER_TURN:
                    self._watch = None  # its revision is ahead of the origin until the batch is applied
                    prepared = await _prepare_large_batch(source, batch)
                    self._watch = watch
                else:
                    prepared = source.prepare(_changes(batch.events))
                if self.origin is not source:
                    return
                affected = source.commit(prepared, batch.revision)
                affected.update(self._update_heads(source, batch.events))
                for site in affected if batch.reset is None else sites:
                    self.service.notify_paced(site)


async def _prepare_large_batch(source: origin.Origin, batch: port.Batch) -> origin.Prepared:
    """Compute the effect of a large batch, and let the event loop serve others meanwhile."""
    events: list[port.Event] = []
    for start in range(0, len(batch.events), limits.KV_EVENTS_PER_TURN):
        part = batch.events[start : start + limits.KV_EVENTS_PER_TURN]
        events += (event for event in part if source.is_published(event.item.key))
        await anyio.sleep(limits.KV_TURN_PAUSE_S)
    return await anyio.to_thread.run_sync(source.prepare, _changes(events))


def _changes(events: Iterable[port.Event]) -> Iterator[snapshot.Change]:
    return ((event.item.key, None if event.deleted else folder_keys.to_entry(event.item)) for event in events)
