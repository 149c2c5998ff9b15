"""Starts an upgrade of Tiercast, and reports the version of each server.

An upgrade is a revision that differs from the active one only in `document.release_labels`. It is therefore signed,
audited and rolled out like any other change.
"""

import anyio.to_thread
import msgspec

from coordinator.releases.artifacts import catalogue, releases
from coordinator.releases.revisions import document_source, secret_pins
from coordinator.releases.rollout import submit
from coordinator.releases.rollout.rules import policy
from coordinator.releases.rollout.tracks import request
from coordinator.releases.upgrades import downgrade, interim_revisions, worker_refresh
from coordinator.request import context, idempotency
from coordinator.state import membership
from tiercast import errors
from tiercast.api import base, stages, upgrades
from tiercast.common import wording
from tiercast_core import features, names, program
from tiercast_core.artifacts import release
from tiercast_core.document import applications, model, release_labels
from tiercast_core.document.artifact_references import Reference
from tiercast_core.propagation.protocol import by_application, messages

CONVERT = "run the line that `tiercast token create --install --server NAME` prints on each of them"


async def upgrade(ctx: context.RequestContext, caller: context.Caller, arguments: upgrades.Upgrade) -> base.Applied:
    """Roll out a release. Raises `NotFoundError` if the release is not stored, `RefusedError` if it cannot run this
    system, and the errors of an apply.
    """
    if bool(arguments.version) == arguments.rollback and (arguments.rollback or not arguments.refresh):
        raise errors.UsageError("the request must set exactly one of the fields version and rollback")
    if arguments.refresh and arguments.rollback:
        raise errors.UsageError("the fields refresh and rollback cannot be combined")
    digest = idempotency.digest(caller, arguments)
    kind = policy.Kind.UPGRADE_ROLLBACK if arguments.rollback else policy.Kind.UPGRADE
    change = request.ChangeRequest(source=base.Source(), kind=kind, digest=digest, dry_run=arguments.dry_run)
    if earlier := submit.earlier_response(ctx, caller, change):
        return idempotency.cached_response(ctx, caller) or earlier
    current = release_labels.version(release_labels.current(ctx.state.document))
    if arguments.refresh and arguments.version in {"", current}:
        return await _request_worker_refresh(ctx, caller, arguments, change, current or program.VERSION)
    own = await releases.ensure_current_release(
        ctx, caller
    )  # the base of the deltas, and the rollback path from the first upgrade
    base_revision, active = ctx.state.version.revision, await secret_pins.active_document(ctx)
    wanted = _desired_releases(ctx, arguments, release_labels.of_document(active.document), own)
    warnings = []
    if wanted.current is not None:
        warnings = await _check(ctx, wanted.current)
        if arguments.refresh:
            wanted = wanted._replace(
                refresh=release_labels.WorkerRefreshRequest(
                    arguments.version, base_revision, stages.options_of(arguments).window
                )
            )
    labelled = release_labels.with_releases(active.document, wanted)
    version = release_labels.version(wanted.current) or "the installed versions"
    change = msgspec.structs.replace(
        change,
        options=await _options(ctx, arguments),
        message=arguments.message
        or f"{'roll Tiercast back' if arguments.rollback else 'upgrade Tiercast'} to {version}",
        if_revision=base_revision,
        adopted=await anyio.to_thread.run_sync(document_source.wrap_generated, labelled, active.texts),
    )
    applied = await submit.submit(ctx, caller, change)
    servers = _server_releases(ctx, version)
    if unmanaged := [server.server for server in servers if server.state == upgrades.UNMANAGED]:
        warnings.append(
            "these servers were not installed from a release, so they keep their version: "
            f"{wording.listing(unmanaged)}; to convert them, {CONVERT}"
        )
    return msgspec.structs.replace(applied, warnings=(*applied.warnings, *warnings))


async def _request_worker_refresh(
    ctx: context.RequestContext,
    caller: context.Caller,
    arguments: upgrades.Upgrade,
    change: request.ChangeRequest,
    version: str,
) -> base.Applied:
    refresh = release_labels.WorkerRefreshRequest(
        version, ctx.state.version.revision, stages.options_of(arguments).window
    )
    servers = worker_refresh.roles_in_outdated_workers(ctx, refresh)
    change = msgspec.structs.replace(change, options=stages.options_of(arguments), message=arguments.message)
    outdated = worker_refresh.roles_in_outdated_workers(ctx, refresh, with_waiting=True)
    applied = await submit.submit(ctx, caller, await worker_refresh.build_change(ctx, change, refresh, servers))
    later = [
        one.server
        for one in _server_releases(ctx, version)
        if servers.get(names.ServerName(one.server)) != outdated.get(names.ServerName(one.server), ())
        and one.state != upgrades.NOT_ENROLLED
        and (one.old_workers or one.version != version)
    ]
    warning = (
        f"some worker processes of {wording.listing(later)} are replaced later, once these servers run Tiercast "
        f"{version} and their applications wait for no other change"
    )
    return msgspec.structs.replace(applied, warnings=(*applied.warnings, warning)) if later else applied


