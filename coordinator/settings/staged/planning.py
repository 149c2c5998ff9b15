"""Asks the programs whether they read a change of keys and can try it, and plans the stages of that change."""

import collections
import functools
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

import anyio.to_thread
import msgspec

from coordinator.keys import followers, site_changes
from coordinator.keyspace import owned_folders
from coordinator.keyspace.sites import evaluation
from coordinator.keyspace.stages import (
    baselines,
    deferrals,
    missed_keys,
    observations,
    proofs,
    record,
    retypes,
    selection,
)
from coordinator.request import context
from coordinator.settings.staged import folders, steps, surveys
from coordinator.state import keys
from tiercast import errors
from tiercast.api import readers, staged_changes
from tiercast.common import limits, wording
from tiercast_core.document import rollout_settings, topology, upward_keys

SURVEY_S: Final = 15.0  # for programs that are just taking the previous change, and for a restarted agent
_Found: Final = staged_changes.Found
_Condition: Final = baselines.Condition
_Stages = Sequence[staged_changes.Stage]


class Options(NamedTuple):
    """How a change is staged."""

    stages: tuple[str, ...]
    stage_s: float
    probation_s: float
    auto_revert: bool
    has_own_stages: bool
    """Whether the request has given the stages."""
    requires_pilot: bool
    requested: record.Requested
    """The stages and the time that the request or the folder has set."""
    wants_trial: bool = False
    """Whether the request sets either, and so asks for a trial even of values that have worked."""


def combine_options(
    request: staged_changes.NewChange, saved: staged_changes.SavedStages | None, *, is_quick: bool
) -> Options:
    stages, stage_s = (saved.stages, saved.stage_s) if saved else (None, None)
    if has_own_stages := request.stages is not msgspec.UNSET:
        stages = request.stages or ()
    if request.stage_s is not msgspec.UNSET:
        stage_s = request.stage_s
    is_instant = is_quick and stage_s is None
    return Options(
        staged_changes.STAGES if stages is None else stages,
        0.0 if is_instant else staged_changes.STAGE_S if stage_s is None else stage_s,
        0.0 if is_instant else limits.PROBATION_S,
        request.auto_revert,
        has_own_stages,
        request.require_pilot and has_own_stages,
        record.Requested(stages, stage_s),
        has_own_stages or request.stage_s is not msgspec.UNSET,
    )


def inherit_options(
    request: staged_changes.NewChange, replaced: record.Record, *, keeps_keys: bool, is_quick: bool
) -> Options:
    """Return the options of a change that replaces another one, whose options are its defaults. If it `keeps_keys` of
    that change, it can neither shorten their trial nor take their pilot away.
    """
    last, (stages, stage_s) = replaced.change, msgspec.structs.astuple(replaced.requested)
    if keeps_keys:
        is_shorter = request.stage_s is not msgspec.UNSET and request.stage_s < last.stage_s
        has_pilot = any(one != rollout_settings.REST for one in request.stages or ())
        request = msgspec.structs.replace(
            request,
            stages=request.stages if has_pilot else msgspec.UNSET,
            stage_s=msgspec.UNSET if is_shorter else request.stage_s,
            auto_revert=request.auto_revert or last.auto_revert,
        )
    defaults = staged_changes.SavedStages(prefix=last.prefix, stages=stages, stage_s=stage_s)
    return combine_options(request, defaults, is_quick=is_quick)


