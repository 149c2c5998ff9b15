"""Replaces the worker processes that an upgrade has left on the old version, by means of ordinary changes.

A request is stored in the document (`release_labels.WorkerRefreshRequest`). A change then labels the servers that have
outdated worker processes, which counts as a restart of their programs. A server is labelled only after it has been
upgraded. The coordinator therefore submits a further change
when a server upgrades later, for example because its site was offline. Each request labels a role at most once.
"""

from collections.abc import Mapping, Sequence

import anyio.to_thread
import msgspec

from coordinator.releases.revisions import document_source, secret_pins
from coordinator.releases.rollout import submit
from coordinator.releases.rollout.rules import policy
from coordinator.releases.rollout.tracks import request
from coordinator.request import context, tracks
from coordinator.restarts import pending
from tiercast import errors
from tiercast.api import base, stages
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import applications, model, release_labels, rollout_settings, topology
from tiercast_core.host import logs
from tiercast_core.propagation.protocol import by_application, messages

CHECK_S = 5.0
GATHER_S = 30.0  # the servers that upgrade at about the same time share one revision

Due = Mapping[names.ServerName, Sequence[names.RoleName]]
_LOG = logs.Log("mic")


class _Progress:
    def __init__(self) -> None:
        self.due: float | None = None
        self.submitted: set[tuple[str, names.ServerName, names.RoleName]] = set()
        """The request, server and role of each automatic change, which is not repeated if an operator aborts it."""


def roles_in_outdated_workers(
    ctx: context.RequestContext, refresh: release_labels.WorkerRefreshRequest, *, with_waiting: bool = False
) -> Due:
    """Return the programs and jobs in outdated worker processes that the request has not labelled, for each upgraded
    server. A role whose application must first start another change is left out unless `with_waiting` is set, because
    that change must keep its own stages and window.
    """
    view, servers, due = ctx.convergence, ctx.state.document.servers, {}
    for server, entry in view.targets.items():
        ack = view.facts[server].ack
        if ack is None or not ack.workers or ack.program != refresh.version or entry.name not in servers:
            continue
        outdated = {worker.node for worker in ack.workers}
        nodes = (node for node in topology.nodes(ctx.state.expanded, entry.name) if node.name in outdated)
        roles = [
            role.name
            for node in nodes
            for role in node.roles
            if role.type not in model.CORE_TYPES
            and role.refresh != refresh.id
            and (with_waiting or not _has_earlier_change(ctx, server, role.name))
        ]
        if roles and by_application.ack_for_applications(ack, (applications.DEFAULT,)).code != messages.UPGRADE_PENDING:
            due[entry.name] = roles
    return due


def _has_earlier_change(ctx: context.RequestContext, server: names.ServerId, role: names.RoleName) -> bool:
    own = tracks.context_for_track(ctx, applications.of_role(ctx.state.document, role))
    record = own.state.latest_rollout.in_progress
    return pending.restart_of(own, server) is not None or not (record is None or record.is_replaceable)


async def build_change(
    ctx: context.RequestContext,
    change: request.ChangeRequest,
    refresh: release_labels.WorkerRefreshRequest,
    servers: Due,
) -> request.ChangeRequest:
    """Complete a change so that it stores a request and labels `servers`. The highest `keep` of any application
    applies.
    """
    revision, active = ctx.state.version.revision, await secret_pins.active_document(ctx)
    releases = release_labels.of_document(active.document)
    refreshed = dict(releases.refreshed)
    for name, roles in servers.items():
        label = refreshed.get(name, "")
        refreshed[name] = " ".join((label if label.startswith(f"{refresh.id} ") else refresh.id, *roles))
    labelled = release_labels.with_releases(active.document, releases._replace(refresh=refresh, refreshed=refreshed))
    sections = (
        rollout_settings.of_document(labelled),
        *(one.rollout for one in labelled.applications.values()),
    )
    keep = max(section.keep for section in sections if section is not None)
    where = f" on {wording.listing(sorted(servers))}" if servers else ""
    return msgspec.structs.replace(
        change,
        kind=policy.Kind.REFRESH,
        options=msgspec.structs.replace(change.options, keep=keep),
        message=change.message or f"replace the outdated worker processes{where}",
        if_revision=revision,
        adopted=await anyio.to_thread.run_sync(document_source.wrap_generated, labelled, active.texts),
    )


async def reconcile(ctx: context.RequestContext) -> float:
    """Submit a change for the roles that have become due since the request. A rollout of the platform goes first."""
    progress, refresh = ctx.component(_Progress), release_labels.requested_refresh(ctx.state.document)
    if refresh is None or not ctx.settled:
        return CHECK_S
    servers = {
        name: new
        for name, roles in roles_in_outdated_workers(ctx, refresh).items()
        if (new := [role for role in roles if (refresh.id, name, role) not in progress.submitted])
    }
    rollouts = (
        one.in_progress for name, one in ctx.state.tracks.items() if name in {tracks.JOINT, applications.DEFAULT}
    )
    if not servers or not all(record is None or record.is_replaceable for record in rollouts):
        progress.due = None
    elif progress.due is None:
        progress.due = ctx.clock.monotonic() + GATHER_S
    elif ctx.clock.monotonic() >= progress.due:
        progress.due = None
        options = stages.Options(window=refresh.window, skip_frozen=True)
        change = await build_change(ctx, request.ChangeRequest(source=base.Source(), options=options), refresh, servers)
        try:
            await submit.submit(ctx, context.Caller(context.COORDINATOR, "", base.Verb.UPGRADE, ""), change)
        except errors.TiercastError as error:
            _LOG.warning("cannot replace the outdated worker processes yet", reason=error.message)
        else:
            progress.submitted.update((refresh.id, name, role) for name, roles in servers.items() for role in roles)
    return CHECK_S
