"""Builds pages of servers, worker processes and roles, and the list of deviations from the active document.

The size of a page is limited regardless of the request, and following `next` returns each entry exactly once. A
role's state comes from its server's last ack, which lists the roles that are unhealthy or not ready yet.
"""

import bisect
import collections
import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

import msgspec

from coordinator.releases.artifacts import usage
from coordinator.releases.revisions import progress_views
from coordinator.request import context, health, tracks, visibility
from coordinator.restarts import removed_roles
from coordinator.servers import unplaced
from coordinator.state import failover, job_table
from coordinator.status import machines, placement_index, site_details, status
from tiercast.api import base, views
from tiercast_core import names
from tiercast_core import role as role_contract
from tiercast_core.document import applications, expansion, references, selection
from tiercast_core.propagation import convergence, role_states
from tiercast_core.propagation.protocol import by_application, messages
from tiercast_core.support import conditions, name_lists

PAGE = 1_000
_HARMLESS_CODES = frozenset({role_contract.EARLIER_RUN, role_contract.SETTINGS_POSTPONED})
READY = "ready"
LAST = "~"  # sorts after every site name: parked servers have none

_Key = tuple[str, str, str]
"""The sort key of a list entry: its site, its server and its name."""


class _ServerEntry(msgspec.Struct, frozen=True, gc=False):
    """One server of the active document with its state."""

    site: names.SiteName
    server: names.ServerName
    facts: convergence.Facts | None
    has_current_ack: bool = False
    """Whether the server is connected and its last ack refers to the revision that it is meant to run."""
    only: frozenset[names.RoleName] | None = None
    """The roles that the request selects, or None for all roles."""
    condition: conditions.Condition = conditions.PLANNED

    @property
    def is_waiting_to_start(self) -> bool:
        """Whether the server is connected and has stored a revision that it may not start yet."""
        return not self.has_current_ack and self.condition[1:] == (conditions.SCHEDULED, conditions.ONLINE)

    @property
    def sync(self) -> convergence.Sync:
        return convergence.Sync.UNKNOWN if self.facts is None else self.facts.sync


def _page[Entry](
    entries: Sequence[Entry], key: Callable[[Entry], str], after: str, limit: int
) -> tuple[Sequence[Entry], str]:
    """Return one page of the entries after the cursor, and the next cursor. `entries` must be sorted by `key`."""
    begin = bisect.bisect_right(entries, after, key=key) if after else 0
    end = begin + min(max(limit, 1), PAGE)
    page = entries[begin:end]
    return page, key(page[-1]) if end < len(entries) else ""


# --- servers ----------------------------------------------------------------------------------------------------------


async def servers(ctx: context.RequestContext, caller: context.Caller, request: views.Servers) -> views.ServersView:
    """List the servers of the document, followed by the unassigned servers. Accounts of other domains see only
    the servers of their sites.
    """
    observed, visible_sites = ctx.convergence, visibility.sites(ctx, caller.person)
    selector = _selector(request)
    unfiltered = selector == selection.Selector()
    selected = (
        selection.select(ctx.state.expanded, selector, visible_sites).servers if request.label or request.like else None
    )
    result: list[tuple[str, names.ServerId | base.ServerView]] = [
        (f"{item.site}/{item.name}", server)
        for server, item in observed.targets.items()
        if selection.matches(item.site, request.site) and selection.matches(item.name, request.server)
        if (selected is None or item.name in selected)
        and not (request.not_converged and status.is_converged_without_warning(ctx, server))
        if visible_sites is None or item.site in visible_sites
    ]
    if unfiltered and not request.not_converged and visible_sites is None:
        result += [(f"{LAST}/{server.server}", server) for server in unplaced.views(ctx)]
    result.sort(key=_first)
    page, next_cursor = _page(result, _first, request.after, request.limit)
    server_views = tuple(
        server if isinstance(server, base.ServerView) else _view_with_machine_facts(ctx, server) for _, server in page
    )
    sites = ctx.state.document.sites
    labels = {
        view.site: site.labels
        for view in server_views
        if (site := sites.get(names.SiteName(view.site))) and site.labels
    }
    version, unmatched = ctx.state.version, _unmatched_selectors(ctx, caller, request)
    details = await site_details.for_sites(ctx, {view.site for view in server_views})
    return views.ServersView(version, server_views, next_cursor, labels, unmatched, details)


def _view_with_machine_facts(ctx: context.RequestContext, server: names.ServerId) -> base.ServerView:
    view, reading = status.server_view(ctx, server), machines.last_known(ctx, server)
    replace = msgspec.structs.replace
    return view if reading is None else replace(view, machine=replace(reading, programs={}))


def _selector(request: views.Servers | views.Nodes | views.Roles) -> selection.Selector:
    application = request.application if isinstance(request, views.Roles) else ""
    return selection.Selector(request.site, request.server, request.label, request.like, application)


