"""Finds out whether a change gets the default stages, and which servers try it first.

A *trial* is a rollout for which nobody has chosen stages. It has the times of a staged change of settings, and each
changed program runs for the full time only once. `rules/cohorts.py` chooses the pilots from the facts collected here.
"""

from collections.abc import Collection, Mapping, Sequence

import anyio.to_thread
import msgspec

from coordinator.releases.rollout.planning import conditions, faults, windows
from coordinator.releases.rollout.rules import cohorts, policy
from coordinator.releases.rollout.tracks import request
from coordinator.request import context
from coordinator.state import membership, rollout_record
from tiercast_core import names
from tiercast_core.document import identities, model, references
from tiercast_core.document.changes import diff, transition
from tiercast_core.document.reading import application_sections

_IN_PLACE = frozenset({diff.RoleAction.RESTART, diff.RoleAction.HOT})


def is_enabled(ctx: context.RequestContext) -> bool:
    """Return whether the system tries changes. A development server does not."""
    return not ctx.deps.is_quick


async def needs_of_change(
    ctx: context.RequestContext, change: request.ChangeRequest, texts: Sequence[tuple[str, str]], plan: transition.Plan
) -> policy.Trial | None:
    """Return what a change needs of a trial, or None if it neither alters a running program nor adds one at several
    existing sites. `texts` are the source files.
    """
    if change.kind is not policy.Kind.APPLY or plan.refusals or not is_enabled(ctx):
        return None
    enrolled, in_service = membership.by_name(ctx.state.content), ctx.state.expanded.by_server
    changed = [
        one
        for one in _changed_programs(plan.difference)
        if any(place.server in enrolled and in_service.get(place.server) for place in one.new_locations)
    ]
    sites = {place.site for one in changed for place in one.new_locations}
    if len(sites) < 2 and _IN_PLACE.isdisjoint(one.action for one in changed):
        return None
    is_declined = await anyio.to_thread.run_sync(application_sections.declines_revert, texts, change.applications)
    return policy.Trial(
        sites=len(sites),
        restarts=any(one.action is not diff.RoleAction.HOT for one in changed),
        may_revert=not (is_declined or any(map(_may_convert_data, changed))),
    )


def _changed_programs(difference: diff.Difference) -> list[diff.RoleChange]:
    """Return the changes that start, restart or reload a program. A job shows nothing before its next run."""
    others = {*model.CORE_TYPES, *references.JOBS}
    return [one for one in difference.roles if one.placed is not None and one.placed.type not in others]


def _may_convert_data(change: diff.RoleChange) -> bool:
    """Return whether a role is stateful or one-off, so that its earlier version may not be able to run any more."""
    assert change.placed is not None
    params = change.placed.params
    ready = params.get("ready")
    is_one_off = params.get("restart") == "never" or (isinstance(ready, Mapping) and bool(ready.get("done")))
    return is_one_off or identities.is_stateful(change.placed)


def describe_candidates(
    ctx: context.RequestContext,
    rules: rollout_record.Policy,
    document: model.Document,
    difference: diff.Difference,
    members: Collection[cohorts.AffectedServer],
) -> list[cohorts.AffectedServer]:
    """Add to the affected servers what the choice of pilots depends on."""
    programs: dict[names.ServerName, set[str]] = {}
    changes, wall = _changed_programs(difference), ctx.clock.wall()
    for change in changes:
        for place in change.new_locations:
            programs.setdefault(place.server, set()).add(change.template or f"role {change.role}")
    changed = {one.role for one in changes}
    failing = {server for server, one in faults.failing_roles(ctx.convergence) if one.role in changed}
    openings = {
        site: windows.last_opening(ctx, [(site, conditions.window_of(ctx, rules, document, site))], wall) - wall
        for site in ({one.site for one in members} if rules.window else ())
    }
    return [
        msgspec.structs.replace(
            one,
            programs=frozenset(programs.get(one.name, ())),
            is_failing=one.id in failing,
            opens_in_s=round(openings.get(one.site, 0.0)),
        )
        for one in members
    ]
