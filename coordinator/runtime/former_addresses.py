"""Finds the previous addresses on which a core role must keep listening during an address change."""

import msgspec

from coordinator import role
from coordinator.config import expansion
from coordinator.propagation.parent import authorization
from coordinator.propagation.transfer import encoding


def of(context: role.Context, body: bytes) -> tuple[str, ...]:
    """Return the previous addresses on which the role must keep listening, according to the configuration document
    `body`. Return an empty tuple if the document cannot be read.
    """
    if not body:
        return ()
    try:
        expanded = authorization.Reader().read(encoding.digest_of(body), body)
    except (msgspec.MsgspecError, ValueError):
        return ()
    placed = None if expanded is None else expanded.roles.get(context.role)
    if expanded is None or placed is None or placed.server != context.server:
        return ()
    return expansion.listens(expanded.document.servers[context.server], placed.interface)[1:]
