"""`tiercast plan --offline`: shows the differences and migration steps between two documents without a running
system.
"""

import datetime as dt
from collections.abc import Sequence

import msgspec

from coordinator.apitypes import listed_steps
from coordinator.cli import session, sources
from coordinator.cli.commands.configuration import defaults
from coordinator.cli.output import findings, plan_text, printing
from coordinator.config import equivalence, expansion, identities, model, reading
from coordinator.config.changes import excerpt, rendering, transition
from coordinator.config.migration import offline
from coordinator.config.migration import rendering as way_rendering

STEPS = "steps"
"""The verdict for a change that needs a migration of several steps."""


def show(
    shown: session.Session, documents: tuple[Sequence[str], Sequence[str]], form: str, again: str
) -> str:
    """Print the plan for changing from the first of `documents` to the second, and return the plan's verdict.

    `again` is the command that the output suggests for printing the full plan. If `again` is empty, the full plan
    is printed now.
    """
    catalogue, (base, source) = shown.catalogue(), documents
    origin = reading.read(sources.read(tuple(base)), defaults.offline(shown))
    old = _document(origin)
    if origin.uses_defaults:
        shown.message(defaults.ASSUMED)
    target = reading.check(
        sources.read(tuple(source)), catalogue, defaults.offline(shown, model.canonical(old))
    )
    new = identities.carried_over(expansion.expand(old), expansion.expand(_document(target)))
    new = equivalence.kept(old, new, target.texts.values())
    today = dt.datetime.fromtimestamp(shown.clock.wall(), dt.UTC).date()
    change_plan = transition.plan([transition.Live(None, old)], new, catalogue, today=today)
    migration = offline.way(old, new, catalogue, today) if change_plan.verdict == "refused" else None
    if migration is not None and migration.refusals:
        change_plan, migration = offline.refused(change_plan, migration), None
    data = excerpt.of_plan(change_plan, rendering.UNBOUNDED)
    if migration is not None:
        listed = listed_steps.listed(migration, full=True)
        data = msgspec.Raw(msgspec.json.encode({**msgspec.json.decode(data), "steps": listed}))
    structured = printing.structured(form, data)
    if structured is not None:
        shown.say(structured)
        return change_plan.verdict if migration is None else STEPS
    page = (
        rendering.plan_page(change_plan, full=not again)
        if migration is None
        else way_rendering.page(migration, full=not again)
    )
    plan_text.say(shown, page.text, page.left_out, again)
    if migration is not None:
        shown.message(offline.SUPPOSED)
    return change_plan.verdict if migration is None else STEPS


def _document(read: reading.Reading) -> model.Document:
    if read.document is None or not read.valid:
        raise findings.InvalidError(read.findings, read.texts)
    return read.document
