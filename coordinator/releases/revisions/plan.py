"""Plans a change against the active document and every older document that some server may still run.

While a server is out of contact with the coordinator, it can still receive revisions from its relay or from other
servers. The server may therefore run any revision from its last acknowledged one onwards.

The plan ignores an older revision in only three cases:

- No server can have the revision. A connected server that waits to start a revision has skipped those before it.
- The change restores a revision that was already active while servers could have the older one.
- The plan already covers another revision that looks the same to the change rules.
"""

import datetime as dt
import functools
from collections.abc import Awaitable, Callable
from typing import Any

import anyio.to_thread
import msgspec

from coordinator.accounts import domains
from coordinator.releases.revisions import document_source, earlier_roles
from coordinator.request import context, installed_versions, oldest_revisions, rollout_history
from coordinator.servers.members import prepare
from coordinator.state import failover, keys, state
from coordinator.state import membership as state_membership
from coordinator.store import membership
from tiercast_core import names
from tiercast_core.document import (
    addresses,
    artifact_references,
    document_pair,
    expansion,
    model,
    outline,
    replica_sets,
    secret_references,
    topology,
)
from tiercast_core.document.changes import transition
from tiercast_core.propagation.protocol import restarts

LARGE_BYTES = context.LARGE_BYTES
PAUSE_S = 0.001  # a request needs several turns of the event loop


class _RuleDigestCache(dict[names.Digest, names.Digest]):
    """Maps the digest of a document to the digest of its outline. The outline is the part of a document that the
    change rules read.
    """


class _LastResults(dict[str, tuple[object, Any]]):
    """The inputs and the result of the last computation of each kind. An apply usually follows its plan."""


async def compute_cached[Result](
    ctx: context.RequestContext, kind: str, inputs: object, compute: Callable[[], Awaitable[Result]]
) -> Result:
    """Return the result of `compute`, or its earlier result if the last computation of this kind had equal inputs.
    Name a document by its digest in `inputs`, because equal documents can differ in 1 and `true`.
    """
    results, inputs = ctx.component(_LastResults), (ctx.state.content.digest, inputs)
    earlier = results.pop(kind, None)
    result: Result = earlier[1] if earlier is not None and earlier[0] == inputs else await compute()
    results[kind] = (inputs, result)
    return result


def clear_cache(ctx: context.RequestContext) -> None:
    """Free the results that `compute_cached` has kept. They are useless after the active document has changed."""
    ctx.component(_LastResults).clear()


def _servers_by_revision_range(
    ctx: context.RequestContext,
) -> dict[tuple[int, int], frozenset[names.ServerName]]:
    """Group the servers by the oldest revision that they may run, and by the first revision that they may start."""
    view, target = ctx.convergence, ctx.state.content.target
    assert target is not None
    unconfirmed = target.content.unconfirmed
    latest = (target.content.active if unconfirmed is None else unconfirmed.previous).revision
    waiting = (
        (server for server in view.targets if view.is_waiting_for_window(server))
        if target.content.restart_policy
        else ()
    )
    awaited = {
        view.targets[server].name: restarts.awaited_revision(facts.ack)
        for server in waiting
        if (facts := view.facts[server]).links and facts.ack is not None and not facts.ack.applications
    }
    if not awaited:
        return {
            (oldest, min(latest, oldest)): servers
            for oldest, servers in oldest_revisions.servers_by_oldest_revision(ctx).items()
        }
    result: dict[tuple[int, int], set[names.ServerName]] = {}
    for oldest, servers in oldest_revisions.servers_by_oldest_revision(ctx).items():
        for server in servers:
            result.setdefault((oldest, min(latest, awaited.get(server) or oldest)), set()).add(server)
    return {key: frozenset(servers) for key, servers in result.items()}


async def servers_by_revision(ctx: context.RequestContext, restored: int = 0) -> dict[int, frozenset[names.ServerName]]:
    """Map each revision to the servers that may be running it.

    The change rules read only some parts of a document. If several revisions are equal in those parts, only the
    oldest of the revisions is listed.

    If a change restores the revision `restored`, only the revisions that were active since then are listed.
    """
    ctx = ctx.root  # the rules concern whole servers
    result: dict[int, frozenset[names.ServerName]] = {}
    active, stored_revisions = ctx.state.version.revision, sorted(ctx.state.records)
    if restored:
        stored_revisions = [
            n for n in stored_revisions if n >= restored and not rollout_history.was_never_active(ctx, n)
        ]
    for (oldest, following), servers in _servers_by_revision_range(ctx).items():
        outlines: set[names.Digest] = set()
        for revision in [
            n for n in stored_revisions if n == min(oldest, active) or max(oldest, following) <= n <= active
        ]:
            outline_digest = await _rule_relevant_digest(ctx, revision)
            if outline_digest is not None and outline_digest not in outlines:
                outlines.add(outline_digest)
                result[revision] = result.get(revision, frozenset()) | servers
    return result