def _desired_releases(
    ctx: context.RequestContext,
    arguments: upgrades.Upgrade,
    active: release_labels.Releases,
    own: Reference | None,
) -> release_labels.Releases:
    if arguments.rollback:
        if active.previous is None:
            raise errors.NotFoundError(
                "there is no earlier release to return to",
                hint="to change to any other version, run `tiercast upgrade FILE` with its archive",
            )
        return release_labels.Releases(active.previous, refreshed=active.refreshed)
    reference = releases.find(ctx, arguments.version)
    if reference is None:
        raise errors.NotFoundError(f"version {arguments.version[:40]!r} has not been uploaded", hint=releases.UPLOAD)
    previous = active.current or own
    if reference == active.current:
        return active
    return release_labels.Releases(reference, None if previous == reference else previous, refreshed=active.refreshed)


async def _options(ctx: context.RequestContext, arguments: upgrades.Upgrade) -> stages.Options:
    options = stages.options_of(arguments)
    record = ctx.state.latest_rollout.in_progress
    if not arguments.rollback or record is None or not record.activated:
        return options
    before = await ctx.document(record.base.revision)
    is_upgrading = (
        before is not None
        and release_labels.of_document(before).references != release_labels.of_document(ctx.state.document).references
    )
    return msgspec.structs.replace(options, replace=options.replace or is_upgrading)


async def _check(ctx: context.RequestContext, reference: Reference) -> list[str]:
    """Return warnings about the data that the release would ignore. Raises `RefusedError` unless the release can read
    the system's data, and runs on every managed server.
    """
    catalogue.from_context(ctx).find(reference.name)
    _, description = await releases.read_release_index(ctx, reference)
    if description.protocol < min(features.RELEASES):
        raise errors.RefusedError(
            f"version {description.version} is too old to run beside version {program.VERSION}",
            hint=f"the oldest version that you can go back to is {features.RELEASES[min(features.RELEASES)]}",
        )
    obstacles = [one async for one in downgrade.unreadable_data(ctx, description.protocol, description.store_level)]
    if obstacles:
        raise errors.RefusedError(
            f"version {description.version} cannot read this system's data: {obstacles[0].message}",
            hint=obstacles[0].hint,
        )
    servers = [server for server in _server_releases(ctx, "") if server.platform]
    if not servers:
        raise errors.RefusedError(
            "no server can be upgraded, because none was installed from a release",
            hint=f"to convert the servers, {CONVERT}",
        )
    _check_platforms(description, servers)
    return await downgrade.warn_of_ignored_data(ctx, description.version, description.protocol)


def _check_platforms(description: release.Description, servers: list[upgrades.ServerRelease]) -> None:
    if others := [f"{one.server} ({one.platform})" for one in servers if not description.runs_on(one.platform)]:
        raise errors.RefusedError(
            f"version {description.version} was built for {wording.listing(description.platforms)}, so it does not "
            f"run on {wording.listing(others)}",
            hint=(
                "build the release with its own Python and a new version number, as in `make dist "
                "ARCHITECTURES=... VERSION=...`"
            ),
        )


async def status(ctx: context.RequestContext, _caller: context.Caller, _request: upgrades.Look) -> upgrades.UpgradeView:
    """Return the release of the system, and the version of each server."""
    wanted, revision = release_labels.of_document(ctx.state.document), 0
    record = ctx.state.latest_rollout.in_progress
    if record is not None and not record.activated and record.migration is None:
        staged: model.Document | None = await ctx.document(record.version.revision)
        if staged is not None and release_labels.current(staged) != wanted.current:
            wanted, revision = release_labels.of_document(staged), record.version.revision
    version = release_labels.version(wanted.current)
    return upgrades.UpgradeView(
        version,
        release_labels.version(wanted.previous),
        revision,
        _server_releases(ctx, version),
        wanted.refresh is not None,
    )


def _server_releases(ctx: context.RequestContext, version: str) -> tuple[upgrades.ServerRelease, ...]:
    listed = (server for server, entry in ctx.convergence.targets.items() if not entry.leaving)
    return tuple(
        sorted(
            (_server_release(ctx, server, version) for server in listed),
            key=lambda one: (one.site, one.server),
        )
    )


def _server_release(ctx: context.RequestContext, server: names.ServerId, version: str) -> upgrades.ServerRelease:
    view = ctx.convergence
    entry, facts = view.targets[server], view.facts[server]
    ack, detail = facts.ack and by_application.ack_for_applications(facts.ack, (applications.DEFAULT,)), ""
    if ack is None:
        state = upgrades.OFFLINE if membership.is_enrolled(server) else upgrades.NOT_ENROLLED
        return upgrades.ServerRelease(entry.name, entry.site, state)
    if not ack.platform:
        state = upgrades.UNMANAGED
    elif (described := interim_revisions.describe(ctx, server)) is not None:
        state, detail = described
    elif ack.code == messages.UPGRADE_FAILED:
        state, detail = upgrades.FAILED, ack.detail
    elif ack.code == messages.UPGRADE_PENDING and facts.links:
        state, detail = upgrades.UPGRADING, ack.detail
    elif version in {"", ack.program} and ack.code != messages.UPGRADE_PENDING:
        state, detail = upgrades.CURRENT, "" if facts.links else "not connected"
    elif facts.links:
        state, detail = upgrades.WAITING, ack.detail if view.is_waiting_for_window(server) else ""
    else:
        state = upgrades.OFFLINE
    workers: dict[str, str] = {one.node: one.program or features.release(one.max_protocol) for one in ack.workers}
    return upgrades.ServerRelease(entry.name, entry.site, state, ack.program, ack.platform, workers, detail)
