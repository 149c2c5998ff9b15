"""Implements the coordinator's side of a rollout with a maintenance window.

The module finds the servers that such a rollout waits for, and rejects changes that cannot wait for a window. Each
server agent decides on its own when its window is open, under the `conditions` in the signed target. `decide` chooses
the servers that must not restart yet.
"""

from collections.abc import Iterable, Iterator

from coordinator.releases.rollout.rules import policy
from coordinator.releases.rollout.tracks import request
from coordinator.request import context
from coordinator.restarts import pending, restart_status, server_lists
from coordinator.state import failover, rollout_record
from tiercast import errors
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import (
    applications,
    core_params,
    expansion,
    maintenance_windows,
    model,
    references,
    rollout_settings,
    standby,
)
from tiercast_core.document.changes import application_changes, diff
from tiercast_core.host import logs
from tiercast_core.propagation import convergence
from tiercast_core.propagation.protocol import activity, messages

CANNOT_WAIT = "the change cannot wait for a maintenance window"

_LOG = logs.Log("mic")


class CannotWaitError(errors.RefusedError):
    """The servers of a change could not safely restart at different times."""


class SeparateWindowsError(CannotWaitError):
    """A caller and its callee would switch in different windows, unless the whole change waits for `window`."""

    def __init__(self, message: str, window: str) -> None:
        hint = f"pass --window '{window}' to give the whole change one window, or --now at a suitable time"
        super().__init__(message, hint=hint)
        self.window = window


def application_window(ctx: context.RequestContext, document: model.Document) -> str:
    """Return the window that a document gives the one application of a view, or an empty string. An application that
    the document removes keeps its window.
    """
    name = next(iter(ctx.applications)) if len(ctx.applications) == 1 else ""
    return _own_window(ctx.state.document, document, name)


def _own_window(active: model.Document, document: model.Document, application: str) -> str:
    own = document.applications.get(application) or active.applications.get(application)
    return "" if own is None else own.window


def promoted_servers(ctx: context.RequestContext) -> tuple[names.ServerName, ...]:
    """Return the servers on which a standby has taken over as the active instance of its program."""
    states = ctx.component(failover.FailoverState).instances
    servers = {
        instance.server
        for standby_group in standby.groups(ctx.state.expanded).values()
        for instance in standby_group.instances[1:]
        if states.get((instance.server, instance.role)) == activity.ACTIVE
    }
    listed = server_lists.fitting_prefix(ctx, sorted(servers))
    if omitted := len(servers) - len(listed):
        _LOG.warning("too many promoted standbys to list; some may restart first", omitted=omitted)
    return tuple(listed)


def servers_still_waiting(ctx: context.RequestContext) -> dict[names.ServerId, tuple[str, ...]]:
    """Return the servers that have not started an earlier change yet, because they are waiting for a maintenance
    window. The result maps each server to the replica sets of its pending restarts.
    """
    view, earlier = ctx.convergence, ctx.state.latest_rollout.record
    restarts = {} if earlier is None else earlier.restarts
    return {
        server: restarts.get(server, ())
        for server, restart in pending.restarts_by_server(ctx).items()
        if view.is_waiting_for_window(server)
        and not restart_status.frozen_until(ctx, restart.conditions, view.targets[server].site)
    }


def only_waits_for_windows(ctx: context.RequestContext) -> bool:
    """Return whether the active revision only waits for windows and thaws. That is not the case while a server that
    had to start the revision immediately is not ready.
    """
    view, active = ctx.convergence, ctx.state.last_change.revision
    immediate = {
        server
        for owed in pending.changes_of(ctx, ctx.state)
        if owed.change.revision == active and not owed.change.conditions.period
        for server in owed.servers
    }
    unready = {convergence.Sync.APPLYING, convergence.Sync.LOST}
    if any(entry.name in immediate and view.facts[one].sync in unready for one, entry in view.targets.items()):
        return False
    return any(
        restart.conditions.period or restart_status.frozen_until(ctx, restart.conditions, view.targets[server].site)
        for server, restart in pending.restarts_by_server(ctx).items()
    )