class Planner:
    """Decides about one change. It raises `UsageError` if a stage of the request matches no site, and `RefusedError` if
    the change needs stages that it cannot have.
    """

    def __init__(
        self, ctx: context.RequestContext, folder: bytes, selected: folders.Selected, options: Options
    ) -> None:
        self._ctx, self._folder, self._selected, self._options = ctx, folder, selected, options
        self._selectors = [one for one in options.stages if one != rollout_settings.REST]
        self._matches: dict[str, set[str]] = collections.defaultdict(set)
        """The named selectors of each site."""
        self._warnings: list[str] = []
        self.has_reporting_program = False
        """Whether `decide_without_values` has found one that reads the keys. Other roles may only have the right."""
        self.held: Collection[str] = ()
        """The sites that an untried change of the folder holds. Their programs do not run with the folder's values."""
        self.absent = record.Deferral()
        """If `decide` has found no program to try the change, the sites that should keep the earlier values."""

    def check_selectors(self) -> None:
        if not (self._options.has_own_stages and self._selectors):
            return
        if not site_changes.audience(self._ctx, self._folder).is_published:
            shown = upward_keys.format_key(self._folder)
            raise errors.RefusedError(
                f"{shown} is not published, so no site can get a change before the others",
                hint=f"nothing was written; leave out --stages, or run `tiercast kv configure {shown} --publish`",
            )
        selection.choose(self._selectors, self._match_sites(), {}, ())  # reports a typo before the survey

    def _match_sites(self) -> Mapping[str, set[str]]:
        if not self._matches:
            document, sites = self._ctx.state.document, site_changes.audience(self._ctx, self._folder).sites
            self._matches.update({site: {f"site:{site}"} for site in sites})
            is_named = any(not one[0].isdigit() for one in self._selectors)
            for server, site in topology.site_by_server(document).items() if is_named else ():
                labels = rollout_settings.server_labels(document, server, site)
                self._matches.get(site, set()).update(rollout_settings.matching_stages(server, site, labels))
        return self._matches

    async def decide_without_values(self) -> staged_changes.Found | None:
        """Return the decision if no program reads any of the keys. For unpublished keys, this needs no I/O."""
        ctx, selected = self._ctx, self._selected
        if followers.has_reports(ctx, selected):
            self.has_reporting_program = True
            return None
        if await followers.may_lack_reports(ctx, selected):
            return _Found(outcome=staged_changes.COLLECTING, expected_s=followers.collecting_s(ctx))
        if not site_changes.is_published(ctx, selected):
            return _Found(outcome=staged_changes.UNREAD)
        sites = site_changes.audience(ctx, self._folder).sites
        seen = await surveys.observe(ctx, surveys.Question(self._folder.decode(), 0, sites))
        reading = [one for one in seen.programs if owned_folders.touches(selected, one.prefix.encode())]
        self.has_reporting_program = any(one.state in observations.REPORTING for one in reading)
        if reading or (seen.offline_sites and self._options.requires_pilot):
            return None
        if seen.departures or self._may_have_absent_readers(seen):
            return None
        if seen.collecting_s:
            return _Found(outcome=staged_changes.COLLECTING, expected_s=seen.collecting_s)
        return _describe_untried(dict.fromkeys(seen.offline_sites, _Condition.OFFLINE))

    def _may_have_absent_readers(self, seen: observations.Observation) -> bool:
        """An offline site cannot be asked, so it counts as a reader of every folder of settings."""
        if not (offline := set(seen.offline_sites).difference(seen.serverless_sites)):
            return False
        owned = steps.keyspace(self._ctx).owned
        is_applied = any(owned_folders.touches(self._selected, one) for one in (*owned.recorded, *owned.staged))
        return is_applied or surveys.has_settings_role(self._ctx, self._folder.decode(), offline)

    def plan_options(self) -> staged_changes.Change:
        """Return a change with the options of the request, but without stages."""
        options = self._options
        return staged_changes.Change(
            prefix=self._folder.decode(),
            stage_s=options.stage_s,
            probation_s=options.probation_s,
            tries_once=options.requested == record.Requested(),
            watch_s=staged_changes.WATCH_S * (options.auto_revert and not self._ctx.deps.is_quick),
            auto_revert=options.auto_revert,
        )

    async def decide(self, outcome: evaluation.Outcome) -> staged_changes.Found:
        """Return the decision, with a `change` if that is to be staged."""
        ctx, folder = self._ctx, self._folder.decode()
        differences = {site: own for site, own in (await surveys.find_differences(outcome)).items() if own}
        if not differences:
            return _Found(outcome=staged_changes.UNREAD)
        revision, sites = (await ctx.store.scan(keys.LEASE, limit=1)).revision, differences.keys() - {record.CLIENTS}
        seen = await surveys.observe(ctx, surveys.Question(folder, revision, sites, SURVEY_S, includes_clients=True))
        missed_keys.check_site_values(
            folder, differences, outcome.after.base.values, surveys.list_site_clients(ctx, folder)
        )
        found = await self._decide_with_programs(
            outcome, differences, seen._replace(invalid_sites=outcome.table.invalid_sites)
        )
        unused = missed_keys.describe_unused(folder, differences, seen.programs)
        return msgspec.structs.replace(found, warnings=(*found.warnings, *unused))

    async def _decide_with_programs(
        self, outcome: evaluation.Outcome, differences: selection.Differences, seen: observations.Observation
    ) -> staged_changes.Found:
        ctx, folder, sites = self._ctx, self._folder.decode(), differences.keys() - {record.CLIENTS}
        earlier = steps.keyspace(ctx).owned.staged_changes_of([(self._folder, True)])
        outcomes = (one for stored in earlier if not stored.is_running for one in record.outcomes(stored.change))
        failed_changes = baselines.find_failed_changes(outcomes, ctx.clock.wall())
        thawed = seen._replace(frozen=()) if seen.is_system_frozen else seen
        baseline = baselines.take(thawed, folder, differences, failed_changes)
        if self.held and baseline.has_working_program:
            seen = seen._replace(programs=[one for one in seen.programs if one.site not in self.held])
            baseline = baselines.take(thawed._replace(programs=seen.programs), folder, differences, failed_changes)
        conditions = {site: baseline.conditions[site] for site in sites}
        if seen.collecting_s and (self._options.requires_pilot or _Condition.READY not in conditions.values()):
            return _Found(outcome=staged_changes.COLLECTING, expected_s=seen.collecting_s)
        if not baseline.has_working_program:
            if await followers.may_lack_reports(ctx, self._selected):
                return _Found(outcome=staged_changes.COLLECTING, expected_s=followers.collecting_s(ctx))
            if baseline.has_failing_program:
                return _Found(outcome=staged_changes.FAILING)
            if witnesses := baselines.take(seen._replace(frozen=()), folder, differences).witnesses:
                _reject_frozen_sites({one.site for one in witnesses})
            absent = {site: one for site, one in conditions.items() if one in baselines.ABSENT}
            self._find_absent_pilots([staged_changes.Stage(selector="", sites=tuple(absent))], conditions)
            may_return = seen if self._may_have_absent_readers(seen) else seen._replace(offline_sites=())
            self.absent = deferrals.find_absent(may_return, folder, differences)
            return _describe_untried(absent)
        _reject_freeze(seen)
        present, is_complete = _list_present(folder, seen, differences), not (seen.incomplete or seen.lacks_clients)
        may_skip = is_complete and not self._options.wants_trial
        if may_skip and await anyio.to_thread.run_sync(retypes.is_unnoticed, outcome, present):
            return _Found(outcome=staged_changes.UNREAD)
        if may_skip and await self._is_proven(outcome, seen, present):
            return _Found(outcome=staged_changes.PROVEN)
        change = await self._plan_stages({site: differences[site] for site in sites}, baseline, conditions)
        return _Found(outcome=staged_changes.STAGED, change=_add_forecast(change, seen, baseline.witnesses))

    async def _is_proven(
        self, outcome: evaluation.Outcome, seen: observations.Observation, present: Collection[readers.Reader]
    ) -> bool:
        """Return whether the folder returns to a state with which all programs that it concerns have run well."""
        ctx = self._ctx
        if (last := steps.keyspace(ctx).owned.staged.get(self._folder)) is None or not last.record.proofs:
            return False
        state = await anyio.to_thread.run_sync(proofs.digest, outcome.after)
        own = (one for one in last.record.proofs if one.state == state)
        return any(proofs.covers(one, seen, present, ctx.state.version, ctx.clock.wall()) for one in own)

    async def plan_replacement(
        self, outcome: evaluation.Outcome, replaced: record.Record
    ) -> staged_changes.Change | None:
        """Plan the successor of a running change, without waiting for any program. The programs at that change's sites
        do not run with the earlier values, so those sites count as they did when they got it. Return None if all
        readers have gone offline, so that the successor would reach them untried.
        """
        ctx, folder, last = self._ctx, self._folder.decode(), replaced.change
        differences = {site: own for site, own in (await surveys.find_differences(outcome)).items() if own}
        revision, sites = (await ctx.store.scan(keys.LEASE, limit=1)).revision, differences.keys() - {record.CLIENTS}
        seen = await surveys.observe(ctx, surveys.Question(folder, revision, sites, includes_clients=True))
        _reject_freeze(seen := seen._replace(invalid_sites=outcome.table.invalid_sites))
        failed_changes = baselines.find_failed_changes(last.earlier, ctx.clock.wall())
        baseline = baselines.take(seen, folder, differences, failed_changes)
        witnessed = {one.site for one in replaced.witnesses if one.digest not in replaced.unconfirmed}
        witnessed.update(site for one in last.stages[:-1] for site in one.sites)
        pilots = [site for one in last.stages[: last.stage] for site in one.sites if site in sites]
        pilots = [one for one in pilots if one in witnessed and baseline.conditions[one] not in baselines.ABSENT]
        is_deserted = not (pilots or baseline.has_working_program or baseline.has_failing_program or last.is_written)
        if is_deserted and deferrals.find_absent(seen, folder, differences).sites:
            return None
        baseline.conditions.update(dict.fromkeys(pilots, _Condition.READY))
        if keeps_pilot := bool(pilots) and self._selectors[:1] == ["1"]:
            self._selectors[0] = f"site:{pilots[0]}"
        conditions = {site: baseline.conditions[site] for site in sites}
        change = await self._plan_stages({site: differences[site] for site in sites}, baseline, conditions)
        if keeps_pilot:
            first = msgspec.structs.replace(change.stages[0], selector="1", is_required=False)
            change = msgspec.structs.replace(change, stages=(first, *change.stages[1:]))
        return _add_forecast(change, seen, (*baseline.witnesses, *replaced.witnesses))

    async def _plan_stages(
        self,
        differences: selection.Differences,
        baseline: baselines.Baseline,
        conditions: Mapping[str, baselines.Condition],
    ) -> staged_changes.Change:
        options, matches = self._options, self._match_sites()
        selectors = self._find_usable_selectors() if differences else []
        if (tries_once := options.requested == record.Requested()) and len(differences) < selection.MANY_SITES:
            selectors[1:] = ["0"] * len(selectors[1:])
        ready, impaired = baseline.sites(_Condition.READY), baseline.sites(*baselines.IMPAIRED)
        if not (qualified := differences.keys() & ready or differences.keys() & impaired):
            qualified = impaired = differences.keys() & baseline.settling
        sites = {} if options.has_own_stages else site_changes.audience(self._ctx, self._folder).sites
        labels = {str(name): site.labels for name, site in sites.items()}
        choose = functools.partial(selection.choose, rank=baseline.rank)
        stages = await anyio.to_thread.run_sync(choose, selectors, matches, differences, ready, impaired, labels)
        if tries_once:
            trying = {site: labels[site] for site in differences.keys() & {*ready, *impaired}}
            stages = await anyio.to_thread.run_sync(selection.mark_brief, stages, differences, trying)
            stages = tuple(
                msgspec.structs.replace(one, selector="labels") if one.selector == "0" else one for one in stages
            )
        first = stages[0]
        for selector, text in self._find_absent_pilots(stages, conditions).items():
            replacement = f"{wording.listing(first.added)} will try it instead"
            self._warnings.append(f"{text}; {replacement if first.selector == selector else 'the stage is skipped'}")
        is_named = not first.selector[0].isdigit()
        if first.added and is_named and not any(first.selector in matches[one] for one in differences):
            added = wording.listing(first.added)
            self._warnings.append(f"the change affects no site of the stage {first.selector}; {added} will try it")
        left = _group({one: conditions[one] for one in stages[-1].sites if selectors and one not in qualified})
        if untried := await anyio.to_thread.run_sync(selection.find_untried, stages, differences):
            left[selection.UNTRIED] = untried
        if options.requires_pilot:
            stages = tuple(msgspec.structs.replace(one, is_required=_has_named_pilot(one)) for one in stages)
        return msgspec.structs.replace(
            self.plan_options(), stages=stages, left_for_last=left, warnings=tuple(self._warnings)
        )

    def _find_usable_selectors(self) -> list[str]:
        """A saved stage may name a site that has been closed since."""
        inner = (one for one in steps.keyspace(self._ctx).owned.sections if one != self._folder)
        if other := next((one for one in inner if owned_folders.touches(self._selected, one)), None):
            shown = upward_keys.format_key(other)
            self._warnings.append(f"all sites get the change together, because only a part of it lies in {shown}")
            return []
        known = set[str]().union(*self._match_sites().values())
        gone = [one for one in self._selectors if not one[0].isdigit() and one not in known]
        self._warnings += (f"the saved stage {one} matches no site that gets the folder" for one in gone)
        return [one for one in self._selectors if one not in gone] or ["1"] * bool(gone)

    def _find_absent_pilots(self, stages: _Stages, conditions: Mapping[str, baselines.Condition]) -> dict[str, str]:
        """Describe the named stages whose own sites cannot try the change. Raises `RefusedError` if one is required."""
        found = {}
        for selector, sites in selection.find_absent_pilots(self._selectors, self._match_sites(), stages).items():
            causes = _describe({one: conditions[one] for one in sites})
            found[selector] = f"no site of the stage {selector} can try the change ({causes})"
            if self._options.requires_pilot:
                hint = "nothing was written; wait for these sites, or let others try it with --no-require-pilot"
                raise errors.RefusedError(found[selector], hint=hint)
        return found


