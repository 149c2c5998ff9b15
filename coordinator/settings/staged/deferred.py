"""Writes a change whose readers are all offline, and holds their sites at the earlier values, as `stages.deferrals`
decides.

Invariants:

- One transaction writes the keys, the rows of the held sites and the record, so no held site gets the keys early.
- A write that does not join the change takes its own keys out of the change, and neither ends nor releases the others.
- The folder has the values from the start. A coordinator that knows no deferred changes takes the record for that of an
  early stage, and gives the held sites the folder's values however that change ends.
"""

import dataclasses
import functools
from collections.abc import Collection, Mapping

import anyio.to_thread
import msgspec

from coordinator.keyspace.sites import evaluation, resolution, sections
from coordinator.keyspace.stages import deferrals, proofs, record, replacements, selection, verdicts
from coordinator.request import context
from coordinator.settings.staged import steps, submitted, surveys
from tiercast.api import kv, staged_changes
from tiercast.common import key_names, wording
from tiercast_core import names
from tiercast_core.propagation.keys import site_table

_Found = staged_changes.Found
_replace = msgspec.structs.replace


async def _evaluate(ctx: context.RequestContext, folder: bytes, patch: record.FolderPatch) -> steps.Candidate:
    return await steps.evaluate(ctx, folder, patch, is_return=True, is_checked=False)


async def find_differences(ctx: context.RequestContext, own: record.Record) -> selection.Differences:
    """Return what a running change alters at each site, whether or not the folder has the change already."""
    folder = own.change.prefix.encode()
    if not own.change.is_deferred:
        return await surveys.find_differences((await steps.evaluate(ctx, folder, own.new)).outcome)
    back = (await _evaluate(ctx, folder, own.old)).outcome
    return await surveys.find_differences(dataclasses.replace(back, before=back.after, after=back.before))


def _pin(
    outcome: evaluation.Outcome, earlier: evaluation.FolderState, sites: Collection[str]
) -> Mapping[names.SiteName, resolution.Assignment]:
    """Return the assignments of those sites that have earlier values, and whose values differ."""
    known, table, after = outcome.audience.sites if outcome.audience.is_published else {}, outcome.table, outcome.after
    wanted = {name: known[name] for name in map(names.SiteName, sites) if name in known}

    def keep(name: names.SiteName) -> sections.Overrides:
        own = selection.overrides(earlier, name, known[name])
        return sections.difference(own.over(earlier.base), after.base, own.values)

    return {
        name: resolution.Assignment(
            table.row(name), functools.partial(keep, name), after.sections.matching(name, known[name]),
            site_table.State.STAGED,
        )
        for name in map(names.SiteName, selection.find_differences(wanted, earlier, after))
        if not table.row(name).state.is_invalid and selection.overrides(earlier, name, known[name]).over(earlier.base)
    }  # fmt: skip


async def _prepare(
    ctx: context.RequestContext, own: record.Record, candidate: steps.Candidate
) -> tuple[record.Record, steps.Candidate]:
    """Return the record that waits for a pilot, and a write that holds its sites. The record may have no site."""
    earlier = (await _evaluate(ctx, own.change.prefix.encode(), own.old)).outcome.after
    pins = await anyio.to_thread.run_sync(_pin, candidate.outcome, earlier, own.deferral.sites)
    digests = [await anyio.to_thread.run_sync(proofs.digest, one) for one in (earlier, candidate.outcome.after)]
    version = ctx.state.version
    own = _replace(own, generation=version.generation, transition=proofs.Transition(digests[0], digests[1], version))
    outcome = dataclasses.replace(candidate.outcome, held=pins)
    return deferrals.hold(own, pins), candidate._replace(outcome=outcome)


# --- a submitted change -----------------------------------------------------------------------------------------------


async def write(
    own: submitted.Submitted, held: steps.HeldFolder, planned: record.Record, requested: record.Requested
) -> staged_changes.Found | None:
    """Write a change, which joins the folder's untried one if there is any. `planned` has its options, its sites and
    its `new` values. Return None if no site needs to be held. Raises the errors of `steps.evaluate` and `check_size`.
    """
    ctx, base, text = own.ctx, held.content.base, held.content.sections.text
    last = held.stored if held.stored is not None and held.stored.is_untried else None
    candidate = await steps.evaluate(ctx, base.folder, new := planned.new)
    old = steps.find_replaced(own.access.space.owned, base, new)
    if last is not None:
        undo = steps.invert(ctx, last, held.content)[0]
        new, old = replacements.extend(last.record.new, undo, new, text), replacements.overlay(old, undo)
    await steps.check_size(new, old, candidate.outcome)
    started = await own.build_record(planned.change, new, old, candidate.outcome, requested)
    started = _replace(started, deferral=_replace(planned.deferral, requests=(own.change_id,)))
    if last is not None:
        served = (await find_differences(ctx, last.record)).keys() - set(last.record.deferral.sites)
        started = deferrals.join(last.record, started, served)
    elif held.stored is not None:
        started = started.after(held.stored.record)
    started, candidate = await _prepare(ctx, started, candidate)
    if not started.deferral.sites:
        return None
    if own.is_dry_run:
        return _Found(outcome=staged_changes.UNTRIED, warnings=(_describe(started, is_joined=last is not None),))
    records = own.list_folder_records(base.folder)
    await held.defer(started, candidate._replace(keys=(*records, *candidate.keys)), own.caller.name)
    held.events.append((started.change, "was written untried, because no program that reads it is running"))
    return describe(own, own.access.space.owned.staged[base.folder], base.values.keys(), is_joined=last is not None)


