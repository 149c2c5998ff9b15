"""Handles the request that submits a change of keys, which is written at once, goes in stages, replaces the running
change, or waits for it.

Invariant: unless the request or the folder says so, no value is written at once while a known program works with the
present one and has not run with the new one.
"""

from typing import Final

import msgspec

from coordinator.keys import guarded, site_changes
from coordinator.keyspace.sites import sections
from coordinator.keyspace.stages import record
from coordinator.request import context
from coordinator.settings.staged import corrections, deferred, folders, immediate, planning, steps, submitted
from tiercast import errors
from tiercast.api import staged_changes
from tiercast.common import key_names, limits

_Found: Final = staged_changes.Found
_CONFLICT: Final = _Found(outcome=staged_changes.CONFLICT)


async def plan(
    ctx: context.RequestContext, caller: context.Caller, request: staged_changes.NewChange
) -> staged_changes.Found:
    """Return what would become of a change. Raises the errors of `start`, but needs only the right to read."""
    own = submitted.Submitted(ctx, caller, request, is_dry_run=True)
    await own.check_type()
    return await _Submission(own).run()


async def start(
    ctx: context.RequestContext, caller: context.Caller, request: staged_changes.NewChange
) -> staged_changes.Found:
    """Raises the errors of `operations.txn`, and `RefusedError` if the change needs stages that it cannot have."""
    own = submitted.Submitted(ctx, caller, request, is_dry_run=False)
    misfits, found = await own.check_type(), await _Submission(own).run()
    return found if found.change is None else msgspec.structs.replace(found, warnings=(*found.warnings, *misfits))


def _is_on_trial(stored: record.Stored) -> bool:
    return stored.is_running and not stored.is_untried