def short_of_replicas(ctx: context.RequestContext) -> tuple[names.ServerId, ...]:
    """Return the connected servers that may not restart because too few other replicas are up. The site relay or
    `restart_queue` makes this decision.
    """
    view, target = ctx.convergence, ctx.state.content.target
    settings = None if target is None else target.content.restart_policy
    return tuple(
        server
        for server, facts in view.facts.items()
        if facts.links
        and facts.ack is not None
        and (facts.ack.code == messages.REPLICAS_DOWN or (settings is not None and settings.is_queued(server)))
        and server in view.targets
    )


def awaited_window(ctx: context.RequestContext) -> str:
    """Return the window for which connected servers are waiting, or an empty string if none is waiting for one."""
    view = ctx.convergence
    waiting = (restart for server, restart in pending.restarts_by_server(ctx).items() if view.facts[server].links)
    return next((restart.conditions.period for restart in waiting if restart.conditions.period), "")


def last_opening(ctx: context.RequestContext, awaited: Iterable[tuple[names.SiteName, str]], wall: float) -> float:
    """Return the Unix time, from `wall` onwards, by which the window of each of these sites has opened."""
    zones = {(window, rollout_settings.timezone(ctx.state.document, site)) for site, window in awaited if window}
    openings = (maintenance_windows.Window.parse(window).next_opening(wall, zone) for window, zone in zones)
    return max((one.timestamp() for one in openings), default=wall)


def check_can_wait(ctx: context.RequestContext, proposal: request.Proposal) -> None:
    """Reject a change with a maintenance window if its servers could not safely restart at different times."""
    if proposal.policy.window and (obstacle := next(_obstacles_to_waiting(ctx, proposal), "")):
        error = not_gradual_error(
            ctx,
            proposal.document.document,
            f"{CANNOT_WAIT}: {obstacle}",
            "apply the change with --now at a suitable time",
        )
        raise CannotWaitError(error.message, hint=error.hint)


def check_references(ctx: context.RequestContext, proposal: request.Proposal) -> None:
    """Reject a change of an address or a port that another application uses, if the two have different windows."""
    if not proposal.policy.from_document or len(proposal.applications) == 1:
        return
    active, document = ctx.state.document, proposal.document.document
    for caller, callee in changed_references(ctx.state.expanded, proposal.plan.difference):
        (first, own), (second, other) = (_window_of_role(active, document, one) for one in (caller, callee))
        has_own_window = any(_own_window(active, document, name) for name in (first, second))
        if first != second and has_own_window and own != other:
            raise SeparateWindowsError(
                f"{CANNOT_WAIT}: {caller.name} of the application {first} must switch together with {callee.name} "
                f"of {second}, whose address or port changes, but the two have different windows",
                other or own,
            )


def changed_references(
    active: expansion.Expanded, difference: diff.Difference
) -> Iterator[tuple[expansion.PlacedRole, expansion.PlacedRole]]:
    """Yield each running role whose reference gets another value, with the role that the reference names. The change
    may rename either role.
    """
    renamed = _renamed_roles(active, difference)
    roles = {**active.roles, **renamed} if renamed else active.roles
    for change in difference.roles:
        if change.placed is not None and (old := roles.get(change.role)) is not None and old.running:
            for reference, value in change.placed.references.items():
                callee = roles.get(references.role_of(reference))
                if callee and old.references.get(references.with_role(reference, callee.name), value) != value:
                    yield old, callee


def _renamed_roles(
    active: expansion.Expanded, difference: diff.Difference
) -> dict[names.RoleName, expansion.PlacedRole]:
    """Return the active roles that a change renames, by their new names."""
    stopping = (active.roles.get(one.role) for one in difference.roles if one.action is diff.RoleAction.STOP)
    by_identity = {one.identity: one for one in stopping if one}
    return {
        one.role: by_identity[one.placed.identity]
        for one in difference.roles
        if one.placed and one.placed.identity in by_identity
    }


