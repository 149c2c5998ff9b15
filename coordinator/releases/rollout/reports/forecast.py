"""Computes the forecast of a change from the state that its transaction would commit.

This module gathers the inputs and groups the result. `restarts.projection` decides which programs restart when, and
`forecast_notes` finds what can delay or endanger those restarts.
"""

import shlex
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence

import msgspec

from coordinator.releases.artifacts import usage
from coordinator.releases.revisions import document_source, kept_source, plan
from coordinator.releases.rollout.actions import engine, transaction
from coordinator.releases.rollout.planning import conditions, withdrawn_changes
from coordinator.releases.rollout.reports import forecast_notes
from coordinator.releases.rollout.rules import policy
from coordinator.releases.rollout.tracks import request
from coordinator.request import context, health, release_names, rollout_history, tracks
from coordinator.restarts import handovers, pending, projection, turn_taking, urgent_fixes
from coordinator.state import failover, holds, membership, rollout_record
from coordinator.state import state as mic_state
from coordinator.state.rollout_record import State
from tiercast.api import forecast
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import expansion, maintenance_windows, model, rollout_settings, topology
from tiercast_core.document.changes import application_changes, diff
from tiercast_core.propagation.protocol import activity, effective, messages, objects

INTERRUPTED_SETS = 50  # roles without a template are sets of their own, and there may be thousands
_CAUSES = (forecast.CHANGE, forecast.EARLY, forecast.HANDOVER, forecast.RESCHEDULED, forecast.WAITING)


class _RevisionCache:
    """The revisions of the last forecast. While a release waits, every forecast compares the same old documents."""

    revisions: projection.Revisions | None = None


async def predict_restarts(
    ctx: context.RequestContext, after: mic_state.State, proposal: request.Proposal | None = None
) -> forecast.Forecast:
    """Return the restarts that follow if the state `after` is committed. `proposal` is None for a command that only
    steers a rollout.
    """
    return await _forecast(ctx, after, [(ctx, after)], proposal)


async def predict_for_transaction(
    txn: transaction.Transaction, proposal: request.Proposal | None = None
) -> forecast.Forecast:
    """Return the restarts of a transaction's applications that follow if it is committed, and those of the other
    applications whose waiting restarts it moves. Raises the errors of `Transaction.for_whole_system`.
    """
    if not txn.ctx.applications:
        return await predict_restarts(txn.ctx, txn.state, proposal)
    whole, views = (await txn.for_whole_system()).state, []
    track_by_application = dict.fromkeys(sorted(txn.ctx.applications), txn.ctx.track)
    documents = (whole.document,) if proposal is None else (whole.document, proposal.document.document)
    if any(_changes_windows(txn.ctx.state.document, one) for one in documents):
        joint = whole.latest_rollout.staged
        for name in sorted({*tracks.application_names(txn.ctx.state)} & {*tracks.application_names(whole)}):
            is_joint = joint is not None and name in (joint.applications or (name,))
            track_by_application.setdefault(name, tracks.JOINT if is_joint else name)
    for name, track in track_by_application.items():
        own = whole.application_rollouts.get(name)
        ctx = tracks.context_for_track(txn.ctx, name if own is not None and own.staged else track, (name,))
        after = tracks.project_state(whole, ctx.track, frozenset((name,)))
        views.append((ctx, msgspec.structs.replace(after, prepared=whole.prepared)))
    predicted = await _forecast(txn.ctx, txn.state, views, proposal)
    notes = (*forecast_notes.for_other_tracks(txn.ctx, whole), *predicted.notes)
    return msgspec.structs.replace(predicted, notes=notes)


def _changes_windows(old: model.Document, new: model.Document) -> bool:
    """Return whether a site's window, which all applications share, may open at another time in the document `new`."""
    return old is not new and any(
        setting(old, site) != setting(new, site)
        for site in old.sites.keys() & new.sites.keys()
        for setting in (maintenance_windows.of_site, rollout_settings.zone_name)
    )


