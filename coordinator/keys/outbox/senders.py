"""Keeps the coordinator's record of each server that has delivered keys, and commits the servers' batches.

Invariants:

- A server's record changes in the same transaction as its keys, and only if the record is the one that was read.
- One batch is committed at a time, in the order of arrival, so servers take turns and an apply waits for at most one.

Example, from `test_two_sessions_of_one_server_store_each_entry_once_and_only_the_newer_one_reports`. A server has an
old and a new session, and the cursor in its record is the number of its last stored entry:

    Session   Batch                          Cursor   Effect
    new       entries 1 and 2, till = shut   2        stores both entries and the reported key
    old       entries 1 to 3, till = open    3        stores only entry 3; only the newest session may report
    new       entry 5, which follows 4       3        stores nothing, because entry 4 is missing
"""

from collections.abc import Mapping, Sequence

import anyio
import msgspec

from coordinator.keys.outbox import former_prefixes
from coordinator.keyspace import history_recorder, transactions
from coordinator.request import context
from coordinator.store import commands
from tiercast import errors
from tiercast.api import backlog
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import upward_keys
from tiercast_core.host import logs
from tiercast_core.propagation.outbox import arrivals, messages, receiving
from tiercast_core.propagation.protocol import objects

PREFIX = b"/private/outbox/senders/"

_LOG = logs.Log("outbox")


class Record(msgspec.Struct, frozen=True):
    """What the store holds of one server."""

    name: names.ServerName
    cursors: Mapping[str, messages.Cursors] = {}
    """By template."""
    reports: Mapping[bytes, bytes] = {}
    """The stamp of the reported keys under each prefix."""
    remaining: backlog.Backlog = backlog.Backlog()
    received: float = 0.0
    """When `remaining` arrived, as Unix time."""
    reported: float = 0.0
    """When the last change of a reported key arrived, as Unix time."""
    arrived: Mapping[bytes, arrivals.Arrivals] = {}
    """When the entries under each prefix entered the store."""


async def read(ctx: context.RequestContext, member: objects.Admission) -> Record:
    """Read a server's record from the store."""
    item = await ctx.store.get(PREFIX + member.server_id.encode())
    return Record(member.name) if item is None else msgspec.msgpack.decode(item.value, type=Record)