def changed_calls(
    active: expansion.Expanded, document: model.Document, difference: diff.Difference
) -> Iterator[tuple[expansion.PlacedRole, expansion.PlacedRole]]:
    """Yield those `changed_references` whose caller and callee belong to different applications."""
    for caller, callee in changed_references(active, difference) if document.applications else ():
        owners = {applications.owner(active.document, document, one) for one in (caller, callee)}
        if len(owners) > 1 and callee.running:
            yield caller, callee


def call_warnings(
    ctx: context.RequestContext,
    rules: rollout_record.Policy,
    document: model.Document,
    difference: diff.Difference,
) -> Iterator[str]:
    """Yield a warning if a gradual change gives a call a new value, and its two sides cannot follow each other."""
    if not (rules.stages or rules.window):
        return
    moving = {one.role for one in difference.roles if rules.window and one.action is diff.RoleAction.MOVE}
    paired = {one.name for one in ctx.state.expanded.seconds}
    causes: dict[str, set[str]] = {}
    for caller, callee in changed_calls(ctx.state.expanded, document, difference):
        roles, servers = {caller.name, callee.name}, {one.server for one in (caller, callee) if one.server}
        call = f"{caller.name} calls {callee.name}"
        if len(servers) > 1 and (caller.site != callee.site or roles & moving):
            causes.setdefault("a role does not follow one that moves or runs at another site", set()).add(call)
        elif roles & paired:
            causes.setdefault("a role does not follow the second instance of `standby_on`", set()).add(call)
    for cause, calls in causes.items():
        yield (
            "two applications may switch to a new address or port at different times "
            f"({wording.listing(sorted(calls))}), because {cause}; to switch them together, apply that part "
            "separately with --now"
        )


def fallback_warnings(
    active: expansion.Expanded, rules: rollout_record.Policy, document: model.Document, difference: diff.Difference
) -> Iterator[str]:
    """Yield a warning if a change alters a port that another application calls, and a failure would not revert it. The
    failed program would fall back to its old port, while its callers keep the new one.
    """
    is_optional = rules.origins.get("auto_revert") is rollout_record.PolicyValueSource.DEFAULT
    if rules.confirm_s or rules.kind or rules.auto_revert or not is_optional:
        return
    ports = {one.role: references.port(one.placed.type, one.placed.params) for one in difference.roles if one.placed}
    if calls := {
        f"{caller.name} calls {callee.name}"
        for caller, callee in changed_calls(active, document, difference)
        if ports.get(callee.name) not in {None, references.port(callee.type, callee.params)}
    }:
        yield (
            f"another application calls a port that changes: {wording.listing(sorted(calls))}; if the called program "
            "fails, it returns to its old port while the callers keep the new one; to revert both, add --auto-revert"
        )


def _window_of_role(active: model.Document, document: model.Document, role: expansion.PlacedRole) -> tuple[str, str]:
    """Return the application of an active role, and the window in which the role starts the change to `document`."""
    name, site = applications.of_role(active, role.name), names.SiteName(role.site or "")
    return name, _own_window(active, document, name) or maintenance_windows.of_change(active, document, site)


def check_system_wide(ctx: context.RequestContext, proposal: request.Proposal) -> None:
    """Reject a change of the whole system that would ignore an application's own window, unless an option
    overrides it.
    """
    options, documents = proposal.request.options, (ctx.state.document, proposal.document.document)
    is_overridden = options.at_once or options.urgent or options.window
    if proposal.applications or proposal.request.kind is not policy.Kind.APPLY or is_overridden:
        return
    for name, own in proposal.document.document.applications.items():
        roles = application_changes.restrict_difference(proposal.plan.difference, (name,), *documents).roles
        if own.window and any(one.action is not diff.RoleAction.START for one in roles):
            raise errors.RefusedError(
                f"the change concerns the whole system, so it cannot wait for the window of the application {name}",
                hint=f"pass --window '{own.window}' to let the whole change wait, or --now at a suitable time",
            )