async def _forecast(
    ctx: context.RequestContext,
    after: mic_state.State,
    views: Sequence[tuple[context.RequestContext, mic_state.State]],
    proposal: request.Proposal | None,
) -> forecast.Forecast:
    """`views` holds the view of each application, with its state after the change."""
    record = after.latest_rollout.staged
    revision = after.version.revision if record is None else record.version.revision
    found, groups, left_out = list[projection.Restart](), list[forecast.Restarts](), 0
    revisions = projection.Revisions(ctx.catalogue)
    turns = turn_taking.TurnTaking(
        ctx.state.expanded,
        "" if record is None else record.policy.keep_per,
        by_type=not kept_source.uses_tiercast2_rules(ctx, () if proposal is None else proposal.document.texts),
    )
    for own, state in () if ctx.state.content.target is None else views:
        restarts = _without_overridden_release(await _restarts(own, state, proposal, revisions), proposal)
        if ctx.applications.isdisjoint(own.applications) and own.applications:
            if record is not None and proposal is not None and state.latest_rollout.staged is None:
                document, target = proposal.document.document, state.target
                activation = _target_with_freezes(own, target, state.document)
                restarts = list(projection.reschedule(restarts, activation, document, is_prompt=len(record.steps) == 1))
            if all(one.cause != forecast.RESCHEDULED for one in restarts):
                continue
        grouped, more = await plan.run_in_thread_if_large(after, _group_restarts, restarts, turns)
        groups += (msgspec.structs.replace(one, application="".join(own.applications)) for one in grouped)
        found, left_out = found + restarts, left_out + more
    revisions.differences.clear()
    is_lasting = any(one.timing.at or not one.server.online for one in found)
    ctx.component(_RevisionCache).revisions = revisions if is_lasting else None
    settings = () if proposal is None or proposal.is_unchanged else policy.settings(proposal.policy)
    waiting = {number for group in groups for number in group.waiting_revisions}
    messages = {number: release_names.message_of(ctx, number) for number in sorted(waiting)}
    return forecast.Forecast(
        revision=revision,
        policy=tuple(forecast.Setting(*setting) for setting in settings),
        restarts=tuple(groups),
        notes=(
            *forecast_notes.for_stop_delays(found, turns),
            *forecast_notes.for_restarts(ctx, after, found, proposal),
        ),
        early=_early_start_summary(found, proposal),
        messages={number: message for number, message in messages.items() if message},
        first_revisions={
            number: first
            for number in sorted({revision, *waiting})
            if (first := release_names.first_revision(ctx, number))
        },
        left_out=left_out,
        postponed_fixes=()
        if after.content.target is None
        else tuple(sorted({site for view in views for site in urgent_fixes.undeliverable_sites(*view)})),
        applications=tuple(sorted(ctx.applications)),
    )


# --- inputs -----------------------------------------------------------------------------------------------------------


async def _restarts(
    ctx: context.RequestContext,
    after: mic_state.State,
    proposal: request.Proposal | None,
    revisions: projection.Revisions,
) -> list[projection.Restart]:
    before, servers = ctx.state, list(_servers(ctx, await withdrawn_changes.idle_canaries(ctx)))
    await _load(ctx, after, servers, proposal, revisions)
    servers = [msgspec.structs.replace(one, running_document=revisions.document(one.runs)) for one in servers]
    revisions = revisions.of_application("".join(ctx.applications), after.document)
    old, new = (_target_with_freezes(ctx, state.target, state.document) for state in (before, after))
    staged = await _staged(ctx, after, revisions)
    joining = [] if staged is None else list(_late_enrolling_servers(ctx, after, staged.record, revisions))
    steps = [step async for step in _later_steps(ctx, after, proposal, is_staged=staged is not None)]
    uninstalled = list(_step_restarts_of_unenrolled_servers(ctx, after, steps))
    starts_migration = any(step.is_own for step in steps) or bool(proposal and proposal.migration_steps)
    if steps and steps[0].number == 1 and steps[0].is_own:
        staged = _first_step(after, steps.pop(0), revisions)
    final = steps[-1].document if steps else after.document if staged is None else revisions.document(staged.revision)
    standbys = {
        key
        for key, state in ctx.component(failover.FailoverState).instances.items()
        if state not in {activity.ACTIVE, activity.UNKNOWN}
    }

    sites_without_fix = urgent_fixes.undeliverable_sites(ctx, after)

    def project() -> list[projection.Restart]:
        projected = projection.RestartPredictor(revisions, old, new, staged, sites_without_fix)
        found = [restart for server in servers for restart in projected.restarts(server)]
        found += (restart for one in joining for restart in projected.after_joining(*one))
        if starts_migration:
            found = [projection.mark_as_first_step(restart) for restart in found]
        found += (restart for step in steps for restart in projection.later_step_restarts(step, servers))
        found += uninstalled
        return [
            *found,
            *handovers.follower_restarts(found, servers, _documents(revisions, servers, final), standbys),
        ]

    return await plan.run_in_thread_if_large(max(before, after, key=lambda state: len(state.body)), project)


