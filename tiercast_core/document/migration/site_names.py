"""Plans the renaming of a site (rule D5). The site's `former` field lists the old name until every server of the site
knows the new name. The name does not matter to the servers of other sites.
"""

import msgspec

from tiercast_core import names
from tiercast_core.document import expansion, identities, model
from tiercast_core.document.migration import kinds


def propose(plan_input: kinds.PlanInput, draft: model.Document) -> kinds.Proposal:
    """Propose the next step of renaming a site. The old name stays in the site's `former` field as long as one
    of the site's servers has a document that uses that name.
    """
    active = plan_input.active.document
    sites, notes, awaited, in_progress = dict(draft.sites), [], set[names.ServerName](), False
    for name, goal in draft.sites.items():
        old = [old_name for old_name, new_name in sorted(plan_input.renamed.items()) if new_name == name]
        before = active.sites[name].former if name in active.sites else ()
        old_names = [former for former in dict.fromkeys((*old, *before)) if former not in goal.former]
        names_in_use = tuple(former for former in old_names if _is_in_use(plan_input.observed, former))
        if any(former in before for former in old_names):
            in_progress = True
            awaited.update(
                active.structure.get(name, ()),
                *(_servers_using_site_name(plan_input.observed, one) for one in old_names),
            )
        if names_in_use:
            sites[name] = msgspec.structs.replace(goal, former=(*goal.former, *names_in_use))
            notes.append(f"site {', '.join(names_in_use)} is renamed to {name}")
        elif in_progress and old_names:
            notes.append(f"the former name {', '.join(old_names)} is removed")
    if notes:
        draft = msgspec.structs.replace(draft, sites=sites)
    behind = awaited & (plan_input.observed.outdated_servers | plan_input.observed.unready.keys())
    gate = kinds.Precondition("every server of the renamed site has applied the previous step", tuple(sorted(behind)))
    return kinds.Proposal(draft, (gate,) if in_progress else (), notes=tuple(notes))


def _is_in_use(observed: kinds.ObservedState, site: names.SiteName) -> bool:
    return site in observed.live[0].document.sites or bool(_servers_using_site_name(observed, site))


def _servers_using_site_name(observed: kinds.ObservedState, site: names.SiteName) -> set[names.ServerName]:
    """Return the servers that may still have an older document which places them on a site of this name."""
    return {
        server
        for live in observed.live[1:]
        for server in live.servers
        if server in live.document.structure.get(site, ())
    }


def with_former_names(active: expansion.Expanded, goal: model.Document) -> model.Document:
    """Return `goal` with the old name of each renamed site in `former`, so that the rename needs no migration. If no
    name is missing, the result is `goal` itself.
    """
    if active.document.sites.keys() <= goal.sites.keys():
        return goal
    sites = dict(goal.sites)
    for old, new in sorted(identities.renamed_sites(active, expansion.expand(goal)).items()):
        if old not in sites[new].former:
            sites[new] = msgspec.structs.replace(sites[new], former=(*sites[new].former, old))
    return goal if sites == goal.sites else msgspec.structs.replace(goal, sites=sites)
