"""Plans the migration that moves the coordinator to other servers (rules D1 and D2).

One step copies the coordinator's store to the new servers and does not change the document. A later step
places the coordinator (`mic`) roles on the new servers, which switches the store over to those servers.

Until the new store members are ready, the coordinator stays on its old servers. The old master site also keeps the
roles and domains that only a master site may have.
"""

from collections.abc import Mapping

import msgspec

from tiercast_core import names
from tiercast_core.document import core_params, document_pair, expansion, model, topology
from tiercast_core.document.migration import edits, kinds

ACTION = "store.members"
FACT = "mic.members"
"""The key in `ObservedState.facts` that lists the members of the coordinator's store, such as
`c1=10.1.0.11,c2=10.1.0.12`. If the store is ready to move, the value lists the new members. Addresses are omitted
if the store does not use them.
"""
MASTERS = frozenset({"master", "master_communication"})

Places = Mapping[names.ServerName, str]


def propose(plan_input: kinds.PlanInput, draft: model.Document) -> kinds.Proposal:
    """Propose the next step of moving the coordinator. The coordinator stays on its old servers until the store's
    new members have all data.
    """
    old, new = member_addresses(plan_input.active), member_addresses(plan_input.goal)
    if (
        old
        and new
        and _store_has_members(plan_input.observed, new)
        and not new.keys() <= topology.site_by_server(draft).keys()
    ):
        return kinds.Proposal(_keep_coordinator(plan_input, draft))  # a server of mic changes its site first
    if not old or not new or _store_has_members(plan_input.observed, new):
        moves = bool(old and new) and old.keys() != new.keys()
        return kinds.Proposal(draft, notes=(f"the coordinator runs on {', '.join(sorted(new))}",) if moves else ())
    moved = {name for name in old.keys() & new.keys() if old[name] != new[name]}
    if moved:  # the new addresses come first, beside the old ones
        return kinds.Proposal(draft if old.keys() == new.keys() else _keep_coordinator(plan_input, draft))
    listed = ", ".join(sorted(new))
    after = {**plan_input.observed.facts, FACT: format_members(new)}
    action = kinds.NonDocumentStep(
        ACTION, f"the store is copied to {listed}", {"members": dict(new)}, {"members": frozenset(new), "facts": after}
    )  # fmt: skip
    interim_document = _keep_coordinator(plan_input, draft)
    gates = (
        _members_connected_condition(plan_input, new) if interim_document == plan_input.active.document else ()
    )  # a document before the copy waits for no member
    return kinds.Proposal(interim_document, gates, actions=(action,))


def _members_connected_condition(plan_input: kinds.PlanInput, new: Places) -> tuple[kinds.Precondition, ...]:
    """Return the precondition for copying the store: every new member is connected."""
    away = new.keys() & plan_input.observed.absent - (plan_input.observed.members or frozenset())
    if not away:
        return ()
    name = min(away)
    hint = f"let a new machine join with `tiercast token create --server {name}`"
    if name not in plan_input.observed.unenrolled:
        hint = f"if {name} is lost, run `tiercast server expel {name}`, and {hint}"
    return (kinds.Precondition("each new member of the store is connected", tuple(sorted(away)), hint=hint),)


def member_addresses(expanded: expansion.Expanded) -> dict[names.ServerName, str]:
    """Return the address of each server that runs a coordinator."""
    coordinators = topology.roles_of_type(expanded, core_params.MIC)
    return {placed.server: placed.address for placed in coordinators if placed.server is not None}


def format_members(members: Places) -> str:
    """Format the store's members as comma-separated `server=address` pairs. The entry `FACT` in `ObservedState.facts`
    uses this format.
    """
    return ",".join(sorted(f"{server}={address}" if address else server for server, address in members.items()))


def _store_has_members(observed: kinds.ObservedState, wanted: Places) -> bool:
    """Return whether the coordinator's store already runs on the `wanted` servers and addresses, or is ready to
    switch to them. If the store has only one member, its address is ignored, because that member does not listen
    for peers.
    """
    fact = observed.facts.get(FACT, "")
    if "=" not in fact or len(wanted) == 1:
        return observed.members is None or observed.members == wanted.keys()
    return fact == format_members(wanted)