def describe(
    own: submitted.Submitted, stored: record.Stored, had: Collection[bytes] = (), *, is_joined: bool = False
) -> staged_changes.Found:
    """Return the response to a request whose keys are part of an untried change. The folder `had` these names."""
    folder = stored.change.prefix.encode()
    gone = [folder + name for name in had if not key_names.is_type_marker(name)]
    responses = (
        kv.Response(op="delete", deleted=sum(name.startswith(key) if one.prefix else name == key for name in gone))
        if one.value is None
        else kv.Response(op="put")
        for key, one in own.keys
    )
    return _Found(
        outcome=staged_changes.UNTRIED,
        done=kv.Done(revision=stored.revision, responses=tuple(responses)),
        change=_replace(steps.describe(stored, own.access.rights), revision=stored.revision),
        warnings=(_describe(stored.record, is_joined=is_joined),),
    )


def _describe(own: record.Record, *, is_joined: bool) -> str:
    together = ", together with the earlier untried change" * is_joined
    return (
        f"the change is untried, because no program that reads it is running at {wording.listing(own.deferral.sites)}; "
        f"the first of these sites to return will try it{together}, and it can still go back then"
    )


# --- steps ------------------------------------------------------------------------------------------------------------


async def hold_again(
    ctx: context.RequestContext, held: steps.HeldFolder, without: Collection[str] = (), *, is_lost: bool = False
) -> None:
    """Take the later writes out of a deferred change, and hold its sites anew, including its pilot."""
    own, folder = held.running.record, held.content.base.folder
    undo = steps.invert(ctx, held.running, held.content)[0]
    new = replacements.extend(own.new, undo, record.FolderPatch(), held.content.sections.text)
    sites = tuple(site for site in own.deferral.sites if site not in without)
    deferral = _replace(own.deferral, sites=sites, lost_pilots=own.deferral.lost_pilots + is_lost)
    own = _replace(own, new=new, old=undo, deferral=deferral)
    own, candidate = await _prepare(ctx, own, await _evaluate(ctx, folder, record.FolderPatch()))
    if not own.deferral.sites:
        cause = "no program was left to try it" if without else "later writes have replaced its values"
        state = staged_changes.PASSED if without else staged_changes.SUPERSEDED
        own = own.ended(ctx.clock.wall(), state=state, cause=cause, stages=(), stage=1)
        held.events.append((own.change, f"has ended untried: {cause}"))
    await held.defer(own, candidate)


async def release(ctx: context.RequestContext, held: steps.HeldFolder, cause: str) -> str:
    """End a deferred change without its trial, and return a warning."""
    own = held.running.record
    ended = own.ended(ctx.clock.wall(), state=staged_changes.SUPERSEDED, cause=cause, stages=(), stage=1)
    await held.defer(ended, await _evaluate(ctx, held.content.base.folder, record.FolderPatch()))
    held.events.append((ended.change, f"has ended untried: {cause}"))
    sites = wording.listing(own.deferral.sites)
    return f"the untried change by {own.change.author} no longer waits for a trial, and goes to {sites}"


async def restart(ctx: context.RequestContext, held: steps.HeldFolder, step: deferrals.Restart) -> None:
    """Give up the pilot. The change goes back if it has lost too many."""
    own = held.running.record
    if own.deferral.lost_pilots + step.is_lost >= deferrals.LOST_PILOTS:
        await held.go_back(steps.Ending(staged_changes.WENT_BACK, f"{step.cause}, like the pilot before"))
        return
    await hold_again(ctx, held, is_lost=step.is_lost)
    held.events.append((own.change, f"waits for another pilot: {step.cause}"))


async def take_step(ctx: context.RequestContext, held: steps.HeldFolder, step: deferrals.Step) -> None:
    """Carry out a decision of `deferrals.Search`."""
    if isinstance(step, record.Record):
        await held.deliver(step, await _evaluate(ctx, held.content.base.folder, record.FolderPatch()))
        held.events.append((step.change, f"{wording.listing(step.change.stages[0].sites)} is trying the change"))
    elif isinstance(step, deferrals.Release):
        await hold_again(ctx, held, step.sites)
    elif isinstance(step, deferrals.Restart):
        await restart(ctx, held, step)
    elif step.kind is verdicts.Kind.PASS:
        await held.complete_stage(step.text, ())
    else:
        await held.go_back(steps.Ending(staged_changes.WENT_BACK, step.text, step.reason))
