"""Applies a Raft member's committed log entries. The module updates the state and the watches, expires leases, and
returns results to waiting callers. It uses neither the disk nor the network.

Invariants:

- Entries are applied once each, in log order.
- Only the leader runs lease timers, and it starts them at the beginning of its term.
"""

import asyncio
import contextlib
import functools
import math
from collections.abc import Iterable
from typing import Final

import msgspec

from coordinator.store import commands, leases, mvcc
from coordinator.store.backends import replica
from coordinator.store.backends.raft import feature_levels, log, messages, pending
from coordinator.store.backends.raft.disk import recovery
from tiercast_core import effects

SMALL_TXN_OPERATIONS: Final = 8  # enough for a put together with the records that the coordinator adds to it
MIN_SHARED_BYTES: Final = 4096  # per operation; below this average, a decoded command saves too little memory
MAX_SHARED_BYTES: Final = 4 * 1024 * 1024  # per entry, because sharing encodes the command once more


class _Prepared(msgspec.Struct, frozen=True):
    """The effect that an entry will have if it is applied to the state `before`."""

    entry: log.Entry
    before: mvcc.State
    command: commands.Command
    after: mvcc.State
    result: mvcc.Result


class StateMachine:
    """The state machine of a running Raft member, to which committed entries are applied."""

    def __init__(self, opened: recovery.OpenedMember, clock: effects.Clock) -> None:
        self.replica = replica.Replica(opened.state)
        self.applied = opened.raft_log.prev.index
        self.bulk_operations = 0
        """The operations of large transactions since the last snapshot. Replaying one costs about as much as replaying
        a small entry.
        """
        self.pending = pending.PendingCalls()
        identity = opened.identity
        others = (item for item in identity.members if item != identity.member)
        self.levels = feature_levels.Levels(others, clock.monotonic())
        self.before_upgrade: tuple[int, int, mvcc.State] | None = None
        """The data for the snapshot that allows a downgrade: the new feature level, and the log index and state
        from just before the upgrade. The field is set by an upgrade beyond `commands.RELEASED`, and is cleared when
        saving starts.
        """
        self.lease_delay_s = 0.0
        """The time by which every lease is lengthened while the disks are slow."""
        self._clock = clock
        self._log = opened.raft_log if len(identity.members) > 1 else None  # a single member drops applied entries
        self._prepared: _Prepared | None = None
        self._leases: leases.LeaseClock | None = None
        self._changed: asyncio.Event | None = None
        self._capture_index = 0
        self._capture: asyncio.Future[mvcc.State | None] | None = None

    def prepare(self, entry: log.Entry) -> None:
        """Compute the effect of the next entry while the disk is writing it. Nothing becomes visible before
        `commit`.
        """
        if entry.index == self.applied + 1 and entry.kind == log.COMMAND:
            with contextlib.suppress(commands.AboveLevelError):  # `commit` reports it
                command, state = commands.decode_committed(entry.index, entry.data), self.replica.state
                self._prepared = _Prepared(entry, state, command, *mvcc.apply(state, command))

    def commit(self, entries: Iterable[log.Entry]) -> None:
        """Apply committed entries. Raises `AboveLevelError` if an entry needs a newer version of Tiercast."""
        now = self._clock.monotonic()
        for entry in entries:
            assert entry.index == self.applied + 1, "log entries must be applied in order"
            if entry.kind == log.COMMAND:
                result = self._apply(entry, now)
            else:
                if entry.kind not in log.KINDS:
                    commands.decode_committed(entry.index, b"")
                result = mvcc.Applied()
            self.applied = entry.index
            if entry.index == self._capture_index:
                self._complete_capture()
            self.pending.on_applied(entry, result)

    def _apply(self, entry: log.Entry, now: float) -> mvcc.Result:
        prepared, before = self._prepared, self.replica.state
        if prepared is not None and prepared.entry is entry and prepared.before is before:
            command, after, result = prepared.command, prepared.after, prepared.result
        else:
            command = commands.decode_committed(entry.index, entry.data)
            after, result = mvcc.apply(before, command)
        self._prepared = None
        self.replica.advance(after, result, now)
        if not isinstance(command, commands.Txn):
            if isinstance(command, commands.RaiseLevel) and command.level > commands.RELEASED:
                self.before_upgrade = (command.level, self.applied, before)
            if self._leases is not None:
                self._leases.on_applied(command, result, after, now)
            return result
        if (count := len(command.success) + len(command.failure)) > SMALL_TXN_OPERATIONS:
            self.bulk_operations += count
        operations = count + len(command.compare)
        if self._log is not None and 0 < operations * MIN_SHARED_BYTES <= len(entry.data) <= MAX_SHARED_BYTES:
            self._log.share_values(entry, functools.partial(commands.encode, command))
        return result

    def replace(self, end: log.Position, state: mvcc.State) -> None:
        """Replace the applied state with a snapshot that ends at `end`."""
        self.replica.replace(state)
        self.applied, self.bulk_operations = end.index, 0
        self.pending.fail_up_to(end.index)
        self._complete_capture()

    def capture_state(self, index: int) -> asyncio.Future[mvcc.State | None]:
        """Return a future for the state at exactly this log index. Its result is None if the member has passed that
        index or skips it with a snapshot. The future of an earlier call is abandoned.
        """
        future = self._capture = asyncio.get_running_loop().create_future()
        self._capture_index = index
        self._complete_capture()
        return future

    def _complete_capture(self) -> None:
        if self._capture is not None and self.applied >= self._capture_index:
            future, self._capture = self._capture, None
            if not future.cancelled():
                future.set_result(self.replica.state if self.applied == self._capture_index else None)

    def on_leader_changed(self, output: messages.LeaderChanged) -> None:
        """Handle a change of the Raft leader. Callers that are waiting for a command are told that its outcome is
        unknown. If this member is the new leader, it restarts the timer of every lease.
        """
        leading = output.leading
        self._leases = leases.LeaseClock(self.replica.state, self._clock.monotonic()) if leading else None
        self.pending.fail_in_flight()

    def restart_lease_timers(self) -> None:
        """Give every lease its full time to live again, if this member is the leader."""
        if self._leases is not None:
            self._leases = leases.LeaseClock(self.replica.state, self._clock.monotonic())

    # Commands that the leader proposes on its own initiative.

    @property
    def deadline(self) -> float:
        """Return the time at which the next lease expires, or infinity if this member is not timing any lease."""
        lease_deadline = self._leases.deadline if self._leases is not None else None
        return math.inf if lease_deadline is None else lease_deadline + self.lease_delay_s

    def due_lease_expiries(self) -> tuple[bytes, ...]:
        """Return the commands that remove the expired leases."""
        if self._leases is None or (now := self._clock.monotonic()) < self.deadline:
            return ()
        return tuple(map(commands.encode, self._leases.due_expiries(now - self.lease_delay_s)))

    def due_upgrade(self) -> commands.RaiseLevel | None:
        """Return the command that raises the group's feature level, if that is due."""
        return self.levels.due_upgrade(self.replica.state.level, self._clock.monotonic())

    # Waiting.

    async def wait_for_change(self) -> None:
        """Wait until the member's state next changes."""
        self._changed = self._changed or asyncio.Event()
        await self._changed.wait()

    def notify_change(self) -> None:
        if self._changed is not None:
            self._changed.set()
            self._changed = None
