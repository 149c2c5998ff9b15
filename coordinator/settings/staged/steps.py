"""Performs the steps of a staged change. Each step is one transaction, which also stores the change's record.

Invariants:

- A step is taken while the folder is held, and only if the record is still the one for which it was decided.
- The rows with the state `STAGED` are exactly those of the sites that a running change has reached in early stages,
  or that a deferred one holds, unless another write has changed them. The change then ends, or holds its sites again.
"""

import contextlib
import functools
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from typing import Final, NamedTuple

import anyio.to_thread
import msgspec

from coordinator.keys import guarded, site_changes
from coordinator.keyspace import history_recorder, key_access, owned_folders, schema_problems, transactions
from coordinator.keyspace.sites import effects, evaluation, resolution, sections, validation
from coordinator.keyspace.stages import inverse, proofs, record, withdrawals
from coordinator.request import change_events, context
from coordinator.settings.staged import folders
from coordinator.state import keys, records
from coordinator.store import commands, port
from tiercast import errors
from tiercast.api import staged_changes
from tiercast.common import key_names, limits, wording
from tiercast_core import names
from tiercast_core.document import upward_keys
from tiercast_core.propagation.keys import site_table

AUTOMATIC: Final = "(automatic revert)"  # in the history; no account can have this name
EVENT: Final = "settings"
REFUSALS: Final = (errors.UsageError, errors.TooLargeError, errors.RefusedError, errors.NoSpaceError)
"""The errors that another attempt at a step would raise too."""
_STAGED: Final = site_table.State.STAGED
_CLOSED: Final = {"has_problem": False, "reason": ""}  # the reason could quote a purged value


class Ending(NamedTuple):
    """Why a change ends without passing."""

    state: str
    cause: str
    reason: str = ""
    has_timed_out: bool = False
    account: str = AUTOMATIC


class Candidate(NamedTuple):
    """A valid change of a folder."""

    outcome: evaluation.Outcome
    keys: tuple[commands.Operation, ...]
    schema: tuple[commands.Operation, ...]


async def evaluate(
    ctx: context.RequestContext,
    folder: bytes,
    content: record.FolderPatch,
    *,
    is_return: bool = False,
    is_checked: bool = True,
) -> Candidate:
    """Raises `UsageError` if the result would break a schema, and the errors of `site_changes.evaluate_write`."""
    space, operations = keyspace(ctx), content.operations(folder)
    own = owned_folders.Schema(folder, content.schema) if content.schema else None
    change = None if content.schema is None else guarded.SchemaUpdate(folder, own)
    schema = own if change else space.owned.schemas.get(folder)
    items = None if content.sections is None else tuple(sections.Sections(content.sections).by_selector.values())
    outcome = await site_changes.evaluate_write(ctx, folder, operations, schema, items, is_return=is_return)
    after, problems = outcome.after, effects.rejected_keys(outcome) if is_checked else []
    if is_checked and not problems:
        space.server_keys.check(operations)
        if change:
            await guarded.check_result(space, change, operations, is_complete=not after.sections)
        elif schema is None:
            await space.check_schemas(transactions.Branches(success=operations, is_guarded=True))
    if is_checked and schema and after.base.values and not (problems or after.sections):
        validator = validation.Validator(folder, after.checkers)
        problems += await anyio.to_thread.run_sync(validator.of_site, after.base.values)
    if problems:
        raise schema_problems.error(problems, after.checkers)
    if own and (is_checked or is_return):
        space.owned.check_room(folder, space.server_keys.templates)
    key = keys.folder_record(keys.KV_SCHEMAS, folder)
    written = (commands.put(key, own.text) if own else commands.delete(key),) if change else ()
    return Candidate(outcome, operations, written)


