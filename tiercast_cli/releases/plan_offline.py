"""`tiercast plan --offline`: shows the differences and migration steps between two documents without a running
system.
"""

import datetime as dt
from collections.abc import Callable, Sequence

import msgspec

from tiercast.api import findings as config_findings
from tiercast_cli.console import session, sources
from tiercast_cli.console.output import findings, plan_text, printing
from tiercast_cli.releases import defaults
from tiercast_core.document import altered, applications, equivalence, expansion, identities, model, reading
from tiercast_core.document.changes import excerpt, rendering, transition, zero_counts
from tiercast_core.document.compiler import running
from tiercast_core.document.migration import listed_steps, offline
from tiercast_core.document.migration import rendering as migration_rendering
from tiercast_core.document.reading import application_sections, section_index

STEPS = "steps"
"""The verdict for a change that needs a migration of several steps."""


def show(
    shown: session.Session,
    documents: tuple[Sequence[str], Sequence[str]],
    form: str,
    again: str,
    application: str = "",
) -> str:
    """Print the plan for changing from the first of `documents` to the second, and return the plan's verdict.

    `again` is the command that the output suggests for printing the full plan. If `again` is empty, the full plan
    is printed now. With `application`, only that section is taken from the second document.
    """
    catalogue, (base, source) = shown.catalogue(), documents
    origin = reading.read(sources.read(tuple(base)))
    old = _require_valid_document(origin)
    if origin.uses_defaults:
        shown.message(defaults.ASSUMED)

    def check(files: list[reading.Source]) -> reading.Reading:
        return reading.check(files, catalogue, running.RunningSystem(model.canonical(old)))

    target = (
        _check_with_section(origin, source, application, check) if application else check(sources.read(tuple(source)))
    )
    new = identities.carry_over_identities(expansion.expand(old), expansion.expand(_require_valid_document(target)))
    new = equivalence.preserve_notation(old, new, target.texts.values())
    if config_findings.has_errors(resolved := altered.resolve_severities(target.findings, new, (old,))):
        raise findings.InvalidError(resolved, target.texts)
    today = dt.datetime.fromtimestamp(shown.clock.wall(), dt.UTC).date()
    change_plan = transition.plan([transition.DocumentInUse(None, old)], new, catalogue, today=today)
    migration = offline.plan_migration(old, new, catalogue, today) if change_plan.verdict == "refused" else None
    if migration is not None and migration.refusals:
        change_plan, migration = offline.update_refusals(change_plan, migration), None
    if zero_counts.has_candidates(change_plan.difference):
        difference = zero_counts.for_display(change_plan.difference, *map(_declared_templates, (origin, target)))
        change_plan = msgspec.structs.replace(change_plan, difference=difference)
    data = excerpt.encode_plan_json(change_plan, rendering.UNBOUNDED)
    if migration is not None:
        listed = listed_steps.to_api_steps(migration, full=True)
        data = msgspec.Raw(msgspec.json.encode({**msgspec.json.decode(data), "steps": listed}))
    if printing.print_structured(shown, form, data):
        return change_plan.verdict if migration is None else STEPS
    page = (
        rendering.render_plan_with_omissions(change_plan, full=not again)
        if migration is None
        else migration_rendering.render_migration(migration, full=not again)
    )
    plan_text.print_plan(shown, page.text, page.left_out, again)
    if migration is not None:
        shown.message(offline.SUPPOSED)
    return change_plan.verdict if migration is None else STEPS


def _declared_templates(read: reading.Reading) -> frozenset[str]:
    is_source = equivalence.is_source(read.texts.values())
    return application_sections.declared_templates(list(read.texts.items())) if is_source else frozenset()


def _check_with_section(
    origin: reading.Reading,
    source: Sequence[str],
    application: str,
    check: Callable[[list[reading.Source]], reading.Reading],
) -> reading.Reading:
    """Check the files of `origin` with one application's section from the files in `source`. Raises `InvalidError` with
    the positions in the original files.
    """
    active, given = list(origin.texts.items()), [(file.name, file.text) for file in sources.files(source)]
    section_index.check_formats(tuple(given))
    declared = application_sections.declared_applications(given)
    if application == applications.DEFAULT:
        others = declared | application_sections.declared_applications(active)
        combined = application_sections.with_sections(given, active, others)
    elif application in declared:
        combined = application_sections.with_sections(active, given, (application,))
    else:
        name = given[0][0] if len(given) == 1 else "the document"
        raise application_sections.missing_section_error(name, application, declared)
    result = check([reading.Source(name, text.encode()) for name, text in combined])
    if not result.valid:
        located = application_sections.relocate_findings(result.findings, combined, active, given, (application,))
        raise findings.InvalidError(located, dict(given))
    return result


def _require_valid_document(read: reading.Reading) -> model.Document:
    if read.document is None or not read.valid:
        raise findings.InvalidError(read.findings, read.texts)
    return read.document
