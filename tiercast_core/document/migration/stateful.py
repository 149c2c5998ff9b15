"""Plans how a program with a `standby` command moves to another server (rule D4).

The role first runs on the new server as a standby. When that standby is synced, it takes over, and the role is
removed from the old server. If the role is itself a standby in a group, it moves in the same steps, and the group's
active instance is not affected.
"""

from typing import Any

import msgspec

from tiercast_core import names
from tiercast_core.document import expansion, model, standby, topology
from tiercast_core.document.migration import edits, kinds

ACTIVE, SYNCED = "active", "synced"


def state_key(role: names.RoleName, server: names.ServerName) -> str:
    """Return the key for looking up the state of a role's instance in `ObservedState.facts`. The state is a word such
    as `active` or `synced`.
    """
    return f"stateful.{role}@{server}"


def handover_wait_reason_key(contest: str) -> str:
    """Return a key for `ObservedState.facts`. The value under this key explains why a handover in the standby set
    `contest` has not completed yet.
    """
    return f"stateful.{contest}"


def handover_failure_key(contest: str) -> str:
    """Return a key for `ObservedState.facts`. The value under this key explains why the last handover in the standby
    set `contest` was abandoned.
    """
    return f"stateful.{contest}!"


def propose(plan_input: kinds.PlanInput, draft: model.Document) -> kinds.Proposal:
    """Propose the next step for each moving role that has a `standby` command. Such a move takes three steps."""
    if not expansion.has_parameter(plan_input.goal, "standby"):
        return kinds.Proposal(draft)
    notes: list[str] = []
    gates: list[kinds.Precondition] = []
    with_standby = {name for name, placed in plan_input.goal.roles.items() if "standby" in placed.params}
    for name in sorted(with_standby & plan_input.active.roles.keys()):
        old, new = plan_input.active.roles[name], plan_input.goal.roles[name]
        if not (old.running and new.running):
            continue
        assert old.server is not None
        assert new.server is not None
        standby_server = old.params.get("standby_on")
        if old.server == new.server:
            if standby_server and standby_server != new.params.get("standby_on"):
                gates.append(_takeover_precondition(plan_input, old))
                notes.append(f"{name} leaves {standby_server}")
        elif new.server not in topology.site_by_server(draft):  # the server changes its site or its address first
            draft = _restore_placement(plan_input, draft, old)
        elif standby_server != new.server and old.server in plan_input.observed.stranded & plan_input.observed.absent:
            continue  # no other server has its data: rule D4 rejects the move unless it is overridden
        elif standby_server != new.server and _waits_for_its_group(plan_input, draft, old):
            draft = _restore_placement(plan_input, draft, old)
        elif standby_server != new.server:
            draft = _keep_with_new_standby(plan_input, draft, old, new.server)
            followed = "the active instance" if _other_instances(plan_input, old) else old.server
            notes.append(f"{name} runs on {new.server} as standby of {followed}")
        else:
            draft = edits.with_role(draft, name, _with_standby_on(draft.roles[name], old.server))
            draft = _keep_old_server(plan_input, draft, old)
            gates.append(_precondition(plan_input, old, new.server, (SYNCED, ACTIVE), "is synced"))
            notes.append(_handover_note(plan_input, old, new.server))
    return kinds.Proposal(draft, tuple(gates), notes=tuple(notes))


def _other_instances(plan_input: kinds.PlanInput, placed: expansion.PlacedRole) -> list[standby.Instance]:
    """Return the instances in the standby set of the role `placed`, except for that role's own instances."""
    standby_group = standby.group_of(plan_input.active, placed)
    return [] if standby_group is None else [one for one in standby_group.instances if one.role != placed.name]


def _other_active(plan_input: kinds.PlanInput, placed: expansion.PlacedRole) -> standby.Instance | None:
    facts = plan_input.observed.facts
    return next(
        (one for one in _other_instances(plan_input, placed) if facts.get(state_key(one.role, one.server)) == ACTIVE),
        None,
    )


def _waits_for_its_group(plan_input: kinds.PlanInput, draft: model.Document, old: expansion.PlacedRole) -> bool:
    """Return whether the move of a role must be postponed, because all other roles of its standby group are already
    moving.

    A moving role temporarily has `standby_on`. If every role of a group had `standby_on`, the group would split
    into independent pairs, so at least one role must stay in place.
    """
    others = [one.role for one in _other_instances(plan_input, old) if one.role in draft.roles]
    return bool(others) and all(
        plan_input.active.roles[name].params.get("standby_on") or draft.roles[name].params.get("standby_on")
        for name in others
    )


