"""Implements `port.Store` on the Raft backend, by turning calls into log commands and their results into responses.

`member` does the disk access and drives the core.

Invariants:

- If an error reports that nothing was done, the call had no effect.
- If the outcome of a call is unknown, the call raises `UnknownOutcomeError`.
"""

import asyncio
import os
import sys
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import Self

from coordinator.store import commands, membership, mvcc, port, watch
from coordinator.store.backends import replica
from coordinator.store.backends.raft import (
    client_calls,
    copying,
    disk_speed,
    forwarding,
    log,
    lost_commits,
    member,
    pending,
    transport,
)
from coordinator.store.backends.raft.disk import files, journal, recovery, snapshot
from tiercast import errors
from tiercast.common import redaction
from tiercast_core import effects, names
from tiercast_core.support import new_file


class RaftStore:
    """A store backed by one Raft member and its directory. Create it with `open_store`."""

    def __init__(
        self,
        raft_member: member.Member,
        directory: files.DiskFiles,
        clock: effects.Clock,
        calls: client_calls.Calls,
        links: tuple[transport.Transport, forwarding.Forwarder] | None = None,
    ) -> None:
        self._member = raft_member
        self._replica = raft_member.machine.replica
        self._directory = directory
        self._clock = clock
        self._calls = calls
        self._links = links
        self._group = lost_commits.group_id(raft_member.opened.identity)
        self._lost: tuple[str, ...] = ()
        """The messages about lost data that the last call of `lost` returned."""
        self.lost_files: tuple[str, ...] = ()
        """The alarm of the last call of `check_files`, if any."""
        self._closed = False

    @property
    def member(self) -> str:
        """Return this member's id."""
        return self._member.opened.identity.member

    @property
    def member_ids(self) -> tuple[str, ...]:
        """Return the ids of all members of the Raft group."""
        return self._member.opened.identity.members

    def local(self, key: bytes) -> port.KeyValue | None:
        """Read a key from this member's own state, without checking with the leader. The value may be stale."""
        return self._replica.state.keys.get(key)

    @property
    def is_current(self) -> bool:
        return self._member.alone and self._member.is_running

    def confirm(self, on_confirmed: Callable[[bool], None]) -> None:
        if self._member.alone:
            on_confirmed(self._member.is_running)
        else:
            self._member.confirm(on_confirmed)

    def submit(self, txn: commands.Txn, on_finished: Callable[[port.TxnResult | None], None]) -> None:
        self._member.submit(pending.Submission(commands.encode(txn), on_finished))

    async def try_grant(
        self, ttl_s: float, guard: commands.Guard, put: Callable[[int], commands.Put]
    ) -> tuple[int, int] | None:
        if not self._member.is_settled:
            return None
        # The grant directly follows the applied state in the log, so its id is certain. The put is never repeated.
        lease, results = mvcc.next_id(self._state), asyncio.Queue[port.TxnResult | None]()
        self._member.submit(pending.Submission(commands.encode(commands.LeaseGrant(ttl_s, guard)), None))
        self.submit(commands.Txn(guard, (put(lease),)), results.put_nowait)
        result = await results.get()
        return (lease, result.revision) if result is not None and result.succeeded else None

    @property
    def lease_delay_s(self) -> float:
        core = self._member.core
        return core.speeds.reliable_lease_delay_s(self._clock.monotonic(), has_leader=core.leader is not None)

    def has_failed(self, server: names.ServerId) -> bool:
        return any(map(self._member.has_failed, self._members_on(server)))

    def slow_sync_s(self, server: names.ServerId) -> float:
        """Return the usual sync time of the member on `server` if its disk is slow, and otherwise 0."""
        return max(map(self._member.core.speeds.slow_s, self._members_on(server)), default=0.0)

    def is_diverged(self, server: names.ServerId) -> bool:
        """Return whether the contents of the member on `server` differ from those of a majority."""
        return any(name in self._member.comparison.result.diverged for name in self._members_on(server))

    def _members_on(self, server: names.ServerId) -> list[str]:
        parsed_ids = (membership.parse_member(name) for name in self.member_ids)
        return [parsed.member for parsed in parsed_ids if parsed is not None and parsed.server == server]

    @property
    def reaches_all_members(self) -> bool:
        """Return whether this member has an open connection to every other member."""
        return self._links is None or self._links[0].reaches_all_members

    def inherit_history(self, sealed: RaftStore) -> None:
        """Take over the recent changes of the sealed group from whose final state this group has started, so that
        watches continue without a reset.
        """
        self._replica.hub.history.prepend(sealed._replica.hub.history)

    def restart_lease_timers(self) -> None:
        self._member.machine.restart_lease_timers()

    @property
    def is_empty(self) -> bool:
        """Return whether the store has never been written to, according to the entries that this member has
        applied.
        """
        return self._state.revision == 0

    @property
    def next_members(self) -> tuple[str, ...]:
        """Return the members of the next Raft group, or an empty tuple if this group is still in use. The result
        reflects only the entries that this member has applied.
        """
        return self._state.sealed

    @property
    def _state(self) -> mvcc.State:
        return self._replica.state

    async def get(self, key: bytes) -> port.KeyValue | None:
        await self._calls.barrier()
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
        if not 0 < revision <= self._state.revision:  # the state is unchanged
            await self._calls.barrier()
        return self._replica.scan(watch.ScanQuery(prefix, limit, after, between), revision)

    def note_page(self, revision: int, *, is_first: bool, is_last: bool) -> None:
        self._replica.note_page(revision, is_first=is_first, is_last=is_last)

    async def commit(self, txn: commands.Txn) -> port.TxnResult:
        commands.check(txn)
        answer = await self._execute(txn)
        assert isinstance(answer, port.TxnResult)
        return answer

    def watch(self, prefix: bytes, from_revision: int = 0, *, exact: bool = False) -> port.Watch:
        return self._replica.open_watch(prefix, from_revision, exact=exact)

    async def open_session(self) -> int:
        return await self._execute_for_int(commands.SessionOpen())

    async def grant(self, ttl_s: float, guard: commands.Guard = ()) -> int:
        return await self._execute_for_int(commands.LeaseGrant(ttl_s, self._supported_guard(guard)))

    async def keep_alive(self, lease: int, guard: commands.Guard = ()) -> None:
        await self._execute(commands.LeaseKeepalive(lease, self._supported_guard(guard)))

    async def revoke(self, lease: int, guard: commands.Guard = ()) -> None:
        await self._execute(commands.LeaseRevoke(lease, self._supported_guard(guard)))

    def _supported_guard(self, guard: commands.Guard) -> commands.Guard:
        """Return the conditions `guard` for a lease command, or no conditions if the store's feature level is too
        low to support them. Sending unsupported conditions would make lease renewals fail, so the leases would
        expire.
        """
        return guard if self._state.level >= commands.GUARDED else ()

    @property
    def level(self) -> int:
        return self._state.level

    async def raise_level(self) -> int:
        """Raise the feature level to the one that all members support, and return it. Raises `RefusedError` if
        there is no higher level.
        """
        command = await self._member.levels.prepare_upgrade()
        await self._execute(command)
        return command.level

    async def compact(self, revision: int) -> None:
        await self._execute(commands.Compact(revision))

    async def status(self) -> port.StoreStatus:
        core = self._member.core
        return port.StoreStatus(
            backend="raft",
            members=await self.members(),
            leader=core.leader,
            revision=self._state.revision,
            compacted=self._state.compacted,
            size_bytes=self._state.size_bytes,
            keys=len(self._state.keys),
            term=core.term,
            committed=core.commit,
            applied=self._member.applied_index,
            sealed=bool(self._state.sealed),
            level=self._state.level,
            next_level=max(self._member.machine.levels.common_level, self._state.level),
            alarms=(*lost_commits.alarms(core, self._lost), *self._member.disk_space.alarms, *self.lost_files),
            compared_index=self._member.comparison.result.index,
            compared_members=len(self._member.comparison.result.compared),
        )

    async def members(self) -> tuple[port.MemberStatus, ...]:
        """Return the status of each member. Replication progress is included only if this member is the leader."""
        return tuple(map(self.member_status, self.member_ids))

    def member_status(self, name: str) -> port.MemberStatus:
        core = self._member.core
        progress = None if core.leader_state is None else core.leader_state.others.get(name)
        times = core.speeds.report(name, self._member.running_sync_s)
        slow_s = times.slow_s if times is not None and times.has_warning else 0.0
        transfer_note = self._member.transfer_note(name)
        compared = self._member.comparison.result
        differs = name in compared.differing or not compared.has_majority
        notes = (
            differs and ("its contents differ from the majority's" if compared.has_majority else "no majority agrees"),
            progress and progress.disk_note,
            transfer_note,
            slow_s and disk_speed.describe(slow_s),
        )
        return port.MemberStatus(
            name,
            matched=None if progress is None else progress.match,
            silent_s=None if progress is None else self._clock.monotonic() - progress.last_contact,
            note=", ".join(note for note in notes if note),
            sync_s=None if times is None else times.longest_s,
            slow_s=slow_s,
            is_receiving_snapshot=bool(transfer_note),
            differs=differs,
        )

    @property
    def revision(self) -> int:
        return self._replica.state.revision

    @property
    def term(self) -> int:
        return self._member.core.term

    def point(self) -> port.CommitPoint:
        return lost_commits.commit_point(self._member.core, self._group)

    async def lost(self, seen: Iterable[port.CommitPoint] = ()) -> tuple[str, ...]:
        core, log_summaries = self._member.core, dict(self._member.log_summaries)
        seen = [one for one in seen if one.group == self._group]
        if lost_commits.find_missing(core, log_summaries, seen):
            await self._calls.barrier()
        self._lost = lost_commits.find_missing(core, log_summaries, seen)
        return self._lost

    async def seal(self, members: tuple[str, ...]) -> int:
        """Close (seal) this Raft group permanently, so that a new group of `members` can take over. Return the
        revision of this group's final snapshot.
        """
        await self._execute(commands.Seal(members))
        await self._member.snapshot_now()
        return self._state.revision

    def source(self) -> copying.Source:
        """Return this member's current log and state, from which another server can copy the store."""
        raft_member = self._member
        raft_member.core.log.min_retained_entries = member.KEEP_ENTRIES
        return copying.Source(
            raft_member.opened.identity.members,
            raft_member.core.log,
            raft_member.applied_index,
            raft_member.state,
        )

    async def wait_for_change(self) -> None:
        """Wait until this member may have applied more log entries."""
        await self._member.machine.wait_for_change()

    async def snapshot(self, target: Path) -> int:
        """Write the store's content, with digests, to a new snapshot file. Return the snapshot's revision."""
        await self._calls.barrier()
        header, state = self._member.snapshot_header(), self._state
        await asyncio.to_thread(_export, target, header, state)
        return state.revision

    async def take_snapshot(self) -> None:
        """Take a snapshot and compact the journal."""
        await self._member.snapshot_now()

    async def check(self) -> port.CheckReport:
        """Check the store for damage by reading every record and digest on disk."""
        return await self._member.compactor.run_exclusive(lambda: _check(self._directory))

    def check_files(self, on_change: Callable[[], None]) -> None:
        """Notice if the member's files have been deleted, which fails no write to the open journal. The member keeps
        running, because its memory may be the last copy of the data.
        """
        directory, needs_snapshot = self._directory, self._member.opened.writer.needs_snapshot
        try:
            is_whole = self._closed or (
                directory.is_in_place()
                and journal.exists(directory)
                and not (needs_snapshot and snapshot.newest_name(directory) is None)
            )
        except OSError as error:
            is_whole = error.errno in files.SCARCE and not self.lost_files  # a lack of descriptors shows nothing new
        remedy = "restore it" if self._member.alone else "stop this server and run `tiercast store rejoin` on it"
        alarm = f"the store's files are gone from the disk; run `tiercast backup create` now, then {remedy}"
        if is_whole == bool(self.lost_files):
            self.lost_files = () if is_whole else (alarm,)
            on_change()

    async def close(self) -> None:
        if not self._closed:
            self._closed = True
            if self._links is not None:
                await self._member.resign()
                links, forwarder = self._links
                await links.close()
                await forwarder.close()
            await self._member.close()
            self._directory.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.close()

    async def _execute_for_int(self, command: commands.Command) -> int:
        answer = await self._execute(command)
        assert isinstance(answer, int)
        return answer

    async def _execute(self, command: commands.Command) -> port.TxnResult | int:
        if commands.required_level(command) > self._state.level:
            raise errors.RefusedError(
                "some members of the store do not support this operation yet (the store's feature level is "
                f"{self._state.level})",
                hint="install the new version on all members, and make sure that all of them are online",
            )
        result = await self._calls.execute(command)
        if isinstance(result, mvcc.Rejected):
            raise replica.rejection_error(result)
        return result.answer


