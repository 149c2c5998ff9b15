"""Computes the next migration step from the active document towards a goal, and the plan of all steps. The module
is pure.

`next_step` depends only on the active document, the goal and the observed state, so a migration can resume after
any interruption. Each step is valid and passes the change rules against every document that a server still holds.
The document of the last step is the goal.
"""

from collections.abc import Iterator, Mapping, Sequence

import msgspec

from tiercast.api import findings
from tiercast_core import names
from tiercast_core.document import document_pair, expansion, model, networks, taken_addresses, topology, validation
from tiercast_core.document.changes import data_sets, removal_guard, transition
from tiercast_core.document.migration import (
    addresses,
    admin_endpoints,
    free_ports,
    kinds,
    mic,
    mirrors,
    partial_undo,
    reduction,
    role_references,
    server_sites,
    site_names,
    stateful,
    takeovers,
)
from tiercast_core.document.rules import change_rules

LESS = "split the change into smaller changes"
STEPS = 64
"""The maximum number of steps in a migration. No real migration needs this many, so reaching the limit means that
the planner is stuck in a loop.
"""

KINDS: Mapping[str, kinds.Kind] = {
    "takeovers": takeovers.propose,
    "server_sites": server_sites.propose,
    "stateful": stateful.propose,
    "mirrors": mirrors.propose,
    "site_names": site_names.propose,
    "addresses": addresses.propose,
    "mic": mic.propose,
    "ways_in": admin_endpoints.propose,
    "role_references": role_references.propose,
}
"""The `propose` function for each kind of change, in the order in which they edit the draft of the next step.

Functions that place roles come before functions that read placements. `mic` follows them, because it has to revert
the moves of any roles that must stay with the coordinator. `admin_endpoints` and `role_references` come last, because
they inspect the draft that results from all other edits.
"""


class Step(msgspec.Struct, frozen=True):
    """The next step of a migration: either a document to activate or, if `action` is set, an action to run."""

    document: model.Document
    notes: tuple[str, ...] = ()
    gates: tuple[kinds.Precondition, ...] = ()
    """The preconditions of the step."""
    action: kinds.NonDocumentStep | None = None
    plan: transition.Plan | None = None
    """The plan that describes the effects of activating the document."""
    final: str = ""
    """Why the step cannot be undone, or an empty string if it can."""


class Wait(msgspec.Struct, frozen=True):
    """A result of `next_step`: the next step must wait, because some of its preconditions are not met yet."""

    gates: tuple[kinds.Precondition, ...]
    """The preconditions that are not met."""


class Done(msgspec.Struct, frozen=True):
    """A result of `next_step`: the migration is complete, because its goal is the active document."""


class Refused(msgspec.Struct, frozen=True):
    """A result of `next_step`: the migration cannot continue, because no further step is possible."""

    refusals: tuple[transition.Refusal, ...]


Outcome = Step | Wait | Done | Refused


class MigrationPlan(msgspec.Struct, frozen=True):
    """The complete plan of a migration: all steps that are expected until the goal document is active, assuming
    that every precondition is eventually met.
    """

    steps: tuple[Step, ...]
    refusals: tuple[transition.Refusal, ...] = ()
    """Why the goal cannot be reached. Empty if it can."""


def next_step(
    active: model.Document,
    goal: model.Document,
    observed: kinds.ObservedState,
    table: Mapping[str, kinds.Kind] = KINDS,
) -> Outcome:
    """Return the next migration step from the active document towards the `goal` document, or the reason why there
    is no next step.
    """
    if active == goal:
        return Done()
    left_out, observed = _reduce(active, goal, observed)
    pair, observed = _expand_active_and_goal(left_out.reduce(active), left_out.reduce(goal), observed)
    outcome = _next_or_partial_undo(pair, observed, table)
    return _restore_omitted_parts(outcome, left_out, goal) if isinstance(outcome, Step) else outcome


def plan_migration(
    active: model.Document,
    goal: model.Document,
    observed: kinds.ObservedState,
    table: Mapping[str, kinds.Kind] = KINDS,
) -> MigrationPlan:
    """Plan a migration: return all steps from the active document to the `goal` document."""
    left_out, observed = _reduce(active, goal, observed)
    reduced_plan = _plan_steps(left_out.reduce(active), left_out.reduce(goal), observed, table)
    steps = tuple(_restore_omitted_parts(step, left_out, goal) for step in reduced_plan.steps)
    return MigrationPlan(steps, reduced_plan.refusals)


