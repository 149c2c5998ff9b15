"""Measures how much of its quota etcd uses, and compacts old versions before they fill it.

The sizes come from etcd's `/metrics`, which needs no login and is the only source of the quota before etcd 3.6.

Invariant: etcd is compacted only if it has no keys outside this store's prefix, because a compaction discards the
history of every application.
"""

import asyncio
import contextlib
import math
import re
from typing import Final

from coordinator.store import port
from coordinator.store.backends.etcd import gateway, keys, members, messages, transactions
from tiercast import errors

FRESH_S: Final = 5.0  # the status reuses a measurement for this time
MEASURE_S: Final = 1.0
UNMEASURED_BYTES: Final = 1024 * 1024  # written between two attempts to measure while the quota is unknown
OVERHEAD_BYTES: Final = 1024  # etcd's records of one transaction, besides its keys and values

_UNCOMPRESSED: Final = {"Accept-Encoding": "identity"}
_GAUGE: Final = re.compile(
    rb"^etcd_(mvcc_db_total_size_in_bytes|mvcc_db_total_size_in_use_in_bytes|server_quota_backend_bytes) "
    rb"(-?[0-9]{1,19}(?:\.[0-9]+)?(?:e\+[0-9]{1,2})?)$",
    re.MULTILINE,
)


def parse_metrics(text: bytes) -> port.Space | None:
    """Return the sizes in etcd's metrics, or None if one is missing or the quota is disabled."""
    gauges = {name: int(float(value)) for name, value in _GAUGE.findall(text)}
    if len(gauges) < len(port.Space.__struct_fields__) or gauges[b"server_quota_backend_bytes"] <= 0:
        return None
    return port.Space(
        file_bytes=gauges[b"mvcc_db_total_size_in_bytes"],
        used_bytes=gauges[b"mvcc_db_total_size_in_use_in_bytes"],
        quota_bytes=gauges[b"server_quota_backend_bytes"],
    )


async def check_rejected(
    through: gateway.Gateway, full: errors.NoSpaceError, revision: int, record: bytes = b"", session: bytes = b""
) -> messages.Item:
    """Find out whether etcd has executed a transaction to which it responded with `full`. etcd executes the
    transactions that were queued when it reached its quota, and then reports the error for them too.

    `revision` is from before the transaction. `record` is the key for its result, which lasts as long as the key
    `session`. Return the record if it exists. Otherwise raise `full`, or `UnknownOutcomeError` if that is uncertain.
    """
    is_unwritten = False
    reads = [transactions.range_request(key) for key in (record, session) if key]
    with contextlib.suppress(errors.TiercastError):
        guard = transactions.range_request(keys.guard_key(through.access.address.prefix))  # forces a quorum read
        answer = await through.call(messages.TXN, {"success": [*reads, guard]}, messages.Txn)
        found = {item.key: item for item in answer.items}
        if record in found:
            return found[record]
        is_unwritten = session in found or answer.header.revision == revision
    if is_unwritten:
        raise full
    raise errors.UnknownOutcomeError("etcd is full, and it is unknown whether it executed the request", hint=full.hint)


class CompactionPlan:
    """Decides when to compact, and up to which revision.

    A checkpoint is set whenever etcd has grown by an eighth of its quota, or sooner if little space is left. Above
    half of the quota, each checkpoint discards the history before the previous one. Recent changes therefore stay
    available to watches, even if the current keys alone take more than half of the quota.
    """

    def __init__(self) -> None:
        self._checkpoint = 0
        self._lowest_bytes = 0

    def observe(self, space: port.Space, revision: int) -> int:
        """Take a measurement at `revision`. Return the revision to compact to, or 0."""
        self._lowest_bytes = min(self._lowest_bytes, space.used_bytes)
        step_bytes = min(space.quota_bytes // 8, (space.quota_bytes - space.used_bytes) // 4)
        if self._checkpoint and space.used_bytes - self._lowest_bytes < step_bytes:
            return 0
        previous, self._checkpoint, self._lowest_bytes = self._checkpoint, revision, space.used_bytes
        return previous if space.used_bytes > space.quota_bytes // 2 else 0


class SpaceMonitor:
    """Follows the size of the etcd member that this process uses."""

    def __init__(self, through: gateway.Gateway) -> None:
        self._gateway = through
        self._plan = CompactionPlan()
        self._lock = asyncio.Lock()
        self._measured_at = -math.inf
        self._allowance_bytes = UNMEASURED_BYTES
        """How much may be written before the next measurement."""
        self.space: port.Space | None = None
        """The last successful measurement."""
        self.compacted = 0
        """The etcd revision of this process's last compaction."""

    async def refresh(self) -> None:
        """Measure etcd, unless the last attempt is recent."""
        if self._gateway.clock.monotonic() - self._measured_at > FRESH_S:
            await self._measure()
            self._allowance_bytes = min(self._allowance_bytes, self._next_allowance_bytes())

    async def make_room(self, size_bytes: int) -> None:
        """Account for a write that is about to be sent. After many bytes, measure etcd and compact it if that is
        due. Other writes wait meanwhile, so that no writer can outrun the compaction.
        """
        self._allowance_bytes -= size_bytes + OVERHEAD_BYTES
        if self._allowance_bytes > 0:
            return
        async with self._lock:
            if self._allowance_bytes > 0:
                return
            await self._measure()
            if self.space is not None and (revision := self._plan.observe(self.space, self._gateway.revision)):
                # If etcd forbids the compaction, it grows, and the problem about its size opens.
                with contextlib.suppress(errors.TiercastError):
                    await self._compact(revision)
            self._allowance_bytes = self._next_allowance_bytes()

    def _next_allowance_bytes(self) -> int:
        if self.space is None:
            return UNMEASURED_BYTES
        return max(self.space.quota_bytes - self.space.used_bytes, self.space.quota_bytes // 16) // 16

    async def _measure(self) -> None:
        through = self._gateway
        self._measured_at = through.clock.monotonic()
        with contextlib.suppress(members.RequestError):
            limit_s = through.timeout_s(MEASURE_S)
            text = await through.members.request(
                through.members.current, messages.METRICS, b"", bytes, headers=_UNCOMPRESSED, limit_s=limit_s
            )
            self.space = parse_metrics(text)

    async def _compact(self, revision: int) -> None:
        start, end = keys.cluster_key_range(self._gateway.access.address.prefix)
        for first, last in ((b"\0", start), (end, b"\0")):
            request = {"key": first, "range_end": last, "limit": 1, "keys_only": True}
            if (await self._gateway.call(messages.RANGE, request, messages.Range)).kvs:
                return
        await self._gateway.call(messages.COMPACT, {"revision": revision}, messages.HeaderResponse)
        self.compacted = revision
