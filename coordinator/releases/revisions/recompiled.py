"""Explains the changes in a plan that come from a new version of the compiler instead of from an edit.

A stored revision keeps its compiled content. If this version renders the revision's file templates differently, the
next plan shows changes in files that nobody has edited.
"""

from collections.abc import Iterator

import anyio.to_thread

from coordinator.releases.revisions import compiling, kept_source, running_system
from coordinator.request import context
from tiercast.api import findings
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import expansion, model

_File = tuple[names.RoleName, str]
"""The name of a role and of one of its files."""
_HINT = "review these files in the plan; the changelog lists the corrections of each release"


class _Differences(dict[names.Digest, tuple[_File, ...]]):
    """The files that a source now renders differently, for the active revision and the last planned document."""


async def rerendered_file_warnings(
    ctx: context.RequestContext, target: model.Document, target_digest: names.Digest
) -> list[findings.Finding]:
    """Return a warning if `target` changes files that the active revision's own source now renders differently."""
    active, digest, known = ctx.state.expanded, ctx.state.content.digest, ctx.component(_Differences)
    if ctx.state.latest_rollout.migration is not None and ctx.state.latest_rollout.in_progress is not None:
        return []  # the steps of a migration have no source
    files = known.get(digest)
    if files is None:
        files = await _rendered_differently(ctx, active)
    known.clear()
    known |= {digest: files, target_digest: ()}  # this version has compiled the target
    changed = await anyio.to_thread.run_sync(_differing_files, active, target) if files else ()
    listed = [f"{name} of {role}" for role, name in sorted(set(files).intersection(changed))]
    if not listed:
        return []
    message = (
        "this version of Tiercast renders the file templates of the active revision differently, which changes "
        f"{wording.listing(listed)}"
    )
    return [findings.Finding("S01", "warning", ("schema",), message, _HINT)]


async def _rendered_differently(ctx: context.RequestContext, active: expansion.Expanded) -> tuple[_File, ...]:
    texts = await kept_source.files_of_revision(ctx, ctx.state.version.revision)
    files = tuple((file.name, file.text.encode(errors="surrogatepass")) for file in texts)
    if not kept_source.is_source(texts) or not compiling.may_have_templates(files):
        return ()
    document = (
        await compiling.validate_with_limits(
            files,
            ctx.deps.catalogues,
            await running_system.from_context(ctx),
            ctx.component(compiling.CompilerCache),
        )
    ).document
    return () if document is None else await anyio.to_thread.run_sync(_differing_files, active, document)


def _differing_files(active: expansion.Expanded, other: model.Document) -> tuple[_File, ...]:
    new = dict(_files(expansion.expand(other)))
    return tuple(file for file, content in _files(active) if new.get(file, content) != content)


def _files(expanded: expansion.Expanded) -> Iterator[tuple[_File, object]]:
    for role, placed in expanded.roles.items():
        files = placed.params.get("files")
        if isinstance(files, dict):
            yield from (((role, name), content) for name, content in files.items())
