"""Plans a migration from two documents alone, without contacting a running system."""

import datetime as dt

import msgspec

from tiercast_core import role
from tiercast_core.document import expansion, model
from tiercast_core.document.changes import transition
from tiercast_core.document.migration import kinds, mic, steps

SUPPOSED = (
    "this plan assumes that every server is connected and runs the old document, that the store is on the "
    "coordinator's servers, and that programs with a standby are ready; omit --offline to use the real state"
)
"""The assumptions that an offline plan makes in place of the observed state of a running system."""


def plan_migration(
    old: model.Document, new: model.Document, catalogue: role.Catalogue, today: dt.date
) -> steps.MigrationPlan:
    """Return all steps of the migration from the old document to the new one, assuming that every server is
    connected and ready.
    """
    members = mic.member_addresses(expansion.expand(old))
    observed = kinds.ObservedState(
        catalogue,
        (transition.DocumentInUse(None, old),),
        members=frozenset(members),
        facts={mic.FACT: mic.format_members(members)},
        today=today,
    )
    return steps.plan_migration(old, new, observed)


def update_refusals(made: transition.Plan, found: steps.MigrationPlan) -> transition.Plan:
    """Update the rule violations in the plan `made` for a change that runs as a migration. Violations that the
    migration resolves are dropped. `found` is the planned migration.
    """
    return msgspec.structs.replace(made, refusals=steps.permanent_obstacles(found, made.refusals))
