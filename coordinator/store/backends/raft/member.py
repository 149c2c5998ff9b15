"""Runs one Raft member, by connecting the pure Raft state machine (the core) to the disk and the network.

This module makes no Raft decisions. The `messages` module describes the interface to the core. All entries that
arrive during one disk sync are written together with the next sync. The outputs of one batch are carried out while
the next batch is being written.

Invariants:

- Outputs are carried out in the order in which the core returned them.
- Outputs that follow a `Persist` wait until the data of that `Persist` is durable.
- A disk error that could hide data loss stops the process, and the operation is never retried.
"""

import asyncio
import contextlib
import functools
import operator
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, Protocol

import msgspec

from coordinator.store import mvcc
from coordinator.store.backends.raft import (
    announcements,
    catching_up,
    commit_notes,
    comparison,
    confirmations,
    core,
    disk_space,
    disk_speed,
    level_raising,
    liveness,
    log,
    lost_commits,
    machine,
    messages,
    pending,
    proposal_queue,
)
from coordinator.store.backends.raft.disk import compaction, files, recovery, snapshot, transfer
from tiercast import errors
from tiercast.common import redaction, wording
from tiercast_core import effects
from tiercast_core.support import disk_thread

SNAPSHOT_BYTES: Final = 32 * 1024 * 1024
# The log keeps a second copy of small values in memory, so it may reach only this fraction of the state. What it
# overwrites counts twice, because the history holds the former values too. A lower limit would cost more snapshots.
LOG_SHARE: Final = 0.25
SNAPSHOT_ENTRIES = 50_000  # a journal of this size is replayed in about a second at startup
REPLAY_ENTRIES: Final = 1_000  # applied without a pause, which takes some tens of milliseconds
DROP_ENTRIES: Final = 16  # a single member removes applied entries from its memory in steps of this size
KEEP_ENTRIES = 2_000  # entries retained for slow followers, so that they need no snapshot
KEEP_BYTES: Final = 8 * 1024 * 1024  # size limit of the retained entries, which are kept in memory
KEEP_FOR_COPY_BYTES: Final = 64 * 1024 * 1024  # a copy of the store starts again if the entries after it are gone
# A leadership transfer takes two messages and two syncs. After this long, an election would be just as fast.
RESIGN_S: Final = 0.5
BLAMED_SYNC_S: Final = 0.4  # a sync of this length explains the timeout of a call
CATCHING_UP: Final = "is catching up"
WRITE_SYNCS: Final = 2  # a write waits for the running sync, and then for its own
_DATA: Final = operator.attrgetter("data")
_NEED_NO_LOOP: Final = frozenset({messages.Send, messages.ReadReady})


class Links(Protocol):
    """The interface through which a Raft member sends frames to the other members. Any frame may be lost."""

    def send(self, to: str, frame: messages.Frame) -> None: ...


class _Batch(msgspec.Struct, eq=False):
    """The outputs that the Raft core has returned for one batch of inputs."""

    after_sync: list[messages.Output]
    """Outputs that wait until the batch is durable, in order."""
    last: log.Position | None = None
    """The position of the batch's last entry."""
    durable: asyncio.Future[float] | None = None
    before_sync: Sequence[messages.Output] = ()
    """Outputs that precede the batch's first `Persist`, and wait only for the outputs of the previous batch."""


