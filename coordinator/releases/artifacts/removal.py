"""Determines which artifacts must not be removed, and which artifacts nothing uses at all."""

import collections
import re
from collections.abc import Iterator

import anyio.to_thread

from coordinator.releases.artifacts import catalogue, releases, usage
from coordinator.request import context
from coordinator.restarts import pending
from tiercast.common import wording
from tiercast_core import names, program
from tiercast_core.document import artifact_references, release_labels
from tiercast_core.document.artifact_references import Reference

_PIN = re.compile(re.escape(artifact_references.PINNED.encode()) + rb"([0-9a-f]{64})")


async def unremovable_artifacts(ctx: context.RequestContext) -> dict[Reference, str]:
    """Return the artifacts that cannot be removed, each with the most important reason."""
    reasons: dict[Reference, str] = {}
    for revision, purpose in _needed_revisions(ctx):
        reasons = await _needed_by(ctx, revision, f"revision {revision} ({purpose})") | reasons
    documents = ctx.state.latest_rollout.documents if ctx.state.latest_rollout.in_progress else None
    for document in () if documents is None else (documents.base, documents.goal):
        for reference in await anyio.to_thread.run_sync(artifact_references.first_users, document):
            reasons.setdefault(reference, "the migration in progress uses it")
    servers: dict[Reference, set[str]] = collections.defaultdict(set)
    for use in await usage.role_usages(ctx):
        for reference in (*use.runs, *use.may_run):
            servers[reference].add(use.server)
    for reference, running in servers.items():
        reasons.setdefault(reference, f"it still runs on {wording.listing(sorted(running), 3)}")
    # A server that awaits its new machine has no ack.
    for revision, waiting in (*pending.earlier_running_revisions(ctx).items(), *_earlier_revisions(ctx)):
        layout, targets = await usage.references_by_server(ctx, revision), ctx.convergence.targets
        for name in sorted(targets[server].name for server in waiting if server in targets):
            for reference in (one for used in layout.get(name, {}).values() for one in used):
                reasons.setdefault(reference, f"{name} needs it until it has started the active revision")
    return reasons


def _earlier_revisions(ctx: context.RequestContext) -> Iterator[tuple[int, set[names.ServerId]]]:
    """Yield the earlier revisions that the target names, each with the servers that may have to run it."""
    target, servers = ctx.state.content.target, ctx.convergence.targets
    for one in () if target is None else target.content.earlier_revisions:
        yield one.pointer.revision, {server for server, entry in servers.items() if entry.site in one.sites}


async def _needed_by(ctx: context.RequestContext, revision: int, subject: str) -> dict[Reference, str]:
    roles: dict[Reference, list[str]] = collections.defaultdict(list)
    for by_role in (await usage.references_by_server(ctx, revision)).values():
        for role, used in by_role.items():
            for reference in used:
                roles[reference].append(role)
    reasons = {one: f"{subject} uses it for {wording.listing(sorted(users), 3)}" for one, users in roles.items()}
    if release_labels.may_be_in(await ctx.body(revision) or b"") and (document := await ctx.document(revision)):
        for reference in release_labels.of_document(document).references:
            reasons[reference] = f"{subject} needs it for `tiercast upgrade` or its rollback"
    return reasons


def _needed_revisions(ctx: context.RequestContext) -> Iterator[tuple[int, str]]:
    yield ctx.state.version.revision, "active"
    if (signed := ctx.state.content.target) is not None:
        if signed.content.prepared is not None:
            yield signed.content.prepared.revision, "prepared"
        if signed.content.unconfirmed is not None:
            yield signed.content.unconfirmed.previous.revision, "needed to revert"
    for rollout in ctx.state.rollouts_in_progress:
        yield rollout.base.revision, "needed to revert"


async def unused_artifacts(ctx: context.RequestContext) -> tuple[str, ...]:
    """Return the names of the artifacts that can be removed without making a kept revision unusable, oldest first.

    A revision keeps the content that it mentions anywhere, even for a disabled role or under another name. The
    releases of Tiercast that a new server may be instructed to install are kept too.
    """
    mentioned: set[bytes] = set()
    for revision in tuple(ctx.state.records):
        mentioned.update(await anyio.to_thread.run_sync(_PIN.findall, await ctx.body(revision) or b""))
    stored = [(Reference(one.name, one.digest), one.is_release) for one in catalogue.from_context(ctx).stored_records]
    newest_release = [reference for reference, is_release in stored if is_release][-1:]
    needed = {*await unremovable_artifacts(ctx), *newest_release, releases.find(ctx, program.VERSION)}
    return tuple(one.name for one, _ in stored if one not in needed and one.digest.encode() not in mentioned)
