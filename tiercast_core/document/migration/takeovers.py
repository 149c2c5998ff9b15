"""Plans how a server takes over the address of another server (rule D3).

The previous owner gives up the address first. The new owner gets the address only after every server has learned of
that change.
"""

import msgspec

from tiercast_core.document import model, taken_addresses
from tiercast_core.document.migration import edits, kinds


def propose(plan_input: kinds.PlanInput, draft: model.Document) -> kinds.Proposal:
    """Postpone changing or adding a server until the previous owner of its new address has released that address."""
    active = plan_input.active.document
    waiting = taken_addresses.takeover_dependencies(active, draft)
    postponed = waiting.keys() - taken_addresses.cyclic_waiters(waiting)
    stay = {name: active.servers[name] for name in postponed if name in active.servers}
    known = {
        name: holder
        for live in plan_input.observed.live[1:]
        for name, holder in taken_addresses.takeover_dependencies(live.document, draft).items()
        if draft.servers[name] != active.servers.get(name)
    }
    holders = [holder for name, holder in known.items() if name not in waiting]
    gates = kinds.all_settled_preconditions(plan_input.observed.restrict_to(holders)) if holders else ()
    if stay:
        draft = msgspec.structs.replace(draft, servers={**draft.servers, **stay})
    for name in sorted(postponed - stay.keys()):
        draft = edits.unplace_keeping_roles(draft, name, plan_input.active)
        servers = {key: server for key, server in draft.servers.items() if key != name}
        draft = msgspec.structs.replace(draft, servers=servers)
    return kinds.Proposal(draft, gates)