class Senders:
    """The records of all servers, by server ID."""

    def __init__(self) -> None:
        self.records: dict[names.ServerId, Record] = {}
        self.turn = anyio.Lock()
        self.arrived = anyio.Event()
        """Is set and replaced after each commit."""
        self.connected: dict[names.ServerId, str] = {}
        """The challenge of each connected server's newest session."""
        self.refused: set[names.ServerId] = set()
        """The servers whose last entries the store has rejected, although they were within their share."""
        self._revisions: dict[names.ServerId, int] | None = None

    async def load(self, ctx: context.RequestContext) -> None:
        """Read the records, unless they are known. The caller holds `turn`."""
        await former_prefixes.follow(ctx)
        if self._revisions is None:
            items = {
                names.ServerId(item.key.removeprefix(PREFIX).decode()): item
                for item in (await ctx.store.scan(PREFIX)).items
            }
            self.records = {key: msgspec.msgpack.decode(one.value, type=Record) for key, one in items.items()}
            self._revisions = {server: item.mod_revision for server, item in items.items()}

    def record(self, member: objects.Admission) -> Record:
        """Return a server's record. A new server inherits the cursors of its name, because it may have the disk of its
        predecessor.
        """
        if member.server_id in self.records:
            return msgspec.structs.replace(self.records[member.server_id], name=member.name)
        predecessor = self.newest_by_name().get(member.name, Record(member.name))
        return Record(member.name, predecessor.cursors, arrived=predecessor.arrived)

    async def forget_machine(self, ctx: context.RequestContext, member: objects.Admission) -> None:
        """Forget the backlog of a replaced machine, and mark its reported keys as outdated. The cursors stay, because
        the operator may copy the old outbox to the new machine, whose own entries belong to new runs.
        """
        async with self.turn:
            await self.load(ctx)
            if (record := self.records.get(member.server_id)) is not None:
                await self._write(
                    ctx, member, msgspec.structs.replace(record, remaining=backlog.Backlog(), reported=0.0), ()
                )

    def newest_by_name(self) -> dict[names.ServerName, Record]:
        return {one.name: one for one in sorted(self.records.values(), key=lambda one: one.received)}

    def _cursors_of_expelled_server(self, ctx: context.RequestContext, part: messages.EntryRange) -> messages.Cursors:
        """Return how far an expelled server has delivered the run of a slice. Another server has that run if the
        operator has copied the outbox of a dead machine to it.
        """
        numbers = (
            record.cursors.get(part.template, {}).get(part.run, 0)
            for server, record in self.records.items()
            if server in ctx.state.content.trust.content.revoked
        )
        return {part.run: number} if (number := max(numbers, default=0)) else {}

    def outboxes(self, ctx: context.RequestContext, member: objects.Admission) -> dict[str, messages.Outbox]:
        keys, cursors = _writable_keyspace(ctx).server_keys, self.record(member).cursors
        return {
            template: messages.Outbox(
                cursors.get(template, {}), keys.free_space(prefix), len(prefix) + messages.ID_BYTES
            )
            for template in keys.delivered
            for prefix in [upward_keys.prefix(template, member.site, member.name)]
        }

    def reports(self, ctx: context.RequestContext, member: objects.Admission) -> dict[str, bytes]:
        stamps = self.record(member).reports
        return {
            template: stamps.get(upward_keys.prefix(template, member.site, member.name), b"")
            for template in _writable_keyspace(ctx).server_keys.templates.report
        }

    async def commit(self, ctx: context.RequestContext, member: objects.Admission, batch: messages.Batch) -> str:
        """Store what is new in a batch, and return why a part was refused, if it was. The caller holds `turn`. Raises
        the errors of `Keyspace.commit`, other than `NoSpaceError`.
        """
        refusal = ""
        for write in (self._write_report, self._write_entries):
            try:
                await write(ctx, member, batch)
            except errors.NoSpaceError as error:
                refusal = error.message
        if batch.entries is not None:
            (self.refused.add if refusal else self.refused.discard)(member.server_id)
        return refusal

    async def _write_entries(
        self, ctx: context.RequestContext, member: objects.Admission, batch: messages.Batch
    ) -> None:
        before = record = self.record(member)
        part, puts = batch.entries, []
        if part is not None and (outbox := self.outboxes(ctx, member).get(part.template)) is not None:
            if part.run not in outbox.cursors:
                outbox = msgspec.structs.replace(
                    outbox, cursors={**outbox.cursors, **self._cursors_of_expelled_server(ctx, part)}
                )
            accepted, cursors = receiving.select_new_entries(outbox, part)
            prefix = upward_keys.prefix(part.template, member.site, member.name)
            puts = [commands.put(prefix + position.id.encode(), value) for position, value in accepted]
            if accepted and accepted[0][0].number > outbox.cursors.get(part.run, 0) + 1:
                _LOG.warning("a server no longer has some entries", server=member.name, before=accepted[0][0].id)
            if accepted or part.run in cursors:
                record = msgspec.structs.replace(record, cursors={**record.cursors, part.template: cursors})
            if accepted:
                record = msgspec.structs.replace(record, arrived=_add_arrivals(ctx, record, prefix, len(accepted)))
        if record != before or record.remaining != batch.remaining:
            record = msgspec.structs.replace(record, remaining=batch.remaining, received=ctx.clock.wall())
            await self._write(ctx, member, record, puts)

    async def _write_report(
        self, ctx: context.RequestContext, member: objects.Admission, batch: messages.Batch
    ) -> None:
        report = batch.report
        stored = None if report is None else self.reports(ctx, member).get(report.template)
        is_newest_session = self.connected.get(member.server_id) == batch.challenge
        if report is None or stored is None or report.base not in {b"", stored} or not is_newest_session:
            return
        prefix = upward_keys.prefix(report.template, member.site, member.name)
        old = {item.key: item.value for item in (await ctx.store.scan(prefix, limit=2 * limits.REPORT_KEYS)).items}
        puts = {prefix + name: value for name, value in report.puts.items()}
        deleted = ({prefix + name for name in report.deletes} if report.base else old.keys()) - puts.keys()
        new = {key: value for key, value in (old | puts).items() if key not in deleted}
        growth, room = _cost(new) - _cost(old), _writable_keyspace(ctx).server_keys.free_space(prefix)
        if not room.fits(growth) or growth > 2 * limits.OUTBOX_ENTRY_BYTES:
            raise errors.NoSpaceError(f"the store has no room for more keys under {upward_keys.format_key(prefix)}")
        operations: list[commands.Operation] = [commands.delete(key) for key in sorted(deleted & old.keys())]
        operations += (commands.put(key, value) for key, value in puts.items() if old.get(key) != value)
        record = self.record(member)
        reports = {**record.reports, prefix: report.stamp}
        record = msgspec.structs.replace(record, reports=reports, reported=ctx.clock.wall())
        await self._write(ctx, member, record, operations)

    async def _write(
        self,
        ctx: context.RequestContext,
        member: objects.Admission,
        record: Record,
        operations: Sequence[commands.Operation],
    ) -> None:
        server = member.server_id
        space, key, revisions = _writable_keyspace(ctx), PREFIX + server.encode(), self._revisions
        assert revisions is not None
        branches = transactions.Branches(
            (commands.compare_mod(key, revisions.get(server, 0)),),
            (*operations, commands.put(key, msgspec.msgpack.encode(record))),
            author=history_recorder.Author(f"server {member.name}"),
        )
        self._revisions = None  # unless the outcome is known, the records must be read again
        try:
            with anyio.CancelScope(shield=True):
                result = await space.commit(branches, by_server=True)
        except errors.NoSpaceError:
            self._revisions = revisions
            raise
        if not result.succeeded:
            raise errors.ConflictError("the server's position in the store has changed")
        self.records[server], self._revisions = record, revisions | {server: result.revision}
        if operations:
            await space.usage.wait_for_revision(result.revision)
        self.arrived.set()
        self.arrived = anyio.Event()


def _writable_keyspace(ctx: context.RequestContext) -> transactions.Keyspace:
    ctx.require_writable()
    assert ctx.kv is not None, "the leader always has a keyspace"
    return ctx.kv


def _add_arrivals(
    ctx: context.RequestContext, record: Record, prefix: bytes, entries: int
) -> dict[bytes, arrivals.Arrivals]:
    """Return a record's arrivals with further entries, and without those that were taken."""
    stored, wall = _writable_keyspace(ctx).server_keys.stored, ctx.clock.wall()
    left: dict[bytes, arrivals.Arrivals] = {
        one: arrivals.groups_of_newest_entries(record.arrived.get(one, ()), stored[one][0], record.received or wall)
        for one in (*record.arrived, prefix)
        if one in stored
    }
    return left | {prefix: arrivals.add_group(left.get(prefix, ()), entries, wall)}


def _cost(values: Mapping[bytes, bytes]) -> int:
    return sum(messages.cost(len(key) + len(value)) for key, value in values.items())