def stop_process(error: BaseException) -> None:
    """Exit the process immediately, because after a disk error the state in memory may be ahead of the state on
    disk.
    """
    sys.stderr.write(f"exiting because the store has failed: {redaction.summary(error)}\n")
    sys.stderr.flush()
    os._exit(70)


async def open_store(  # noqa: PLR0913 everything a store is given of its world
    directory: Path,
    *,
    cluster: names.ClusterId,
    clock: effects.Clock,
    random: effects.Random,
    create: bool,
    group: transport.GroupSettings | None = None,
    halt: Callable[[BaseException], None] = stop_process,
) -> RaftStore:
    """Open the store in `directory`. If there is no store and `create` is set, create a single-member store.

    For a single-member store, the call returns once all acknowledged writes have been loaded. A store with several
    members requires `group`. For such a store, the call returns immediately, possibly before there is a quorum.
    `halt` is called if the disk fails, and should not return.

    Raises `InUseError` if another process has the store open. The errors of `recovery.open_member` are propagated.
    """
    store_files = await asyncio.to_thread(files.DiskFiles, directory)
    try:
        opened = await asyncio.to_thread(_open, store_files, cluster, random, create)
        _check_group(opened.identity, group)
    except BaseException:
        store_files.close()
        raise
    raft_member = member.Member(opened, clock, random, halt)
    if group is None:
        store = RaftStore(raft_member, store_files, clock, client_calls.SingleMemberCalls(raft_member))
        await _or_close(store, raft_member.barrier_with_leader())
        return store
    raft_member.core.defers_elections = group.defers_elections
    forwarder = forwarding.Forwarder(raft_member, random)
    links = transport.Transport(opened.identity.member, cluster, group, forwarder, random)
    forwarder.attach(links)
    store = RaftStore(raft_member, store_files, clock, client_calls.GroupCalls(forwarder, clock), (links, forwarder))
    await _or_close(store, links.start())
    return store


