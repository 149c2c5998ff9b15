"""Warns in a plan and in the status if the coordinators are redundant, but something else that clients need is not."""

import textwrap
from collections.abc import Iterator

import anyio.to_thread
import msgspec

from coordinator.releases.revisions import document_source, kept_source
from coordinator.request import context
from tiercast import errors
from tiercast.api import problems
from tiercast_core import names
from tiercast_core.document import expansion, model, redundancy
from tiercast_core.document.changes import transition
from tiercast_core.document.reading import section_index

RULE = "redundancy"
SUMMARY = "clients depend on a single server"


class _ActiveLines:
    """The lines that the source of the active revision lacks."""

    version = names.NO_VERSION
    lines = ""


def _missing_lines(document: model.Document, texts: kept_source.Texts) -> str:
    files = tuple((file.name, file.text) for file in texts)
    source = section_index.content(files) if kept_source.is_source(texts) else msgspec.to_builtins(document)
    return redundancy.format_additions(document, redundancy.without_gaps(expansion.expand(document)), source)


async def for_document(ready: document_source.Prepared) -> list[transition.RuleWarning]:
    """Return the warning for a plan, with the lines to add."""
    if not (gaps := redundancy.find_gaps(expansion.expand(ready.document))):
        return []
    lines = await anyio.to_thread.run_sync(_missing_lines, ready.document, ready.texts)
    message = f"{'; '.join(gaps)}; merge these lines into the document:\n{textwrap.indent(lines, '    ')}"
    return [transition.RuleWarning(RULE, message)]


async def refresh(ctx: context.RequestContext) -> None:
    """Work out the lines for `open_problems`, once for each revision."""
    known, state = ctx.component(_ActiveLines), ctx.state
    if known.version == state.version or not redundancy.find_gaps(state.expanded):
        return
    try:
        with anyio.fail_after(1.0):  # the status must not depend on the store
            texts = await kept_source.current(ctx)
    except TimeoutError, errors.TiercastError:
        return
    known.lines, known.version = await anyio.to_thread.run_sync(_missing_lines, state.document, texts), state.version


def open_problems(ctx: context.RequestContext) -> Iterator[problems.OpenProblem]:
    """Yield the problem of the active revision. A migration may be about to add the missing roles."""
    gaps, known = redundancy.find_gaps(ctx.state.expanded), ctx.component(_ActiveLines)
    rollout = ctx.state.latest_rollout
    if gaps and not (rollout.migration is not None and rollout.in_progress):
        yield problems.OpenProblem(
            problems.REDUNDANCY,
            problems.REDUNDANCY,
            problems.WARNING,
            SUMMARY,
            "; ".join(gaps),
            "tiercast edit",
            lines=known.lines if known.version == ctx.state.version else "",
        )
