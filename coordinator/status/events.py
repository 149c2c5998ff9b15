"""Handles `cfg.events`, which follows events, and `cfg.diff`, which compares documents.

However many clients follow the events, the system's state is inspected at most once every `POLL_INTERVAL_S` seconds. If
no client follows them, the state is not inspected.
"""

from collections.abc import Set as AbstractSet

import anyio
import anyio.to_thread
import msgspec

from coordinator.releases.artifacts import pinning
from coordinator.releases.revisions import document_source, kept_source, plan, progress_views
from coordinator.request import context, long_poll, program_output, release_names, rollout_history
from coordinator.state import event_log
from coordinator.status import event_applications, status
from tiercast import errors
from tiercast.api import base, views
from tiercast_core import names
from tiercast_core.document import applications
from tiercast_core.document.changes import diff, excerpt
from tiercast_core.propagation import convergence
from tiercast_core.propagation.protocol import by_application, messages

POLL_INTERVAL_S = 0.25  # observing 10,000 servers takes a few ms


async def _refresh_journal(ctx: context.RequestContext) -> event_log.Journal:
    """Add any new events to the in-memory journal, and return the journal. The system is checked for events at most
    once every `POLL_INTERVAL_S` seconds, so the call may wait.
    """
    journal_state = ctx.component(event_log.JournalState)
    if journal_state.journal is None:
        journal_state.journal = event_log.Journal(0 if ctx.leadership is None else ctx.leadership.term)
    if long_poll.index(ctx) != journal_state.seen:
        rest_s = journal_state.looked + POLL_INTERVAL_S - ctx.clock.monotonic()
        if journal_state.seen >= 0 and rest_s > 0:
            await anyio.sleep(rest_s)
        await event_applications.load_recovery(ctx)
        journal_state.seen, journal_state.looked = long_poll.index(ctx), ctx.clock.monotonic()
        journal_state.journal.record_snapshot(*take_snapshot(ctx))
    return journal_state.journal


def take_snapshot(
    ctx: context.RequestContext, unwell: AbstractSet[str] | None = None
) -> tuple[event_log.Snapshot, dict[names.ServerId, str]]:
    """Take a snapshot of the active revision, its rollout and the servers' states. Return the snapshot, and the
    reasons why servers have not converged.

    If `unwell` is given, the snapshot omits the converged servers, except those that `unwell` names.
    """
    observed, current = ctx.convergence, ctx.state
    rollout_entry = current.rollouts.get(current.rollout)
    record = current.records.get(current.version.revision)
    now = None if rollout_entry is None else rollout_history.with_current_state(ctx, rollout_entry)
    if now is not None and now.state == convergence.RolloutState.FAILED:
        now = msgspec.structs.replace(now, state=rollout_history.active_outcome(ctx, now))
    facts, good, targets = observed.facts, observed.is_converged_without_warning, observed.targets
    if unwell is not None:
        converged = convergence.Sync.CONVERGED
        targets = {
            server: item for server, known in facts.items() if known.sync is not converged and (item := known.asked)
        }
        if unwell:  # as hardly ever once all have converged
            targets |= {server: item for server, item in observed.targets.items() if item.name in unwell}
    servers = {
        server: event_log.Server(item.name, item.site, facts[server].sync.value) for server, item in targets.items()
    }
    unconverged = [server for server in targets if not good(server)]
    reasons = {server: progress_views.reason(ctx, server) for server in unconverged[: event_log.SERVERS_AT_ONCE * 10]}
    snapshot = event_log.Snapshot(
        ctx.clock.wall(),
        current.version,
        "" if record is None else record.author,
        "" if record is None else record.message,
        current.rollout,
        "" if now is None else str(now.state),
        (0, 0, 0) if now is None else (now.ready, now.reachable, now.asked),
        servers,
        first_revision=release_names.first_revision(ctx, current.version.revision),
    )
    if current.document.applications:
        snapshot = msgspec.structs.replace(
            snapshot,
            revision_applications=event_applications.by_revision(ctx),
            server_applications={server: _affected_applications(ctx, server) for server in reasons},
        )
    return snapshot, reasons


