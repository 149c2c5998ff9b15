"""Pins artifacts, which means adding each artifact's digest to the places in a document that refer to the artifact.
Also rejects a document that refers to a missing artifact.
"""

import anyio.to_thread

from coordinator.releases.artifacts import catalogue
from coordinator.releases.revisions import document_source
from coordinator.request import context
from tiercast import errors
from tiercast_core.document import artifact_references


def _active_references(ctx: context.RequestContext) -> set[artifact_references.Reference]:
    """Return the artifact references of the active document. These references stay valid even if the store was
    restored from a backup that lacks these artifacts.
    """
    return set(artifact_references.first_users(ctx.state.document))


async def resolve(ctx: context.RequestContext, document: document_source.Prepared) -> document_source.Prepared:
    """Return the document with a digest added to each reference to a known artifact. References to unknown
    artifacts are left for `require_artifacts_stored` to report.
    """
    if not artifact_references.may_be_in(document.body):
        return document
    digests = {reference.name: reference.digest for reference in _active_references(ctx)}
    digests |= {name: record.digest for name, record in catalogue.from_context(ctx).records.items()}

    def pin() -> document_source.Prepared:
        return document_source.with_pins(
            ctx, document, artifact_references.pin_digests(document.document, digests, ctx.state.document)
        )

    return await anyio.to_thread.run_sync(pin)


def require_artifacts_stored(ctx: context.RequestContext, document: document_source.Prepared) -> None:
    """Raise `NotFoundError` or `RefusedError` unless every artifact that a role uses is stored and has the digest
    that the document specifies.
    """
    if not artifact_references.may_be_in(document.body):
        return
    known, active = catalogue.from_context(ctx), _active_references(ctx)
    for reference, role in artifact_references.first_users(document.document).items():
        if reference in active:
            continue
        record = known.records.get(reference.name)
        if record is None or record.removed:
            raise known.not_found(reference.name, role)
        if not reference.digest:
            raise errors.RefusedError(
                f"the role {role} refers to the artifact {reference.name} through an alias (alias://), "
                "so the digest of the artifact cannot be recorded in the document",
                hint="replace the alias with the name of the artifact, or use a variable",
            )
        if reference.digest != record.digest:
            raise errors.RefusedError(
                f"the role {role} expects {reference.name} to have the digest {reference.digest[:12]}, "
                f"but the stored artifact has the digest {record.digest[:12]}",
                hint=f"to use the stored artifact, write its name without {artifact_references.PINNED} and the digest",
            )
