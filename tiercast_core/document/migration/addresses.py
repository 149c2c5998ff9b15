"""Plans the migration that changes a server's address (rule D3). The server listens on both its old and its new
address until every other server knows the new address.

The worker processes of a server restart when its address changes, so the addresses are changed in batches.
"""

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec

from tiercast_core import names
from tiercast_core.document import core_params, expansion, model, networks, topology
from tiercast_core.document.migration import kinds, mic

A_FEW, PARTS = 5, 10
"""The batch size for address changes is `A_FEW` servers, or 1/`PARTS` of all servers whose address changes,
whichever is larger.
"""
_Servers = Mapping[names.ServerName, model.Server]
_Former = Mapping[str, tuple[str, ...]]


def propose(plan_input: kinds.PlanInput, draft: model.Document) -> kinds.Proposal:
    """Propose the migration step that changes the addresses of the next batch of servers. Each old address stays in
    the server's `former` field as long as any server's document uses that address.
    """
    active = plan_input.active.document.servers
    old, changing = _old_addresses(active, draft.servers)
    postponed = changing - _next_batch(sorted(changing), sum(map(bool, old.values())), plan_input)
    private = networks.private_servers(draft)
    owners = {
        (private.get(name), address): name
        for name, server in draft.servers.items()
        for address in server.interfaces.values()
    }
    servers, notes = dict(draft.servers), list[str]()
    gates: list[kinds.Precondition] = []
    for name, old_addresses in old.items():
        if name in postponed:
            servers[name] = active[name]
            continue
        free = [
            (alias, address)
            for alias, address in old_addresses
            if owners.get((private.get(name), address), name) == name
        ]
        former_addresses = (
            _group_by_interface(free) if changing else _group_by_interface(_addresses_in_use(plan_input, name, free))
        )
        if former_addresses:
            server = msgspec.structs.replace(
                servers[name], former=_merge_former(servers[name].former, former_addresses)
            )
            servers[name] = active[name] if server == active[name] else server
        if name in changing:
            notes += [_dual_listen_note(name, draft.servers[name], *item) for item in sorted(former_addresses.items())]
        elif old_addresses and not former_addresses:
            notes.append(f"{name} stops listening on {', '.join(address for _, address in old_addresses)}")
    if any(
        old_addresses and name not in changing for name, old_addresses in old.items()
    ):  # the migration is in progress
        moved = [name for name, old_addresses in old.items() if old_addresses]
        gates += (
            kinds.all_ready_preconditions(plan_input.observed)
            if changing
            else kinds.all_settled_preconditions(plan_input.observed.restrict_to(moved))
        )
    if servers != draft.servers:
        draft = msgspec.structs.replace(draft, servers=servers)
    return kinds.Proposal(draft, tuple(gates), notes=tuple(notes))


def _old_addresses(
    active: _Servers, goal: _Servers
) -> tuple[Mapping[names.ServerName, Sequence[tuple[str, str]]], set[names.ServerName]]:
    """Return the old addresses of each changed server, and the servers that still use one of their old addresses."""
    old, changing = {}, set[names.ServerName]()
    for name, wanted in goal.items():
        if (server := active.get(name, wanted)) != wanted:
            old[name], is_in_use = _old_addresses_and_usage(server, wanted)
            if is_in_use:
                changing.add(name)
    return old, changing


def _old_addresses_and_usage(active: model.Server, goal: model.Server) -> tuple[Sequence[tuple[str, str]], bool]:
    """Return the old addresses of a server (see `_released_addresses`), and whether the server still uses one of them.
    `active` and `goal` are the server's definitions in the active document and in the migration's goal.

    If the server keeps an address in the goal, that address counts as used only while the server agent listens on
    it.
    """
    stays, control = goal.interfaces.values(), expansion.control_address(active)
    old, is_in_use = [], False
    for alias, address in _released_addresses(active, goal, control):
        if model.AUTO not in (address, goal.interfaces.get(alias)):  # no server connects to `auto`
            old.append((alias, address))
            is_in_use |= address == control or (address not in stays and address in active.interfaces.values())
    return old, is_in_use


