"""Finds the server that can answer a request about a role."""

import msgspec

from coordinator.request import context, other_names, visibility
from coordinator.state import membership
from tiercast import errors
from tiercast.api import findings
from tiercast_core import names
from tiercast_core.document import expansion, topology

SHOWN = 64


class RoleLocation(msgspec.Struct, frozen=True):
    """A role, and the server to which a request about that role is sent."""

    role: names.RoleName
    server: names.ServerName
    server_id: names.ServerId


def role(ctx: context.RequestContext, caller: context.Caller, name: str) -> expansion.PlacedRole:
    """Return a role of the active document. Raises `NotFoundError` if it does not exist or the caller cannot see
    it.
    """
    visible_sites, known = visibility.sites(ctx, caller.person), ctx.state.expanded.roles
    placed = known.get(names.RoleName(name))
    if placed is None or (visible_sites is not None and placed.site not in visible_sites):
        visible = [one.name for one in known.values() if visible_sites is None or one.site in visible_sites]
        hint = other_names.lookup_command_hint(ctx.state.document, name, visible_sites) or findings.suggest(
            name[:SHOWN], visible, "run `tiercast roles` to see the existing roles"
        )
        raise errors.NotFoundError(f"there is no role {name[:SHOWN]}", hint=hint)
    return placed


def server(ctx: context.RequestContext, name: names.ServerName) -> names.ServerId:
    """Return the id of the server with this name. Raises `NotFoundError` if there is no such server."""
    for server_id, expected in ctx.convergence.targets.items():
        if expected.name == name:
            return server_id
    member = membership.by_name(ctx.state.content).get(name)
    if member is None:
        hint = other_names.lookup_command_hint(ctx.state.document, name, None) or findings.suggest(
            name[:SHOWN],
            list(topology.site_by_server(ctx.state.document)),
            "run `tiercast servers` to see the existing servers",
        )
        raise errors.NotFoundError(f"there is no server {name[:SHOWN]}", hint=hint)
    return member.server_id


def find(ctx: context.RequestContext, caller: context.Caller, name: str, on: str = "") -> RoleLocation:
    """Return the server to which a request about a role must be sent. This is the role's current server, unless
    `on` names another server, for example to read the log that the role left there before it moved.

    Raises `NotFoundError` if the role is not placed or the server does not exist.
    """
    if on:
        visible_sites = visibility.sites(ctx, caller.person)
        if (
            visible_sites is not None
            and topology.site_by_server(ctx.state.document).get(names.ServerName(on)) not in visible_sites
        ):
            raise errors.NotFoundError(
                f"there is no server {on[:SHOWN]}", hint="run `tiercast servers` to see the existing servers"
            )
        return RoleLocation(names.RoleName(name), names.ServerName(on), server(ctx, names.ServerName(on)))
    placed = role(ctx, caller, name)
    if placed.server is None:
        raise errors.NotFoundError(
            f"the role {name} is not assigned to a server",
            hint=(
                f"assign {name} to a server in the document, or use --on SERVER to read the log on a "
                "server where it ran before"
            ),
        )
    return RoleLocation(placed.name, placed.server, server(ctx, placed.server))
