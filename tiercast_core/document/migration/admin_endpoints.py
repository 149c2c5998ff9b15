"""Plans the migration that moves the admin API to another address or port (rule D12). The old web server (`ws`
role) keeps running until an administrator has reached the new one.

If the next step would remove every current admin endpoint, the old web servers stay, and a temporary web server
starts at the new endpoint first.

Clients may be watching the migration through a web server's former address. They receive the new address before
the web server stops listening on the former one.
"""

from collections.abc import Collection, Iterable

import msgspec

from tiercast_core.document import admin_access, core_params, document_pair, expansion, model, topology
from tiercast_core.document.migration import edits, kinds

ANSWERED = "answered"
FOLLOWED = "ways_in.followed"
"""The key in `ObservedState.facts` that is set if clients may still be watching the migration through a former
address. Its value is the current address.
"""
LEARN_S = 10.0
"""How many seconds a migration waits for watching clients to learn the new address of the admin API. These clients
poll again within seconds after their web role has restarted.
"""
_KNOWN = "waiting clients have learned"

AdminEndpoints = tuple[admin_access.AdminEndpoint, ...]


class Move(msgspec.Struct, frozen=True):
    """The addresses of the API that one step closes."""

    url: str
    """The address that clients should use instead."""
    closing: AdminEndpoints
    """The endpoints on connected servers that lose their current address or a former one."""
    removed: AdminEndpoints
    """Those of `closing` that lose their current address."""


def find_move(
    active: expansion.Expanded, after: expansion.Expanded, reached: Collection[tuple[str, int]], away: kinds.Servers
) -> Move | None:
    """Return how the API moves between two documents, or None if no client has to turn to another address. `reached`
    has the addresses and ports that administrators have used, and `away` has the offline servers.
    """
    old = tuple(endpoint for endpoint in admin_access.endpoints(active) if endpoint.server not in away)
    new = admin_access.endpoints(after)
    kept = admin_access.listen_addresses(new)
    on_any_address = {(one.server, one.port) for one in (*old, *new) if one.address == expansion.ANY_ADDRESS}
    unaffected = on_any_address.intersection((one.server, one.port) for one in new)
    closing = tuple(
        one
        for one in old
        if not admin_access.listen_addresses((one,)) <= kept and (one.server, one.port) not in unaffected
    )
    staying = [one for one in old if one.address_and_port in kept and one.address != expansion.ANY_ADDRESS]
    if not closing or not staying:
        return None
    successor = max(staying, key=lambda one: (one in closing, one.address_and_port in reached))
    return Move(successor.url, closing, tuple(one for one in closing if one not in staying))


def reached_fact_key(place: tuple[str, int]) -> str:
    """Return a key for `ObservedState.facts`. The value under this key shows whether an administrator has reached the
    API at the address and port `place`.
    """
    return f"ways_in.{place[0]}:{place[1]}"


def propose(plan_input: kinds.PlanInput, draft: model.Document) -> kinds.Proposal:
    """Propose the next step of moving the admin API. A working admin endpoint is kept until an administrator has
    used another endpoint. A web server also keeps listening on its former address for as long as clients may still
    be using that address.
    """
    proposal = _keep_endpoint(plan_input, draft)
    url = plan_input.observed.facts.get(FOLLOWED)
    if url is None or not _drops_former_address(plan_input, proposal.document):
        return proposal
    gate = kinds.Precondition(f"{_KNOWN} {url}", closed=f"for at most {LEARN_S:g} s")
    return msgspec.structs.replace(proposal, gates=(*proposal.gates, gate))


def waits_for_clients(gates: Iterable[kinds.Precondition]) -> bool:
    """Return whether the migration is waiting until its watching clients know the new API address. The
    coordinator's next response to such a client satisfies this precondition.
    """
    return any(gate.text.startswith(_KNOWN) for gate in gates)


def _drops_former_address(plan_input: kinds.PlanInput, draft: model.Document) -> bool:
    before, after = (
        admin_access.listen_addresses(admin_access.endpoints(expanded))
        for expanded in (plan_input.active, expansion.expand(draft))
    )
    return not before <= after


def _keep_endpoint(plan_input: kinds.PlanInput, draft: model.Document) -> kinds.Proposal:
    old = admin_access.endpoints(plan_input.active)
    if not old or old == admin_access.endpoints(plan_input.goal):
        return kinds.Proposal(draft)
    after = expansion.expand(draft)
    new = admin_access.endpoints(after)
    new_addresses = admin_access.listen_addresses(new)
    staying = tuple(endpoint for endpoint in old if endpoint.address_and_port in new_addresses)
    if not new or len(staying) == len(old):
        return kinds.Proposal(draft)
    if staying:
        return _remove_endpoints(
            plan_input, draft, staying, tuple(endpoint for endpoint in old if endpoint not in staying)
        )
    return _add_endpoint(plan_input, after, admin_access.prefer_connected(old, plan_input.observed.absent), new)


