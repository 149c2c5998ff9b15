"""Moves the admin endpoint (rule D12): the old `ws` role stays until an administrator has reached the new one.

The module compares the addresses and ports of the admin API. If the draft would keep none of the current
endpoints, the old roles stay, and a temporary second `ws` runs at the new endpoint before the old `ws` moves
there. Before a `ws` stops listening on a former address, the clients that watch the migration through that
address receive the new address.
"""

from collections.abc import Iterable

import msgspec

from coordinator.config import admin_access, core_params, document_pair, expansion, model, topology
from coordinator.config.migration import edits, kinds

ANSWERED = "answered"
FOLLOWED = "ways_in.followed"
"""The key in `Observed.facts` that is set if clients may still be watching the migration through a former
address. Its value is the current address.
"""
LEARN_S = 10.0
"""How long to wait for clients that watch the migration through a former address. They poll again within seconds
after their web role has restarted.
"""
_KNOWN = "waiting clients have learned"

Ways = tuple[admin_access.Way, ...]


def fact(place: tuple[str, int]) -> str:
    """Return the key in `Observed.facts` that records that an administrator has reached this address and port."""
    return f"ways_in.{place[0]}:{place[1]}"


def propose(turn: kinds.Turn, draft: model.Document) -> kinds.Proposal:
    """Keep a working admin endpoint in the draft until an administrator has used another endpoint. Also keep
    listening on a former address for as long as clients may still be using that address.
    """
    made = _kept_open(turn, draft)
    url = turn.observed.facts.get(FOLLOWED)
    if url is None or not _leaves_former(turn, made.document):
        return made
    gate = kinds.Gate(f"{_KNOWN} {url}", closed=f"for at most {LEARN_S:g} s")
    return msgspec.structs.replace(made, gates=(*made.gates, gate))


def is_waited_for(gates: Iterable[kinds.Gate]) -> bool:
    """Return whether one of the preconditions is that the clients watching the migration have learned the new API
    address. The next response to such a client satisfies that precondition.
    """
    return any(gate.text.startswith(_KNOWN) for gate in gates)


def _leaves_former(turn: kinds.Turn, draft: model.Document) -> bool:
    before, after = (
        admin_access.places(admin_access.ways(one)) for one in (turn.active, expansion.expand(draft))
    )
    return not before <= after


def _kept_open(turn: kinds.Turn, draft: model.Document) -> kinds.Proposal:
    old = admin_access.ways(turn.active)
    if not old or old == admin_access.ways(turn.goal):
        return kinds.Proposal(draft)
    after = expansion.expand(draft)
    new = admin_access.ways(after)
    there = admin_access.places(new)
    staying = tuple(way for way in old if way.place in there)
    if not new or len(staying) == len(old):
        return kinds.Proposal(draft)
    if staying:
        return _leaving(turn, draft, staying, tuple(way for way in old if way not in staying))
    return _beside(turn, after, admin_access.linked(old, turn.observed.absent), new)


def _leaving(turn: kinds.Turn, draft: model.Document, staying: Ways, going: Ways) -> kinds.Proposal:
    """Propose the step that removes the admin endpoints in `going`. The step waits until an administrator has
    used one of the endpoints in `staying`.
    """
    notes = tuple(f"{way.role} stops listening on {way.url}" for way in going)
    there = (way for way in staying if way.server not in turn.observed.absent)
    if any(turn.observed.facts.get(fact(way.place)) == ANSWERED for way in there):
        return kinds.Proposal(draft, notes=notes)
    urls = tuple(way.url for way in staying)
    gate = kinds.Gate(
        f"an administrator has connected to {' or '.join(urls)}",
        tuple(sorted({way.server for way in staying} & turn.observed.absent)),
        f"tiercast status --server {urls[0]}",
        urls,
    )
    return kinds.Proposal(draft, (gate,), notes=notes)


def _beside(turn: kinds.Turn, after: expansion.Expanded, old: Ways, new: Ways) -> kinds.Proposal:
    """Propose a draft that keeps the old endpoints and adds one at a new address."""
    draft = after.document
    target = admin_access.linked(new, turn.observed.absent)[0]
    sites, wanted = topology.places(draft), draft.roles[target.role]
    whole = draft
    for way in old:
        whole = _kept(turn, whole, after, turn.active.roles[way.role])
    second = target.role
    if any(way.role == target.role for way in old):
        second = edits.free_name(whole, target.role)
        alone = msgspec.structs.replace(wanted, node=None, separate=True)  # it restarts no other role
        given = msgspec.structs.replace(alone, id=None, order=edits.next_order(whole))
        whole = edits.with_role(whole, second, given)
        whole = edits.role_at(whole, second, (sites[target.server], target.server), draft)
    note = f"{second} listens on {target.url} in addition to {_urls(old)}"
    return kinds.Proposal(whole, notes=(note,))


def _kept(
    turn: kinds.Turn, draft: model.Document, after: expansion.Expanded, old: expansion.PlacedRole
) -> model.Document:
    """Put the web role `old` back into the draft as it currently runs, and make sure that it serves the admin
    API. `after` is the expanded draft before this edit.
    """
    assert old.server is not None
    assert old.site is not None
    active = turn.active.document
    home = topology.places(draft).get(old.server, turn.renamed.get(old.site, old.site))
    role = active.roles[old.name]
    if role.like and draft.templates.get(role.like) != active.templates.get(role.like):
        role = msgspec.structs.replace(role, type=core_params.WS, like=None, params=old.params)
    if home != document_pair.master_site(after):
        role = msgspec.structs.replace(role, params={**role.params, "admin": True})
    others = (placed for placed in topology.instances(after, core_params.WS) if placed.name != old.name)
    if (home, old.group, old.order) in {(placed.site, placed.group, placed.order) for placed in others}:
        role = msgspec.structs.replace(role, order=edits.next_order(draft))
    draft = edits.with_role(draft, old.name, role)
    if old.name in draft.structure.get(home, {}).get(old.server, ()):
        return draft
    return edits.role_at(draft, old.name, (home, old.server), active)


def _urls(some: Ways) -> str:
    return ", ".join(way.url for way in some)


def place(expanded: expansion.Expanded, through: document_pair.Through) -> tuple[str, int] | None:
    """Return the address and port of the web role that handled a request, or None if the document places that
    role elsewhere.
    """
    placed = expanded.roles.get(through.role)
    if placed is None or placed.server != through.server or placed.type != core_params.WS:
        return None
    return placed.address, admin_access.port(placed)