def _unmatched_selectors(
    ctx: context.RequestContext, caller: context.Caller, request: views.Servers | views.Nodes | views.Roles
) -> tuple[str, ...]:
    return selection.unmatched(ctx.state.document, _selector(request), visibility.sites(ctx, caller.person))


def _first(entry: tuple[str, object]) -> str:
    return entry[0]


# --- nodes and roles --------------------------------------------------------------------------------------------------


def _server_entries(
    ctx: context.RequestContext, caller: context.Caller, request: views.Nodes | views.Roles
) -> list[_ServerEntry]:
    """Return the servers of the active document that match the request and that the caller may see, sorted by
    site and name.
    """
    observed, visible_sites = ctx.convergence, visibility.sites(ctx, caller.person)
    selected = selection.select(ctx.state.expanded, _selector(request), visible_sites)
    ids = {item.name: server_id for server_id, item in observed.targets.items()}
    result = []
    for laid in placement_index.all_servers(ctx):
        if laid.server in selected.servers:
            if (server := ids.get(laid.server)) is None:
                result.append(_ServerEntry(laid.site, laid.server, None, only=selected.roles))
                continue
            facts, condition = observed.facts[server], health.server_condition(ctx, server)
            has_current_ack = bool(facts.links and facts.ack and health.is_ack_current(ctx, server, facts.ack))
            result.append(_ServerEntry(laid.site, laid.server, facts, has_current_ack, selected.roles, condition))
    return result


def _reported_problems(place: _ServerEntry) -> Mapping[names.RoleName, messages.RoleAck]:
    """Return the roles that a server's last ack reports as unhealthy or not ready yet, keyed by name."""
    if place.facts is None or place.facts.ack is None:
        return {}
    return {role.role: role for role in place.facts.ack.roles}


def _lists_all_problems(place: _ServerEntry) -> bool:
    """Return whether the server's ack lists every role that is not ready. If it does, all unlisted roles are
    ready.
    """
    ack = None if place.facts is None else place.facts.ack
    return ack is not None and role_states.lists_all_problems(ack)


def _role_state_and_reason(place: _ServerEntry, problem: messages.RoleAck | None) -> tuple[str, str]:
    """Return the state of a role and the reason for that state."""
    if problem is not None and problem.code == role_contract.SETTINGS_POSTPONED:
        return _role_state_and_reason(place, None)[0], f"{problem.code}: {problem.detail}"
    if problem is not None:
        return role_states.from_ack(
            problem
        ).value, f"{problem.code}: {problem.detail}" if problem.detail else problem.code
    if place.sync is convergence.Sync.CONVERGED or (place.has_current_ack and _lists_all_problems(place)):
        return READY, ""
    if place.is_waiting_to_start and place.sync is convergence.Sync.FAILED and _lists_all_problems(place):
        return str(convergence.Sync.HELD), ""  # another role has failed
    return str(place.sync), ""


def _condition(
    place: _ServerEntry, role: names.RoleName, scheduled: Mapping[names.RoleName, bool] | None
) -> conditions.Condition:
    """Return the condition of a role. `scheduled` is the result of `health.roles_changed_by_awaited` if its server
    waits.
    """
    server = place.condition
    if scheduled is not None and role not in scheduled:  # the awaited revision adds the role
        return server._replace(health=conditions.UNKNOWN)
    problem, progress = _reported_problems(place).get(role), server.progress
    is_known = server.health == conditions.HEALTHY or _lists_all_problems(place)
    if scheduled is not None:
        progress = conditions.SCHEDULED if scheduled[role] else conditions.CURRENT
    elif place.has_current_ack and is_known and (problem is None or role_states.has_finished_starting(problem)):
        progress = conditions.CURRENT
    if problem is not None:
        return server._replace(health=role_states.health(problem), progress=progress)
    return server._replace(health=conditions.HEALTHY if is_known else conditions.UNKNOWN, progress=progress)