def not_gradual_error(
    ctx: context.RequestContext, wanted: model.Document, message: str, hint: str
) -> errors.RefusedError:
    """Return the error for a change that cannot be gradual. If the change gives the coordinator another address, the
    error says so, because the file may date from before a restore at a new address.
    """
    server = ctx.deps.server
    entries = (document.servers.get(server) for document in (ctx.state.document, wanted))
    addresses = list(dict.fromkeys(expansion.control_address(entry) for entry in entries if entry))
    if len(addresses) > 1:
        current, written = addresses
        message += f"; the document gives {server} the address {written}, but {server} has {current}"
        hint = (
            f"if {server} was restored at {current}, the address in your file is outdated, so correct "
            f"it; otherwise {hint}"
        )
    return errors.RefusedError(message, hint=hint)


def check_urgent(ctx: context.RequestContext, proposal: request.Proposal) -> None:
    """Reject a change without a window if one of its servers would take along its half of a waiting move."""
    rules, is_urgent = proposal.policy, proposal.request.options.urgent
    if not is_urgent and (rules.window or rules.respects_windows or rules.forced):
        return
    view = ctx.convergence
    changed = {location.server for change in proposal.plan.difference.roles for location in change.locations}
    waiting = [
        (view.targets[server], restart)
        for server, restart in pending.restarts_by_server(ctx).items()
        if restart.conditions.together and restart.conditions.period
    ]
    left = {restart.revision for entry, restart in waiting if is_urgent or entry.name not in changed}
    if bound := [(entry, restart) for entry, restart in waiting if entry.name in changed and restart.revision in left]:
        end = last_opening(ctx, ((entry.site, one.conditions.period) for entry, one in bound), ctx.clock.wall())
        raise errors.RefusedError(
            "the change cannot pass a waiting change that all its servers must start together, including "
            f"{wording.listing(sorted(entry.name for entry, _ in bound))}",
            hint=f"revision {bound[0][1].revision} starts at {wording.format_time(end)}; an administrator can start it "
            "now with `tiercast rollout resume --now`",
        )


def _obstacles_to_waiting(ctx: context.RequestContext, proposal: request.Proposal) -> Iterator[str]:
    difference, active = proposal.plan.difference, ctx.state.expanded
    wanted = proposal.document.document
    own = (wanted.applications.get(name) for name in proposal.applications)
    has_moves = bool(difference.count(diff.RoleAction.MOVE))
    if has_moves and proposal.policy.from_document and len({one.window if one else "" for one in own}) > 1:
        yield "a role moves, and the applications that the change concerns have different windows"
    for change in difference.roles:
        # A standby looks up the leader's etcd port in the active document, so a parameter cannot wait either.
        if (change.placed or active.roles[change.role]).type == core_params.MIC and (
            change.action is not diff.RoleAction.HOT or any(one.path.startswith("params.") for one in change.changes)
        ):
            yield f"{change.role} is a coordinator"
        if change.old is None or change.new is None or change.old.server == change.new.server:
            continue
        old_zone = rollout_settings.zone_name(active.document, change.old.site)
        if old_zone != rollout_settings.zone_name(proposal.document.document, change.new.site):
            if change.action is diff.RoleAction.MOVE:
                yield f"{change.role} moves to another time zone, so it would run twice or not at all for hours"
        elif (
            change.action is diff.RoleAction.MOVE
            and proposal.policy.from_document
            and (
                maintenance_windows.of_site(
                    active.document if change.old.site not in wanted.sites else wanted, change.old.site
                )
                != maintenance_windows.of_site(wanted, change.new.site)
            )
        ):
            yield f"{change.role} moves to a site with another window, so it would run twice or not at all for hours"
        elif not any(role.enabled for role in active.by_server.get(change.new.server, ())):
            yield f"{change.role} moves to {change.new.server}, which runs no role yet and would start it immediately"
