"""Renames a site (rule D5): the site keeps its old name in `former` until every server knows the new one."""

import msgspec

from coordinator.config import model
from coordinator.config.migration import kinds


def propose(turn: kinds.Turn, draft: model.Document) -> kinds.Proposal:
    """Keep a site's old name in `former` until no server has a document that uses the old name."""
    active = turn.active.document
    known = {site for live in turn.observed.live for site in live.document.sites}
    sites, notes, between = dict(draft.sites), [], False
    for name, goal in draft.sites.items():
        old = [old_name for old_name, now in sorted(turn.renamed.items()) if now == name]
        before = active.sites[name].former if name in active.sites else ()
        old_names = [former for former in dict.fromkeys((*old, *before)) if former not in goal.former]
        names_in_use = tuple(former for former in old_names if former in known)
        between = between or any(former in before for former in old_names)
        if names_in_use:
            sites[name] = msgspec.structs.replace(goal, former=(*goal.former, *names_in_use))
            notes.append(f"site {', '.join(names_in_use)} is renamed to {name}")
        elif between and old_names:
            notes.append(f"the former name {', '.join(old_names)} is removed")
    if notes:
        draft = msgspec.structs.replace(draft, sites=sites)
    return kinds.Proposal(draft, kinds.settled(turn.observed) if between else (), notes=tuple(notes))
