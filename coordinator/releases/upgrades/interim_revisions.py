"""Sends the system's release to the servers that reject the active document, as `propagation.interim` describes."""

import msgspec

from coordinator.releases.revisions import kept_source, plan
from coordinator.request import context, server_requests
from coordinator.restarts import pending, restart_status
from tiercast.api import upgrades
from tiercast_core import names
from tiercast_core.document import maintenance_windows, model, release_labels, rollout_settings
from tiercast_core.document.artifact_references import Reference
from tiercast_core.propagation import interim, operations, site_reader
from tiercast_core.propagation.protocol import messages, objects, restarts, server_status, versions

CHECK_S = 2.0
AGAIN_S = 10.0  # between two deliveries, if the first one was lost
ATTEMPTS = 6  # a server that has ignored this many deliveries gets the next one only after `CYCLE_S`
CYCLE_S = 1800.0


class _ServerUpgradeProgress(msgspec.Struct):
    """How far one server is with one release."""

    release: Reference
    state: str = upgrades.WAITING
    detail: str = ""
    is_settled: bool = False
    """Whether there is nothing more to send."""
    has_switched: bool = False
    """Whether the server has reported the version of the release."""
    attempts: int = 0
    due: float = 0.0


class _Servers(dict[names.ServerId, _ServerUpgradeProgress]):
    index = -1
    """The value of `Convergence.index` at the last check."""


def describe(ctx: context.RequestContext, server: names.ServerId) -> tuple[str, str] | None:
    """Return the state and the detail of a server's upgrade, or None unless the server rejects the active document. The
    ack of such a server says nothing about its upgrade.
    """
    progress = ctx.component(_Servers).get(server)
    if progress is None or not _cannot_read_active_revision(ctx, server, progress.release):
        return None
    return progress.state, f"cannot read revision {ctx.state.version.revision}; {progress.detail}"


def _cannot_read_active_revision(ctx: context.RequestContext, server: names.ServerId, release: Reference) -> bool:
    facts = ctx.convergence.facts[server]
    ack = facts.ack
    if ack is None or ack.code != site_reader.UNREADABLE or not (facts.links and ack.platform):
        return False
    return ack.version == ctx.state.version and ack.program != release_labels.version(release)


async def reconcile(ctx: context.RequestContext) -> float:
    """Take the next step for each connected server that needs an interim revision."""
    view, known = ctx.convergence, ctx.component(_Servers)
    if not known and known.index == view.index:
        return CHECK_S
    known.index, release = view.index, release_labels.current(ctx.state.document)
    for server in list(known):
        ack = view.facts[server].ack if server in view.targets else None
        if ack is None or known[server].release != release:
            del known[server]
        elif ack.program == release_labels.version(release):
            known[server].has_switched = True
            if ack.code != messages.UPGRADE_PENDING:
                del known[server]
    servers = (
        [] if release is None else [one for one in view.targets if _cannot_read_active_revision(ctx, one, release)]
    )
    for server in servers:
        assert release is not None
        known.setdefault(server, _ServerUpgradeProgress(release))
    unsettled = {server: known[server] for server in servers if _may_proceed(ctx, server, known[server])}
    due = {server: (server, None) for server, progress in unsettled.items() if ctx.clock.monotonic() >= progress.due}
    for server, status in (await ctx.servers.call_each(operations.STATUS, due) if due else {}).items():
        if not isinstance(status, server_requests.Failure) and _cannot_read_active_revision(
            ctx, server, known[server].release
        ):
            await _send_interim_revision(ctx, server, known[server], status)
    return CHECK_S