async def create_member(
    directory: Path, identity: journal.Identity, random: effects.Random, snapshot_file: Path | None = None
) -> None:
    """Create a member of a Raft group, either empty or from the snapshot that all members start from. Raises
    `InUseError` if the directory already contains a store, and `DamagedError` if the snapshot is corrupt.
    """

    def act() -> None:
        store_files = files.DiskFiles(directory)
        try:
            if snapshot_file is None:
                recovery.create_member(store_files, identity, random)
            else:
                loaded = snapshot.decode(snapshot_file.name, snapshot_file.read_bytes())
                recovery.create_from_snapshot(store_files, identity, random, loaded)
        finally:
            store_files.close()

    await asyncio.to_thread(act)


async def _or_close(store: RaftStore, act: Awaitable[None]) -> None:
    try:
        await act
    except BaseException:
        await asyncio.shield(store.close())  # a cancelled caller must not leave the directory locked
        raise


def _check_group(identity: journal.Identity, group: transport.GroupSettings | None) -> None:
    """Raise `IdentityError` unless `group` has exactly the members that the journal lists."""
    configured = set(group.addresses) if group is not None else {identity.member}
    if configured != set(identity.members):
        raise errors.IdentityError(
            f"the store is configured with the members {sorted(configured)}, but its journal lists "
            f"{sorted(identity.members)}",
            hint="use `tiercast store members` to change the members of the store",
        )


def _open(
    store_files: files.Files, cluster: names.ClusterId, random: effects.Random, create: bool
) -> recovery.OpenedMember:
    if create and not journal.exists(store_files):
        name = random.token(8)
        recovery.create_member(store_files, journal.Identity(cluster, name, (name,)), random)
    return recovery.open_member(store_files, cluster, random)


def _export(target: Path, header: snapshot.Header, state: mvcc.State) -> None:
    with new_file.create(target) as file:
        file.writelines(snapshot.encode(header, state))


def _check(directory: files.Files) -> port.CheckReport:
    findings: list[str] = []
    records = size = 0
    end = log.NOTHING
    try:
        loaded = recovery.load_snapshot(directory)
        if loaded:
            records, end = loaded.chunks, loaded.header.end
        recovered = journal.check(directory)
        records += recovered.records
        recovery.log_after_snapshot(recovered, end)
    except errors.DamagedError as error:
        findings.append(error.message)
    for name in directory.names():
        size += len(directory.read(name))
    return port.CheckReport(records, size, tuple(findings))