async def roles(ctx: context.RequestContext, caller: context.Caller, request: views.Roles) -> views.RolesView:
    """Return one page of the matching roles, and the number of matching roles by type and state. Raises
    `NotFoundError` for an unknown application.
    """
    tracks.context_for_application(ctx, request.application)
    uses: dict[tuple[str, ...], usage.RoleUsage] = {(use.server, use.role): use for use in await usage.role_usages(ctx)}
    await health.load_revisions(ctx)
    await placement_index.refresh_index(ctx)
    places = _server_entries(ctx, caller, request)
    counts: dict[str, collections.Counter[str]] = collections.defaultdict(collections.Counter)
    for place in places:
        if place.only is None:
            _count_roles(placement_index.for_server(ctx, place.server), place, request.type, counts)
        else:
            for row in _role_rows(ctx, place, request.type):
                counts[row.type][row.state] += 1
    rows = (row for place in _from_cursor(places, request.after) for row in _role_rows(ctx, place, request.type))
    page, next_cursor = _paged(rows, _role_key, request.after, request.limit)
    counted = {kind: dict(by_state) for kind, by_state in sorted(counts.items())}
    total = sum(number for by_state in counted.values() for number in by_state.values())
    matching = (
        _role_key(row)[1:] for place in (places if uses else ()) for row in _role_rows(ctx, place, request.type)
    )
    versions = usage.versions(uses[key] for key in matching if key in uses)
    page = tuple(_with_artifacts(row, uses.get((row.server, row.role))) for row in page)
    page = tuple(_with_failed_run(ctx, _with_standby_group(ctx, row)) for row in page)
    version, unmatched = ctx.state.version, _unmatched_selectors(ctx, caller, request)
    visible_sites = visibility.sites(ctx, caller.person)
    removed = [] if next_cursor else await removed_roles.rows(ctx, _selector(request), visible_sites)
    removed = [row for row in removed if name_lists.passes_filter(request.type, row.type)]
    return views.RolesView(
        version,
        total,
        counted,
        page,
        next_cursor,
        versions,
        unmatched,
        request.application or msgspec.UNSET,
        tuple(_with_artifacts(row, uses.get((row.server, row.role))) for row in removed[:PAGE]),
        len(removed[PAGE:]),
    )


async def condition_of(
    ctx: context.RequestContext, caller: context.Caller, placed: expansion.PlacedRole
) -> conditions.Condition | None:
    """Return the condition that the list of roles shows for one role, or None if the role is not listed."""
    await health.load_revisions(ctx)
    await placement_index.refresh_index(ctx)
    places = _server_entries(ctx, caller, views.Roles(server=placed.server)) if placed.server else []
    rows = (row for place in places for row in _role_rows(ctx, place, "") if row.role == placed.name)
    row = next((_with_failed_run(ctx, one) for one in rows), None)
    return None if row is None else conditions.Condition(row.health, row.progress, row.presence)


def _with_standby_group(ctx: context.RequestContext, row: views.RoleRow) -> views.RoleRow:
    placed = ctx.state.expanded.roles.get(names.RoleName(row.role))
    group = None if placed is None else ctx.component(failover.FailoverState).groups.get(placed.contest)
    return row if group is None else msgspec.structs.replace(row, group=group)


def _with_failed_run(ctx: context.RequestContext, row: views.RoleRow) -> views.RoleRow:
    if row.type not in references.JOBS:
        return row
    failed_run = ctx.component(job_table.JobReportTable).failed_run(row.server, row.role)
    return msgspec.structs.replace(row, failed_run=failed_run, health=conditions.FAILED if failed_run else row.health)


def _with_artifacts(row: views.RoleRow, use: usage.RoleUsage | None) -> views.RoleRow:
    return row if use is None else msgspec.structs.replace(row, artifacts=tuple(one.name for one in use.runs))


def _count_roles(
    laid: placement_index.ServerLayout,
    place: _ServerEntry,
    wanted: str,
    counts: dict[str, collections.Counter[str]],
) -> None:
    """Add a server's roles to `counts`, by type and state. Only the roles that the server's ack lists are
    examined individually.
    """
    state, problems = _role_state_and_reason(place, None)[0], _reported_problems(place)
    for kind, number in laid.types.items():
        if not wanted or name_lists.passes_filter(wanted, kind):
            counts[kind][state] += number
    for role, kind, _ in laid.roles if problems else ():
        if role in problems and name_lists.passes_filter(wanted, kind):
            counts[kind][state] -= 1
            counts[kind][_role_state_and_reason(place, problems[role])[0]] += 1
            if not counts[kind][state]:
                del counts[kind][state]


def _role_key(row: views.RoleRow) -> _Key:
    return row.site, row.server, row.role


def _role_rows(ctx: context.RequestContext, place: _ServerEntry, wanted: str) -> Iterator[views.RoleRow]:
    problems, documented = _reported_problems(place), ctx.state.expanded.document.roles
    ack = None if place.facts is None else place.facts.ack
    is_scheduled = place.condition.progress == conditions.SCHEDULED
    scheduled = health.roles_changed_by_awaited(ctx, place.server, ack) if ack and is_scheduled else None
    for role, kind, node in placement_index.for_server(ctx, place.server).roles:
        if name_lists.passes_filter(wanted, kind) and (place.only is None or role in place.only):
            state, reason = _role_state_and_reason(place, problems.get(role))
            template = documented[role].like or ""
            own = ack and by_application.ack_for_applications(
                ack, (applications.of_template(ctx.state.document, template),)
            )
            yield views.RoleRow(
                role,
                kind,
                node,
                place.server,
                place.site,
                state,
                reason,
                template=template,
                revision="" if own is None else str(own.version),
                online=place.facts is not None and bool(place.facts.links),
                **_condition(place, role, scheduled)._asdict(),
            )