def _documents(
    revisions: projection.Revisions, servers: Sequence[projection.Server], final: model.Document
) -> tuple[list[expansion.Expanded], expansion.Expanded]:
    running = sorted({server.runs for server in servers}, reverse=True)
    documents = {revisions.digests[number]: revisions.document(number) for number in running}
    return list(map(expansion.expand, documents.values())), expansion.expand(final)


def _servers(ctx: context.RequestContext, idle: Mapping[names.ServerId, int]) -> Iterator[projection.Server]:
    """Yield the enrolled servers. `idle` is the result of `withdrawn_changes.idle_canaries`."""
    view, stored = ctx.convergence, {record.digest for record in ctx.state.records.values()}
    for server, entry in view.targets.items():
        facts, since = view.facts[server], pending.running_revision(ctx, server)
        if membership.is_enrolled(server):
            report = facts.report
            yield projection.Server(
                server,
                entry.name,
                entry.site,
                bool(facts.links),
                since if since in ctx.state.records else _probable_revision(ctx, server),
                idle.get(server, since),
                view.is_waiting_for_window(server),
                () if report is None else tuple(one.role for one in report.roles if one.serves),
                health.has_ever_connected(ctx, server),
                facts.ack is not None and bool(facts.ack.digest) and facts.ack.digest not in stored,
                () if report is None else _failed_roles(report),
            )


def _failed_roles(ack: messages.AckState) -> tuple[names.RoleName, ...] | None:
    failed = tuple(one.role for one in ack.roles if one.outcome is not messages.Outcome.OK)
    return None if usage.hides_failed_roles(ack) or len(failed) >= limits.ACK_ROLES else failed


def _late_enrolling_servers(
    ctx: context.RequestContext,
    after: mic_state.State,
    record: rollout_record.Record,
    revisions: projection.Revisions,
) -> Iterator[tuple[projection.Server, objects.RestartConditions]]:
    """Yield the servers that can still enroll during the stages of a rollout, with the conditions of their restart."""
    if len(record.steps) == 1 and not record.steps[0].is_gradual:
        return
    enrolled, active = membership.by_name(ctx.state.content), after.version.revision
    wanted = revisions.document(record.version.revision)
    for name, site in topology.site_by_server(after.document).items():
        if name not in enrolled:
            server = _unenrolled_server(name, site, active)
            window = "" if record.ignores_window else conditions.window_of(ctx, record.policy, wanted, site)
            yield server, objects.RestartConditions(window, record.policy.keep, record.policy.keep_per)


def _step_restarts_of_unenrolled_servers(
    ctx: context.RequestContext, after: mic_state.State, steps: Sequence[projection.Step]
) -> Iterator[projection.Restart]:
    """Yield the restarts that servers owe if they enroll before these steps of a migration begin."""
    record, previous = after.latest_rollout.in_progress, after.document
    if record is None or not steps:
        return
    enrolled = membership.by_name(ctx.state.content)
    for step in steps:
        sites = {**topology.site_by_server(previous), **topology.site_by_server(step.document)}
        for name, site in sites.items():
            actions = {program.action for program in step.programs.get(name, ())}
            if name not in enrolled and actions - {forecast.START}:
                window = conditions.window_of(ctx, record.policy, step.document, site)
                owed = objects.RestartConditions(window, record.policy.keep, record.policy.keep_per)
                server = _unenrolled_server(name, site, after.version.revision)
                yield projection.step_restart_after_joining(step, server, owed)
        previous = step.document