def _list_present(
    folder: str, seen: observations.Observation, differences: selection.Differences
) -> list[readers.Reader]:
    """Return the processes that read any of the changed keys."""
    return [
        one
        for one in seen.programs
        if one.site in differences and not observations.is_job(one) and one.state in observations.REPORTING
        if baselines.reads_change(one, folder, differences)
    ]


def _reject_freeze(seen: observations.Observation) -> None:
    if seen.is_system_frozen:
        hint = "nothing was written; wait until the freeze ends, or write a fix at once with --urgent"
        raise errors.RefusedError("a staged change cannot start, because the whole system is frozen", hint=hint)


def _reject_frozen_sites(sites: Collection[str]) -> None:
    raise errors.RefusedError(
        f"no site can try the change, because all with a running program are frozen: {wording.listing(sorted(sites))}",
        hint="nothing was written; wait until the freeze ends, or write a fix at once with --urgent",
    )


def _has_named_pilot(stage: staged_changes.Stage) -> bool:
    return ":" in stage.selector and len(stage.sites) > len(stage.added)


def _describe_untried(absent: Mapping[str, baselines.Condition]) -> staged_changes.Found:
    if not absent:
        return _Found(outcome=staged_changes.UNREAD)
    return _Found(outcome=staged_changes.UNTRIED, warnings=(f"no program has tried the change ({_describe(absent)})",))


