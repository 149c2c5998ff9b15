"""Converts the steps of a migration to their API representation. This module is separate from `tiercast.api.steps`, so
that CLI commands can start without importing the migration planner.
"""

import msgspec

from tiercast.api import steps as api_steps
from tiercast.common import limits
from tiercast_core.document.changes import excerpt
from tiercast_core.document.migration import rendering, steps

NAMED = 50
"""The maximum number of servers that one step lists by name."""


def to_api_steps(migration_plan: steps.MigrationPlan, *, full: bool) -> tuple[api_steps.Step, ...]:
    """Convert all steps of a migration to their API representation. Each step gets an equal share of the response's
    size limit.
    """
    return tuple(_step(step, len(migration_plan.steps), full=full) for step in migration_plan.steps)


def _step(step: steps.Step, step_count: int, *, full: bool) -> api_steps.Step:
    rendered = rendering.render_step_changes(step, full=full, room=limits.PLAN_TEXT_BYTES // step_count)
    data = (
        msgspec.Raw(b"null")
        if step.plan is None
        else excerpt.encode_plan_json(step.plan, limits.PLAN_BYTES // step_count)
    )
    waits_for = tuple(dict.fromkeys(server for gate in step.gates for server in gate.servers))[:NAMED]
    needed = {server for gate in step.gates if gate.protects_data for server in gate.servers}
    return api_steps.Step(
        text=rendering.text(step),
        waits=tuple(gate.text for gate in step.gates),
        waits_for=waits_for,
        action="" if step.action is None else step.action.name,
        difference=rendered.text,
        final=step.final,
        plan=data,
        needs=tuple(server for server in waits_for if server in needed),
    )
