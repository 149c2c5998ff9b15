"""Finds the roles that the active document has removed from a server, and that run until the server may stop them."""

from collections.abc import Collection, Iterator

import msgspec

from coordinator.request import context, health
from coordinator.restarts import pending
from tiercast import errors
from tiercast.api import views
from tiercast_core import names
from tiercast_core.document import applications, expansion, model, selection, topology
from tiercast_core.propagation import role_states
from tiercast_core.propagation.protocol import by_application
from tiercast_core.support import conditions

REASON = "removed from this server; it runs until the change starts there"


class _Removal(msgspec.Struct, frozen=True):
    """The roles that the active document has removed from the servers of an earlier document."""

    running: expansion.Expanded
    identities: dict[names.ServerName, frozenset[names.RoleName]]


class _Removals(dict[tuple[names.Digest, names.Digest], _Removal | None]):
    """Caches the removals by the digests of the running and the active document. None means that no role is removed."""


async def _load_removal(ctx: context.RequestContext, revision: int) -> _Removal | None:
    cache, record = ctx.component(_Removals), ctx.state.records.get(revision)
    if record is None:
        return None
    if (record.digest, ctx.state.content.digest) not in cache:
        if (running := await health.expanded_revision(ctx, revision)) is None:
            return None
        for outdated in [key for key in cache if key[1] != ctx.state.content.digest]:
            del cache[outdated]
        cache[record.digest, ctx.state.content.digest] = _find_removal(running, ctx.state.expanded)
    return cache[record.digest, ctx.state.content.digest]


def _find_removal(running: expansion.Expanded, active: expansion.Expanded) -> _Removal | None:
    identities: dict[names.ServerName, frozenset[names.RoleName]] = {}
    for server, roles in running.by_server.items():
        kept = {placed.identity for placed in active.by_server.get(server, ()) if placed.running}
        if removed := {placed.identity for placed in roles if placed.running} - kept:
            identities[server] = frozenset(removed)
    return _Removal(running, identities) if identities else None


async def hosts(ctx: context.RequestContext, application: str) -> dict[names.ServerId, model.Document]:
    """Return the servers that last reported a revision with a removed role of an application, each with the document
    of that revision.
    """
    result = {}
    for server, entry in list(ctx.convergence.targets.items()):
        revision = pending.running_revision(ctx, server, application) if server in ctx.convergence.facts else 0
        removal = None if revision == ctx.state.version.revision else await _load_removal(ctx, revision)
        if removal is None or entry.name not in removal.identities:
            continue
        running = removal.running.document
        if any(
            placed.identity in removal.identities[entry.name]
            and applications.owner(running, ctx.state.document, placed) == application
            for placed in removal.running.by_server[entry.name]
        ):
            result[server] = running
    return result


async def rows(
    ctx: context.RequestContext,
    selector: selection.Selector,
    visible_sites: Collection[names.SiteName] | None,
) -> list[views.RoleRow]:
    """Return the removed roles that a selector matches, sorted by site, server and name."""
    view, result = ctx.convergence, list[views.RoleRow]()
    by_version: dict[names.Version, list[names.ServerId]] = {}
    for server in view.targets:
        ack = view.facts[server].report
        if ack is None or health.server_condition(ctx, server).progress != conditions.SCHEDULED:
            continue
        for version in by_application.versions(ack):
            if version < ctx.state.version:
                by_version.setdefault(version, []).append(server)
    for version, servers in by_version.items():
        if (removal := await _load_removal(ctx, version.revision)) is None:
            continue
        try:
            selected = selection.select(removal.running, selector, visible_sites)
        except errors.NotFoundError:  # the label or the template is newer than this revision
            continue
        result += (
            row
            for server in servers
            if server in view.targets and view.targets[server].name in selected.servers
            for row in _rows_of_server(ctx, server, version, removal)
            if selected.roles is None or row.role in selected.roles
        )
    return sorted(result, key=lambda row: (row.site, row.server, row.role))


def _rows_of_server(
    ctx: context.RequestContext, server: names.ServerId, version: names.Version, removal: _Removal
) -> Iterator[views.RoleRow]:
    entry, facts, active = ctx.convergence.targets[server], ctx.convergence.facts[server], ctx.state.expanded
    running, identities = removal.running, removal.identities.get(entry.name, frozenset())
    removed = {
        placed.name: placed
        for placed in running.by_server.get(entry.name, ())
        if placed.running and placed.identity in identities
    }
    record = ctx.state.records.get(version.revision)
    if not removed or facts.report is None or record is None:
        return
    condition = health.server_condition(ctx, server)
    for node in topology.nodes(running, entry.name):
        for placed in (removed[role.name] for role in node.roles if role.name in removed):
            owner = applications.owner(running.document, active.document, placed)
            ack = by_application.ack_for_applications(facts.report, (owner,))
            if (ack.version, ack.digest) != (version, record.digest):
                continue
            problem = next((one for one in ack.roles if one.role == placed.name), None)
            state = conditions.HEALTHY if role_states.lists_all_problems(ack) else condition.health
            yield views.RoleRow(
                placed.name,
                placed.type,
                node.name,
                entry.name,
                entry.site,
                str(facts.sync) if problem is None else role_states.from_ack(problem).value,
                REASON,
                template=running.document.roles[placed.name].like or "",
                revision=str(version),
                online=bool(facts.links),
                **condition._replace(health=state if problem is None else role_states.health(problem))._asdict(),
            )
