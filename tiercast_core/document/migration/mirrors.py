"""Plans the move of a site relay or a domain centre to another server (rule D4). A temporary second instance starts
on the new server before the role itself moves there.

These roles only hold a copy of the coordinator's state, so nothing is lost when the moved role replaces the
temporary instance.
"""

import msgspec

from tiercast_core import names
from tiercast_core.document import core_params, document_pair, expansion, model
from tiercast_core.document.migration import edits, kinds


def propose(plan_input: kinds.PlanInput, draft: model.Document) -> kinds.Proposal:
    """Propose the next step for each site relay or domain centre that moves. The role stays on its old server until
    a temporary instance runs on the new server.
    """
    notes, has_takeover = [], False
    for old, new in document_pair.moved_between(plan_input.active, plan_input.goal):
        name = new.name
        if new.type not in core_params.MIRRORS:
            continue
        if any(placed.type == new.type and placed.running for placed in _roles_at_destination(plan_input.active, new)):
            has_takeover = True
            notes.append(f"{name} takes over on {new.server}")
        else:
            assert old.server is not None
            assert old.site is not None
            site = plan_input.renamed.get(old.site, old.site)
            assert new.site is not None
            if new.server not in draft.structure.get(new.site, {}):  # it changes its site first
                draft = edits.place_role(draft, name, (site, old.server), plan_input.active.document)
                continue
            draft, temporary_name = _add_temporary_instance(plan_input, draft, (old.name, site, old.server), new)
            notes.append(f"{temporary_name} runs on {new.server} in addition to {name} on {old.server}")
    gates = kinds.all_settled_preconditions(plan_input.observed) if has_takeover else ()
    return kinds.Proposal(draft, gates, notes=tuple(notes))


def _roles_at_destination(expanded: expansion.Expanded, new: expansion.PlacedRole) -> tuple[expansion.PlacedRole, ...]:
    return () if new.server is None else expanded.by_server.get(new.server, ())


def _add_temporary_instance(
    plan_input: kinds.PlanInput,
    draft: model.Document,
    old: tuple[names.RoleName, names.SiteName, names.ServerName],
    new: expansion.PlacedRole,
) -> tuple[model.Document, names.RoleName]:
    """Return a draft that keeps the role on its old server and adds a temporary instance on the new server. Also
    return the name of the temporary instance.
    """
    assert new.server is not None
    assert new.site is not None
    name, site, server = old
    with_old_role = edits.place_role(draft, name, (site, server), plan_input.active.document)
    temporary_name = edits.unused_role_name(draft, name)
    temporary_role = msgspec.structs.replace(draft.roles[name], id=None, order=edits.next_order(draft))
    with_both = edits.with_role(with_old_role, temporary_name, temporary_role)
    return edits.place_role(with_both, temporary_name, (new.site, new.server), plan_input.goal.document), temporary_name