class _Submission:
    def __init__(self, own: submitted.Submitted) -> None:
        self._own, self._ctx, self._request = own, own.ctx, own.request
        self._space, self._owned = own.access.space, own.access.space.owned

    async def run(self) -> staged_changes.Found:
        own, ctx, request = self._own, self._ctx, self._request
        await self._space.load_schemas()
        folder = folders.choose(self._owned, own.selected or [(own.guarded, True)], own.guarded)
        if (untried := self._find_untried(folder)) is not None:
            folder = untried.change.prefix.encode()
        saved = None if request.save_stages else self._owned.saved_stages(folder)
        options = planning.combine_options(request, saved, is_quick=ctx.deps.is_quick)
        if found := self._find_own_change():
            return found
        if not request.replaces and (running := self._find_rival()) and not await own.was_written():
            return _Found(outcome=staged_changes.CONFLICT, running=steps.describe(running, own.access.rights))
        if request.urgent or options.stages == staged_changes.NO_STAGES:
            return await immediate.write(own, _Found(outcome=staged_changes.DIRECT))
        planner = planning.Planner(ctx, folder, own.selected, options)
        if own.selected or request.save_stages:
            planner.check_selectors()
        planner.held = untried.record.deferral.sites if untried else ()
        running = self._find_running(own.selected)
        found = None if running or (untried and own.selected) else await planner.decide_without_values()
        if found and found.outcome in staged_changes.AT_ONCE:
            return await immediate.write(own, found)
        if await own.was_written():
            return await immediate.write(own, _Found(outcome=staged_changes.DIRECT))
        if found:
            return found
        if running := self._find_running(own.selected) or self._find_running([(folder, True)]):
            return await self._meet(running)
        return await self._decide(folder, planner, options)

    async def _decide(
        self, folder: bytes, planner: planning.Planner, options: planning.Options
    ) -> staged_changes.Found:
        own = self._own
        own.access.charge(guarded.SCHEMA_COST)
        try:
            base = (await site_changes.read_content(self._space, folder))[0].base
        except errors.TooLargeError:
            if planner.has_reporting_program or options.has_own_stages:
                raise steps.too_large(f"its folder has more than {limits.KV_CHECKED_KEYS} keys") from None
            return await immediate.write(own, _Found(outcome=staged_changes.UNREAD))
        new = await own.parse(base)
        found = await planner.decide((await steps.evaluate(self._ctx, folder, new, is_checked=False)).outcome)
        if self._find_running([(folder, True)]):  # the programs may have answered for that change
            return await self.run()
        last = self._find_untried(folder)
        if planner.held != (last.record.deferral.sites if last else ()):
            return await self.run()
        if (last or planner.absent.sites) and found.outcome in {staged_changes.UNREAD, staged_changes.UNTRIED}:
            return await self._defer(found, planner, new, base, options)
        if found.change is not None:
            staged = await self._stage(found.change, new, base, options)
            has_started = staged.outcome == staged_changes.STAGED
            return msgspec.structs.replace(staged, warnings=(*staged.warnings, *found.warnings * has_started))
        return await immediate.write(own, found) if found.outcome in staged_changes.AT_ONCE else found

    # --- another change -----------------------------------------------------------------------------------------------

    def _find_running(self, selected: folders.Selected) -> record.Stored | None:
        return next((one for one in self._owned.staged_changes_of(selected) if _is_on_trial(one)), None)

    def _find_untried(self, folder: bytes) -> record.Stored | None:
        """Return the change that the request would join."""
        own = self._own
        for stored in (one for one in self._owned.staged_changes_of([(folder, True)]) if one.is_untried):
            other = stored.change.prefix.encode()
            if other == folder or (own.lies_within(other) and stored.writes_any(own.selected)):
                return stored
        return None

    def _find_rival(self) -> record.Stored | None:
        """Return the change that has one of the request's keys on trial."""
        changes = self._owned.staged_changes_of(selected := self._own.selected)
        return next((one for one in changes if _is_on_trial(one) and one.writes_any(selected)), None)

    def _find_own_change(self) -> staged_changes.Found | None:
        """Return the change that an earlier copy of the request has started."""
        for stored in self._owned.staged_changes_of(self._own.selected) if self._request.request else ():
            if self._own.change_id in stored.record.deferral.requests and stored.is_untried:
                return deferred.describe(self._own, stored)
            if self._own.change_id in {stored.change.id, *stored.record.deferral.requests}:
                return self._follow(stored)
            if outcome := next((one for one in stored.change.earlier if one.id == self._own.change_id), None):
                change = staged_changes.Change(prefix=stored.change.prefix, **msgspec.structs.asdict(outcome))
                return _Found(outcome=staged_changes.STAGED, change=change)
        return None

    def _follow(self, stored: record.Stored) -> staged_changes.Found:
        change = steps.describe(stored, self._own.access.rights)
        left_s = max(0.0, change.started + change.expected_s - self._ctx.clock.wall()) * stored.is_running
        return _Found(outcome=staged_changes.STAGED, change=change, expected_s=left_s)

    async def _meet(self, running: record.Stored) -> staged_changes.Found:
        """Follow a running change that has the same values, replace one that the request corrects, or else wait."""
        if running.record.digest == self._own.digest:
            base = (await site_changes.read_content(self._space, running.change.prefix.encode()))[0].base
            if not (steps.find_ending(self._ctx, running, base) or steps.find_disturbance(self._ctx, running, base)):
                return self._follow(running)
        elif found := await corrections.replace(self._own, running):
            return found
        other = self._follow(running)
        return _Found(outcome=staged_changes.BUSY, running=other.change, expected_s=other.expected_s)

    # --- without any reader -------------------------------------------------------------------------------------------

    async def _defer(
        self,
        found: staged_changes.Found,
        planner: planning.Planner,
        new: record.FolderPatch,
        base: sections.Base,
        options: planning.Options,
    ) -> staged_changes.Found:
        """Carry out a decision that no program can try the change now."""
        own, folder, written = self._own, base.folder, None
        planned = record.Record(planner.plan_options(), 0, 0, False, new=new, deferral=planner.absent)
        await own.check_required_keys()
        try:
            async with steps.hold(self._ctx, folder, own.caller) as held:
                if not (is_late := bool(self._find_running([(folder, True)]) or self._find_own_change())):
                    if not await own.is_unchanged(held.content.base):
                        return _CONFLICT
                    written = await deferred.write(own, held, planned, options.requested)
        except errors.TooLargeError:
            text = "the change is too large to wait for a trial, so all sites get it untried"
            return await immediate.write(own, _Found(outcome=staged_changes.UNTRIED, warnings=(text,)))
        if is_late:
            return await self.run()
        return await immediate.write(own, found) if written is None else written

    # --- in stages ----------------------------------------------------------------------------------------------------

    async def _stage(
        self, change: staged_changes.Change, new: record.FolderPatch, base: sections.Base, options: planning.Options
    ) -> staged_changes.Found:
        own, ctx, folder = self._own, self._ctx, base.folder
        if not await own.is_unchanged(base):
            return _CONFLICT
        await own.check_required_keys()
        outcome = (await steps.evaluate(ctx, folder, new)).outcome
        await steps.check_size(new, steps.find_replaced(self._owned, base, new), outcome)
        change = msgspec.structs.replace(change, author=own.caller.name)
        warnings: tuple[str, ...] = ()
        if not own.is_dry_run and self._find_untried(folder):
            async with steps.hold(ctx, folder, own.caller) as held:
                if held.running.is_untried:
                    warnings = (await deferred.release(ctx, held, f"{own.caller.name} has started a staged change"),)
        if not own.is_dry_run:
            async with steps.hold(ctx, folder, own.caller) as held:
                is_late = bool(
                    self._find_running([(folder, True)]) or self._find_own_change() or self._find_untried(folder)
                )
                if not is_late:
                    if not await own.is_unchanged(base := held.content.base):
                        return _CONFLICT
                    old = steps.find_replaced(self._owned, base, new)
                    started = await own.build_record(change, new, old, outcome, options.requested)
                    await held.start(started, own.list_folder_records(folder))
                    change = steps.describe(self._owned.staged[folder], own.access.rights)
            if is_late:
                return await self.run()
        gone = (folder + name for name, value in new.values.items() if value is None and name in base.values)
        deleted = sum(not key_names.is_type_marker(key) for key in gone)
        return _Found(
            outcome=staged_changes.STAGED,
            change=change,
            expected_s=change.expected_s,
            deleted=deleted,
            warnings=warnings,
        )
