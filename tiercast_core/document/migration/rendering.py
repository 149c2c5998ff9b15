"""Formats the steps of a migration as readable text."""

import textwrap

from tiercast.common import wording
from tiercast_core.document.changes import rendering
from tiercast_core.document.migration import steps

INDENT = "    "


def render_migration(
    migration_plan: steps.MigrationPlan, *, full: bool, room: int = rendering.UNBOUNDED
) -> rendering.Rendered:
    """Format a migration as text: each step with its preconditions and changes, and then how the migration can be
    undone.
    """
    lines, left_out = [f"in {count(len(migration_plan.steps))}:"], 0
    for number, step in enumerate(migration_plan.steps, 1):
        rendered = render_step_changes(step, full=full, room=room // len(migration_plan.steps))
        left_out += rendered.left_out
        lines.append(f"step {number}: {text(step)}")
        lines += [f"{INDENT}waits until {wait}" for wait in precondition_texts(step)]
        lines += [textwrap.indent(rendered.text, INDENT)] if rendered.text else []
    return rendering.Rendered("\n".join((*lines, undo_text(migration_plan))), left_out)


def text(step: steps.Step) -> str:
    """Describe what a migration step does, for display in a plan."""
    return wording.listing(step.notes, 10, separator="; ") or "all changes without preconditions"


def precondition_texts(step: steps.Step) -> tuple[str, ...]:
    """Describe each precondition of a step, with the servers that it is currently waiting for."""
    return tuple(
        gate.text + (f" (waits for {servers(gate.servers)})" if gate.servers else "")
        + (f" ({gate.closed})" if gate.closed else "")
        for gate in step.gates
    )  # fmt: skip


def servers(names: tuple[str, ...]) -> str:
    """Format a list of server names. A long list is shortened to its first names and a count of the others."""
    return wording.listing(names)


def render_step_changes(step: steps.Step, *, full: bool, room: int) -> rendering.Rendered:
    """Format the changes that a migration step makes on each server. The text is empty if the step is an action,
    because an action does not change the document.
    """
    if step.plan is None:
        return rendering.Rendered("", 0)
    return rendering.render_plan_with_omissions(step.plan, full=full, room=room)


def undo_text(migration_plan: steps.MigrationPlan) -> str:
    """Describe how to undo the migration, or name the first step that cannot be undone."""
    last = next((number for number, step in enumerate(migration_plan.steps, 1) if step.final), 0)
    if last:
        return f"step {last} cannot be undone: {migration_plan.steps[last - 1].final}"
    return (
        f"to undo this, run `tiercast rollout abort` before step {len(migration_plan.steps)} has finished, or "
        "`tiercast rollback` afterwards"
    )


def count(number: int) -> str:
    """Format a number of steps, such as `1 step` or `3 steps`."""
    return wording.count(number, "step")