def find_replaced(
    owned: owned_folders.OwnedFolders, base: sections.Base, new: record.FolderPatch
) -> record.FolderPatch:
    """Return what a change replaces. A deleted key that had a lease would never expire if it came back."""
    expiring = {name for name, entry in base.entries.items() if entry.lease and new.values.get(name) is None}
    schema = owned.schemas.get(base.folder)
    return record.FolderPatch(
        {name: None if name in expiring else base.values.get(name) for name in new.values},
        None if new.schema is None else schema.text if schema else b"",
        None if new.sections is None else owned.sections_of(base.folder).text,
    )


async def check_size(new: record.FolderPatch, old: record.FolderPatch, outcome: evaluation.Outcome) -> None:
    """Raise `TooLargeError` unless a change fits into a record, a transaction and a site table."""
    await anyio.to_thread.run_sync(site_changes.record_writes, outcome)
    if (size_bytes := len(msgspec.msgpack.encode((new, old)))) > limits.KV_STAGED_BYTES:
        raise too_large(f"it has {size_bytes} bytes with the earlier values (limit {limits.KV_STAGED_BYTES})")
    if sum(not key_names.is_type_marker(name) for name in new.values) > limits.KV_TXN_CONDITIONS:
        raise too_large(f"it has more than {limits.KV_TXN_CONDITIONS} keys")


def too_large(cause: str) -> errors.TooLargeError:
    hint = "nothing was written; split the change, or write it with --urgent"
    return errors.TooLargeError(f"the change cannot be staged, because {cause}", hint=hint)


def invert(
    ctx: context.RequestContext, stored: record.Stored, content: evaluation.FolderState
) -> tuple[record.FolderPatch, list[str]]:
    """Like `inverse.invert`. A restore can renumber the keys, so only their values count after one. The history shows
    deletions.
    """
    base, space = content.base, keyspace(ctx)
    is_comparable = stored.record.generation == ctx.state.version.generation

    def later(key: bytes) -> list[bytes]:
        slots = space.history.index.slots.get(key, ()) if is_comparable else ()
        return [slot.entry.value or b"" for slot in slots if slot.revision > stored.revision]

    written = {name for name in stored.record.new.values if later(base.folder + name)}
    for name, entry in base.entries.items():
        if entry.lease or (is_comparable and entry.mod_revision > stored.revision):
            written.add(name)
    schema = space.owned.schemas.get(base.folder)
    text = b"" if schema is None else None if is_comparable and schema.revision > stored.revision else schema.text
    versions = (*later(keys.folder_record(keys.KV_SECTIONS, base.folder)), content.sections.text)
    return inverse.invert(stored.record, inverse.Present(base.values, written, text, versions))


def name_keys(named: Sequence[bytes], rights: key_access.Rights) -> str:
    """List some keys, or only count them unless the caller may read them all."""
    if all(key.startswith(rights.prefixes(writes=False)) for key in named):
        return wording.listing(map(_format, named))
    return wording.count(len(named), "other key")


def describe(stored: record.Stored, rights: key_access.Rights) -> staged_changes.Change:
    """Leave out the reason, which can quote any value, and the keys, unless the caller may read the whole folder."""
    change = stored.describe()
    if change.prefix.encode().startswith(rights.prefixes(writes=False)):
        return change
    replace = msgspec.structs.replace
    earlier = tuple(replace(one, reach=replace(one.reach, keys=())) for one in change.earlier)
    return replace(change, reason="", reach=replace(change.reach, keys=()), earlier=earlier)


def keyspace(ctx: context.RequestContext) -> transactions.Keyspace:
    assert ctx.kv is not None, "the leader always has a keyspace"
    return ctx.kv


def count_keys(base: sections.Base) -> int:
    return sum(not entry.lease for entry in base.entries.values())