def _reduce(
    active: model.Document, goal: model.Document, observed: kinds.ObservedState
) -> tuple[reduction.OmittedParts, kinds.ObservedState]:
    """Speed up planning by leaving out the roles and servers that are the same in all documents of the migration.
    Return the omitted parts, and a copy of the observed state without those parts.
    """
    document_lists = (observed.live, observed.abandoned, observed.skipped)
    documents = (active, goal, *(live.document for some in document_lists for live in some))
    left_out = reduction.find_omittable_parts(documents, servers_too=not observed.absent)
    live, abandoned, skipped = (
        tuple(msgspec.structs.replace(item, document=left_out.reduce(item.document)) for item in some)
        for some in document_lists
    )
    return left_out, msgspec.structs.replace(observed, live=live, abandoned=abandoned, skipped=skipped)


def permanent_obstacles(
    migration_plan: MigrationPlan, refusals: tuple[transition.Refusal, ...]
) -> tuple[transition.Refusal, ...]:
    """Return the reasons why a change is impossible even as a migration.

    `refusals` are the rules that the change would violate if it were made in a single step, and `migration_plan` is the
    planned migration. The result starts with the violations that a migration cannot resolve, followed by the
    problems that were found while planning.
    """
    rules, (solved,) = {refusal.rule for refusal in migration_plan.refusals}, change_rules.IN_STEPS
    unsolved = [one for one in refusals if one.rule in rules and solved not in one.steps]
    known = {refusal.rule for refusal in unsolved}
    return (*unsolved, *(refusal for refusal in migration_plan.refusals if refusal.rule not in known))


def _restore_omitted_parts(step: Step, left_out: reduction.OmittedParts, goal: model.Document) -> Step:
    document = msgspec.structs.replace(left_out.restore(step.document))  # a copy keeps no derived values
    plan = step.plan
    if plan is not None:
        unchanged = plan.difference.unchanged + len(left_out.roles)
        difference = msgspec.structs.replace(plan.difference, unchanged=unchanged)
        removals = removal_guard.Removals()  # removals are counted only for the whole migration
        plan = msgspec.structs.replace(plan, difference=difference, removals=removals)
    return msgspec.structs.replace(step, document=goal if document == goal else document, plan=plan)


def _plan_steps(
    active: model.Document,
    goal: model.Document,
    observed: kinds.ObservedState,
    table: Mapping[str, kinds.Kind],
) -> MigrationPlan:
    steps: list[Step] = []
    pair, observed = _expand_active_and_goal(active, goal, observed)
    while pair.active.document != pair.goal.document:
        outcome = _next_or_partial_undo(pair, observed, table)
        observed = msgspec.structs.replace(observed, is_just_aborted=False)
        if isinstance(outcome, Wait):
            observed = _predict_settled(observed)
            outcome = _add_unmet_preconditions(_compute_next_step(pair, observed, table, ideal=True), outcome)
        if isinstance(outcome, Refused):
            return MigrationPlan(tuple(steps), outcome.refusals)
        assert isinstance(outcome, Step), outcome
        if len(steps) == STEPS:
            return MigrationPlan(tuple(steps), (_too_many_steps(),))
        steps.append(outcome)
        observed = _predict_after(outcome, observed)
        if outcome.action is None:
            pair = _ActiveAndGoal(expansion.expand(outcome.document), pair.goal, pair.validated)
    return MigrationPlan(tuple(steps))


def _predict_settled(observed: kinds.ObservedState) -> kinds.ObservedState:
    """Predict the system state after every server has reconnected and applied the active document. The planner uses
    this prediction for the steps that follow a wait.
    """
    return msgspec.structs.replace(observed, live=observed.live[:1], unready={}, absent=frozenset(), skipped=())


def _add_unmet_preconditions(outcome: Outcome, wait: Wait) -> Outcome:
    """Copy the unmet preconditions from `wait` to the next migration step (`outcome`). The plan can then show what
    that step is waiting for. If `outcome` is not a step, return it unchanged.
    """
    if not isinstance(outcome, Step):
        return outcome
    unmet = {gate.text for gate in wait.gates}
    gates = (*wait.gates, *(gate for gate in outcome.gates if gate.text not in unmet))
    return msgspec.structs.replace(outcome, gates=gates)


