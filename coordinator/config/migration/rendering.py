"""Formats the steps of a migration as readable text."""

import textwrap

from coordinator.config.changes import rendering
from coordinator.config.migration import steps
from coordinator.support import wording

INDENT = "    "


def page(way: steps.Way, *, full: bool, room: int = rendering.UNBOUNDED) -> rendering.Rendered:
    """Each step with what it waits for, what differs, and how far one can go back."""
    lines, left_out = [f"in {count(len(way.steps))}:"], 0
    for number, step in enumerate(way.steps, 1):
        rendered = difference(step, full=full, room=room // len(way.steps))
        left_out += rendered.left_out
        lines.append(f"step {number}: {text(step)}")
        lines += [f"{INDENT}waits until {wait}" for wait in waits(step)]
        lines += [textwrap.indent(rendered.text, INDENT)] if rendered.text else []
    return rendering.Rendered("\n".join((*lines, back(way))), left_out)


def text(step: steps.Step) -> str:
    """What a step does."""
    return wording.listing(step.notes, 10, separator="; ") or "all changes without preconditions"


def waits(step: steps.Step) -> tuple[str, ...]:
    """Each gate before it, with the servers that keep it closed at present."""
    return tuple(
        gate.text + (f" (waits for {servers(gate.servers)})" if gate.servers else "")
        + (f" ({gate.closed})" if gate.closed else "")
        for gate in step.gates
    )  # fmt: skip


def servers(names: tuple[str, ...]) -> str:
    """The first by name, and the number of others."""
    return wording.listing(names)


def difference(step: steps.Step, *, full: bool, room: int) -> rendering.Rendered:
    """What a step changes on each server; nothing for an action."""
    if step.plan is None:
        return rendering.Rendered("", 0)
    return rendering.plan_page(step.plan, full=full, room=room)


def back(way: steps.Way) -> str:
    """The last point from which one can go back."""
    last = next((number for number, step in enumerate(way.steps, 1) if step.final), 0)
    if last:
        return f"step {last} cannot be undone: {way.steps[last - 1].final}"
    return f"to undo this, run `tiercast rollout abort` before step {len(way.steps)}, or `tiercast rollback` after it"


def count(number: int) -> str:
    """`1 step`, `3 steps`."""
    return wording.count(number, "step")