class Member:
    """A running member of a Raft group."""

    def __init__(
        self,
        opened: recovery.OpenedMember,
        clock: effects.Clock,
        random: effects.Random,
        halt: Callable[[BaseException], None],
    ) -> None:
        self.opened = msgspec.structs.replace(opened, state=mvcc.State())  # or its values would never be freed
        self.machine = machine.StateMachine(opened, clock)
        identity = opened.identity
        self.core = core.Core(
            identity.member,
            identity.members,
            opened.raft_log,
            (opened.term, opened.vote),
            lambda: random.uniform(0.0, 1.0),
        )
        self.core.persisted_commit = opened.committed
        self.core.may_vote = not catching_up.is_marked(opened.directory)
        self.core.lost_position = catching_up.lost_log_end(opened.directory)
        self.log_summaries: dict[str, messages.LogSummary] = {}
        """What each other member reported about its log when it last connected."""
        self._liveness = liveness.Liveness(name for name in identity.members if name != identity.member)
        self.comparison = comparison.Comparison(self.core, identity.members)
        self.failure: BaseException | None = None
        self._clock, self._halt = clock, halt
        self._disk = disk_thread.Worker("store-disk")
        self.compactor = compaction.Compactor(self.opened, self._disk, lambda: self.state)
        self.levels = level_raising.LevelUpgrader(self.machine, self.compactor, self._header_at, self._queue)
        self.alone = len(identity.members) == 1
        self._notes = commit_notes.CommitIndexSchedule(opened.committed, alone=self.alone)
        self.disk_space = disk_space.DiskSpace(opened.writer, alone=self.alone)
        self._inputs: list[messages.Input] = []
        self._proposals = proposal_queue.ProposalQueue()
        self._confirmations = confirmations.Confirmations(self.machine)
        self._carried: list[messages.Output] = []
        """Outputs that `receive` has left to the main loop. They come before the outputs of any other input."""
        self._sleep: asyncio.Future[None] | None = None
        """What the main loop waits for while it has nothing to do."""
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = 0.0
        self._logged_bytes = _size_bytes(opened.raft_log.entries)
        self._snapshot: asyncio.Task[None] | None = None
        self._snapshot_at, self._snapshot_size_bytes = self.applied_index, self.state.size_bytes
        self._chunks_to_save: deque[tuple[str, messages.InstallSnapshot]] = deque()
        self._receiving: tuple[int, str] = (0, "")
        """The last index of the snapshot that is arriving, and the note about its progress."""
        self._links: Links | None = None
        self.sender = announcements.Sender(self._send)
        self._fail_in_flight = self._catch_up = _noop
        self._writing, self._write_started, self._closing = False, 0.0, False
        self._loop = asyncio.get_running_loop()
        self._task = self._loop.create_task(self._run())

    @property
    def applied_index(self) -> int:
        """Return the index of the last applied entry."""
        return self.machine.applied

    @property
    def state(self) -> mvcc.State:
        return self.machine.replica.state

    @property
    def clock(self) -> effects.Clock:
        return self._clock

    @property
    def is_running(self) -> bool:
        return not self._closing

    @property
    def slow_s(self) -> float:
        """Return how long a write usually takes because of slow disks, or 0 if it waits for no slow disk."""
        return WRITE_SYNCS * self.core.speeds.write_sync_s(self.core.leader)

    @property
    def running_sync_s(self) -> float:
        """Return for how long the member has been waiting for its journal, or 0 if it is not waiting."""
        return self._clock.monotonic() - self._write_started if self._writing else 0.0

    def timeout_error(self, read_index: int) -> errors.NoQuorumError:
        """Return the error for a call that has had no effect in time, with the most likely cause. `read_index` is the
        last index that the leader has confirmed for a read.
        """
        name = self.core.member.rpartition("/")[2]
        if note := self.transfer_note(self.core.member):
            return errors.NoQuorumError(f"store member {name} {CATCHING_UP}: {note}")
        if awaited := [other.rpartition("/")[2] for other in self.core.awaited_members]:
            return errors.NoQuorumError(f"store member {name} is empty and must first hear from {', '.join(awaited)}")
        if (running_s := self.running_sync_s) >= BLAMED_SYNC_S:
            waited = f"{running_s:.1f} s" if running_s < disk_speed.WARNING_S else f"over {disk_speed.WARNING_S:.0f} s"
            return errors.NoQuorumError(f"the disk of store member {name} has not finished a sync for {waited}")
        if (sync_s := self.core.speeds.longest_s(self.core.member)) >= BLAMED_SYNC_S and self.core.leader is not None:
            return errors.NoQuorumError(f"store member {name} is late, because {disk_speed.describe(sync_s)}")
        if (
            (behind := read_index - self.applied_index) > 0
            and self.core.leader is not None
            and not self.disk_space.full
        ):
            return errors.NoQuorumError(
                f"store member {name} {CATCHING_UP}: {wording.count(behind, 'entry', 'entries')} behind"
            )
        return self.disk_space.read_timeout_error

    def transfer_note(self, name: str) -> str:
        """Describe the progress of the snapshot that a member is receiving, or return an empty string."""
        leader_state = self.core.leader_state
        if name == self.core.member:
            index, note = self._receiving
            return note if index > self.applied_index and self.core.leader is not None else ""
        if leader_state is None or leader_state.others[name].snapshot_end is None:
            return ""
        if not leader_state.is_receiving_snapshot(name, self._clock.monotonic()):
            return ""
        return self.compactor.describe_transfer(name, max(leader_state.others[name].snapshot_offset, 0))

    @property
    def is_settled(self) -> bool:
        """Whether every command so far has been applied, and the main loop has no work."""
        return self._sleep is not None and not self._sleep.done() and self.applied_index == self.core.log.last_index

    # Called by other parts.

    def attach(self, links: Links, on_leader_changed: Callable[[], None], catch_up: Callable[[], None]) -> None:
        """Connect the member to the network, so that it sends its frames through `links`. The callback
        `on_leader_changed` is called when the leader changes. The callback `catch_up` is called when this member turns
        out to have lost entries.
        """
        self._links, self._fail_in_flight, self._catch_up = links, on_leader_changed, catch_up

    async def propose(self, data: bytes) -> pending.Proposal:
        """Queue a command. If the queue is full, wait for space."""
        self.check_available()
        while self._proposals.is_full:
            await self.machine.wait_for_change()
            self.check_available()
        return self._queue(data)

    def submit(self, submission: pending.Submission) -> None:
        """Queue a command, or reject it at once if this member is not the leader or the queue is full."""
        if self._closing or self.core.leader_state is None or self.core.conflicting_members or self._proposals.is_full:
            submission.reject(errors.NoQuorumError("this member cannot append the command now"))
        else:
            self._proposals.append(submission)
            self._wake()

    async def result_at(self, position: log.Position) -> mvcc.Result:
        """Wait until a command that was forwarded to the leader is applied locally, and return its result.
        `position` is where the leader put the command in the log. Raises `OverwrittenError` if another entry has
        taken that position, and `OutcomeUnknownError` if the result is unknown.
        """
        self.check_available()
        return await self.machine.pending.result_at(position, self.applied_index)

    async def barrier(self) -> bool:
        """Wait until the local state contains every write that was acknowledged before this call, and return True.
        Return False if this member is not the leader or cannot confirm its leadership.
        """
        self.check_available()
        ticket, confirmed = self.machine.pending.add_read_barrier()
        try:
            self._start_read(ticket)
            index = await confirmed
            await self.wait_applied(index)
        except errors.NoQuorumError:
            return False
        finally:
            self.machine.pending.remove_read_barrier(ticket)
        return True

    def confirm(self, on_confirmed: Callable[[bool], None]) -> None:
        """Like `barrier`, but with a callback. `port.Replicated.confirm` describes the results."""
        if self._closing or self.core.leader_state is None or self.core.conflicting_members:
            on_confirmed(False)
        elif (ticket := self._confirmations.add(on_confirmed)) is not None:
            self._start_read(ticket)

    def _start_read(self, ticket: int) -> None:
        # A read guarantees nothing new, so it need not wait for the disk.
        self._perform(self.core.handle(messages.Read(ticket), self._clock.monotonic()))

    async def barrier_with_leader(self) -> None:
        """Wait until this member is the leader and its state contains every acknowledged write. If the member stops
        before that, the error that stopped it is raised.
        """
        while not await self.barrier():
            await self.machine.wait_for_change()

    async def wait_applied(self, index: int) -> None:
        """Wait until this member has applied all log entries up to `index`."""
        while self.applied_index < index:
            await self.machine.wait_for_change()
            self.check_available()

    def enqueue_input(self, event: messages.Input) -> None:
        """Queue an input for the Raft state machine."""
        self._inputs.append(event)
        self._wake()

    def receive(self, event: messages.Received) -> None:
        """Handle a heartbeat or its response. While the main loop sleeps, everything is durable and applied, so the
        round trip of a read does not have to wake the loop.
        """
        if self._sleep is None or self._sleep.done() or self.disk_space.full or self.core.full:
            if self._writing:
                self.core.record_arrival(event, self._clock.monotonic())
            self.enqueue_input(event)
            return
        try:
            outputs = self.core.handle(event, self._clock.monotonic())
            if _NEED_NO_LOOP.issuperset(map(type, outputs)):
                self._perform(outputs)
            else:
                self._carried += outputs
                self._wake()
        except Exception as error:  # noqa: BLE001 as in `_run`
            self._fail(error)

    def record_contact(self, other: str) -> None:
        """Record that a frame has arrived from another member."""
        self._liveness.record_contact(other, self._clock.monotonic())

    def has_failed(self, other: str) -> bool:
        """Return whether this member is the leader and considers the other member to have failed. A member whose disk
        is much slower than those of a majority counts as failed, and so does a diverged member.
        """
        if self.core.leader_state is not None and self.core.speeds.is_outpaced(other):
            return True
        now, delay_s = self._clock.monotonic(), self.core.response_delay_s
        return self.comparison.should_take_over_from(other, now) or self._liveness.has_failed(other, now, delay_s)

    def on_log_summary(self, other: str, summary: messages.LogSummary) -> None:
        """Record what another member reported about its log when it connected."""
        self.log_summaries[other] = summary
        self.enqueue_input(messages.LogSummaryReceived(other, summary))

    async def record_catch_up(self, *, caught_up: bool) -> None:
        """Durably record whether this member is catching up. If `caught_up` is set, the member has caught up and may
        vote again.
        """
        directory, end = self.opened.directory, self.core.lost_position
        await catching_up.retry_while_exhausted(
            lambda: self._disk.run(lambda: catching_up.update_marker(directory, end, caught_up=caught_up))
        )
        if caught_up:
            self.enqueue_input(messages.CaughtUp())

    async def snapshot_now(self) -> None:
        """Take a snapshot of the applied state and remove the journal files that the snapshot covers."""
        header = self.snapshot_header()
        self._snapshot_at, self._logged_bytes, self.machine.bulk_operations = header.end.index, 0, 0
        self._snapshot_size_bytes = self.state.size_bytes
        await self.compactor.take_snapshot(header, self.state)
        end = header.end.index
        keep_bytes = KEEP_FOR_COPY_BYTES if self.core.log.min_retained_entries else KEEP_BYTES
        compact_index = self.core.log.compaction_index(end, 0 if self.alone else KEEP_ENTRIES, keep_bytes)
        # What is written during a snapshot transfer grows with the size of the state.
        catch_up_bytes = KEEP_FOR_COPY_BYTES + self.state.size_bytes
        self.enqueue_input(messages.Snapshotted(max(compact_index, self.core.log.prev.index), catch_up_bytes))

    def record_level(self, other: str, level: int | None) -> None:
        """Record the highest feature level that another member supports. A `level` of None means that the member
        has disconnected.
        """
        self._liveness.connection_changed(other, connected=level is not None)
        self.machine.levels.record_level(other, level, self._clock.monotonic())
        self.levels.allow_retry()
        self._consider_level()

    def transfer_leadership(self, other: str) -> None:
        """Hand leadership to `other` if that member can take over immediately."""
        self.enqueue_input(messages.TransferLeadership(other))

    async def resign(self) -> None:
        """If this member is the leader, hand leadership over, so that the group need not wait for an election
        timeout. Wait at most `RESIGN_S` for the new leader.
        """
        if self.core.leader_state is None or self.alone or self._closing:
            return
        self.sender.flush()
        self.enqueue_input(messages.TransferLeadership())
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(RESIGN_S):
                while self.core.leader in {None, self.core.member} and not self._closing:
                    await self.machine.wait_for_change()

    async def close(self) -> None:
        """Finish pending work and release the directory."""
        self._closing = True
        self._wake()
        await self._task
        if self._snapshot is not None:
            await asyncio.wait([self._snapshot])
        await self.levels.close()
        await self.compactor.close()
        await self._disk.close()
        self.opened.writer.close()
        self._fail_waiters(errors.NoQuorumError("the store was closed"))

    # The loop.

    async def _run(self) -> None:
        try:
            self.core.start(self._clock.monotonic())
            self._inputs.append(messages.Tick())
            batch: _Batch | None = None
            while not self._closing or batch is not None:
                batch = await self._step(batch)
        except Exception as error:  # noqa: BLE001 whatever it was, this member must not go on
            self._fail(error)

    async def _step(self, batch: _Batch | None) -> _Batch | None:
        """Run one step of the member's main loop: wait until a batch is durable, and carry out the batch's outputs.
        Return the next batch if its disk write has already started, and None otherwise.
        """
        if batch is None and not self._is_idle():
            batch = await self._start_batch()
        if batch is None:
            self._notes.schedule(self.core.commit, self.state.revision, self._clock.monotonic())
            self._set_timer()
            if not (self._inputs or self._proposals or self._closing):
                self._sleep = self._loop.create_future()
                await self._sleep
            return None
        next_batch = None
        if batch.durable is not None:
            await self._wait_until_durable(batch.durable, batch.before_sync)
            if batch.last is not None and self.core.leader_state is not None:
                batch.after_sync += self.core.handle(messages.Persisted(batch.last), self._clock.monotonic())
            if (self._inputs or self._proposals) and not (
                self._closing or messages.SaveChunk in map(type, batch.after_sync)
            ):
                next_batch = await self._start_batch()
        applied = self.machine.applied
        await self._perform_with_pauses(batch.after_sync)
        if self._chunks_to_save:
            await self._save_chunks()
        if self.compactor.recipients:
            self._end_transfers()
        self.machine.notify_change()
        if self.machine.applied != applied or batch.durable is not None:
            self._consider_snapshot()
        self._consider_level()
        return next_batch

    async def _perform_with_pauses(self, outputs: Iterable[messages.Output]) -> None:
        """Like `_perform`, but pause during a long replay, because a process without heartbeats would be killed."""
        for output in outputs:
            if type(output) is messages.Commit and len(output.entries) > REPLAY_ENTRIES:
                for start in range(0, len(output.entries), REPLAY_ENTRIES):
                    self.machine.commit(output.entries[start : start + REPLAY_ENTRIES])
                    await asyncio.sleep(0)
            else:
                _PERFORM[type(output)](self, output)

    def _wake(self) -> None:
        if self._sleep is not None and not self._sleep.done():
            self._sleep.set_result(None)

    def _is_idle(self) -> bool:
        """Return whether `_start_batch` would find nothing to do. If so, only a new input or a timer wakes the loop."""
        if self._carried or self._inputs or self._proposals or self.disk_space.full != self.core.full:
            return False
        now = self._clock.monotonic()
        is_due = now >= self.core.deadline or now >= self.machine.deadline or now >= self._notes.at
        return not is_due and not self.disk_space.needs_reservation(0, now)

    async def _start_batch(self) -> _Batch | None:
        """Pass the queued inputs to the Raft state machine, and start writing the resulting changes to disk. Return
        the new batch, or None if there is nothing to do.
        """
        outputs, self._carried = self._carried, []
        if outputs:
            return self._send_and_write(outputs)
        for expire in self.machine.due_lease_expiries():
            self._queue(expire)
        if self._inputs or not self._proposals or self._clock.monotonic() >= self.core.deadline:
            inputs = await self._take_inputs()
            now = self._clock.monotonic()
            if not inputs and not self._proposals:
                return _Batch([], None, self._write([])) if now >= self._notes.at else None
            for event in inputs:
                outputs += self.core.handle(event, now)
        if self._proposals:
            outputs += await self._propose_batch()
        return self._send_and_write(outputs)

    def _send_and_write(self, outputs: list[messages.Output]) -> _Batch:
        """Send the frames that need not wait for the disk, and start the write that the other outputs wait for."""
        batch = _Batch([])
        persists: list[messages.Persist] = []
        size_bytes = 0
        if self.core.speeds.has_recent_slow_sync:  # otherwise the wait is too short to matter
            count = messages.count_independent(outputs)
            batch.before_sync, outputs = outputs[:count], outputs[count:]
        for output in outputs:
            if type(output) is messages.Persist:
                persists.append(output)
                if output.entries:
                    batch.last = output.entries[-1].position
                    size_bytes += _size_bytes(output.entries)
            elif type(output) is messages.Send and output.early:
                self.sender.send(output)
            else:
                batch.after_sync.append(output)
        if persists:
            self._logged_bytes += size_bytes
            batch.durable = self._write(persists, size_bytes)
        return batch

    async def _wait_until_durable(self, durable: asyncio.Future[float], meanwhile: Sequence[messages.Output]) -> None:
        """Wait until the batch is durable. A leader keeps sending heartbeats during the wait."""
        if meanwhile:
            await self._perform_with_pauses(meanwhile)
            self.machine.notify_change()
        self._writing = True
        if self.core.leader_state is not None and not self.alone:
            self._set_timer()
        self.core.record_sync(await durable, self._clock.monotonic())
        self._writing = False
        if self.core.speeds.has_recent_slow_sync or self.machine.lease_delay_s:
            self.machine.lease_delay_s = self.core.speeds.lease_delay_s

    def _on_timer(self) -> None:
        self._timer = None
        self.machine.lease_delay_s = self.core.speeds.lease_delay_s
        if self._writing and self.core.leader_state is not None:
            # A leader's tick guarantees nothing, so a slow disk does not end its leadership at once.
            self._perform(self.core.handle(messages.Tick(self.running_sync_s), self._clock.monotonic()))
            self._set_timer()
        else:
            self._wake()

    async def _take_inputs(self) -> list[messages.Input]:
        inputs, self._inputs = self._inputs, []
        now = self._clock.monotonic()
        if now >= self.core.deadline:
            inputs.append(messages.Tick())
        size = sum(map(proposal_queue.received_bytes, inputs))
        if not (self.disk_space.full or self.core.full or self.disk_space.needs_reservation(size, now)):
            return inputs
        return await self._reserve_space(size) + self.disk_space.filter_inputs(inputs, size, self.core.term)

    def _queue(self, data: bytes) -> pending.Proposal:
        self._wake()
        return self._proposals.put(data)

    async def _propose_batch(self) -> list[messages.Output]:
        """Reserve disk space for the queued commands, and then propose them to the Raft state machine."""
        batch, size = self._proposals.take_batch()
        outputs: list[messages.Output] = []
        if self.disk_space.full or self.core.full or self.disk_space.needs_reservation(size, self._clock.monotonic()):
            for space_input in await self._reserve_space(size):
                outputs += self.core.handle(space_input, self._clock.monotonic())
        now = self._clock.monotonic()
        if batch := self.disk_space.admit_proposals(batch, size, self.core, now):
            items = zip(map(self.machine.pending.add_proposal, batch), map(_DATA, batch), strict=True)
            outputs += self.core.handle(messages.Propose(tuple(items)), now)
        return outputs

    async def _reserve_space(self, size_bytes: int) -> list[messages.Input]:
        """Try to reserve disk space for `size_bytes` bytes. If the disk has become full or has free space again,
        return an input that reports the change to the Raft state machine.
        """
        now = self._clock.monotonic()
        if self.disk_space.needs_reservation(size_bytes, now):
            await self._disk.run(lambda: self.disk_space.reserve(size_bytes, now))
        return [] if self.disk_space.full == self.core.full else [messages.DiskSpaceChanged(self.disk_space.full)]

    def _write(self, persists: list[messages.Persist], size_bytes: int = 0) -> asyncio.Future[float]:
        """Start writing the `Persist` outputs and the commit index to the journal. Return a future that completes
        when the data is durable, with the time that the disk has needed.
        """
        committed = self._notes.take_index(self.core.commit, self.state.revision)
        entries = persists[0].entries if persists and self.core.leader_state is not None else ()
        self._write_started = submitted = self._clock.monotonic()

        def act() -> float:
            writer, started = self.opened.writer, self._clock.monotonic()
            for persist in persists:
                writer.append(persist.term, persist.vote, persist.cut, persist.entries)
            if committed:
                writer.write_commit_index(committed)
            if len(entries) == 1:  # the event loop has nothing else to do during the sync
                self._loop.call_soon_threadsafe(self.machine.prepare, entries[0])
            writer.sync()
            return disk_speed.adjust_duration_s(self._clock.monotonic() - started, size_bytes, started - submitted)

        return self._disk.submit(act)

    def _set_timer(self) -> None:
        due = self.core.deadline
        if not self._writing:  # the other work waits for the disk, so its timer would fire again and again
            due = min(due, self.machine.deadline, self._notes.at, self.disk_space.at)
        if self._timer is not None:
            if due >= self._timer_due:  # a timer that fires too early costs less than moving it each time
                return
            self._timer.cancel()
            self._timer = None
        self._timer_due, delay = due, due - self._clock.monotonic()
        if delay < float("inf"):
            self._timer = self._loop.call_later(max(delay, 0.0), self._on_timer)

    # Outputs.

    def _perform(self, outputs: Iterable[messages.Output]) -> None:
        for output in outputs:
            _PERFORM[type(output)](self, output)

    def _on_leader_change(self, output: messages.LeaderChanged) -> None:
        self.machine.on_leader_changed(output)
        self._liveness.leader_changed(output.leader, self._clock.monotonic(), leading=output.leading)
        self.comparison.on_leader_changed(self._clock.monotonic())
        self._fail_in_flight()
        self.levels.allow_retry()
        self._consider_level()

    def _consider_level(self) -> None:
        self.levels.advance(is_leader=self.core.leader_state is not None)

    def _on_send(self, output: messages.Send) -> None:
        self.sender.send(output if output.early else self.core.with_current_times(output))

    def _send(self, to: str, frame: messages.Frame) -> None:
        if self._links is not None:
            self._links.send(to, frame)

    def _on_send_chunk(self, output: messages.SendChunk) -> None:
        if not self._closing:  # the main loop does not wait, because a sync may be ahead in the disk thread's queue
            self.compactor.start_reading(output).add_done_callback(functools.partial(self._send_chunks, output.to))

    def _send_chunks(self, to: str, read: asyncio.Future[list[messages.InstallSnapshot]]) -> None:
        if (error := read.exception()) is not None:
            self._fail(error)
            return
        for chunk in read.result():
            self._send(to, chunk)

    def _on_save_chunk(self, output: messages.SaveChunk) -> None:
        self._chunks_to_save.append((output.sender, output.chunk))

    # Snapshots.

    def _consider_snapshot(self) -> None:
        if self.alone and not self.core.log.min_retained_entries and self.machine.before_upgrade is None:
            self.core.log.compact(self.applied_index // DROP_ENTRIES * DROP_ENTRIES)  # no follower can need them
        logged, size = self._logged_bytes, self.state.size_bytes
        overwritten = logged - (size - self._snapshot_size_bytes)
        is_large = logged >= SNAPSHOT_BYTES and logged + overwritten >= size * LOG_SHARE
        entries = self.applied_index - self._snapshot_at + self.machine.bulk_operations
        if not is_large and entries < SNAPSHOT_ENTRIES:
            return
        if not self.compactor.is_busy and (self._snapshot is None or self._snapshot.done()):
            self._snapshot = self._loop.create_task(self._snapshot_quietly())

    async def _snapshot_quietly(self) -> None:
        try:
            await self.snapshot_now()
        except OSError as error:
            # If disk space or file descriptors run out, the journal keeps growing, and the snapshot is retried at the
            # next threshold.
            if error.errno not in files.SCARCE:
                self._fail(error)
        except Exception as error:  # noqa: BLE001 a bug; the state on disk is whole, so starting again is safe
            self._fail(error)

    def snapshot_header(self) -> snapshot.Header:
        """Return the header for a snapshot of the applied state."""
        return self._header_at(self.applied_index)

    def _header_at(self, index: int) -> snapshot.Header:
        term = self.core.log.term_at(index)
        assert term is not None, "the log must contain the last applied entry"
        identity = self.opened.identity
        end = log.Position(index, term)
        terms = self.core.log.term_starts(index)
        return snapshot.Header(snapshot.FORMAT, identity.cluster, end, identity.members, terms)

    def _end_transfers(self) -> None:
        leader_state, now = self.core.leader_state, self._clock.monotonic()
        for other in tuple(self.compactor.recipients):
            if leader_state is None or not leader_state.is_receiving_snapshot(other, now):
                self.compactor.end_transfer(other)

    async def _save_chunks(self) -> None:
        """Save the snapshot chunks that have arrived from the leader."""
        while self._chunks_to_save:
            sender, arrived = self._chunks_to_save.popleft()
            result = await self.compactor.save_chunk(self.core.term, arrived)
            if isinstance(result, messages.InstallResponse):
                self._receiving = arrived.end.index, transfer.describe_progress(result.offset, arrived.size_bytes)
                self._send(sender, result)
            elif result is not None and result.header.end.index > self.core.commit:
                await self._install(sender, result)

    async def _install(self, sender: str, loaded: snapshot.LoadedSnapshot) -> None:
        end, terms = loaded.header.end, loaded.header.terms
        if self.core.would_discard_committed(sender, end, terms):
            return
        log_contains_end = self.core.log.term_at(end.index) == end.term
        await self.compactor.install(end, self.core.log.last if log_contains_end else end)
        self.machine.replace(end, loaded.state)
        self._snapshot_at, self._snapshot_size_bytes = end.index, loaded.state.size_bytes
        self._perform(self.core.handle(messages.SnapshotInstalled(sender, end, terms), self._clock.monotonic()))

    # Closing.

    def check_available(self) -> None:
        """If this member cannot handle requests, raise the error that explains why."""
        if self.failure is not None:
            raise errors.DamagedError(
                f"the store has stopped: {redaction.summary(self.failure)}",
                hint="restart the server process",
            )
        if self._closing:
            raise errors.NoQuorumError("the store was closed")
        if self.core.conflicting_members and self.core.is_isolated:
            raise lost_commits.recovery_error()

    def _fail(self, error: BaseException) -> None:
        if self.failure is None:
            self.failure = error
            self._fail_waiters(
                errors.UnknownOutcomeError(
                    f"the store stopped before the request was confirmed: {redaction.summary(error)}"
                )
            )
            self._wake()
            self._closing = True
            self._halt(error)

    def _fail_waiters(self, error: errors.TiercastError) -> None:
        """Fail all waiting calls with this error."""
        if self._timer is not None:
            self._timer.cancel()
        self._proposals.fail_all(error)
        self.machine.pending.fail_all(error)
        self._confirmations.close()
        self.machine.replica.close()
        self.machine.notify_change()


def _size_bytes(entries: Sequence[log.Entry]) -> int:
    return sum(map(len, map(_DATA, entries))) + len(entries) * proposal_queue.ENTRY_BYTES


def _noop() -> None:
    """Do nothing. This function is the default callback for leader changes and lost entries, which a single-member
    group does not need to handle.
    """


_PERFORM: Final[dict[type[messages.Output], Callable[[Member, Any], None]]] = {
    messages.Send: Member._on_send,  # noqa: SLF001 the class's own table
    messages.SendChunk: Member._on_send_chunk,  # noqa: SLF001
    messages.SaveChunk: Member._on_save_chunk,  # noqa: SLF001
    messages.Commit: lambda member, output: member.machine.commit(output.entries),
    messages.Accepted: lambda member, output: member.machine.pending.on_accepted(output),
    messages.Declined: lambda member, output: member.machine.pending.on_declined(output),
    messages.ReadReady: lambda member, output: member.machine.pending.on_read_ready(output),
    messages.LeaderChanged: Member._on_leader_change,  # noqa: SLF001
    messages.CatchUp: lambda member, _output: member._catch_up(),  # noqa: SLF001
}