def _keep_coordinator(plan_input: kinds.PlanInput, draft: model.Document) -> model.Document:
    """Keep the coordinator on its current servers, and return the updated draft of the next migration step. If the
    goal document has another master site, the current master site and its `dc` and `ws` roles are kept too.
    """
    active, goal = plan_input.active, plan_input.goal
    sites, before = topology.site_by_server(draft), topology.site_by_server(active.document)
    renamed = document_pair.renamed_sites(active, goal, before, topology.site_by_server(goal.document))
    together = {core_params.MIC}
    pair = (_master(active.document), _master(goal.document))
    if renamed.get(pair[0], pair[0]) != pair[1]:
        together |= {core_params.DC, core_params.WS}  # the master site needs a dc and an admin endpoint
        draft = _keep_master_site(draft, active.document, renamed)
    for name, role in goal.roles.items():
        if role.type == core_params.MIC and name not in active.roles:
            draft = edits.without_role(draft, name)
    for name, placed in active.roles.items():
        leaves = (
            placed.server in goal.by_server and placed.server not in sites and _is_dispensable(placed, active, sites)
        )
        if placed.type in together and placed.server is not None and placed.site is not None and not leaves:
            site = sites.get(placed.server, renamed.get(placed.site, placed.site))
            draft = edits.with_role(draft, name, active.document.roles[name])
            if name not in draft.structure.get(site, {}).get(placed.server, ()):
                draft = edits.place_role(draft, name, (site, placed.server), active.document)
    return _keep_old_addresses(_resolve_order_conflicts(draft, active), active)


def _is_dispensable(placed: expansion.PlacedRole, active: expansion.Expanded, sites: Places) -> bool:
    """Return whether the master site can temporarily run without the role `placed`. This matters when the role's
    server moves to another site.

    A domain centre (`dc`) can be spared if the master site has another domain centre. A web server (`ws`) can
    always be spared, because the module `admin_endpoints` ensures that an admin endpoint remains.
    """
    if placed.type != core_params.DC:
        return placed.type == core_params.WS
    others = (one for one in active.by_type[core_params.DC] if one.name != placed.name)
    return any(one.site == placed.site and one.server in sites for one in others)


def _resolve_order_conflicts(draft: model.Document, active: expansion.Expanded) -> model.Document:
    """Raise the `order` of each new `dc` or `ws` role that conflicts with an existing role. Two roles conflict if
    they have the same type, site, group and `order`.
    """
    expanded = expansion.expand(draft)
    for kind in (core_params.DC, core_params.WS):
        placed = topology.roles_of_type(expanded, kind)
        used_orders = {(one.site, one.group, one.order) for one in placed if one.name in active.roles}
        for one in placed:
            if one.name not in active.roles and (one.site, one.group, one.order) in used_orders:
                reordered = msgspec.structs.replace(draft.roles[one.name], order=edits.next_order(draft))
                draft = edits.with_role(draft, one.name, reordered)
    return draft


def _master(document: model.Document) -> names.SiteName:
    return next((name for name, site in document.sites.items() if site.type in MASTERS), names.SiteName(""))


def _keep_master_site(
    draft: model.Document, active: model.Document, renamed: Mapping[names.SiteName, names.SiteName]
) -> model.Document:
    """Keep the current master site in the next migration step, and return the updated draft of that step. Each site
    gets its type and its domains from the active document.
    """
    master_domain = active.general.master_domain
    sites = {
        name: msgspec.structs.replace(
            site,
            type="communication",
            domains=tuple(domain for domain in site.domains if domain != master_domain),
        )
        if site.type in MASTERS
        else site
        for name, site in draft.sites.items()
    }
    for name, site in active.sites.items():
        new_name = renamed.get(name, name)
        if new_name in sites:
            sites[new_name] = msgspec.structs.replace(sites[new_name], type=site.type, domains=site.domains)
    return msgspec.structs.replace(draft, sites=sites)


def _keep_old_addresses(draft: model.Document, active: expansion.Expanded) -> model.Document:
    """Keep the coordinator's servers listening on their old addresses until the store uses the new ones."""
    servers = dict(draft.servers)
    for name in member_addresses(active):
        before = active.document.servers[name]
        if name in servers and before.former and not servers[name].former:
            servers[name] = before
    return msgspec.structs.replace(draft, servers=servers)