def _handover_note(plan_input: kinds.PlanInput, old: expansion.PlacedRole, server: names.ServerName) -> str:
    active = _other_active(plan_input, old)
    if active is not None:
        return f"{old.name} stays a standby on {server}, and {active} stays active"
    note = f"{old.name} becomes active on {server} once it has stopped on {old.server}"
    assert old.server is not None
    is_certain = (
        not _other_instances(plan_input, old)
        or plan_input.observed.facts.get(state_key(old.name, old.server)) == ACTIVE
    )
    return note if is_certain else f"{note}, if it is the active instance of its group"


def _takeover_precondition(plan_input: kinds.PlanInput, placed: expansion.PlacedRole) -> kinds.Precondition:
    """Return the precondition for removing a role's second instance, which runs on the `standby_on` server. The
    last step of a move is one such removal.

    The role's first instance, on the role's own server, must be active. If another role of the standby group is
    active, the first instance only needs to be synced.
    """
    assert placed.server is not None
    if not _other_instances(plan_input, placed):
        return _precondition(plan_input, placed, placed.server, (ACTIVE,), "is active")
    states = (ACTIVE,) if _other_active(plan_input, placed) is None else (ACTIVE, SYNCED)
    return _precondition(
        plan_input, placed, placed.server, states, "is active, or is synced with another role of its group"
    )


def _precondition(
    plan_input: kinds.PlanInput,
    placed: expansion.PlacedRole,
    server: names.ServerName,
    states: tuple[str, ...],
    condition: str,
) -> kinds.Precondition:
    text = f"{placed.name} on {server} {condition}"
    state = plan_input.observed.facts.get(state_key(placed.name, server), "")
    if state in states:
        return kinds.Precondition(text)
    problem = f"its state is {state}" if state else "not yet"
    if state == SYNCED and _other_instances(plan_input, placed):
        problem = "it is still a standby, and no other role of its group is active"
    standby_group = standby.name_of(placed) if placed.lease else placed.name
    if SYNCED not in states and (abandoned := plan_input.observed.facts.get(handover_failure_key(standby_group), "")):
        return kinds.Precondition(text, closed=abandoned, halts=True)
    if explanation := plan_input.observed.facts.get(handover_wait_reason_key(standby_group), ""):
        problem += f"; {explanation}"
    others = {placed.server, placed.params.get("standby_on")} - {server}
    offline = tuple(sorted(one for one in plan_input.observed.absent if one in others))
    if offline:
        problem += (
            f". If {offline[0]} is permanently down, make sure that it is switched off, then run "
            f"`tiercast switchover {standby.display_name(standby_group)} --to {server} --force`"
        )
    return kinds.Precondition(text, offline, problem, protects_data=True)


def _keep_with_new_standby(
    plan_input: kinds.PlanInput, draft: model.Document, old: expansion.PlacedRole, other: names.ServerName
) -> model.Document:
    """Keep a moving role on its old server, and give the role a standby on the new server `other`. Return the
    updated draft of the next migration step.
    """
    document = _restore_placement(plan_input, draft, old)
    return edits.with_role(document, old.name, _with_standby_on(document.roles[old.name], other))


def _restore_placement(plan_input: kinds.PlanInput, draft: model.Document, old: expansion.PlacedRole) -> model.Document:
    """Put a moving role back on its old server, and return the updated draft of the next migration step. If the
    draft lacks that server's site, the site is added.
    """
    assert old.server is not None
    site = _old_site(plan_input, draft, old)
    draft = edits.with_site(draft, site, plan_input.active)
    return edits.place_role(draft, old.name, (site, old.server), plan_input.active.document)


def _keep_old_server(plan_input: kinds.PlanInput, draft: model.Document, old: expansion.PlacedRole) -> model.Document:
    """Keep a moving role's old server in the next migration step, even if the goal document removes that server.
    Return the updated draft of the step.
    """
    assert old.server is not None
    if any(old.server in servers for servers in draft.structure.values()):
        return draft
    site = _old_site(plan_input, draft, old)
    draft = edits.with_site(draft, site, plan_input.active)
    return edits.place_server(draft, (site, old.server), plan_input.active.document)


def _old_site(plan_input: kinds.PlanInput, draft: model.Document, old: expansion.PlacedRole) -> names.SiteName:
    """Return the site of a moving role's old server, according to the draft of the next migration step."""
    assert old.server is not None
    assert old.site is not None
    placed = (site for site, servers in draft.structure.items() if old.server in servers)
    return next(placed, plan_input.renamed.get(old.site, old.site))


def _with_standby_on(role: model.Role, server: names.ServerName) -> model.Role:
    params: dict[str, Any] = {**role.params, "standby_on": server}
    return msgspec.structs.replace(role, params=params)
