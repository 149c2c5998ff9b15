"""Finds the releases of Tiercast among the stored artifacts, and stores the release that the coordinator runs."""

import anyio.to_thread

from coordinator.releases.artifacts import catalogue, uploads
from coordinator.request import context
from tiercast import errors
from tiercast.api import artifacts, upgrades
from tiercast_core import program
from tiercast_core.artifacts import manifest, release
from tiercast_core.document import release_labels
from tiercast_core.document.artifact_references import Reference

UPLOAD = "build a release with `make dist`, and upload it with `tiercast upgrade upload FILE`"


def find(ctx: context.RequestContext, version: str) -> Reference | None:
    record = catalogue.from_context(ctx).records.get(f"{release.FAMILY}/{version}")
    return Reference(record.name, record.digest) if record and record.is_release and not record.removed else None


async def ensure_current_release(ctx: context.RequestContext, caller: context.Caller) -> Reference | None:
    """Return the release with the coordinator's version. If none is stored, store the one from which the coordinator
    was installed. Return None if there is no such release either.
    """
    folder = release.running_folder()
    if folder is not None and f"{release.FAMILY}/{program.VERSION}" not in catalogue.from_context(ctx).records:
        source, description = await anyio.to_thread.run_sync(release.load_from_folder, folder)
        request = artifacts.Put(name=description.name, digest=manifest.digest(manifest.encode(source.entries)))
        while (await uploads.register_artifact_name(ctx, caller, request)).state not in {
            artifacts.STORED,
            artifacts.MISSING,
        }:
            pass
    return find(ctx, program.VERSION)


async def for_new_servers(ctx: context.RequestContext, caller: context.Caller) -> Reference:
    """Return the release that a new server installs. Raises `NotFoundError` if no release is stored."""
    reference = release_labels.current(ctx.state.document) or await ensure_current_release(ctx, caller)
    uploaded = [one for one in catalogue.from_context(ctx).stored_records if one.is_release]
    if reference is None and not uploaded:
        raise errors.NotFoundError(
            "the coordinator has no release to install, because it was installed with pip", hint=UPLOAD
        )
    return reference or Reference(uploaded[-1].name, uploaded[-1].digest)


async def get_install_release(
    ctx: context.RequestContext, caller: context.Caller, _request: upgrades.Look
) -> upgrades.Release:
    """Return the release that a new server installs, and store it first if necessary."""
    reference = await for_new_servers(ctx, caller)
    return upgrades.Release(release_labels.version(reference), reference.name, reference.digest)


async def read_release_index(ctx: context.RequestContext, reference: Reference) -> tuple[bytes, release.Description]:
    """Return the index of a stored release. Raises `NotFoundError` if this coordinator lacks the release, and
    `UsageError` if the artifact is not a release.
    """
    store = catalogue.from_context(ctx).artifact_cache.store
    if not store.has(reference.digest):
        raise errors.NotFoundError(
            f"the active coordinator has no intact copy of {reference.name}",
            hint="upload the release again with `tiercast upgrade upload FILE`",
        )
    data, description = await anyio.to_thread.run_sync(
        release.read_index, store.files(reference.digest) / release.INDEX
    )
    if description.name != reference.name:
        raise errors.UsageError(f"the artifact {reference.name} contains version {description.version}", hint=UPLOAD)
    return data, description
