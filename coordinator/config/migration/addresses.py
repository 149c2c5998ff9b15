"""The migration for rule D3: a server listens on its old and new address until every server knows the new one.

The worker processes of a server restart when its address changes, so the servers change in batches.
"""

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec

from coordinator import names
from coordinator.config import core_params, expansion, model, networks, topology
from coordinator.config.migration import kinds, mic

A_FEW, PARTS = 5, 10
"""A batch contains `A_FEW` servers or the fraction 1/`PARTS` of all servers that change, whichever is larger."""
_Former = Mapping[str, tuple[str, ...]]


def propose(turn: kinds.Turn, draft: model.Document) -> kinds.Proposal:
    """Change the next batch of addresses. Keep each old address in `former` until no server has a document that
    uses the address.
    """
    active = turn.active.document.servers
    old = {
        name: tuple(_old(active[name], goal))
        for name, goal in draft.servers.items()
        if name in active and active[name] != goal
    }
    changing = frozenset(
        name for name, some in old.items() if _is_in_use(active[name], draft.servers[name], some)
    )
    later = changing - _first(sorted(changing), sum(map(bool, old.values())), turn)
    private = networks.private_servers(draft)
    taken = {
        (private.get(name), address): name
        for name, server in draft.servers.items()
        for address in server.interfaces.values()
    }
    servers, notes = dict(draft.servers), list[str]()
    gates: list[kinds.Gate] = []
    for name, some in old.items():
        if name in later:
            servers[name] = active[name]
            continue
        free = [
            (alias, address)
            for alias, address in some
            if taken.get((private.get(name), address), name) == name
        ]
        kept = _grouped(free) if changing else _grouped(_held(turn, name, free))
        if kept:
            servers[name] = msgspec.structs.replace(
                draft.servers[name], former=_joined(draft.servers[name].former, kept)
            )
        if name in changing:
            notes += [_note(name, draft.servers[name], *item) for item in sorted(kept.items())]
        elif some and not kept:
            notes.append(f"{name} stops listening on {', '.join(address for _, address in some)}")
    if any(some and name not in changing for name, some in old.items()):  # it is under way
        gates += kinds.running(turn.observed) if changing else kinds.settled(turn.observed)
    if servers != draft.servers:
        draft = msgspec.structs.replace(draft, servers=servers)
    return kinds.Proposal(draft, tuple(gates), notes=tuple(notes))


def _is_in_use(active: model.Server, goal: model.Server, old: Iterable[tuple[str, str]]) -> bool:
    """Return whether a server still uses one of the addresses in `old`, according to the active document. If the
    server also has an address in the goal, that address is in use only if the server agent currently listens on
    it.
    """
    used = {*active.interfaces.values()} - {*goal.interfaces.values()} | {expansion.control_address(active)}
    return any(address in used for _, address in old)


def _first(changing: Sequence[names.ServerName], total: int, turn: kinds.Turn) -> frozenset[names.ServerName]:
    """Return the servers that change in the next step, spread over as many sites as possible.

    `total` includes the servers that have changed already, so that the number of steps does not grow with the system.
    """
    mics = {placed.server for placed in turn.active.by_type.get(core_params.MIC, ())}
    waiting = sorted(name for name in changing if name in mics)[
        1:
    ]  # the others keep a majority while one restarts
    changing = [name for name in changing if name not in waiting]
    size = max(A_FEW, math.ceil(total / PARTS))
    if len(changing) <= size:
        return frozenset(changing)
    sites, seen = topology.places(turn.active.document), dict[names.SiteName | None, int]()
    ranked = []
    for name in sorted(changing):
        site = sites.get(name)
        seen[site] = seen.get(site, 0) + 1
        ranked.append((seen[site], name))
    return frozenset(name for _, name in sorted(ranked)[:size])


def _old(active: model.Server, goal: model.Server) -> Iterator[tuple[str, str]]:
    """Yield each address that a server has in the active document but gives up in the goal. Each address is
    paired with the interface whose address replaces it.
    """
    stays = set(goal.interfaces.values())
    control = expansion.control_interface(goal)
    before = expansion.control_address(active)
    if before in stays and before != expansion.control_address(goal):
        yield control, before  # another interface takes over, and the one before it stays
    for alias, address in active.interfaces.items():
        if address not in stays and (alias in goal.interfaces or address == before):
            yield alias if alias in goal.interfaces else control, address
    for alias, addresses in active.former.items():
        for address in addresses:
            now = alias if alias in goal.interfaces else control
            also = address in active.interfaces.values() and address != expansion.control_address(goal)
            if (address not in stays or also) and address not in goal.former.get(alias, ()):
                yield now, address


def _held(
    turn: kinds.Turn, name: names.ServerName, old: Iterable[tuple[str, str]]
) -> Iterator[tuple[str, str]]:
    """Yield the items of `old` whose address other servers may still use to reach the server `name`, for example
    because they still have an older document.
    """
    known = {
        address
        for live in turn.observed.live
        if name in live.document.servers
        for address in _known(live.document.servers[name], turn.active.document.servers[name])
    }
    known.update(_of_store(turn.observed, name))
    return (item for item in old if item[1] in known)


def _known(before: model.Server, active: model.Server) -> Iterator[str]:
    """Yield the addresses at which a server is contacted by servers that still have an older document. `before`
    is the server's definition in that older document.
    """
    yield expansion.control_address(before)
    yield from {*before.interfaces.values()} - {*active.interfaces.values()}


def _of_store(observed: kinds.Observed, name: names.ServerName) -> Iterator[str]:
    """Yield the address at which the other store members reach this server. The `mic` module migrates that
    address.
    """
    members = [item.partition("=")[::2] for item in observed.facts.get(mic.FACT, "").split(",")]
    if len(members) > 1:
        yield from (address for server, address in members if server == name and address)


def _grouped(old: Iterable[tuple[str, str]]) -> _Former:
    result: dict[str, tuple[str, ...]] = {}
    for alias, address in old:
        result[alias] = (*result.get(alias, ()), address)
    return result


def _joined(first: _Former, second: _Former) -> _Former:
    return {
        alias: tuple(dict.fromkeys((*first.get(alias, ()), *second.get(alias, ()))))
        for alias in sorted(first.keys() | second.keys())
    }


def _note(name: names.ServerName, goal: model.Server, alias: str, old: tuple[str, ...]) -> str:
    return f"{name} listens on {goal.interfaces[alias]} ({alias}) and still on {', '.join(old)}"
