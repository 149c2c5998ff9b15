"""Finds the addresses that a change takes from one server and gives to another."""

from collections.abc import Mapping

from tiercast_core import names
from tiercast_core.document import model, networks

Waits = Mapping[names.ServerName, names.ServerName]


def takeover_dependencies(old: model.Document, new: model.Document) -> Waits:
    """Map each server that takes over an address to the server that must first release the address. A removed
    server has already released its addresses.
    """
    private, used = networks.private_servers(new), _used(old)
    moved = model.changed_names(networks.private_servers(old), private)
    wanted = [
        (name, address)
        for name, server in new.servers.items()
        if (before := None if name in moved else old.servers.get(name)) is None
        or before.interfaces != server.interfaces
        for address in server.interfaces.values()
        if address in used and (before is None or address not in before.interfaces.values())
    ]
    holders = {
        (private.get(name), address): name
        for name, server in (old.servers.items() if wanted else ())
        if name in new.servers
        for addresses in (server.interfaces.values(), *server.former.values())
        for address in addresses
    }
    return {
        name: holder for name, address in wanted if (holder := holders.get((private.get(name), address), name)) != name
    }


@model.cached_on_argument
def _used(document: model.Document) -> frozenset[str]:
    """Return the current and former addresses of all servers."""
    servers = document.servers.values()
    current = [address for server in servers for address in server.interfaces.values()]
    former = [address for server in servers if server.former for some in server.former.values() for address in some]
    return frozenset(current + former) - {model.AUTO}


def keep_name_advice(server: str) -> str:
    """Return what to do if a document gives the address and the roles of a server to a server with another name."""
    return (
        f"keep the name {server}, because a server cannot be renamed; a new machine can join under that name after "
        f"`tiercast server expel {server}`"
    )


def cyclic_waiters(waiting: Waits) -> frozenset[names.ServerName]:
    """Return the servers that wait for each other in a cycle, so that none of them can give up its address first."""
    result, visited = set[names.ServerName](), set[names.ServerName]()
    for start in waiting:
        chain, name = [], start
        while name in waiting and name not in visited:
            visited.add(name)
            chain.append(name)
            name = waiting[name]
        if name in chain:
            result.update(chain[chain.index(name) :])
    return frozenset(result)