def _next_batch(
    changing: Sequence[names.ServerName], total: int, plan_input: kinds.PlanInput
) -> frozenset[names.ServerName]:
    """Choose the servers whose address changes in the next step. The batch is spread over as many sites as
    possible.

    The batch size is a fraction of `total`, which includes the servers that have already changed. The number of
    steps therefore does not grow with the size of the system.
    """
    mics = {placed.server for placed in plan_input.active.by_type.get(core_params.MIC, ())}
    waiting = sorted(name for name in changing if name in mics)[1:]  # the others keep a majority while one restarts
    changing = [name for name in changing if name not in waiting]
    size = max(A_FEW, math.ceil(total / PARTS))
    if len(changing) <= size:
        return frozenset(changing)
    sites, seen = topology.site_by_server(plan_input.active.document), dict[names.SiteName | None, int]()
    ranked = []
    for name in changing:
        site = sites.get(name)
        seen[site] = seen.get(site, 0) + 1
        ranked.append((seen[site], name))
    return frozenset(name for _, name in sorted(ranked)[:size])


def _released_addresses(active: model.Server, goal: model.Server, before: str) -> Iterator[tuple[str, str]]:
    """Yield the addresses that a server gives up in a migration, as `(interface, address)` pairs. `interface` names
    the interface that provides the replacement address. `active` and `goal` are the server's definitions before and
    after the migration, and `before` is the address on which the server agent listens in `active`.
    """
    stays, control = goal.interfaces.values(), expansion.control_interface(goal)
    after = goal.interfaces.get(control, "")
    if before in stays and before != after:
        yield control, before  # another interface takes over, and the one before it stays
    for alias, address in active.interfaces.items():
        if address not in stays and (alias in goal.interfaces or address == before):
            yield alias if alias in goal.interfaces else control, address
    for alias, addresses in active.former.items():
        for address in addresses:
            interface = alias if alias in goal.interfaces else control
            is_still_assigned = address in active.interfaces.values() and address != after
            if (address not in stays or is_still_assigned) and address not in goal.former.get(alias, ()):
                yield interface, address


def _addresses_in_use(
    plan_input: kinds.PlanInput, name: names.ServerName, old: Iterable[tuple[str, str]]
) -> Iterator[tuple[str, str]]:
    """Yield the old addresses of the server `name` that other servers may still connect to. For example, another
    server may still have an older document. `old` and the result consist of `(interface, address)` pairs.
    """
    known = {
        address
        for live in plan_input.observed.restrict_to([name]).live
        if name in live.document.servers
        for address in _contact_addresses(live.document.servers[name], plan_input.active.document.servers[name])
    }
    known.update(_store_member_address(plan_input.observed, name))
    return (item for item in old if item[1] in known)


def _contact_addresses(before: model.Server, active: model.Server) -> Iterator[str]:
    """Yield the addresses that peers with an outdated document use to reach a server. `before` is the server's
    definition in the outdated document, and `active` is its current definition.
    """
    yield expansion.control_address(before)
    yield from {*before.interfaces.values()} - {*active.interfaces.values()}


def _store_member_address(observed: kinds.ObservedState, name: names.ServerName) -> Iterator[str]:
    """If the server `name` is a member of the coordinator's store, yield the address that the other members connect
    to. The module `mic` plans changes to that address.
    """
    members = [item.partition("=")[::2] for item in observed.facts.get(mic.FACT, "").split(",")]
    if len(members) > 1:
        yield from (address for server, address in members if server == name and address)


def _group_by_interface(old: Iterable[tuple[str, str]]) -> _Former:
    result: dict[str, tuple[str, ...]] = {}
    for alias, address in old:
        result[alias] = (*result.get(alias, ()), address)
    return result


def _merge_former(first: _Former, second: _Former) -> _Former:
    if not first and len(second) == 1 and all(len(addresses) == 1 for addresses in second.values()):
        return second
    return {
        alias: tuple(dict.fromkeys((*first.get(alias, ()), *second.get(alias, ()))))
        for alias in sorted(first.keys() | second.keys())
    }


def _dual_listen_note(name: names.ServerName, goal: model.Server, alias: str, old: tuple[str, ...]) -> str:
    return f"{name} listens on {goal.interfaces[alias]} ({alias}) and still on {', '.join(old)}"
