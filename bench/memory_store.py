"""Implements an in-memory store for benchmarks and tests. The store uses the same state machine as the Raft
backend, but is not durable.

Leases expire according to the store's clock. Expiry is checked whenever the store is used or `tick` is called.

Invariant: the in-memory store responds exactly as the Raft backend does.
"""

from typing import Self

from coordinator.store import commands, leases, mvcc, port, watch
from coordinator.store.backends import replica
from tiercast_core import effects


class MemoryStore:
    """A `port.Store` with one member that is always available."""

    def __init__(self, clock: effects.Clock) -> None:
        self._clock = clock
        self._replica = replica.Replica(mvcc.State())
        self._leases = leases.LeaseClock(self._replica.state, clock.monotonic())

    @property
    def is_empty(self) -> bool:
        return self._replica.state.revision == 0

    def tick(self) -> None:
        """Remove the leases that have expired."""
        for expire in self._leases.due_expiries(self._clock.monotonic()):
            self._apply(expire)

    async def get(self, key: bytes) -> port.KeyValue | None:
        self.tick()
        return self._replica.state.keys.get(key)

    async def scan(
        self,
        prefix: bytes,
        *,
        limit: int = 0,
        revision: int = 0,
        after: bytes = b"",
        between: port.KeyRange | None = None,
    ) -> port.Scan:
        self.tick()
        return self._replica.scan(watch.ScanQuery(prefix, limit, after, between), revision)

    def note_page(self, revision: int, *, is_first: bool, is_last: bool) -> None:
        self._replica.note_page(revision, is_first=is_first, is_last=is_last)

    async def commit(self, txn: commands.Txn) -> port.TxnResult:
        commands.check(txn)
        self.tick()
        answer = self._execute(txn)
        assert isinstance(answer, port.TxnResult)
        return answer

    def watch(self, prefix: bytes, from_revision: int = 0, *, exact: bool = False) -> port.Watch:
        return self._replica.open_watch(prefix, from_revision, exact=exact)

    async def open_session(self) -> int:
        return self._execute_for_int(commands.SessionOpen())

    async def grant(self, ttl_s: float, guard: commands.Guard = ()) -> int:
        return self._execute_for_int(commands.LeaseGrant(ttl_s, guard))

    async def keep_alive(self, lease: int, guard: commands.Guard = ()) -> None:
        self.tick()
        self._execute(commands.LeaseKeepalive(lease, guard))

    async def revoke(self, lease: int, guard: commands.Guard = ()) -> None:
        self._execute(commands.LeaseRevoke(lease, guard))

    @property
    def level(self) -> int:
        return commands.LEVEL

    async def raise_level(self) -> int:
        return commands.LEVEL

    async def compact(self, revision: int) -> None:
        self._execute(commands.Compact(revision))

    async def status(self) -> port.StoreStatus:
        state = self._replica.state
        return port.StoreStatus(
            backend="memory",
            members=(port.MemberStatus("memory"),),
            leader="memory",
            revision=state.revision,
            compacted=state.compacted,
            size_bytes=state.size_bytes,
            keys=len(state.keys),
            sealed=bool(state.sealed),
            level=commands.LEVEL,
            next_level=commands.LEVEL,
        )

    async def close(self) -> None:
        self._replica.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.close()

    def _execute_for_int(self, command: commands.Command) -> int:
        answer = self._execute(command)
        assert isinstance(answer, int)
        return answer

    def _execute(self, command: commands.Command) -> port.TxnResult | int:
        result = self._apply(command)
        if isinstance(result, mvcc.Rejected):
            raise replica.rejection_error(result)
        return result.answer

    def _apply(self, command: commands.Command) -> mvcc.Result:
        decoded = commands.decode(commands.encode(command))
        result = self._replica.apply(decoded, self._clock.monotonic())
        self._leases.on_applied(decoded, result, self._replica.state, self._clock.monotonic())
        return result
