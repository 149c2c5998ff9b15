"""The server's view of the configuration, for programs on this machine. The module is pure; the view is encoded
once for all readers.
"""

from collections.abc import Mapping
from typing import Any

import msgspec

from tiercast.api import service_messages
from tiercast_core import names
from tiercast_core.document import expansion, topology
from tiercast_core.propagation import mirror, site_reader
from tiercast_core.propagation.keys import messages
from tiercast_core.propagation.protocol import objects


class LocalRole(msgspec.Struct, frozen=True):
    """A role that the configuration places on this server; `params` include those of its template."""

    type: str
    node: str
    """The name of the role's worker process, or an empty string if the role is disabled."""
    address: str
    params: Mapping[str, Any]


class LocalView(msgspec.Struct, frozen=True):
    """The configuration that this server has accepted. The revision is 0 until the server has accepted one."""

    generation: int
    revision: int
    digest: str
    server: str
    site: str
    state: str
    """The server's membership state: `placed`, `parked` (unassigned) or `expelled` (revoked)."""
    address: str
    roles: Mapping[names.RoleName, LocalRole]


class LocalFreeze(msgspec.Struct, frozen=True):
    """Whether the server's site is frozen."""

    until: float = 0.0
    """The Unix time at which the freeze ends, or 0 if there is none."""
    withdrawals: tuple[messages.Withdrawal, ...] | msgspec.UnsetType = msgspec.UNSET
    """The values that a role may leave despite the freeze."""


def find_freeze(
    own: objects.Admission | None, content: mirror.Content, expanded: expansion.Expanded | None, wall: float
) -> LocalFreeze:
    """Return the freeze that applies to the server at the Unix time `wall`."""
    if own is None or content.target is None:
        return LocalFreeze()
    # During a rename of the site, the freeze can have either name.
    place = None if expanded is None else topology.placement_of(expanded.document, own.name)
    sites = {own.site} if place is None else {own.site, place.site}
    freezes = (one for one in content.target.content.freezes or () if not one.sites or sites.intersection(one.sites))
    return LocalFreeze(max((one.until for one in freezes if wall < one.until), default=0.0))


def build(own: objects.Admission | None, content: mirror.Content, expanded: expansion.Expanded | None) -> LocalView:
    """Build the summary of the configuration that local programs read: this server's revision, site, address and
    roles. `own` is the server's membership record.
    """
    version = content.version
    if own is None:
        return LocalView(version.generation, version.revision, content.digest, "", "", "parked", "", {})
    place = None if expanded is None else topology.placement_of(expanded.document, own.name)
    if place is None or expanded is None:
        return LocalView(version.generation, version.revision, content.digest, own.name, "", own.state.value, "", {})
    nodes = {role.name: node.name for node in topology.nodes(expanded, own.name) for role in node.roles}
    roles = {
        role.name: LocalRole(role.type, nodes.get(role.name, ""), role.address, role.params)
        for role in expanded.by_server.get(own.name, ())
    }
    return LocalView(
        version.generation,
        version.revision,
        content.digest,
        own.name,
        place.site,
        own.state.value,
        place.control_address,
        roles,
    )


def look_up_names(view: LocalView, document: bytes, service: str) -> service_messages.LocalNames:
    """Return the server's own names, and whether the document defines `service`."""
    lookup = site_reader.look_up_service(document, service) if document and service else service_messages.NameLookup()
    return service_messages.LocalNames(view.server, view.site, lookup)


def encode_line(outlook: LocalView, document: bytes | None) -> bytes:
    """Encode the server's view of the configuration as one line of JSON. If `document` is given, it must be
    canonical JSON, and is added as the field `document`.
    """
    plain = msgspec.json.encode(outlook)
    if document is None:
        return plain + b"\n"
    return plain[:-1] + b',"document":' + (document or b"null") + b"}\n"
