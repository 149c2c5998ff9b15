"""Plans the renaming of a site (rule D5). The site's `former` field lists the old name until every server knows the
new name.
"""

import msgspec

from coordinator.config import model
from coordinator.config.migration import kinds


def propose(turn: kinds.Turn, draft: model.Document) -> kinds.Proposal:
    """Propose the next step of renaming a site. The old name stays in the site's `former` field as long as any
    server's document uses that name.
    """
    active = turn.active.document
    known = {site for live in turn.observed.live for site in live.document.sites}
    sites, notes, in_progress = dict(draft.sites), [], False
    for name, goal in draft.sites.items():
        old = [old_name for old_name, new_name in sorted(turn.renamed.items()) if new_name == name]
        before = active.sites[name].former if name in active.sites else ()
        old_names = [former for former in dict.fromkeys((*old, *before)) if former not in goal.former]
        names_in_use = tuple(former for former in old_names if former in known)
        in_progress = in_progress or any(former in before for former in old_names)
        if names_in_use:
            sites[name] = msgspec.structs.replace(goal, former=(*goal.former, *names_in_use))
            notes.append(f"site {', '.join(names_in_use)} is renamed to {name}")
        elif in_progress and old_names:
            notes.append(f"the former name {', '.join(old_names)} is removed")
    if notes:
        draft = msgspec.structs.replace(draft, sites=sites)
    return kinds.Proposal(draft, kinds.settled(turn.observed) if in_progress else (), notes=tuple(notes))