def _remove_endpoints(
    plan_input: kinds.PlanInput, draft: model.Document, staying: AdminEndpoints, going: AdminEndpoints
) -> kinds.Proposal:
    """Propose the step that removes the admin endpoints in `going`. The step waits until an administrator has
    used one of the endpoints in `staying`.
    """
    notes = tuple(f"{endpoint.role} stops listening on {endpoint.url}" for endpoint in going)
    reachable = (endpoint for endpoint in staying if endpoint.server not in plan_input.observed.absent)
    if any(
        plan_input.observed.facts.get(reached_fact_key(endpoint.address_and_port)) == ANSWERED for endpoint in reachable
    ):
        return kinds.Proposal(draft, notes=notes)
    urls = tuple(endpoint.url for endpoint in staying)
    gate = kinds.Precondition(
        f"an administrator has connected to {' or '.join(urls)}",
        tuple(sorted({endpoint.server for endpoint in staying} & plan_input.observed.absent)),
        f"tiercast status --server {urls[0]}",
        urls,
    )
    return kinds.Proposal(draft, (gate,), notes=notes)


def _add_endpoint(
    plan_input: kinds.PlanInput, after: expansion.Expanded, old: AdminEndpoints, new: AdminEndpoints
) -> kinds.Proposal:
    """Propose a migration step that keeps the old admin endpoints and adds a new endpoint at one of the new
    addresses.
    """
    draft = after.document
    target = admin_access.prefer_connected(new, plan_input.observed.absent)[0]
    sites, wanted = topology.site_by_server(draft), draft.roles[target.role]
    next_draft = draft
    for endpoint in old:
        next_draft = _restore_web_role(plan_input, next_draft, after, plan_input.active.roles[endpoint.role])
    added_name = target.role
    if any(endpoint.role == target.role for endpoint in old):
        added_name = edits.unused_role_name(next_draft, target.role)
        alone = msgspec.structs.replace(wanted, node=None, separate=True)  # it restarts no other role
        temporary_role = msgspec.structs.replace(alone, id=None, order=edits.next_order(next_draft))
        next_draft = edits.with_role(next_draft, added_name, temporary_role)
        next_draft = edits.place_role(next_draft, added_name, (sites[target.server], target.server), draft)
    note = f"{added_name} listens on {target.url} in addition to {_urls(old)}"
    return kinds.Proposal(next_draft, notes=(note,))


def _restore_web_role(
    plan_input: kinds.PlanInput, draft: model.Document, after: expansion.Expanded, old: expansion.PlacedRole
) -> model.Document:
    """Put the web role `old` back into the draft of the next migration step, with its current settings. The
    restored role always serves the admin API. `after` is the expanded draft before this edit.
    """
    assert old.server is not None
    assert old.site is not None
    active = plan_input.active.document
    site = topology.site_by_server(draft).get(old.server, plan_input.renamed.get(old.site, old.site))
    role = active.roles[old.name]
    if role.like and draft.templates.get(role.like) != active.templates.get(role.like):
        role = msgspec.structs.replace(role, type=core_params.WS, like=None, params=old.params)
    if site != document_pair.master_site(after):
        role = msgspec.structs.replace(role, params={**role.params, "admin": True})
    others = (placed for placed in topology.roles_of_type(after, core_params.WS) if placed.name != old.name)
    if (site, old.group, old.order) in {(placed.site, placed.group, placed.order) for placed in others}:
        role = msgspec.structs.replace(role, order=edits.next_order(draft))
    draft = edits.with_role(draft, old.name, role)
    if old.name in draft.structure.get(site, {}).get(old.server, ()):
        return draft
    return edits.place_role(draft, old.name, (site, old.server), active)


def _urls(endpoints: AdminEndpoints) -> str:
    return ", ".join(endpoint.url for endpoint in endpoints)


def entry_address(expanded: expansion.Expanded, through: document_pair.EntryRole) -> tuple[str, int] | None:
    """Return the address and port of the web role that forwarded a request (`through`). Return None if the document
    does not place that web role on the forwarding server.
    """
    placed = expanded.roles.get(through.role)
    if placed is None or placed.server != through.server or placed.type != core_params.WS:
        return None
    return placed.address, admin_access.port(placed)
