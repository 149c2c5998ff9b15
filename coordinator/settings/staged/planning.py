"""Asks the programs which sites can try a change of settings, and plans the stages of that change."""

import collections
from collections.abc import Mapping
from typing import Final

import anyio.to_thread
import msgspec

from coordinator.keyspace.sites import evaluation
from coordinator.keyspace.stages import baselines, record, selection
from coordinator.request import context
from coordinator.settings.staged import steps, surveys
from coordinator.state import keys
from tiercast import errors
from tiercast.api import staged_changes
from tiercast.common import wording
from tiercast_core.document import rollout_settings, topology

SURVEY_S: Final = 15.0  # for programs that are just taking the previous change, and for a restarted agent
_READY, _REJECTING = baselines.Condition.READY, baselines.Condition.REJECTING


async def add_stages(
    ctx: context.RequestContext,
    change: staged_changes.Change,
    request: staged_changes.NewChange,
    outcome: evaluation.Outcome,
) -> staged_changes.Change:
    """Raises `UsageError` if a selector matches no site, and `RefusedError` if too few sites can try the change."""
    differences = dict(await surveys.find_differences(outcome))
    del differences[record.CLIENTS]
    selectors = request.stages or ()
    has_early_stage = any(one != rollout_settings.REST for one in selectors)
    document, matches = ctx.state.document, {str(site): {f"site:{site}"} for site in outcome.audience.sites}
    for server, site in topology.site_by_server(document).items() if has_early_stage else ():
        labels = rollout_settings.server_labels(document, server, site)
        matches.get(site, set()).update(rollout_settings.matching_stages(server, site, labels))
    selection.choose(selectors, matches, {}, ())  # reports a typo before any server is asked
    conditions = await _find_conditions(ctx, outcome, differences) if has_early_stage and differences else {}
    ready = {site for site, one in conditions.items() if one is _READY}
    impaired = {site for site, one in conditions.items() if one in baselines.IMPAIRED}
    if conditions and not (ready or impaired):
        raise errors.RefusedError(
            f"no site whose values change can try the change first ({_describe(conditions)})",
            hint="nothing was written; wait for these sites, or use --auto-revert instead of --stages",
        )
    stages = await anyio.to_thread.run_sync(selection.choose, selectors, matches, differences, ready, impaired)
    warnings = []
    for selector, sites in selection.find_absent_pilots(selectors, matches, stages).items():
        causes = _describe({one: conditions[one] for one in sites})
        text = f"no site of the stage {selector} can try the change ({causes})"
        if request.require_pilot:
            raise errors.RefusedError(text, hint="nothing was written; wait for these sites, or name other pilots")
        replacement = f"{wording.listing(stages[0].added)} will try it instead"
        warnings.append(f"{text}; {replacement if stages[0].selector == selector else 'the stage is skipped'}")
    first = stages[0]
    if (
        first.added
        and not first.selector[0].isdigit()
        and not any(first.selector in matches[one] for one in differences)
    ):
        added = wording.listing(first.added)
        warnings.append(f"the change affects no site of the stage {first.selector}; {added} will try it")
    left = _group({one: conditions[one] for one in stages[-1].sites if conditions and one not in (ready or impaired)})
    if untried := await anyio.to_thread.run_sync(selection.find_untried, stages, differences):
        left["with values that no earlier stage tries"] = untried
    return msgspec.structs.replace(change, stages=stages, left_for_last=left, warnings=tuple(warnings))


async def _find_conditions(
    ctx: context.RequestContext, outcome: evaluation.Outcome, differences: selection.Differences
) -> dict[str, baselines.Condition]:
    """The sites of a running change count as healthy, because they return to the folder's values first."""
    folder = outcome.after.base.folder
    stored = steps.keyspace(ctx).owned.staged.get(folder)
    pilots = {one.site for one in stored.record.witnesses} if stored and not stored.change.is_written else set()
    revision = (await ctx.store.scan(keys.LEASE, limit=1)).revision
    question = surveys.Question(folder.decode(), revision, differences.keys() - pilots, SURVEY_S)
    seen = (await surveys.observe(ctx, question))._replace(invalid_sites=outcome.table.invalid_sites)
    seen = seen._replace(offline_sites={*seen.offline_sites, *surveys.find_offline_sites(ctx, question.folder, pilots)})
    failed_changes = baselines.find_failed_changes(record.outcomes(stored.change) if stored else (), ctx.clock.wall())
    conditions = baselines.take(seen, question.folder, differences, failed_changes).conditions
    unreported = baselines.Condition.UNREPORTED
    return {site: _READY if site in pilots and one is unreported else one for site, one in conditions.items()}


def _group(conditions: Mapping[str, baselines.Condition]) -> dict[str, tuple[str, ...]]:
    groups = collections.defaultdict(list)
    for site, one in sorted(conditions.items()):
        groups[(baselines.Condition.UNHEALTHY if one is _REJECTING else one).value].append(site)
    return {cause: tuple(sites) for cause, sites in groups.items()}


def _describe(conditions: Mapping[str, baselines.Condition]) -> str:
    return "; ".join(f"{cause}: {wording.listing(sites)}" for cause, sites in _group(conditions).items())