def find_disturbance(ctx: context.RequestContext, stored: record.Stored, base: sections.Base) -> str:
    """Return what has happened to a folder since its record was written, or an empty text. Until a change is written,
    only its own keys count.
    """
    owned, folder, own = keyspace(ctx).owned, base.folder, stored.record
    schema, stored_sections = owned.schemas.get(folder), owned.sections_of(folder)
    if (schema is not None) != own.has_schema or (schema and schema.revision > stored.revision):
        return "another write has changed the schema"
    if stored_sections.revision > stored.revision or bool(stored_sections) != own.has_sections:
        return "another write has changed the sections"
    is_strict, staged = own.change.is_written or not stored.is_running, stored.staged_names
    for name, entry in base.entries.items():
        if entry.mod_revision > stored.revision and (name in staged or (is_strict and not entry.lease)):
            return f"another write has changed {wording.escape_line_breaks(upward_keys.format_key(entry.key))}"
    expected = own.new if own.change.is_deferred else own.old
    has_lost_key = any(value is not None and name not in base.entries for name, value in expected.values.items())
    if count_keys(base) != own.key_count if is_strict else has_lost_key:
        return "another write has deleted a key"
    return ""


def find_ending(ctx: context.RequestContext, stored: record.Stored, base: sections.Base) -> Ending | None:
    """Return why a running change cannot continue, whatever its programs say. A held one can then begin again."""
    if stored.record.generation != ctx.state.version.generation:
        return Ending(staged_changes.WENT_BACK, "the store has been restored")
    if stored.change.is_written:
        return None
    if cause := find_disturbance(ctx, stored, base):
        return Ending(staged_changes.SUPERSEDED, cause)
    if not _has_pilots_in_place(ctx, stored):
        return Ending(staged_changes.WENT_BACK, "the labels or the folders of one of its sites have changed")
    return None


def _has_pilots_in_place(ctx: context.RequestContext, stored: record.Stored) -> bool:
    """Return whether the sites of the early stages still have the rows that the change has given them."""
    folder, owned = stored.change.prefix.encode(), keyspace(ctx).owned
    table, audience = owned.table_of(folder), site_changes.audience(ctx, folder)
    own = owned.sections_of(folder) if stored.new_sections is None or stored.is_held else stored.new_sections
    return all(
        audience.is_published
        and site in audience.sites
        and (table.row(site).state, table.row(site).selectors) == (_STAGED, own.matching(site, audience.sites[site]))
        for site in map(names.SiteName, stored.record.deferral.sites or stored.change.reached_sites)
    )


