"""Finds the previous addresses on which a core role must keep listening during an address change."""

import msgspec

from tiercast_core import role
from tiercast_core.document import expansion
from tiercast_core.propagation import site_reader
from tiercast_core.support import dns_names


def from_document(context: role.Context, body: bytes) -> tuple[str, ...]:
    """Return the previous addresses on which the role must keep listening, according to the configuration document
    `body`. Return an empty tuple if the document cannot be read.
    """
    if not body:
        return ()
    try:
        expanded = site_reader.read(body, context.server)
    except msgspec.MsgspecError, ValueError:
        return ()
    placed = expanded.roles.get(context.role)
    if placed is None or placed.server != context.server:
        return ()
    if context.address == dns_names.WILDCARD:  # it covers them
        return ()
    former = expansion.listen_addresses(expanded.document.servers[context.server], placed.interface)[1:]
    return tuple(address for address in former if not dns_names.is_name(address))