def _add_forecast(
    change: staged_changes.Change, seen: observations.Observation, witnesses: Collection[record.Witness]
) -> staged_changes.Change:
    """Add the least time that the stages take, and the sites without programs. Unless each thing is tried once, the
    replicas that follow the first one take as long again.
    """
    digests, times_s = {one.digest for one in witnesses}, collections.defaultdict[str, dict[object, float]](dict)
    processes, runs_s = collections.Counter[bytes](), collections.defaultdict[str, float](float)
    for one in (one for one in seen.programs if digests & {seen.identify_program(one), seen.identify_process(one)}):
        processes[program := seen.identify_program(one)] += 1
        restarts = one.restarts or seen.role_of(one).restarts or (one.role and not one.pid)
        run_s = max(change.stage_s, change.probation_s) if restarts else change.stage_s
        runs_s[one.site] = max(runs_s[one.site], run_s)
        times_s[one.site][seen.identify_code(one)] = run_s * (1 if change.tries_once else min(processes[program], 2))
    total_s, tried, stages = 0.0, set[object](), []
    may_read = {*(one.site for one in seen.programs), *(one.site for one in witnesses), *seen.offline_sites}
    for stage in change.stages:
        sites = *stage.sites, *[record.CLIENTS] * (stage is change.stages[-1])
        own = [pair for site in sites for pair in times_s[site].items()]
        total_s += max((run_s for code, run_s in own if not (stage.is_brief and code in tried)), default=0.0)
        tried.update(code for code, _ in own)
        # A client of the coordinator may run at any site.
        empty = (
            ()
            if seen.incomplete or record.CLIENTS in may_read
            else tuple(site for site in stage.sites if site not in may_read)
        )
        longest_s = max((runs_s[site] for site in sites), default=0.0)
        stages.append(msgspec.structs.replace(stage, run_s=longest_s, without_programs=empty))
    return msgspec.structs.replace(change, stages=tuple(stages), expected_s=total_s)


def _group(conditions: Mapping[str, baselines.Condition]) -> dict[str, tuple[str, ...]]:
    groups = collections.defaultdict(list)
    for site, one in sorted(conditions.items()):
        groups[(_Condition.UNHEALTHY if one is _Condition.REJECTING else one).value].append(site)
    return {cause: tuple(sites) for cause, sites in groups.items()}


def _describe(conditions: Mapping[str, baselines.Condition]) -> str:
    return "; ".join(f"{cause}: {wording.listing(sites)}" for cause, sites in _group(conditions).items())