class HeldFolder:
    """A held folder, in which one step can be taken."""

    def __init__(
        self,
        ctx: context.RequestContext,
        content: evaluation.FolderState,
        commit: Callable[[transactions.Branches, str], Awaitable[port.TxnResult]],
    ) -> None:
        self._ctx, self._commit_held, self.content = ctx, commit, content
        self._folder, self._owned = content.base.folder, keyspace(ctx).owned
        self.stored = self._owned.staged.get(self._folder)
        self.events: list[tuple[staged_changes.Change, str]] = []
        self._successor: tuple[record.Record, tuple[commands.Put, ...]] | None = None

    @property
    def running(self) -> record.Stored:
        assert self.stored is not None, "only a recorded change takes a step"
        return self.stored

    def is_at(self, change_id: str) -> bool:
        """Return whether this change is still running."""
        return self.stored is not None and self.stored.is_running and self.stored.change.id == change_id

    def find_ending(self) -> Ending | None:
        return find_ending(self._ctx, self.running, self.content.base)

    async def start(self, new: record.Record, others: tuple[commands.Put, ...]) -> None:
        """Record a change, once the previous one has ended, together with `others` of the folder's records."""
        if self.stored is not None:
            new = new.after(self.stored.record)
        await self._commit(new, others, self.content)
        self._note_start(new.change)

    def _note_start(self, change: staged_changes.Change) -> None:
        self.events.append((change, f"started with {wording.count(len(change.stages), 'stage')}"))

    async def replace(
        self, ending: Ending, new: record.Record, others: tuple[commands.Put, ...]
    ) -> staged_changes.Change:
        """Like `go_back`, but the same transaction does what `start` does, unless the change is stuck."""
        self._successor = new, others
        if (ended := await self.go_back(ending)).state != staged_changes.STUCK:
            self._note_start(new.change)
        return ended

    async def deliver(self, new: record.Record, candidate: Candidate) -> None:
        """Give the change to the sites of the current stage or, in the last stage, write it to the folder."""
        new = msgspec.structs.replace(new.with_change(is_delivered=True), deliveries=(*new.deliveries, 0))
        if new.change.is_in_last_stage:
            await self._write(new, candidate, new.change.author)
        else:
            sites = new.change.stages[new.change.stage - 1].sites
            writes = await anyio.to_thread.run_sync(self._give, sites, candidate.outcome)
            await self._commit(new, writes, self.content)

    async def defer(self, new: record.Record, candidate: Candidate, account: str = "") -> None:
        """Record a deferred change together with the rows of its sites, and with the write of an `account`."""
        await self._write(new, candidate, account)

    async def complete_stage(self, result: str, notes: tuple[str, ...]) -> None:
        own = self.running.record
        change, stages = own.change, list(own.change.stages)
        stages[change.stage - 1] = msgspec.structs.replace(stages[change.stage - 1], result=result)
        own = own.with_change(stages=tuple(stages), notes=notes)
        if change.is_in_last_stage:
            present = await anyio.to_thread.run_sync(proofs.digest, self.content)
            own = own.with_proofs(present, wall := self._ctx.clock.wall())
            if change.watch_s and not find_disturbance(self._ctx, self.running, self.content.base):
                own = own.with_change(state=staged_changes.PASSED, ended=wall, watched_until=wall + change.watch_s)
            else:
                own = own.ended(wall, state=staged_changes.PASSED)
        else:
            own = own.with_change(stage=change.stage + 1, is_delivered=False)
        await self._commit(own, (), self.content)
        self.events.append((own.change, f"stage {change.stage} of {len(stages)}: {result}"))

    async def replace_pilots(self, change: staged_changes.Change) -> None:
        await self._commit(msgspec.structs.replace(self.running.record, change=change), (), self.content)
        self.events.append((change, change.warnings[-1]))

    async def retest(self, sites: tuple[str, ...]) -> None:
        """Let these sites of a watched change, and no others, run with the earlier values."""
        own = self.running.record
        await self._commit(msgspec.structs.replace(own, retesting=sites), (), self.content)
        if added := sorted(set(sites).difference(own.retesting)):
            text = f"programs have failed at {wording.listing(added)}, which briefly tries the earlier values"
            self.events.append((own.change, text))

    async def end_watch(self) -> None:
        own = self.running.record
        await self._commit(own.ended(own.change.ended), (), self.content)

    async def forget_values(self) -> None:
        """Before a purge, end the watch, which keeps the earlier values, or remove a reason, which may quote one."""
        stored = self.running
        if stored.is_watched:
            await self.end_watch()
        elif not stored.is_running:
            is_outdated = find_disturbance(self._ctx, stored, self.content.base)
            own = stored.record.with_change(reason="", has_problem=stored.change.has_problem and not is_outdated)
            await self._commit(own, (), self.content)

    async def forget_return(self) -> None:
        """Record that another change has been written since this one went back."""
        own = msgspec.structs.replace(self.running.record, undone=()).with_change(**_CLOSED)
        await self._commit(own, (), self.content)

    async def leave_rejected(self, cause: str, reason: str, notes: tuple[str, ...]) -> None:
        own = self.running.record.ended(
            self._ctx.clock.wall(), state=staged_changes.REJECTED, cause=cause, reason=reason, notes=notes,
            has_problem=True, metrics=self.running.metrics,
        )  # fmt: skip
        await self._commit(own, (), self.content)
        self.events.append((own.change, f"was written, but has failed: {cause}"))

    async def go_back(self, ending: Ending) -> staged_changes.Change:
        """Return the change as it has ended."""
        own, has_problem = self.running.record, ending.state == staged_changes.WENT_BACK
        ended = own.ended(
            self._ctx.clock.wall(), state=ending.state, cause=ending.cause, reason=ending.reason,
            has_timed_out=ending.has_timed_out, has_problem=has_problem, notes=self._name_offline_servers(),
            metrics=self.running.metrics,
        )  # fmt: skip
        if own.change.is_in_folder:
            ended = await self._write_inverse(ended, ending.account)
        else:
            ended = await self._write_return(ended, await anyio.to_thread.run_sync(self._release_pilots))
        outcome = "could not go back" if ended.change.state == staged_changes.STUCK else "went back"
        when = (
            "during its watch"
            if own.change.watched_until
            else f"in stage {own.change.stage} of {len(own.change.stages)}"
        )
        self.events.append((ended.change, f"{outcome} {when}: {ending.cause}"))
        return ended.change

    async def close_problem(self) -> None:
        await self._commit(self.running.record.with_change(**_CLOSED), (), self.content)

    async def _write_inverse(self, ended: record.Record, account: str) -> record.Record:
        content, kept = invert(self._ctx, self.running, self.content)
        notes = (f"kept the later writes to {wording.listing(kept)}",) if kept else ()
        try:
            has_changed = bool(find_disturbance(self._ctx, self.running, self.content.base))
            candidate = await evaluate(self._ctx, self._folder, content, is_return=True, is_checked=has_changed)
            done = await self._write_return(ended.with_change(notes=(*notes, *ended.change.notes)), candidate, account)
        except REFUSALS as error:
            reason = "; ".join(filter(None, (ended.change.reason, f"going back has failed: {error.message}")))
            done = ended.with_change(state=staged_changes.STUCK, reason=reason, has_problem=True, notes=())
            done = msgspec.structs.replace(done, undone=())
            await self._commit(done, (), self.content)
        return done

    async def _write_return(self, ended: record.Record, candidate: Candidate, account: str = "") -> record.Record:
        reached = set(ended.change.reached_sites)
        groups = (one for one in candidate.outcome.groups if one.assignment.state is site_table.State.KEPT)
        if kept := reached.intersection(site for one in groups for site in one.sites):
            note = (
                f"the earlier settings are invalid at {effects.format_sites(kept)}, where the change may stay in part"
            )
            ended = ended.with_change(notes=(note, *ended.change.notes))
        if ended.change.state != staged_changes.SUPERSEDED:  # another write obeys a freeze
            own = self.running.record
            stages = zip(own.change.stages, own.deliveries, strict=False)
            firsts = {site: first for stage, first in stages for site in stage.sites}
            found = await anyio.to_thread.run_sync(
                withdrawals.find, candidate.outcome, firsts, own.change.revision, own.generation
            )
            ended = msgspec.structs.replace(ended, withdrawals=(*ended.withdrawals, *found))
        new, others = (self._successor[0].after(ended), self._successor[1]) if self._successor else (ended, ())
        await self._write(new, candidate._replace(keys=(*others, *candidate.keys)), account)
        return ended

    def _name_offline_servers(self) -> tuple[str, ...]:
        reached, known = set(self.running.change.reached_sites), self._ctx.convergence
        offline = sorted(
            one.name
            for server, one in known.targets.items()
            if one.site in reached and self._ctx.settled and not (server in known.facts and known.facts[server].links)
        )
        return (f"offline, and may keep the change until they reconnect: {wording.listing(offline)}",) * bool(offline)

    def _give(self, sites: Collection[str], outcome: evaluation.Outcome) -> Sequence[commands.Operation]:
        table, base, after, assignments = outcome.table, self.content.base, outcome.after, {}

        def differing(selectors: tuple[str, ...]) -> sections.Overrides:
            own = after.sections.merge(selectors, after.base)
            return sections.difference(own.over(after.base), base, own.values)

        for name in map(names.SiteName, sites):
            selectors = after.sections.matching(name, outcome.audience.sites[name])
            overrides = functools.partial(differing, selectors)
            assignments[name] = resolution.Assignment(table.row(name), overrides, selectors, _STAGED)
        following = resolution.resolve(table, base, base, assignments, is_closed=table.is_closed)
        return list(site_changes.table_writes(self._folder, table, following))

    def _release_pilots(self) -> Candidate:
        sites, table = site_changes.audience(self._ctx, self._folder), self._owned.table_of(self._folder)
        return Candidate(evaluation.evaluate(sites, table, self.content, self.content, is_return=True), (), ())

    async def _write(self, new: record.Record, candidate: Candidate, account: str = "") -> None:
        tables = await anyio.to_thread.run_sync(site_changes.record_writes, candidate.outcome)
        await self._commit(new, (*candidate.keys, *tables, *candidate.schema), candidate.outcome.after, account)

    async def _commit(
        self, new: record.Record, writes: Sequence[commands.Operation], after: evaluation.FolderState, account: str = ""
    ) -> None:
        key, schema_key = (keys.folder_record(kind, self._folder) for kind in (keys.KV_STAGED, keys.KV_SCHEMAS))
        has_schema = self._folder in self._owned.schemas
        if writes and writes[-1].key == schema_key:
            has_schema = isinstance(writes[-1], commands.Put)
        new = msgspec.structs.replace(
            new, key_count=count_keys(after.base), has_sections=bool(after.sections), has_schema=has_schema
        )
        authors = {self._folder + name: one for name, one in new.authors.items() if new.change.is_written}
        is_step = new.change.is_deferred and (new.change.is_delivered or not account)  # its keys are stored already
        branches = transactions.Branches(
            (commands.compare_mod(key, 0 if self.stored is None else self.stored.revision),),
            (commands.put(key, msgspec.msgpack.encode(new)), *writes),
            author=history_recorder.Author(account, others=authors),
            ignores_quota=new.change.state != staged_changes.RUNNING or self._successor is not None or is_step,
        )
        if not (await self._commit_held(branches, "")).succeeded:
            shown = upward_keys.format_key(self._folder)
            raise errors.ConflictError(f"{shown} has changed during a step of its staged change", hint="try again")
        self._ctx.views_changed()