class _ActiveAndGoal(msgspec.Struct, frozen=True):
    active: expansion.Expanded
    goal: expansion.Expanded
    validated: validation.Memo


def _expand_active_and_goal(
    active: model.Document, goal: model.Document, observed: kinds.ObservedState
) -> tuple[_ActiveAndGoal, kinds.ObservedState]:
    """Expand both ends of a migration, so that they and all steps between them share their equal parts."""
    active = model.normalise(active)
    goal = model.normalise(goal, active)
    pair = _ActiveAndGoal(expansion.expand(active), expansion.expand(goal, earlier=active), validation.Memo())
    live = (msgspec.structs.replace(one, document=active) if one.document == active else one for one in observed.live)
    return pair, msgspec.structs.replace(observed, live=tuple(live))


def _predict_after(step: Step, observed: kinds.ObservedState) -> kinds.ObservedState:
    """Predict the system state after every connected server has applied `step`. The planner uses this prediction
    for the following steps.
    """
    if step.action is not None:
        return msgspec.structs.replace(observed, **step.action.effects)
    before = observed.live[0]
    away = observed.absent & topology.site_by_server(before.document).keys() - observed.unenrolled - observed.stranded
    live = [transition.DocumentInUse(None, step.document, attached=before.attached, inhabited=before.inhabited)]
    if away:
        live.append(transition.DocumentInUse(None, before.document, away))
    # by then, clients may use another endpoint
    entry = document_pair.RequestOrigin(local=observed.entry.local)
    return msgspec.structs.replace(observed, live=tuple(live), unready={}, entry=entry)


def _next_or_partial_undo(
    pair: _ActiveAndGoal, observed: kinds.ObservedState, table: Mapping[str, kinds.Kind]
) -> Outcome:
    """Compute the next step. If the first step back after an abort has to wait, undo the rest of the change first."""
    outcome = _compute_next_step(pair, observed, table, ideal=False)
    if not (isinstance(outcome, Wait) and observed.is_just_aborted):
        return outcome
    draft = model.normalise(partial_undo.document(pair.active, pair.goal), pair.active.document)
    if draft == pair.active.document or _validate_intermediate(draft, pair, observed):
        return outcome
    plan = _plan(draft, observed)
    return outcome if plan.refusals else Step(draft, ("the programs return to their earlier settings",), plan=plan)


def _compute_next_step(
    pair: _ActiveAndGoal, observed: kinds.ObservedState, table: Mapping[str, kinds.Kind], *, ideal: bool
) -> Outcome:
    """Compute the next migration step, or the reason why the migration must wait or cannot continue. If `ideal` is
    set, assume that all preconditions are met.
    """
    places = (topology.site_by_server(pair.active.document), topology.site_by_server(pair.goal.document))
    renamed = document_pair.renamed_sites(pair.active, pair.goal, *places)
    plan_input = kinds.PlanInput(pair.active, pair.goal, observed, renamed)
    draft, proposals = pair.goal.document, []
    for propose in table.values():
        proposals.append(propose(plan_input, draft))
        draft = proposals[-1].document
    gates = tuple(dict.fromkeys(gate for proposal in proposals for gate in proposal.gates))
    unmet = tuple(gate for gate in gates if not gate.is_met)
    notes = tuple(_notes(proposals, draft))
    final = "; ".join(proposal.final for proposal in proposals if proposal.final)
    if unmet and not ideal:
        return Wait(unmet)
    if draft == pair.active.document:
        actions = [action for proposal in proposals for action in proposal.actions]
        if not actions:
            message = "the migration cannot find a further step from the active document towards the new document"
            return Refused((transition.Refusal("steps", message, (LESS,)),))
        return Step(draft, (actions[0].text,), gates, actions[0], final=final)
    if draft is not pair.goal.document:
        draft = model.normalise(draft, pair.active.document)
        expansion.expand(draft, earlier=pair.active.document)
    invalid = _validate_intermediate(draft, pair, observed)
    if invalid:
        return Refused(invalid)
    port_gates = free_ports.busy_port_preconditions(
        free_ports.needed_ports(pair.active, expansion.expand(draft), observed.catalogue), observed
    )
    if port_gates and not ideal:
        return Wait(port_gates)
    plan = _plan(draft, observed)
    refused = tuple(_replace_advice(refusal) for refusal in plan.refusals if not refusal.held_by)
    if refused:
        return Refused(refused)
    if plan.refusals and not ideal:
        return Wait(tuple(_refusal_as_precondition(refusal) for refusal in plan.refusals))
    return Step(draft, notes, (*gates, *port_gates), None, plan, final)


