"""Finds hard-coded addresses in programs' parameters that become outdated after a change.

The search is skipped if no role changes its address, or if no parameter looks like an address.
"""

import re
from collections.abc import Iterator, Mapping, Sequence

import msgspec

from tiercast_core import names
from tiercast_core.document import expansion, model, networks, references
from tiercast_core.support import dns_names

_NAME = re.compile(r"[\w.-]+")
_WORD = re.compile(rb"(?<![0-9A-Za-z.:])[0-9A-Fa-f]*+[.:][0-9A-Za-z.:]++")
_MAY_BE_ADDRESS = re.compile(rb"\.[0-9]{1,3}\.[0-9]|:[0-9A-Fa-f]{0,4}:")  # much faster to search for than `_WORD`


class StaleAddress(msgspec.Struct, frozen=True):
    """A role whose parameters contain the old address of a moved role. The moved role may be the role itself."""

    role: names.RoleName
    address: str
    moved: names.RoleName
    """The role that listened on this address before the change."""


def find_stale(old: expansion.Expanded, new: expansion.Expanded) -> Iterator[StaleAddress]:
    """Yield the roles that still use the hard-coded address of a role that has moved.

    If a server still has that address, the address may be correct for another purpose. In that case, a role is
    reported only if its parameters also contain the port of the moved role.
    """
    changed = model.replaced_names(old.roles, new.roles) & old.roles.keys() & new.roles.keys()
    vacated = {old.roles[name].address for name in changed if old.roles[name].address != new.roles[name].address}
    if not (searched := vacated and _params_containing_addresses(new, set(filter(dns_names.is_name, vacated)))):
        return
    private = networks.private_servers_for_change(old.document, new.document)
    moved = _roles_by_vacated_address(old, new, private)
    current_addresses = {
        (private.get(name), address)
        for name, server in new.document.servers.items()
        for address in server.interfaces.values()
    }
    for placed in new.roles.values():
        if id(placed.params) not in searched or placed.server is None or not placed.enabled:
            continue
        body, addresses = searched[id(placed.params)]
        for address in addresses:
            key = (private.get(placed.server), address)
            key = key if key in moved or key in current_addresses else (None, address)
            targets = [role for role in moved.get(key, ()) if _mentions_port(body, role)]
            if key in moved and (targets or key not in current_addresses):
                yield StaleAddress(placed.name, address, (targets or moved[key])[0].name)


def _params_containing_addresses(
    expanded: expansion.Expanded, old_names: set[str]
) -> Mapping[int, tuple[bytes, Sequence[str]]]:
    """Return the encoding and the addresses of each map of parameters that has any, by the map's identity. The roles of
    a template share their parameters. Any word could be a DNS name, so only `old_names` count.
    """
    bodies = {id(params): msgspec.json.encode(params) for params in expansion.parameter_maps(expanded)}
    return {
        key: (body, sorted({*_addresses(body), *named}))
        for key, body in bodies.items()
        if (named := old_names and old_names.intersection(_NAME.findall(body.decode()))) or _MAY_BE_ADDRESS.search(body)
    }


def _addresses(body: bytes) -> Iterator[str]:
    """Yield each word in the encoded parameters that may be an IP address. Each word is yielded both as it is and
    without a trailing port.
    """
    for word in {match.decode() for match in _WORD.findall(body)}:
        yield from {word, word.rpartition(":")[0], word.partition(":")[0]}


def _roles_by_vacated_address(
    old: expansion.Expanded, new: expansion.Expanded, private: Mapping[names.ServerName, str]
) -> Mapping[tuple[str | None, str], Sequence[expansion.PlacedRole]]:
    """Return the roles that move away from each address, keyed by private network and address."""
    result: dict[tuple[str | None, str], list[expansion.PlacedRole]] = {}
    for name, before in old.roles.items():
        after = new.roles.get(name)
        if (
            after
            and before.address != after.address
            and before.address not in {"", expansion.ANY_ADDRESS}
            and before.server
            and before.running
            and after.running
        ):
            result.setdefault((private.get(before.server), before.address), []).append(before)
    return result


def _mentions_port(body: bytes, role: expansion.PlacedRole) -> bool:
    port = references.port(role.type, role.params)
    return port is not None and re.search(rb"(?<![0-9.])%d(?![0-9.])" % port, body) is not None
