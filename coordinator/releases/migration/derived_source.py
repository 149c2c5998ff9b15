"""Finds source files for a document that was merged from compiled documents.

Teams depend on the source, because it holds their grants and their sections. Every merge whose files conflict, or no
longer describe its result, therefore ends in `with_source`.
"""

import contextlib
from collections.abc import Iterable, Sequence

import anyio.to_thread
import msgspec

from coordinator.releases.artifacts import pinning
from coordinator.releases.revisions import document_source, secret_pins
from coordinator.request import context
from coordinator.state import records
from tiercast import errors
from tiercast.api import base
from tiercast_core.document import equivalence, model
from tiercast_core.document.migration import role_references
from tiercast_core.document.reading import application_sections, section_index, source_repair

FIXED_VALUES = (
    "two changes cannot be merged in the source files, so the stored source has fixed values in place of some variables"
)
_Prepared = document_source.Prepared


async def with_source(
    ctx: context.RequestContext,
    merged: _Prepared,
    candidates: Sequence[section_index.Files],
    origins: Sequence[model.Document],
) -> _Prepared:
    """Give a document that was merged from `origins` source files that compile to it, or return it unchanged.

    The result has the first of the `candidates` that fits, with the new names of renamed roles if it needs them.
    Otherwise, a document with applications gets a candidate with fixed values, and a warning. No candidate may bring
    other grants than the first one, because the compiled document does not show them.
    """
    document, compiled = merged.document, list[_Prepared]()
    sources = [one for one in dict.fromkeys(candidates) if equivalence.is_source(text for _, text in one)]
    if not sources:
        return merged
    renamed = await anyio.to_thread.run_sync(role_references.renamed_roles, document, origins)
    for files in await anyio.to_thread.run_sync(_with_grants_of_first, sources):
        for variant in dict.fromkeys((files, source_repair.with_renamed_references(files, renamed))):
            if (ready := await _compile(ctx, variant, document)) is not None:
                if await _describes(ready, document):
                    return msgspec.structs.replace(merged, texts=ready.texts)
                compiled.append(ready)
    for ready in compiled if document.applications else ():
        fixed = await anyio.to_thread.run_sync(
            source_repair.with_fixed_values, as_files(ready.texts), ready.document, document
        )
        if (result := await _compile(ctx, fixed, document)) and await _describes(result, document):
            return document_source.with_warning(
                msgspec.structs.replace(merged, texts=result.texts),
                FIXED_VALUES,
                "the next apply of your own files replaces those values",
            )
    return merged


def as_files(texts: Iterable[records.Text | base.File]) -> section_index.Files:
    """Return the name and the text of each file."""
    return tuple((file.name, file.text) for file in texts)


def has_fixed_values(document: _Prepared) -> bool:
    """Return whether `with_source` has written fixed values into the source of a document."""
    return any(one.message == FIXED_VALUES for one in document.warnings)


def _with_grants_of_first(sources: Sequence[section_index.Files]) -> list[section_index.Files]:
    with contextlib.suppress(errors.UsageError):
        grants = application_sections.declared_grants(sources[0])
        return [one for one in sources if application_sections.declared_grants(one) == grants]
    return []


async def _compile(
    ctx: context.RequestContext, files: section_index.Files, document: model.Document
) -> _Prepared | None:
    """Compile files with the versions of secrets and of Tiercast that `document` has. Return None if they
    are invalid.
    """
    with contextlib.suppress(errors.TiercastError):
        source = base.Source(files=tuple(base.File(*file) for file in files))
        ready = await pinning.resolve(ctx, await document_source.prepare_document(ctx, source))
        ready = await anyio.to_thread.run_sync(document_source.with_release_of, ctx, ready, document)
        return await anyio.to_thread.run_sync(secret_pins.pin_from_origins, ctx, ready, (document,), ())
    return None


async def _describes(ready: _Prepared, document: model.Document) -> bool:
    return await anyio.to_thread.run_sync(equivalence.same_system, document, ready.document)