async def nodes(ctx: context.RequestContext, caller: context.Caller, request: views.Nodes) -> views.NodesView:
    """Return one page of the matching worker processes, and the number of matching worker processes by state."""
    await placement_index.refresh_index(ctx)
    places = _server_entries(ctx, caller, request)
    counts: collections.Counter[str] = collections.Counter()
    for place in places:
        if _reported_problems(place) or place.only is not None:
            counts.update(row.state for row in _worker_rows(ctx, place))
        else:
            counts[_role_state_and_reason(place, None)[0]] += len(placement_index.for_server(ctx, place.server).nodes)
    rows = (row for place in _from_cursor(places, request.after) for row in _worker_rows(ctx, place))
    page, next_cursor = _paged(rows, _node_key, request.after, request.limit)
    counted = {state: number for state, number in counts.items() if number}
    return views.NodesView(
        ctx.state.version,
        sum(counted.values()),
        counted,
        page,
        next_cursor,
        _unmatched_selectors(ctx, caller, request),
    )


def _node_key(row: views.NodeRow) -> _Key:
    return row.site, row.server, row.node


def _worker_rows(ctx: context.RequestContext, place: _ServerEntry) -> Iterator[views.NodeRow]:
    problems = _reported_problems(place)
    for node in placement_index.for_server(ctx, place.server).nodes:
        states = [_role_state_and_reason(place, problems.get(role.name))[0] for role in node.roles]
        worst = next((state for state in states if state != READY), READY)
        placed = tuple(role.name for role in node.roles)
        if place.only is None or not place.only.isdisjoint(placed):
            yield views.NodeRow(node.name, place.server, place.site, worst, placed)


def _from_cursor(places: Sequence[_ServerEntry], after: str) -> Iterable[_ServerEntry]:
    """Skip the servers that earlier pages of a list have covered. The result starts with the server that the
    pagination cursor `after` refers to.
    """
    if not after:
        return places
    return places[bisect.bisect_left(places, _parse_cursor(after)[:2], key=lambda place: (place.site, place.server)) :]


def _parse_cursor(after: str) -> _Key:
    site, _, rest = after.partition("/")
    server, _, name = rest.partition("/")
    return site, server, name


def _paged[Entry](
    rows: Iterator[Entry], key: Callable[[Entry], _Key], after: str, limit: int
) -> tuple[tuple[Entry, ...], str]:
    """Return the page of rows that follows the cursor `after`, and the cursor for the next page. `rows` is consumed
    lazily, so the rows beyond the page are not built.
    """
    remaining = (row for row in rows if not after or key(row) > _parse_cursor(after))
    page = tuple(itertools.islice(remaining, min(max(limit, 1), PAGE)))
    more = next(remaining, None) is not None
    return page, "/".join(key(page[-1])) if more and page else ""


# --- deviations -------------------------------------------------------------------------------------------------------


async def state(ctx: context.RequestContext, _caller: context.Caller, request: views.State) -> views.StateView:
    """List the deviations from the document, by site and server. An empty list means that the system is healthy."""
    observed = ctx.convergence
    deviating = sorted(
        (f"{item.site}/{item.name}", server)
        for server, item in observed.targets.items()
        if not status.is_converged_without_warning(ctx, server) or _reports_problems(observed.facts[server])
    )
    page, next_cursor = _page(deviating, _first, request.after, request.limit)
    result = tuple(row for _, server in page for row in _deviations(ctx, server))
    return views.StateView(ctx.state.version, status.coordinator(ctx), len(deviating), result, next_cursor)


def _reports_problems(facts: convergence.Facts) -> bool:
    return facts.ack is not None and any(map(_is_deviation, facts.ack.roles))


def _is_deviation(reported: messages.RoleAck) -> bool:
    return reported.level is not messages.Level.READY or reported.code not in _HARMLESS_CODES


def _deviations(ctx: context.RequestContext, server: names.ServerId) -> Iterator[views.Deviation]:
    item, facts = ctx.convergence.targets[server], ctx.convergence.facts[server]
    ago = progress_views.since_s(ctx, server)
    if not status.is_converged_without_warning(ctx, server):
        reason = progress_views.reason(ctx, server)
        yield views.Deviation(item.site, item.name, "", str(facts.sync), reason, ago)
    place = _ServerEntry(item.site, item.name, facts)
    for name, problem in sorted(_reported_problems(place).items()):
        if _is_deviation(problem):
            yield views.Deviation(item.site, item.name, name, *_role_state_and_reason(place, problem), ago)
