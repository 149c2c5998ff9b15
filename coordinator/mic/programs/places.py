"""Finds the server that can answer a request about a role, and turns that server's failures into errors."""

from typing import NoReturn

import msgspec

from coordinator import errors, names, program
from coordinator.config import expansion, findings, topology
from coordinator.mic.request import context, other_names, visibility
from coordinator.mic.state import membership

SHOWN = 64
AWAY = frozenset({"unreachable", "lost", "timed_out", "busy"})


class Place(msgspec.Struct, frozen=True):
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
        hint = other_names.hint(ctx.state.document, name, visible_sites) or findings.near(
            name[:SHOWN], visible, "run `tiercast roles` to see the existing roles"
        )
        raise errors.NotFoundError(f"there is no role {name[:SHOWN]}", hint=hint)
    return placed


def server(ctx: context.RequestContext, name: names.ServerName) -> names.ServerId:
    """Return the id of the server with this name. Raises `NotFoundError` if there is no such server."""
    for server_id, expected in ctx.master.convergence.asked.items():
        if expected.name == name:
            return server_id
    member = membership.by_name(ctx.state.content).get(name)
    if member is None:
        hint = other_names.hint(ctx.state.document, name, None) or findings.near(
            name[:SHOWN],
            list(topology.places(ctx.state.document)),
            "run `tiercast servers` to see the existing servers",
        )
        raise errors.NotFoundError(f"there is no server {name[:SHOWN]}", hint=hint)
    return member.server_id


def find(ctx: context.RequestContext, caller: context.Caller, name: str, on: str = "") -> Place:
    """Return the server to which a request about a role must be sent. This is the role's current server, unless
    `on` names another server, for example to read the log that the role left there before it moved.

    Raises `NotFoundError` if the role is not placed or the server does not exist.
    """
    if on:
        visible_sites = visibility.sites(ctx, caller.person)
        if (
            visible_sites is not None
            and topology.places(ctx.state.document).get(names.ServerName(on)) not in visible_sites
        ):
            raise errors.NotFoundError(
                f"there is no server {on[:SHOWN]}", hint="run `tiercast servers` to see the existing servers"
            )
        return Place(names.RoleName(name), names.ServerName(on), server(ctx, names.ServerName(on)))
    placed = role(ctx, caller, name)
    if placed.server is None:
        raise errors.NotFoundError(
            f"the role {name} is not assigned to a server",
            hint=f"assign {name} to a server in the document, or use --on SERVER to read the log on a server where it ran before",
        )
    return Place(placed.name, placed.server, server(ctx, placed.server))


def version(ctx: context.RequestContext, server_id: names.ServerId) -> str:
    """Return the Tiercast version that the server reports."""
    facts = ctx.master.convergence.facts.get(server_id)
    return "" if facts is None or facts.ack is None else facts.ack.program


def refuse(ctx: context.RequestContext, place: Place, code: str, what: str) -> NoReturn:
    """Raise the error that corresponds to a server's error code: `UnreachableError` if the server did not respond,
    `RefusedError` if its Tiercast version is too old, and `ProtocolError` otherwise. `what` describes the requested
    action for the message, for example "restart a role on request".
    """
    if code in AWAY:
        raise errors.UnreachableError(
            f"{place.server} is offline or did not respond ({code})",
            hint=f"run `tiercast describe {place.server}` to see the server's state",
        )
    if code == "not_allowed":
        release = version(ctx, place.server_id) or "0.1.0"
        if release == program.VERSION:
            raise errors.RefusedError(
                f"the worker process of {place.role} on {place.server} still runs an older version, which cannot {what}",
                hint=f"on {place.server}, run `tiercast server refresh --all`",
            )
        raise errors.RefusedError(
            f"{place.server} runs Tiercast {release}, which cannot {what}",
            hint=f"upgrade {place.server} first",
        )
    raise errors.ProtocolError(f"{place.server} responded with the unexpected error {code[:SHOWN]}")
