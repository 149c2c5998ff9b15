"""Moves a server to another site (rule D9): the server leaves its site, stops its roles, and is then placed on
the new site.

If a new site's relay runs on such a server, the site is added in the same step as the server. An existing site
keeps its current relay until then.
"""

import msgspec

from coordinator import names
from coordinator.config import core_params, document_pair, expansion, model, topology
from coordinator.config.migration import edits, kinds


def propose(turn: kinds.Turn, draft: model.Document) -> kinds.Proposal:
    """Remove each moving server from its old site, and place it on the new site after it has left the old one."""
    before, after = topology.places(turn.active.document), topology.places(turn.goal.document)
    held = [(live.servers, topology.places(live.document)) for live in turn.observed.live[1:]]
    notes, waited, placed = list[str](), set[names.ServerName](), False
    leaves: dict[names.ServerName, str] = {}
    for server, site in sorted(after.items()):
        old = before.get(server)
        if old is not None and turn.renamed.get(old, old) != site:
            draft = edits.emptied(draft, server, turn.active)
            leaves[server] = f"{server} leaves {old} and stops its roles"
        elif old is None and server in turn.active.document.servers:
            placed = True
            notes.append(f"{server} is placed on {site}")
            waited |= {
                server for holders, places in held if server in holders and places.get(server, site) != site
            }
    gate = kinds.Gate("every server that changes its site has stopped its roles", tuple(sorted(waited)))
    draft = _without_sites_to_come(turn, _with_old_ics(turn, draft)) if leaves else draft
    return kinds.Proposal(draft, (gate,) if placed else (), notes=tuple(notes), leaves=leaves)


def _led(draft: model.Document) -> frozenset[names.SiteName]:
    return document_pair.sites_with_ic(expansion.expand(draft))


def _with_old_ics(turn: kinds.Turn, draft: model.Document) -> model.Document:
    """Return the draft with the current relays put back on each site that would otherwise have no relay."""
    led = _led(draft)
    for placed in topology.instances(turn.active, core_params.IC):
        assert placed.server is not None
        assert placed.site is not None
        site = turn.renamed.get(placed.site, placed.site)
        if site not in led and placed.server in draft.structure.get(site, {}):
            draft = edits.role_at(draft, placed.name, (site, placed.server), turn.active.document)
    return draft


def _without_sites_to_come(turn: kinds.Turn, draft: model.Document) -> model.Document:
    """Omit the new sites that have no relay yet."""
    there = turn.active.document.sites.keys() | set(turn.renamed.values())
    for site in sorted(draft.sites.keys() - there - _led(draft)):
        for server in draft.structure.get(site, {}):
            draft = edits.emptied(draft, server, turn.active)
        sites = {name: kept for name, kept in draft.sites.items() if name != site}
        structure = {name: kept for name, kept in draft.structure.items() if name != site}
        draft = msgspec.structs.replace(draft, sites=sites, structure=structure)
    return draft