def _notes(proposals: Sequence[kinds.Proposal], draft: model.Document) -> Iterator[str]:
    sites = topology.site_by_server(draft)
    for proposal in proposals:
        yield from (note for server, note in proposal.leaves.items() if server not in sites)
        yield from proposal.notes


def _plan(draft: model.Document, observed: kinds.ObservedState) -> transition.Plan:
    return transition.plan(
        observed.live,
        draft,
        observed.catalogue,
        absent=observed.absent - observed.stranded,
        unenrolled=observed.unenrolled,
        members=observed.members,
        today=observed.today,
        entry=observed.entry,
        older=observed.older,
        stepping=True,
        abandoned=observed.abandoned,
        skipped=observed.skipped,
    )


def _validate_intermediate(
    draft: model.Document, pair: _ActiveAndGoal, observed: kinds.ObservedState
) -> tuple[transition.Refusal, ...]:
    """Validate an intermediate document of a migration, and return its errors as rejections. The goal document is
    skipped, because it was validated when it was read.
    """
    goal = pair.goal.document
    if draft == goal:
        return ()
    result = validation.validate(draft, observed.catalogue, memo=pair.validated)
    errors = [item for item in result if item.severity == "error"]
    shared = tuple(_address_conflicts(draft, goal)) if any(item.rule == "S14" for item in errors) else ()
    return shared or tuple(_to_refusal(item) for item in errors)


def _address_conflicts(draft: model.Document, goal: model.Document) -> Iterator[transition.Refusal]:
    """Yield a rule violation if one server would take the address of another server that the migration removes. The
    removed server needs its address until its roles have moved.
    """
    private = networks.private_servers(draft)
    leaving = {
        (private.get(name), address): name
        for name, server in draft.servers.items()
        if name not in goal.servers
        for address in server.interfaces.values()
    }
    for name, server in sorted(draft.servers.items()):
        address = next(
            (one for one in server.interfaces.values() if leaving.get((private.get(name), one), name) != name),
            None,
        )
        if address is not None:
            holder = leaving[private.get(name), address]
            yield transition.Refusal(
                "D3",
                f"{name} would have the address {address} of {holder}, but that server needs the address until its "
                f"roles have moved to {name}",
                (
                    taken_addresses.keep_name_advice(holder),
                    f"or, if {name} is a second machine, give it an unused address until {holder} is removed",
                ),
            )


def _to_refusal(finding: findings.Finding) -> transition.Refusal:
    steps = (LESS, *([finding.hint] if finding.hint else []))
    return transition.Refusal(finding.rule, f"an intermediate document would be invalid: {finding.message}", steps)


def _replace_advice(refusal: transition.Refusal) -> transition.Refusal:
    """Replace the advice in a rule violation if a migration step causes the violation. The usual advice is to use a
    migration, which does not help in this case.
    """
    advice = tuple(step for step in refusal.steps if step not in change_rules.IN_STEPS)
    if not advice and refusal.rule == "D4":
        advice = (
            "bring the old server back, and apply without --strand",
            "or override D4 and D10 with a reason, if the server and its data are permanently lost",
        )
    elif not advice:
        first = "place a role of type ws on a connected server" if refusal.rule == "D12" else "make a smaller change"
        advice = (f"{first}, and apply", "then apply this document")
    return msgspec.structs.replace(refusal, steps=advice)


def _refusal_as_precondition(refusal: transition.Refusal) -> kinds.Precondition:
    servers = tuple(names.ServerName(server) for server in refusal.held_by)
    return kinds.Precondition(refusal.message, servers, protects_data=refusal.rule in data_sets.RULES)


def _too_many_steps() -> transition.Refusal:
    return transition.Refusal(
        "steps",
        f"the change needs more than {STEPS} steps, which is the limit for a migration",
        (LESS,),
    )