def _affected_applications(ctx: context.RequestContext, server: names.ServerId) -> tuple[str, ...]:
    """Return the applications that keep a server from converging. If the server is offline, or if its ack singles out
    no application, return all applications that have roles on it.
    """
    facts = ctx.convergence.facts[server]
    roles = ctx.state.expanded.by_server.get(ctx.convergence.targets[server].name, ())
    hosted = applications.owners(ctx.state.document, *(placed.name for placed in roles))
    if not facts.links or facts.ack is None:
        return hosted
    acks = ((name, by_application.ack_for_applications(facts.ack, (name,))) for name in hosted)
    unready = tuple(
        name
        for name, ack in acks
        if ack.roles or ack.code or ack.awaited_revision or ack.level is not messages.Level.READY
    )
    return unready or hosted


async def wait_for_events(
    ctx: context.RequestContext, caller: context.Caller, request: views.Events
) -> views.EventsView:
    """Return the events after a given event, waiting up to `wait_s` for the first one."""
    journal, hidden = await _refresh_journal(ctx), program_output.is_hidden(ctx, caller)
    result = journal.after(request.after) if request.after else None
    if result is None:
        state = await status.status(ctx, caller, base.Status())
        return views.EventsView(journal.last, bool(request.after), (), state, hidden)
    with anyio.move_on_after(min(max(request.wait_s, 0.0), long_poll.WAIT_S)):
        while not result and ctx.step_down_reason is None:
            await long_poll.wait_until_above(ctx, ctx.component(event_log.JournalState).seen, long_poll.WAIT_S)
            result = (await _refresh_journal(ctx)).after(request.after) or ()
    return views.EventsView(journal.last, False, tuple(result), output_hidden=hidden)


# --- documents --------------------------------------------------------------------------------------------------------


async def diff_documents(ctx: context.RequestContext, _caller: context.Caller, request: views.Diff) -> views.Differs:
    """Return the differences between two documents. Raises `InvalidError` if a document has errors, `NotFoundError`
    if a draft or revision does not exist, and `UsageError` if the request is malformed.
    """
    old, old_name = await _load_diff_side(ctx, request.old)
    new, new_name = await _load_diff_side(ctx, request.new)

    are_sources = kept_source.is_source(old.texts) and kept_source.is_source(new.texts)
    source_differs = are_sources and kept_source.contents_differ(old.texts, new.texts)

    def render() -> excerpt.Rendered:
        difference = diff.difference(old.document, new.document, ctx.catalogue)
        if source_differs:
            change = diff.Change("source", kept_source.concatenate(old.texts), kept_source.concatenate(new.texts))
            difference = msgspec.structs.replace(difference, settings=(change, *difference.settings))
        return excerpt.render_difference(difference, full=request.full)

    result = await plan.run_in_thread_if_large(max(old, new, key=lambda prepared: len(prepared.body)), render)
    return views.Differs(
        old=old_name,
        new=new_name,
        old_digest=old.digest,
        new_digest=new.digest,
        same=old.digest == new.digest and not source_differs,
        text=result.text,
        difference=result.data,
        left_out=result.left_out,
    )


async def _load_diff_side(
    ctx: context.RequestContext, source: base.Source | None
) -> tuple[document_source.Prepared, str]:
    """Load one of the two documents of a diff, and return it with the name to show for it. The default is the
    active revision.
    """
    if source is None or not (source.files or source.draft or source.revision):
        source = base.Source(revision=ctx.state.version.revision)
        if not source.revision:
            raise errors.NotFoundError("no revision is active")
    if source.revision and not (source.files or source.draft):
        return await document_source.load_stored_revision(ctx, source.revision), f"revision {source.revision}"
    prepared = await pinning.resolve(ctx, await document_source.prepare_document(ctx, source))
    return prepared, source.draft or ", ".join(file.name for file in source.files)