@contextlib.asynccontextmanager
async def hold(
    ctx: context.RequestContext, folder: bytes, caller: context.Caller | None = None
) -> AsyncIterator[HeldFolder]:
    """Hold a folder for one step, and then record the step's event, which is audited if there is a caller."""
    space = keyspace(ctx)
    async with space.hold(folder) as commit:
        await space.usage.catch_up(space.history.written)  # going back must see every later write in the history
        held = HeldFolder(ctx, (await site_changes.read_content(space, folder))[0], commit)
        yield held
    for change, text in held.events:
        await _announce(ctx, f"{_format(change.prefix.encode())} by {change.author}: {text}", change, caller)


def _format(key: bytes) -> str:
    return wording.escape_line_breaks(upward_keys.format_key(key))


async def audit_urgent(ctx: context.RequestContext, caller: context.Caller, selected: folders.Selected) -> None:
    shown = (_format(key) for key, _ in selected if not key_names.is_type_marker(key))
    detail = f"urgent change of {wording.listing(shown)}"
    async with ctx.write_lock:
        await ctx.commit(context.Change((), ctx.state, caller=caller, detail=detail))


async def _announce(
    ctx: context.RequestContext, text: str, change: staged_changes.Change, caller: context.Caller | None
) -> None:
    wall, version = ctx.clock.wall(), ctx.state.version
    event = records.Event(wall, EVENT, version, now=change.state, reason=text, author=change.author)
    await change_events.load_log(ctx)
    async with ctx.write_lock:
        await change_events.commit(ctx, context.Change((), ctx.state, caller=caller, detail=text), (event,))
    ctx.views_changed()