def _unenrolled_server(name: names.ServerName, site: names.SiteName, revision: int) -> projection.Server:
    return projection.Server(
        names.ServerId(""),
        name,
        site,
        False,
        revision,
        revision,
        False,
        is_installed=False,
    )


def _probable_revision(ctx: context.RequestContext, server: names.ServerId) -> int:
    """Return the revision of a server that has not reported one since a recovery, or to this coordinator."""
    view, records = ctx.convergence, ctx.state.records
    ack, owed = view.facts[server].ack, pending.restart_of(ctx, server)
    if same := [number for number, record in records.items() if ack is not None and record.digest == ack.digest]:
        return same[0]
    before = (
        rollout_history.previous_revision(ctx, owed.changes[0])
        if owed is not None and owed.changes[0] in records
        else 0
    )
    if before in records:
        return before
    return effective.running_revision(ctx.state.target, server, view.targets[server].site).revision


async def _load(
    ctx: context.RequestContext,
    after: mic_state.State,
    servers: Sequence[projection.Server],
    proposal: request.Proposal | None,
    revisions: projection.Revisions,
) -> None:
    """Load the documents that the servers run or will run. The active document stands in for one that is lost."""
    before = ctx.state
    revisions.documents |= {state.content.digest: state.document for state in (before, after)}
    if proposal is not None:
        revisions.differences[before.content.digest, proposal.document.digest] = proposal.plan.difference
        revisions.documents |= {one.digest: one.document for one in (proposal.document, proposal.staged) if one}
    targets = (before.target, after.target)
    pointers = (pointer for target in targets for pointer in (target.active, target.prepared) if pointer)
    revisions.digests |= {number: before.records[number].digest for number in {one.runs for one in servers}}
    revisions.digests |= {
        pointer.revision: pointer.digest for pointer in (*effective.earlier_revisions(targets[0]), *pointers)
    }
    if (recent := ctx.component(_RevisionCache).revisions) is not None:
        revisions.reuse(recent)
    prepared = after.prepared
    for number, digest in revisions.digests.items():
        if digest not in revisions.documents:
            body = prepared.body if prepared and prepared.record.digest == digest else await ctx.body(number)
            revisions.documents[digest] = before.document if body is None else await ctx.decode_document(body)


def _target_with_freezes(
    ctx: context.RequestContext, target: objects.Target, active: model.Document
) -> projection.TargetInterpreter:
    """Return a target with the freezes that its commit adds."""
    wall = ctx.clock.wall()
    if target.restart_policy is not None:
        frozen = tuple(
            objects.Freeze(hold.until, (names.SiteName(hold.site),) if hold.site else ())
            for hold in holds.unexpired_holds(ctx.state.holds, wall, holds.FREEZE)
        )
        hold = target.restart_policy.hold.union(tracks.held_by_other_track(ctx))
        target = msgspec.structs.replace(
            target, window=msgspec.structs.replace(target.restart_policy, frozen=frozen, hold=hold)
        )
    return projection.TargetInterpreter(target, active, ctx.state.document, wall)


def _activation_target(
    ctx: context.RequestContext, after: mic_state.State, change: conditions.Change
) -> projection.TargetInterpreter:
    """Return the target with which the rollout engine will activate a revision."""
    active = objects.RevisionPointer(change.revision, names.Digest(""))
    restart_policy = conditions.restart_policy_for_activation(ctx, after, change)
    target = msgspec.structs.replace(after.target, active=active, prepared=None, early=None, window=restart_policy)
    return _target_with_freezes(ctx, target, change.document)


async def _staged(
    ctx: context.RequestContext, after: mic_state.State, revisions: projection.Revisions
) -> projection.StagedRevision | None:
    record, earlier = after.latest_rollout.in_progress, ctx.state.latest_rollout.in_progress
    if record is None or not record.steps or record.activated or after.prepared is None:
        return None
    number = record.version.revision
    difference = await plan.run_in_thread_if_large(after, revisions.difference, after.version.revision, number)
    document = document_source.Prepared(
        revisions.document(number), after.prepared.body, revisions.digests[number], (), ()
    )
    change = engine.change_of(record, transaction.NewRevision(document, difference, ""))
    is_new = earlier is None or earlier.id != record.id
    return projection.StagedRevision(
        record, number, _activation_target(ctx, after, change), is_new, len(record.steps) == 1
    )


