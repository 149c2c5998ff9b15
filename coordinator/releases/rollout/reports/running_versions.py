"""Determines from the servers' acks which artifacts of an application each site runs, and which variables pin it.

Nothing is inferred from what a site should run. An offline site is described by its last acks.
"""

import collections
from collections.abc import Iterable, Mapping, Sequence

import anyio.to_thread
import msgspec

from coordinator.releases.artifacts import usage
from coordinator.releases.revisions import kept_source, section_history
from coordinator.request import context
from tiercast.api import applications as api
from tiercast_core import names
from tiercast_core.document import artifact_references
from tiercast_core.document.reading import site_pins


class _PinCache(dict[names.Version, Mapping[str, site_pins.Pins]]):
    """The pins in the sources of the stored revisions that have been described."""


def with_artifacts(sites: Iterable[api.Site], uses: Sequence[usage.RoleUsage]) -> list[api.Site]:
    """Add the artifacts to the sites of an application. `uses` are the roles of that application."""
    running: dict[str, set[artifact_references.Reference]] = collections.defaultdict(set)
    for use in uses:
        running[use.site].update(use.runs)
    uploads = collections.Counter(one.name for one in set().union(*running.values()) if one.digest)

    def label(reference: artifact_references.Reference) -> str:
        is_ambiguous = uploads[reference.name] > 1
        return artifact_references.abbreviate(str(reference)) if is_ambiguous else reference.name

    return [
        msgspec.structs.replace(
            site,
            artifacts=tuple(sorted(map(label, running[site.site] - {usage.UNKNOWN}))),
            is_uncertain=site.is_uncertain or usage.UNKNOWN in running[site.site],
        )
        if site.site in running
        else site
        for site in sites
    ]


async def pins_of_site(
    ctx: context.RequestContext, application: str, site: str, running: Iterable[names.Version]
) -> dict[str, str]:
    """Return the variables that pin a site in the stored revisions that its servers run."""
    result: dict[str, str] = {}
    for version in sorted(running):
        result |= (await _pins_in_revision(ctx, version.revision)).get(application, {}).get(site, {})
    return result


async def _pins_in_revision(ctx: context.RequestContext, revision: int) -> Mapping[str, site_pins.Pins]:
    record, cache = ctx.state.records.get(revision), ctx.component(_PinCache)
    if record is None:
        return {}
    if (version := names.Version(record.generation, revision)) not in cache:
        texts = await kept_source.files_of_revision(ctx, revision)
        files = tuple((file.name, file.text) for file in texts) if kept_source.is_source(texts) else ()
        pins = await anyio.to_thread.run_sync(site_pins.by_application, files) if files else {}
        if not texts and (last := await kept_source.last_active_source_revision(ctx, revision)):
            changed = await section_history.recompiled_applications(ctx, last, revision)
            earlier = await _pins_in_revision(ctx, last)
            pins = {name: own for name, own in earlier.items() if name not in changed}
        for pruned in [one for one in cache if one.revision not in ctx.state.records]:
            del cache[pruned]
        cache[version] = pins
    return cache[version]
