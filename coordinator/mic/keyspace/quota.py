"""Tracks how much of the quota the users' keys use, by watching `/kv/` and reserving space for pending
transactions.

Stored and pending data together never exceed the quota. The configuration does not count towards the quota.
"""

import contextlib
import operator
from collections.abc import Collection, Iterable

import anyio

from coordinator import errors, limits
from coordinator.config import upward_keys
from coordinator.mic.keyspace import attachments, server_keys, site_quota
from coordinator.mic.state import keys as state_keys
from coordinator.store import port

COUNTED_S = 15.0  # counting a full quota takes about a second


class Usage:
    """Counts the number and the total size of the users' keys. The method `follow` keeps the count current for as
    long as this coordinator is the leader.
    """

    def __init__(self, store: port.Store) -> None:
        self._store = store
        self._external = store if isinstance(store, port.External) else None
        self._sizes: dict[bytes, int] = {}
        self._held: set[Reservation] = set()
        self._held_bytes = 0
        self.published = site_quota.SiteQuota({}, {})
        self.of_servers = server_keys.ServerKeys(upward_keys.Templates(), {})
        self.attachments = attachments.Attachments()
        self._advanced: anyio.Event | None = None
        self._counted = anyio.Event()
        self._is_counted = False
        self._counting = 0
        """The revision of the last change that was too large to count at once."""
        self.size_bytes = 0
        self.revision = 0

    @property
    def keys(self) -> int:
        return len(self._sizes)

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
        return site_quota.SiteQuota(sites, self._sizes)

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

    async def wait_for_revision(self, revision: int) -> None:
        """Wait until the count includes a write of users' keys. Raises `TimeoutError` if that takes too long."""
        with anyio.fail_after(COUNTED_S):
            await self._wait_until(revision)

    async def _wait_until(self, revision: int) -> None:
        while self.revision < revision:
            self._advanced = self._advanced or anyio.Event()
            await self._advanced.wait()

    async def follow(self) -> None:
        """Watch the users' keys and keep their count and size current, until the task is cancelled. Raises
        `NoQuorumError` once the store has closed.
        """
        if self._external is not None and self._external.space is None:
            with contextlib.suppress(errors.TiercastError):  # the default quota applies until a later status
                await self._store.status()  # measures the store, on whose size the quota depends
        watch = self._store.watch(state_keys.KV)
        try:
            while True:
                batch = await watch.next()
                for start in range(0, len(batch.events), limits.KV_EVENTS_PER_TURN):
                    if start:
                        self._counting = batch.revision
                        await anyio.sleep(limits.KV_TURN_PAUSE_S)
                    self._count(batch.events[start : start + limits.KV_EVENTS_PER_TURN])
                self._finish_batch(batch)
        finally:
            watch.close()

    def _count(self, events: Iterable[port.Event]) -> None:
        for event in events:
            key = event.item.key
            self.attachments.update(event.item)
            old, new = self._sizes.get(key, 0), 0 if event.deleted else len(key) + len(event.item.value)
            if new == old:
                continue
            if new:
                self._sizes[key] = new
            else:
                del self._sizes[key]
            self.size_bytes += new - old
            self.published.count(key, bool(new) - bool(old), new - old)
            self.of_servers.count(key, old, new)

    def _finish_batch(self, batch: port.Batch) -> None:
        if batch.reset is not None:
            self._sizes = {item.key: _size(item.key, item.value) for item in batch.reset.items}
            self.size_bytes = sum(self._sizes.values())
            self.published = self.by_site(self.published.sites)
            self.of_servers.recount(self._sizes)
            self.attachments.reset(batch.reset.items)
        self.revision = batch.revision
        if self._advanced is not None:
            self._advanced.set()
            self._advanced = None
        if self._held:
            self._held = {one for one in self._held if not one.revision or one.revision > batch.revision}
            self._held_bytes = sum(map(operator.attrgetter("size_bytes"), self._held))
        if not self._is_counted:
            self._is_counted = True
            self._counted.set()

    async def wait_until_counted(self) -> None:
        """Wait until the initial count of all keys, and that of a large change, is complete. Raises
        `NoCoordinatorError` if the count takes too long.
        """
        with anyio.move_on_after(COUNTED_S):
            await self._counted.wait()
            await self._wait_until(self._counting)
            return
        raise errors.NoCoordinatorError(
            "the coordinator is still counting the keys under /kv/", hint="try again shortly"
        )

    async def reserve(self, puts: dict[bytes, int]) -> "Reservation":
        """Reserve quota for a write, after which the caller must call `release`. `puts` maps each key to the size
        of its value.

        Raises `NoSpaceError` if the write would exceed a quota, and `NoCoordinatorError` if the existing keys are
        still being counted.
        """
        if not self._is_counted:
            await self.wait_until_counted()
        try:
            return self._reserve(puts)
        except errors.NoSpaceError:
            await self.wait_until_counted()  # the count may be about to include a write that has freed space
        return self._reserve(puts)

    def try_reserve(self, key: bytes, value: bytes) -> "Reservation | None":
        """Like `reserve` for one put, but raises `NoSpaceError` instead of waiting. Return None if the put replaces a
        value that is at least as large, and therefore needs no reservation.
        """
        if len(key) + len(value) <= self._sizes.get(key, 0):
            return None
        if not self._is_counted:
            raise errors.NoSpaceError("the keys under /kv/ are still being counted")
        return self._reserve({key: len(value)})

    def _reserve(self, puts: dict[bytes, int]) -> "Reservation":
        added, new_keys, growth = {}, 0, 0
        for key, size in puts.items():
            is_new, more_bytes = key not in self._sizes, max(0, len(key) + size - self._sizes.get(key, 0))
            added[key], new_keys, growth = (int(is_new), more_bytes), new_keys + is_new, growth + more_bytes
        if self.published.sites:
            self.published.check(added, (other.growth for other in self._held))
        reserved_bytes = self._held_bytes
        if growth and self.size_bytes + reserved_bytes + growth > self.quota_bytes:
            raise errors.NoSpaceError(
                f"the quota for keys under /kv/ is exhausted: the request needs {growth} more bytes, and "
                f"{self.size_bytes + reserved_bytes} of {self.quota_bytes} are in use",
                hint=(
                    "delete keys, or attach them to leases so that they expire; configuration changes are not affected"
                ),
            )
        if new_keys and self.keys + new_keys > self.quota_keys:
            raise errors.NoSpaceError(
                f"too many keys under /kv/: the request adds {new_keys} to the existing {self.keys} (limit "
                f"{self.quota_keys})",
                hint=(
                    "delete keys, or attach them to leases so that they expire; configuration changes are not affected"
                ),
            )
        reservation = Reservation(added, growth)
        self._held.add(reservation)
        self._held_bytes += growth
        return reservation

    def release(self, held: "Reservation") -> None:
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


def _size(key: bytes, value: bytes) -> int:
    return len(key) + len(value)