def _may_proceed(ctx: context.RequestContext, server: names.ServerId, progress: _ServerUpgradeProgress) -> bool:
    """Return whether the server still needs its interim revision and may start it now. Otherwise record the reason."""
    version = release_labels.version(progress.release)
    if progress.has_switched:
        progress.state, progress.is_settled = upgrades.FAILED, True
        progress.detail = f"returned from Tiercast {version}, and the log of its server agent has the cause"
    elif not progress.is_settled:
        awaited = _describe_wait(ctx, server)
        if awaited or progress.state == upgrades.WAITING:
            progress.state = upgrades.WAITING if awaited else upgrades.UPGRADING
            progress.detail = f"gets Tiercast {version} {awaited or 'separately'}"
        return not awaited
    return False


def _describe_wait(ctx: context.RequestContext, server: names.ServerId) -> str:
    """Describe what the server would wait for if it could read the active revision, or return an empty string."""
    restart, site = pending.restart_of(ctx, server), ctx.convergence.targets[server].site
    if restart is None:
        return ""
    owed, target = restart.conditions, ctx.state.content.target
    if restart_status.frozen_until(ctx, owed, site):
        return "after the freeze"
    if owed.period:
        window = maintenance_windows.Window.parse(owed.period)
        if not window.is_open(ctx.clock.wall(), rollout_settings.timezone(ctx.state.document, site)):
            return str(window)
    hold = (
        objects.HeldServers()
        if target is None or target.content.restart_policy is None
        else target.content.restart_policy.hold
    )
    return "once the rollout continues" if hold.halts(server) and not restarts.overrides_halt(owed) else ""


async def _send_interim_revision(
    ctx: context.RequestContext,
    server: names.ServerId,
    progress: _ServerUpgradeProgress,
    status: server_status.Status,
) -> None:
    """Send a server the interim revision for what it runs, unless it runs that already."""
    document = await _build_interim_document(ctx, status, progress.release)
    version = release_labels.version(progress.release)
    if document is None:
        progress.state, progress.is_settled = upgrades.FAILED, True
        progress.detail = f"the history no longer has the revision that it runs; {versions.BY_HAND}"
        return
    if document.digest == status.digest:
        progress.state, progress.is_settled = upgrades.UPGRADING, True
        progress.detail = (
            f"has been told to install Tiercast {version}, and cannot report progress or a failure "
            "before it runs that version"
        )
        return
    content, link = ctx.state.content, ctx.master.route_to(server)
    if link is None or content.target is None:
        return
    progress.attempts += 1
    progress.due = ctx.clock.monotonic() + (AGAIN_S if progress.attempts < ATTEMPTS else CYCLE_S)
    if progress.attempts >= ATTEMPTS:
        progress.state, progress.detail = upgrades.FAILED, f"it has not accepted the release; {versions.BY_HAND}"
    own = content.admissions[server].content
    delivery = interim.sign_delivery(ctx.signer, content.target.content, own, document, ctx.state.records.keys())
    if frames := ctx.master.publisher.deliver(delivery):
        ctx.dispatch_outputs(frames)
    else:
        await ctx.servers.try_call(operations.INTERIM, link, delivery)


async def _build_interim_document(
    ctx: context.RequestContext, status: server_status.Status, release: Reference
) -> interim.Document | None:
    """Return the interim document for a server, or None if the revision that the server runs is not stored."""
    numbered = {str(names.Version(one.generation, one.revision)): one for one in ctx.state.records.values()}
    same = (record for record in ctx.state.records.values() if record.digest == status.digest)
    record = numbered.get(status.accepted) or next(same, None)
    base = None if record is None else await ctx.body(record.revision)
    if record is None or base is None:
        return None
    running = await ctx.decode_document(base)
    labelled = release_labels.with_releases(running, release_labels.of_document(running)._replace(current=release))
    body = base if labelled is running else await plan.run_in_thread_if_large(ctx.state, model.canonical, labelled)
    is_second = kept_source.uses_tiercast2_rules(ctx, await kept_source.files_of_revision(ctx, record.revision))
    known_base = base if record.digest == status.digest else None
    return interim.Document(record.revision, body, model.digest(body), running.servers, is_second, known_base)