async def _rule_relevant_digest(ctx: context.RequestContext, revision: int) -> names.Digest | None:
    """Return the digest of those parts of a revision's document that the change rules read (the outline). Return
    None if the document has been pruned.
    """
    digest = ctx.state.records[revision].digest
    outlines = ctx.component(_RuleDigestCache)
    if digest not in outlines:
        document = await ctx.document(revision)
        if document is None:
            return None
        outlines[digest] = await anyio.to_thread.run_sync(outline.outline, document)
    return outlines[digest]


async def live_documents(
    ctx: context.RequestContext, target: model.Document, restored: int = 0
) -> tuple[transition.DocumentInUse, ...]:
    """Return the active document, followed by the older documents that some server may still run.

    The change rules read only some parts of a document. If several documents are equal in those parts, only one of
    the documents is returned.
    """
    current = ctx.state
    active = await _rule_relevant_digest(ctx, current.version.revision)
    assert active is not None
    revisions, servers = {active: current.version.revision}, {active: frozenset[names.ServerName]()}
    holders = await servers_by_revision(ctx, restored)
    for revision in sorted(holders, reverse=True):
        outline_digest = await _rule_relevant_digest(ctx, revision)
        if outline_digest is not None:
            revisions.setdefault(outline_digest, revision)
            servers[outline_digest] = servers.get(outline_digest, frozenset()) | holders[revision]
    domain_data = await domains.read_contents(ctx, current.document.domains.keys() - target.domains.keys())
    result = []
    for outline_digest, revision in revisions.items():
        document = current.document if outline_digest == active else await ctx.document(revision)
        assert document is not None
        if current.records[revision].generation < current.version.generation:
            document = with_usable_address(ctx, document)  # no migration can bring the lost address back
        version = names.Version(current.version.generation, revision)
        live = transition.DocumentInUse(version, document, servers[outline_digest])
        if outline_digest == active:  # entities and domain data only exist under the active document
            live = msgspec.structs.replace(
                live,
                attached=domain_data.attached,
                inhabited=domain_data.inhabited,
                instances=ctx.component(failover.FailoverState).instances,
                pasts=await earlier_roles.data_set_histories(ctx, target),
            )
        result.append(live)
    return tuple(result)


def with_usable_address(ctx: context.RequestContext, document: model.Document) -> model.Document:
    """Give an earlier document the coordinator's present address if the machine lacks the earlier one, as it does after
    a restore elsewhere.
    """
    server = ctx.deps.server
    active, other = ctx.state.document.servers.get(server), document.servers.get(server)
    if active is None or other is None:
        return document
    current, earlier = expansion.control_address(active), expansion.control_address(other)
    if current == earlier or ctx.deps.can_listen_on(earlier):
        return document
    return addresses.with_control_address(document, server, current)


def offline_servers(ctx: context.RequestContext, target: model.Document) -> frozenset[names.ServerName]:
    """Return the offline servers among those that the active document or the new document (`target`) lists."""
    linked = {server for server, facts in ctx.convergence.facts.items() if facts.links}
    online = {
        admission.content.name
        for admission in ctx.state.content.admissions.values()
        if admission.content.server_id in linked
    }
    return frozenset({*topology.site_by_server(target), *topology.site_by_server(ctx.state.document)} - online)


async def store_members(ctx: context.RequestContext) -> frozenset[names.ServerName]:
    """Return the servers that are members of the store, or the future members if a move of the store is ready to
    commit.

    An unknown server is listed by its id, which matches no name in a document.
    """
    move = await prepare.ready_move(ctx)
    if move is not None:
        return frozenset(
            ctx.state.content.admissions[store_member.server].content.name for store_member in move.new_members
        )
    status = await ctx.store.status()
    admissions = ctx.state.content.admissions
    if status.shared:
        return await _external_store_servers(ctx)
    store_members = [membership.parse_member(member.member) for member in status.members]
    result = set()
    for store_member in store_members:
        admitted = None if store_member is None else admissions.get(store_member.server)
        if store_member is None:
            result.add(ctx.deps.server)
        else:
            result.add(names.ServerName(store_member.server) if admitted is None else admitted.content.name)
    return frozenset(result)


