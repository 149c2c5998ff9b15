"""Tracks how much of the quota the users' keys use, by watching `/kv/` and reserving space for pending
transactions.

Stored and pending data together never exceed the quota, except through the entries that a deletion adds to a history,
and through a staged change that goes back.
The histories and the records of owned folders count towards the quota, and the same watch keeps them current. The
configuration does not count.
"""

import contextlib
import operator
from collections.abc import AsyncIterator, Callable, Collection, Iterable

import anyio

from coordinator.keyspace import (
    attachments,
    ceilings,
    history_recorder,
    owned_folders,
    server_keys,
    site_quota,
    type_markers,
)
from coordinator.state import keys as state_keys
from coordinator.state import records
from coordinator.store import commands, port
from tiercast import errors
from tiercast.common import limits
from tiercast_core import effects
from tiercast_core.document import published_keys, upward_keys

COUNTED_S = 15.0  # counting a full quota takes about a second
AGAIN_S = 0.5  # after a failed read
HISTORY_KEYS_PER_TURN = 100  # about 2 ms
NO_GROWTH = history_recorder.NO_GROWTH


class Usage:
    """Counts the number and the total size of the users' keys. The method `follow` keeps the count current for as
    long as this coordinator is the leader.
    """

    def __init__(self, store: port.Store, clock: effects.Clock | None = None, term: int = 0) -> None:
        """`clock` and `term` are needed only for histories."""
        self._store = store
        self._wall: Callable[[], float] = (lambda: 0.0) if clock is None else clock.wall
        self.history = history_recorder.Recorder(term)
        self.owned = owned_folders.OwnedFolders()
        self.markers = type_markers.Index()
        self._listed: tuple[bytes, ...] = ()
        self._history_events: list[port.Event] = []
        self._has_new_prefixes = False
        """Whether `history.prefixes` may be outdated."""
        self._waiting: anyio.CancelScope | None = None
        """Cancelling this scope wakes `follow` if it is waiting for changes, and otherwise has no effect."""
        self._external = store if isinstance(store, port.External) else None
        self._sizes: dict[bytes, int] = {}
        self._held: set[Reservation] = set()
        self._held_bytes = 0
        self.published = site_quota.SiteQuota({}, {})
        self.of_servers = server_keys.ServerKeys(upward_keys.Templates(), {})
        self.attachments = attachments.Attachments()
        self._advanced: anyio.Event | None = None
        self._counted = anyio.Event()
        self.is_counted = False
        self._counting = 0
        """The revision of the last change that was too large to count at once."""
        self.size_bytes = 0
        self.revision = 0

    @property
    def keys(self) -> int:
        return len(self._sizes)

    @property
    def total_keys(self) -> int:
        """The number of keys, schemas and history entries, which counts against `quota_keys`."""
        return len(self._sizes) + len(self.owned.schemas) + self.history.index.entries

    @property
    def total_bytes(self) -> int:
        return self.size_bytes + self.owned.size_bytes + self.history.index.size_bytes

    @property
    def quota_bytes(self) -> int:
        return int(limits.KV_QUOTA_BYTES * self._quota_factor)

    @property
    def quota_keys(self) -> int:
        return int(limits.KV_KEYS * self._quota_factor)

    @property
    def _quota_factor(self) -> float:
        """The quotas grow with the quota of an external store."""
        space = None if self._external is None else self._external.space
        return 1.0 if space is None else max(1.0, space.quota_bytes / limits.ETCD_QUOTA_BYTES)

    def by_site(self, sites: site_quota.Sites) -> site_quota.SiteQuota:
        """Count the existing keys that would be published to each site. `sites` maps each site to its published
        prefixes.
        """
        quota = site_quota.SiteQuota(sites, self._sizes)
        for folder, size_bytes in self.owned.section_sizes().items():
            quota.count(folder, 0, size_bytes)
        return quota

    def names(self) -> list[bytes]:
        """Return a copy of the names of all keys, in no particular order."""
        return list(self._sizes)

    def has(self, key: bytes) -> bool:
        return key in self._sizes

    def reserved_leases(self) -> set[int]:
        """Return the leases of the writes that the count does not include yet."""
        return {lease for reservation in self._held for lease in reservation.leases}

    def count_server_keys(self, templates: upward_keys.Templates, known: tuple[str, ...] = ()) -> None:
        """Count the keys that servers write from now on under these templates, and under the `known` outboxes."""
        if (templates, server_keys.former_outboxes(templates, known)) != (
            self.of_servers.templates,
            self.of_servers.former,
        ):
            self.of_servers = server_keys.ServerKeys(templates, self._sizes, known)

    @property
    def has_histories(self) -> bool:
        """Whether any prefix has a history, or is about to get one."""
        return bool(self.history.prefixes or self._listed)

    def keep_history(self, prefixes: tuple[bytes, ...]) -> None:
        """Set the prefixes of `keys.history`. Writes wait until the keys under the new prefixes have been read."""
        if prefixes != self._listed:
            self._listed = prefixes
            self._block_writes()
            self._note_new_prefixes()

    @contextlib.asynccontextmanager
    async def recording(self, operations: Iterable[commands.Operation]) -> AsyncIterator[None]:
        """Keep a folder's history while its first record is committed, so that the first change has its author too.
        Raises `NoCoordinatorError` if the history cannot be started in time.
        """
        written = (one.key for one in operations if isinstance(one, commands.Put))
        kinds = state_keys.KV_SCHEMAS, state_keys.KV_FOLDERS
        folders = {state_keys.folder_of_record(key) for key in written if key.startswith(kinds)}
        self.owned.pending |= folders
        try:
            if folders:
                self._note_new_prefixes()
                await self._wait_for_history(folders)
            yield
        finally:
            self.owned.pending -= folders
            if folders:
                self._note_new_prefixes()

    async def _wait_for_history(self, folders: Collection[bytes]) -> None:
        with anyio.move_on_after(COUNTED_S):
            while not all(folder.startswith(self.history.prefixes) for folder in folders):
                await self._wait_for_progress()
            return
        raise errors.NoCoordinatorError("the coordinator is still reading the folder's keys", hint="try again shortly")

    def _take_new_prefixes(self) -> tuple[bytes, ...]:
        self._has_new_prefixes = False
        return published_keys.drop_nested_prefixes((*self._listed, *self.owned.recorded, *self.owned.pending))

    def _note_new_prefixes(self) -> None:
        self._has_new_prefixes = True
        if self._waiting is not None:
            self._waiting.cancel()

    def _block_writes(self) -> None:
        if self.is_counted:
            self.is_counted, self._counted = False, anyio.Event()

    async def wait_for_revision(self, revision: int) -> None:
        """Wait until the count includes a write of users' keys. Raises `TimeoutError` if that takes too long."""
        with anyio.fail_after(COUNTED_S):
            await self._wait_until(revision)

    async def catch_up(self, revision: int) -> None:
        """Wait for the count, and until it includes a write. Raises `NoCoordinatorError` if that takes too long."""
        await self.wait_until_counted()
        try:
            await self.wait_for_revision(revision)
        except TimeoutError:
            raise errors.NoCoordinatorError(
                "the coordinator is still reading the latest changes of keys", hint="try again shortly"
            ) from None

    async def _wait_until(self, revision: int) -> None:
        while self.revision < revision:
            await self._wait_for_progress()

    async def _wait_for_progress(self) -> None:
        self._advanced = self._advanced or anyio.Event()
        await self._advanced.wait()

    def _announce_progress(self) -> None:
        if self._advanced is not None:
            self._advanced.set()
            self._advanced = None

    async def follow(self) -> None:
        """Watch the users' keys and keep their count and size current, until the task is cancelled. Raises
        `NoQuorumError` once the store has closed.
        """
        if self._external is not None and self._external.space is None:
            with contextlib.suppress(errors.TiercastError):  # the default quota applies until a later status
                await self._store.status()  # measures the store, on whose size the quota depends
        while True:
            with contextlib.closing(self._store.watch(state_keys.KV_AND_HISTORY)) as watch:
                await self._follow(watch)
            self._block_writes()

    async def _follow(self, watch: port.Watch) -> None:
        """Follow a watch, and return if all keys must be read again."""
        batch: port.Batch | None = await watch.next()
        while True:
            if batch is not None:
                await self._take_batch(batch)
            while self._has_new_prefixes:
                if not await self._follow_prefixes(watch.revision):
                    return
            self.is_counted = True
            self._counted.set()
            batch, self._waiting = None, anyio.CancelScope()
            with self._waiting:
                batch = await watch.next()
            self._waiting = None

    async def _take_batch(self, batch: port.Batch) -> None:
        owned = self.owned.recorded
        for start in range(0, len(batch.events), limits.KV_EVENTS_PER_TURN):
            if start:
                self._counting = batch.revision
                await anyio.sleep(limits.KV_TURN_PAUSE_S)
            self._count(batch.events[start : start + limits.KV_EVENTS_PER_TURN])
        if batch.reset is not None:
            items = batch.reset.items
            stored = (one for kind in owned_folders.RECORDS for one in history_recorder.with_prefix(items, kind))
            self.owned.reset(stored, batch.revision)
            self.history.prefixes = self._take_new_prefixes()
            self._reset(batch.reset, await self._read_key_leases(tuple(self.history.covered(batch.reset))))
        elif self._history_events:
            await self._update_history(batch.revision)
            self._history_events = []
        self._finish_batch(batch)
        self._has_new_prefixes |= self.owned.recorded is not owned

    async def _follow_prefixes(self, revision: int) -> bool:
        """Start and end the histories whose prefixes have changed. Only the keys under the new prefixes are read, as of
        the `revision` that the watch has reached. Return False if the store cannot provide them.
        """
        prefixes, known = self._take_new_prefixes(), self.history.prefixes
        if prefixes == known:
            return True
        items: list[port.KeyValue] = []
        for prefix in sorted(set(prefixes).difference(known)):
            try:
                items += () if prefix.startswith(known) else (await self._store.scan(prefix, revision=revision)).items
            except errors.TiercastError:
                return False
        self.history.set_prefixes(
            prefixes, port.Scan(tuple(items), revision), await self._read_key_leases(items), self._wall()
        )
        self._announce_progress()
        return True

    async def _update_history(self, revision: int) -> None:
        for count, _ in enumerate(self.history.apply(self._history_events, revision, self._wall()), 1):
            if not count % HISTORY_KEYS_PER_TURN:
                await anyio.sleep(limits.KV_TURN_PAUSE_S)

    async def _read_key_leases(self, recorded: Collection[port.KeyValue]) -> set[int]:
        """Return the leases of puts with a TTL, if the history of these keys needs them."""
        while any(item.lease for item in recorded):
            try:
                items = (await self._store.scan(state_keys.KV_LEASES)).items
            except errors.TiercastError:
                await anyio.sleep(AGAIN_S)
                continue
            return {state_keys.kv_lease_id(one.key) for one in items if records.USER_LEASE.decode(one.value).key_writer}
        return set()

    def _count(self, events: Iterable[port.Event]) -> None:
        for event in events:
            key = event.item.key
            if not key.startswith(state_keys.KV):
                self._count_record(event)
                continue
            if key.startswith(self.history.prefixes):
                self._history_events.append(event)
            if key.startswith(self.owned.followed):
                self.owned.note_write(event.item)
            self.attachments.update(event.item)
            old, new = self._sizes.get(key, 0), 0 if event.deleted else len(key) + len(event.item.value)
            if new == old:
                continue
            if key.endswith(b"/"):
                self.markers.update(key, exists=bool(new))
            if new:
                self._sizes[key] = new
            else:
                del self._sizes[key]
                self.history.last_deletion = event.item.mod_revision
            self.size_bytes += new - old
            self.published.count(key, bool(new) - bool(old), new - old)
            self.of_servers.count(key, old, new)

    def _count_record(self, event: port.Event) -> None:
        key = event.item.key
        if key.startswith(state_keys.KV_SECTIONS):
            folder = state_keys.folder_of_record(key)
            self.published.count(folder, 0, len(event.item.value) - len(self.owned.sections_of(folder).text))
        if key.startswith(owned_folders.RECORDS):
            self.owned.apply(event)
        if key.startswith(state_keys.FOLDER_RECORDS) or not (event.deleted or key.startswith(owned_folders.RECORDS)):
            self._history_events.append(event)

    def _reset(self, scan: port.Scan, key_leases: set[int]) -> None:
        items = history_recorder.with_prefix(scan.items, state_keys.KV)
        self._sizes = {item.key: len(item.key) + len(item.value) for item in items}
        self.markers = type_markers.Index(self._sizes)
        self.history.last_deletion = scan.revision  # events were missed
        self.size_bytes = sum(self._sizes.values())
        self.published = self.by_site(self.published.sites)
        self.of_servers.recount(self._sizes)
        self.attachments.reset(items)
        self.history.reset(scan, key_leases, self._wall())

    def _finish_batch(self, batch: port.Batch) -> None:
        self.revision = batch.revision
        self._announce_progress()
        if self._held:
            self._held = {one for one in self._held if not one.revision or one.revision > batch.revision}
            self._held_bytes = sum(map(operator.attrgetter("size_bytes"), self._held))

    async def wait_until_counted(self) -> None:
        """Wait until the initial count of all keys, and that of a large change, is complete. Raises
        `NoCoordinatorError` if the count takes too long.
        """
        with anyio.move_on_after(COUNTED_S):
            await self._counted.wait()
            while not self.is_counted:  # the prefixes have changed again
                await self._counted.wait()
            await self._wait_until(self._counting)
            return
        raise errors.NoCoordinatorError(
            "the coordinator is still counting the keys under /kv/", hint="try again shortly"
        )

    async def reserve(self, puts: dict[bytes, int], history: history_recorder.Growth = NO_GROWTH) -> Reservation:
        """Reserve quota for a write, after which the caller must call `release`. `puts` maps each key to the size
        of its value.

        Raises `NoSpaceError` if the write would exceed a quota, and `NoCoordinatorError` if the existing keys are
        still being counted.
        """
        if not self.is_counted:
            await self.wait_until_counted()
        try:
            return self._reserve(puts, history)
        except errors.NoSpaceError:
            await self.wait_until_counted()  # the count may be about to include a write that has freed space
        return self._reserve(puts, history)

    def try_reserve(self, key: bytes, value: bytes, history: history_recorder.Growth = NO_GROWTH) -> Reservation | None:
        """Like `reserve` for one put, but raises `NoSpaceError` instead of waiting. Return None if the put replaces a
        value that is at least as large, and therefore needs no reservation.
        """
        if len(key) + len(value) <= self._sizes.get(key, 0) and history == NO_GROWTH:
            return None
        if not self.is_counted:
            raise errors.NoSpaceError("the keys under /kv/ are still being counted")
        return self._reserve({key: len(value)}, history)

    def _reserve(self, puts: dict[bytes, int], history: history_recorder.Growth) -> Reservation:
        added, (new_keys, growth) = {}, history
        for key, size in puts.items():
            if key.startswith(state_keys.KV_SECTIONS):
                folder = state_keys.folder_of_record(key)
                more_bytes = max(0, size - len(self.owned.sections_of(folder).text))
                added[folder], growth = (0, more_bytes), growth + more_bytes
                continue
            is_new, more_bytes = key not in self._sizes, max(0, len(key) + size - self._sizes.get(key, 0))
            added[key], new_keys, growth = (int(is_new), more_bytes), new_keys + is_new, growth + more_bytes
        if self.published.sites:
            self.published.check(added, (other.growth for other in self._held))
        reserved_bytes = self._held_bytes
        if growth and self.total_bytes + reserved_bytes + growth > self.quota_bytes:
            raise errors.NoSpaceError(
                f"the quota for keys under /kv/ is exhausted: the request needs {growth} more bytes, and "
                f"{self.total_bytes + reserved_bytes} of {self.quota_bytes} are in use",
                hint=self._no_space_hint(),
            )
        if new_keys and self.total_keys + new_keys > self.quota_keys:
            raise ceilings.LimitError(
                f"too many keys under /kv/: the request adds {new_keys} to the existing {self.total_keys} (limit "
                f"{self.quota_keys})",
                hint=self._no_space_hint(),
            )
        reservation = Reservation(added, growth)
        self._held.add(reservation)
        self._held_bytes += growth
        return reservation

    def _no_space_hint(self) -> str:
        if self.history.index.entries:
            advice = (
                "histories count too; an administrator can free their space, and keep all keys, with "
                "`tiercast kv drop-history /kv/`"
            )
        else:
            advice = "delete keys, or attach them to leases so that they expire"
        return f"{advice}; configuration changes are not affected"

    def release(self, held: Reservation) -> None:
        """End a quota reservation. If something was written, the space stays reserved until the usage count
        includes that write.
        """
        if held.revision <= self.revision:
            self._held.remove(held)
            self._held_bytes -= held.size_bytes


class Reservation:
    """The space reserved for one transaction. `revision` is the store's revision after the transaction, or 0 if
    nothing was written.
    """

    __slots__ = ("growth", "leases", "revision", "size_bytes")

    def __init__(self, growth: site_quota.Growth, size_bytes: int) -> None:
        self.growth = growth
        self.leases: Collection[int] = ()
        """The leases to which the transaction may attach keys."""
        self.size_bytes = size_bytes
        self.revision = 0