def _first_step(
    after: mic_state.State, step: projection.Step, revisions: projection.Revisions
) -> projection.StagedRevision:
    """Treat a first step that has not begun like a staged revision, because waiting servers go straight to it."""
    record, number = after.latest_rollout.in_progress, step.activation.target.active.revision
    assert record is not None
    digest = revisions.digests[number] = names.Digest(f"first step {number}")
    revisions.documents[digest] = step.document
    return projection.StagedRevision(record, number, step.activation, is_new=True, is_prompt=step.is_ready)


async def _later_steps(
    ctx: context.RequestContext, after: mic_state.State, proposal: request.Proposal | None, *, is_staged: bool
) -> AsyncIterator[projection.Step]:
    """Yield the steps of the migration in progress that have not begun in the state `after`."""
    record, documents = after.latest_rollout.in_progress, after.latest_rollout.documents
    if record is None or record.migration is None or documents is None:
        return
    migration, steps = record.migration, () if proposal is None else proposal.migration_steps
    has_begun = is_staged or (bool(steps) and migration.done > 0)
    earlier = ctx.state.latest_rollout.migration
    is_own = bool(steps) or earlier is None or earlier.back != migration.back
    # The remaining steps follow a change that joins the migration, and may restart the programs that it starts.
    start = after.document if proposal and proposal.merged and not proposal.is_unchanged else None
    if not steps:
        destination, is_abort = documents.ends(migration)[1], migration.back and not migration.done
        rest = await engine.plan_migration(ctx, destination, migration.stranded, is_abort=is_abort, start=start)
        steps = rest.steps
    previous = [start or ctx.state.document, *(step.document for step in steps)]
    for index, step in enumerate(steps):
        number = migration.done + is_staged + 1 + index - has_begun
        if step.plan is not None and index >= has_begun:
            revision = max(after.records) + number
            difference = application_changes.restrict_difference(
                step.plan.difference, ctx.applications, previous[index], step.document
            )
            programs = await plan.run_in_thread_if_large(
                after, projection.program_effects_by_server, difference, previous[index], step.document
            )
            change = conditions.Change(
                revision, step.document, _without_added_roles(ctx, difference), record.policy, is_step=True
            )
            is_paused = record.state is not State.RUNNING or migration.done < migration.pause_after < number
            activation = _activation_target(ctx, after, change)
            is_ready = all(gate.is_met for gate in step.gates)
            yield projection.Step(number, step.document, programs, activation, is_own, is_paused, is_ready)


def _without_added_roles(ctx: context.RequestContext, difference: diff.Difference) -> diff.Difference:
    """Leave out the roles that an earlier step adds. The conditions of a restart look up roles in the
    active document.
    """
    known = (change for change in difference.roles if change.old is None or change.role in ctx.state.expanded.roles)
    return msgspec.structs.replace(difference, roles=tuple(known))


# --- the result -------------------------------------------------------------------------------------------------------


def _without_overridden_release(
    found: list[projection.Restart], proposal: request.Proposal | None
) -> list[projection.Restart]:
    """Keep a restart from taking along a staged release whose values on that server the change overrides, as a pin
    does.
    """
    if proposal is None or (amendment := proposal.amendment) is None or (record := proposal.running) is None:
        return found
    overridden = amendment.difference.affected_servers - amendment.after.affected_servers
    release = {record.first_version.revision, record.version.revision, *record.earlier_revisions}
    return [
        msgspec.structs.replace(one, waiting_revisions=tuple(sorted({*one.waiting_revisions} - release)))
        if one.cause == forecast.CHANGE and one.server.name in overridden
        else one
        for one in found
    ]


