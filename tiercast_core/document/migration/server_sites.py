"""Plans the move of a server to another site (rule D9): the server leaves its site, stops its roles, and is then
placed on the new site.

If the moving server will run the relay of a new site, that site is added in the step that places the server. An
existing site keeps its current relay until that step.
"""

import msgspec

from tiercast_core import names
from tiercast_core.document import core_params, document_pair, expansion, model, topology
from tiercast_core.document.migration import edits, kinds


def propose(plan_input: kinds.PlanInput, draft: model.Document) -> kinds.Proposal:
    """Propose the next step for each server that changes its site. One step removes the server from its old site,
    and a later step places the server on the new site.
    """
    before = topology.site_by_server(plan_input.active.document)
    after = topology.site_by_server(plan_input.goal.document)
    older_placements = [(live.servers, topology.site_by_server(live.document)) for live in plan_input.observed.live[1:]]
    notes, awaited, places_a_server = list[str](), set[names.ServerName](), False
    leaves: dict[names.ServerName, str] = {}
    for server, site in sorted(after.items()):
        old = before.get(server)
        if old is not None and plan_input.renamed.get(old, old) != site:
            draft = edits.unplace_keeping_roles(draft, server, plan_input.active)
            leaves[server] = f"{server} leaves {old} and stops its roles"
        elif old is None and server in plan_input.active.document.servers:
            places_a_server = True
            notes.append(f"{server} is placed on {site}")
            awaited |= {
                server for holders, places in older_placements if server in holders and places.get(server, site) != site
            }
    gate = kinds.Precondition("every server that changes its site has stopped its roles", tuple(sorted(awaited)))
    draft = _drop_sites_without_relay(plan_input, _keep_current_relays(plan_input, draft)) if leaves else draft
    return kinds.Proposal(draft, (gate,) if places_a_server else (), notes=tuple(notes), leaves=leaves)


def _sites_with_relay(draft: model.Document) -> frozenset[names.SiteName]:
    return document_pair.sites_with_ic(expansion.expand(draft))


def _keep_current_relays(plan_input: kinds.PlanInput, draft: model.Document) -> model.Document:
    """Keep a site's current relays in the next migration step if the site would otherwise have no relay. Return the
    updated draft of that step.
    """
    sites_with_relay = _sites_with_relay(draft)
    for placed in topology.roles_of_type(plan_input.active, core_params.IC):
        assert placed.server is not None
        assert placed.site is not None
        site = plan_input.renamed.get(placed.site, placed.site)
        if site not in sites_with_relay and placed.server in draft.structure.get(site, {}):
            draft = edits.place_role(draft, placed.name, (site, placed.server), plan_input.active.document)
    return draft


def _drop_sites_without_relay(plan_input: kinds.PlanInput, draft: model.Document) -> model.Document:
    """Leave a new site out of the next migration step if the site has no relay yet. A later step adds the site."""
    existing_sites = plan_input.active.document.sites.keys() | set(plan_input.renamed.values())
    for site in sorted(draft.sites.keys() - existing_sites - _sites_with_relay(draft)):
        for server in draft.structure.get(site, {}):
            draft = edits.unplace_keeping_roles(draft, server, plan_input.active)
        sites = {name: entry for name, entry in draft.sites.items() if name != site}
        structure = {name: entry for name, entry in draft.structure.items() if name != site}
        draft = msgspec.structs.replace(draft, sites=sites, structure=structure)
    return draft