def _coordinators_without_address(ctx: context.RequestContext) -> frozenset[names.ServerName]:
    """Return the servers whose coordinator reports that its machine lacks the address in the active document."""
    servers = state_membership.by_name(ctx.state.content)
    return frozenset(
        one.server
        for one in topology.master_site_coordinators(ctx.state.expanded)
        if one.server in servers and (ack := ctx.servers.ack(servers[one.server].server_id))
        if any((role.role, role.code) == (one.role, "no_address") for role in ack.roles)
    )


async def _external_store_servers(ctx: context.RequestContext) -> frozenset[names.ServerName]:
    """Return the servers that have been sent the settings of the external store, and can therefore run a
    coordinator. If no server has been sent the settings, return only this server.
    """
    admissions = ctx.state.content.admissions
    result = {
        names.ServerId(item.key.removeprefix(keys.MEMBERS).decode())
        for item in (await ctx.store.scan(keys.MEMBERS)).items
    }
    known = {server: admission.content.name for server, admission in admissions.items()}
    return frozenset({known.get(server, names.ServerName(server)) for server in result} or {ctx.deps.server})


async def plan(
    ctx: context.RequestContext,
    prepared_document: document_source.Prepared,
    entry: document_pair.RequestOrigin | None = None,
    *,
    restored: int = 0,
    is_repair: bool = False,
) -> transition.Plan:
    """Return the plan for activating a document. `entry` identifies the web role through which the request reached
    the coordinator. `restored` is the earlier revision that a rollback or an abort returns to. The plan of a
    repair assumes that the store has been copied to the document's coordinators.
    """
    offline = offline_servers(ctx, prepared_document.document)
    members = await store_members(ctx)
    if is_repair:
        members = frozenset(document_pair.servers_of_mic(expansion.expand(prepared_document.document)))
    compute = functools.partial(
        transition.plan,
        await live_documents(ctx, prepared_document.document, restored),
        prepared_document.document,
        ctx.catalogue,
        absent=offline,
        unenrolled=offline.difference(state_membership.by_name(ctx.state.content)),
        members=members,
        displaced=_coordinators_without_address(ctx) if is_repair else frozenset(),
        today=dt.datetime.fromtimestamp(ctx.clock.wall(), dt.UTC).date(),
        entry=entry or document_pair.RequestOrigin(),
        older=installed_versions.outdated_servers(ctx),
        stepping=ctx.root.state.latest_rollout.migration is not None,
    )
    inputs = (prepared_document.digest, compute.args[0], compute.keywords)
    result = await compute_cached(
        ctx, "plan", inputs, lambda: run_in_thread_if_large(larger_document(ctx, prepared_document), compute)
    )
    await run_in_thread_if_large(
        larger_document(ctx, prepared_document),
        _warm_derived_caches,
        ctx.state.document,
        prepared_document,
        result,
    )
    return result


def _warm_derived_caches(active: model.Document, target: document_source.Prepared, result: transition.Plan) -> None:
    """Compute the values that the documents and the difference keep, so that the checks of a change find them ready
    and do not block the event loop.
    """
    _ = result.difference.affected_servers, replica_sets.postponing_roles(active)
    if artifact_references.may_be_in(target.body):
        artifact_references.first_users(target.document)
    if secret_references.may_be_in(target.body):
        secret_references.newest_versions(expansion.expand(target.document))


def larger_document(
    ctx: context.RequestContext, document: document_source.Prepared
) -> document_source.Prepared | state.State:
    """Return the active document or `document`, whichever is larger. Its size decides where the two are compared."""
    return document if len(document.body) > len(ctx.state.body) else ctx.state


async def yield_if_large(document: document_source.Prepared | state.State) -> None:
    """Let the event loop serve other requests between two phases of the work on a large document."""
    if len(document.body) >= LARGE_BYTES:
        await anyio.sleep(PAUSE_S)


async def run_in_thread_if_large[**Arguments, Result](
    prepared_document: document_source.Prepared | state.State,
    compute: Callable[Arguments, Result],
    *args: Arguments.args,
    **kwargs: Arguments.kwargs,
) -> Result:
    """Call `compute` with the given arguments. If the document is large, the call runs in a thread so that it does not
    block the event loop.
    """
    call = functools.partial(compute, *args, **kwargs)
    return call() if len(prepared_document.body) < LARGE_BYTES else await anyio.to_thread.run_sync(call)