def _group_restarts(
    found: Iterable[projection.Restart], turns: turn_taking.TurnTaking
) -> tuple[tuple[forecast.Restarts, ...], int]:
    """Group the restarts, earliest first. Also return the number of servers that the groups do not list."""
    alike: dict[tuple[projection.Timing, str, bool, bool, tuple[int, ...]], list[projection.Restart]] = {}
    for restart in sorted(found, key=lambda one: (one.site, one.server.name)):
        presence = (not restart.server.online, not restart.server.is_installed)
        awaited = tuple(sorted(restart.waiting_revisions)) if restart.cause == forecast.WAITING else ()
        alike.setdefault((restart.timing, restart.cause, *presence, awaited), []).append(restart)
    groups, room, left_out = [], limits.FORECAST_PROGRAMS, 0
    for key in sorted(alike, key=lambda key: (key[0].order, *key[2:4], _CAUSES.index(key[1]))):
        (timing, cause, offline, not_installed, _), members, listed = key, alike[key], list[forecast.Server]()
        by_server: dict[tuple[names.ServerName, names.SiteName], projection.Programs] = {}
        for one in members:
            by_server[one.server.name, one.site] = (
                *by_server.get((one.server.name, one.site), ()),
                *one.programs,
            )
        for (server, site), programs in by_server.items():
            room -= len(programs)
            if room >= 0 or not listed:
                listed.append(forecast.Server(server, site, programs))
        left_out += len(by_server) - len(listed)
        takes_turns, interrupted = turns.evaluate(members) if timing.keep else (False, ())
        groups.append(
            forecast.Restarts(
                cause=cause,
                when=timing.when,
                at=timing.at,
                local_time=timing.local_time,
                window=timing.window,
                stage=timing.stage,
                step=timing.step,
                keep=timing.keep,
                offline=offline,
                not_installed=not_installed,
                waiting_revisions=tuple(sorted({n for one in members for n in one.waiting_revisions})),
                sites=tuple(dict.fromkeys(one.site for one in members)),
                server_count=len(by_server),
                program_count=sum(len(one.programs) for one in members),
                servers=tuple(listed),
                takes_turns=takes_turns,
                interrupted=interrupted[:INTERRUPTED_SETS],
            )
        )
    return tuple(groups), left_out


def uninterrupted_roles(
    ctx: context.RequestContext, proposal: request.Proposal, predicted: forecast.Forecast | None
) -> frozenset[str]:
    """Return the roles that a change alters in the document, but that keep running: the change takes back a waiting
    change that their connected servers have not started.
    """
    if predicted is None or predicted.left_out or proposal.migration_steps:
        return frozenset()
    view = ctx.convergence
    waiting = {view.targets[one].name for one in pending.restarts_by_server(ctx) if view.facts[one].links}
    listed = {one.role for group in predicted.restarts for server in group.servers for one in server.programs}
    return frozenset(
        change.role
        for change in proposal.plan.difference.roles
        if change.old and change.new and change.old.server == change.new.server in waiting and change.role not in listed
    )


def _early_start_summary(
    found: Sequence[projection.Restart], proposal: request.Proposal | None
) -> forecast.Early | None:
    early = [one for one in found if one.cause == forecast.EARLY]
    if not early:
        return None
    changed = {one.server.site for one in found if one.is_changed}
    sites = {one.server.site for one in early} - changed
    instead = "" if proposal is None else _alternative_options(proposal, early)
    return forecast.Early(len(sites), len({one.server.name for one in early}), instead)


def _alternative_options(proposal: request.Proposal, early: Sequence[projection.Restart]) -> str:
    """Return the options with which a change leaves these restarts waiting for their windows, if there are any."""
    if proposal.is_unchanged or proposal.stores_only_source:
        return ""
    if proposal.migration_steps and proposal.running is not None and not proposal.request.is_repair:
        return ""  # a migration cannot pass a rollout
    is_upgrade = proposal.request.kind in {policy.Kind.UPGRADE, policy.Kind.UPGRADE_ROLLBACK}
    if not (is_upgrade or proposal.policy.stages):  # an upgrade affects every server
        affected = proposal.plan.difference.affected_servers
        return "--urgent" if affected.isdisjoint(one.server.name for one in early) else ""
    windows = {one.earlier_window for one in early}
    return shlex.join(("--window", *windows)) if len(windows) == 1 else ""
