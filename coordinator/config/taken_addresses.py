"""Finds the addresses that a change takes from one server and gives to another."""

from collections.abc import Mapping

from coordinator import names
from coordinator.config import model, networks

Waits = Mapping[names.ServerName, names.ServerName]


def waits(old: model.Document, new: model.Document) -> Waits:
    """Map each server that takes over an address to the server that must first release the address. A removed
    server has already released its addresses.
    """
    private = networks.private_servers(new)
    holders = {
        (private.get(name), address): name
        for name, server in old.servers.items()
        if name in new.servers
        for addresses in (server.interfaces.values(), *server.former.values())
        for address in addresses
    }
    return {
        name: holder
        for name, server in new.servers.items()
        for address in server.interfaces.values()
        if address != model.AUTO and (holder := holders.get((private.get(name), address), name)) != name
    }


def exchanged(waiting: Waits) -> frozenset[names.ServerName]:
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
