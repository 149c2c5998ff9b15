"""Provides a consistent view of the users' keys at one revision, for evaluating an etcd transaction. Keys are read
from the store only when they are needed.
"""

from typing import Final, Self

import grpc

from coordinator.api.etcd import refusals, spans
from coordinator.keys import operations
from coordinator.state import keys
from coordinator.store import commands, port
from tiercast import errors

COMPARED_KEYS: Final = 2000  # by the ranges of one transaction: each becomes a condition in the store


async def scan(access: operations.Access, wanted: spans.Span, revision: int = 0, limit: int = 0) -> port.Scan:
    """Read a key range from the store, and count the keys against the caller's rate limit. The range's end must be
    greater than its start. Raises `EtcdError` if the revision has been compacted.
    """
    try:
        page = await access.space.store.scan(keys.KV, limit=limit, revision=revision, between=wanted.bounds)
    except errors.ConflictError as error:
        raise refusals.etcd_error(grpc.StatusCode.OUT_OF_RANGE, refusals.COMPACTED) from error
    access.charge(len(page.items))
    return page


class Snapshot:
    """A consistent view of the keys at one revision, created with `take`.

    `seen` holds the keys that the transaction's outcome depends on, each with the revision of its last change.
    """

    def __init__(self, access: operations.Access, revision: int) -> None:
        self._access = access
        self.revision = revision
        self.seen: dict[bytes, int] = {}

    @classmethod
    async def take(cls, access: operations.Access) -> Self:
        """Create a snapshot of the current revision."""
        return cls(access, (await access.space.store.scan(keys.KV, limit=1)).revision)

    async def read(self, wanted: spans.Span, revision: int = 0) -> list[port.KeyValue]:
        """Return the keys of a key range, at an older `revision` if one is given. Raises `EtcdError` if the
        revision is not available.
        """
        return list((await self.page(wanted, revision)).items)

    async def page(self, wanted: spans.Span, revision: int = 0, limit: int = 0) -> port.Scan:
        """Return at most `limit` keys of a key range, together with the total number of keys in the range. Raises
        `EtcdError` if the revision is not available.
        """
        if revision > self.revision:
            raise refusals.etcd_error(grpc.StatusCode.OUT_OF_RANGE, refusals.FUTURE)
        if spans.is_empty(wanted):
            return port.Scan((), self.revision)
        if 0 < revision < self._access.space.compactions.oldest(wanted.common_prefix):
            raise refusals.etcd_error(grpc.StatusCode.OUT_OF_RANGE, refusals.COMPACTED)
        return await scan(self._access, wanted, revision if revision > 0 else self.revision, limit)

    async def read_tracked(self, wanted: spans.Span) -> list[port.KeyValue]:
        """Return the keys of a key range, and record that the transaction's outcome depends on them.

        The property `conditions` includes every recorded key. Raises `EtcdError` if the keys cannot be read.
        """
        data = await self.read(wanted)
        if not wanted.end:
            self.seen[wanted.start] = 0
        self.seen.update((item.key, item.mod_revision) for item in data)
        return data

    @property
    def conditions(self) -> tuple[commands.Compare, ...]:
        """Return the conditions that protect a transaction's writes against concurrent changes. There is one
        condition for each key that `read_tracked` has read. The condition fails if the key has changed since the
        snapshot. Raises `EtcdError` if too many keys were read.
        """
        if len(self.seen) > COMPARED_KEYS:
            raise refusals.etcd_error(
                grpc.StatusCode.INVALID_ARGUMENT,
                f"tiercast: the transaction compares too many keys (limit {COMPARED_KEYS})",
            )
        return tuple(commands.compare_mod(key, revision) for key, revision in self.seen.items())
