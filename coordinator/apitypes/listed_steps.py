"""Converts the steps of a migration for a response. This is separate from `steps`, so that commands start without
importing the planner.
"""

import msgspec

from coordinator import limits
from coordinator.apitypes import steps as apitypes_steps
from coordinator.config.changes import excerpt
from coordinator.config.migration import rendering, steps

NAMED = 50
"""The maximum number of servers that one step lists by name."""


def listed(way: steps.Way, *, full: bool) -> tuple[apitypes_steps.Step, ...]:
    """Convert all steps of a migration for a response. Each step gets an equal share of the response's size
    limit.
    """
    return tuple(_step(step, len(way.steps), full=full) for step in way.steps)


def _step(step: steps.Step, among: int, *, full: bool) -> apitypes_steps.Step:
    shown = rendering.difference(step, full=full, room=limits.PLAN_TEXT_BYTES // among)
    data = (
        msgspec.Raw(b"null") if step.plan is None else excerpt.of_plan(step.plan, limits.PLAN_BYTES // among)
    )
    return apitypes_steps.Step(
        text=rendering.text(step),
        waits=tuple(gate.text for gate in step.gates),
        waits_for=tuple(dict.fromkeys(server for gate in step.gates for server in gate.servers))[:NAMED],
        action="" if step.action is None else step.action.name,
        difference=shown.text,
        final=step.final,
        plan=data,
    )
