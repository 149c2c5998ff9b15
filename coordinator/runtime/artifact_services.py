"""Provides what the artifact services of a coordinator and of a site relay have in common."""

import pathlib
from collections.abc import Callable

from coordinator.runtime import server_state
from tiercast_core import names, role
from tiercast_core.artifacts import store
from tiercast_core.document import artifact_references, expansion, release_labels
from tiercast_core.hop.artifacts import artifact_cache, download
from tiercast_core.propagation import mirror


def pinned_digests(document: expansion.Expanded | None, site: names.SiteName | None = None) -> set[str]:
    """Return the digests of the artifacts that roles at `site` use. If `site` is None, include all sites."""
    used = () if document is None else artifact_references.in_use(document)
    release = None if document is None else release_labels.current(document.document)
    digests = {reference.digest for placed, reference in used if site in {None, placed.site}}
    return digests if release is None else digests | {release.digest}


def own_admission(content: mirror.Content, local_state: server_state.ServerState) -> bytes:
    own = content.admissions.get(local_state.identity.server_id)
    return b"" if own is None else own.raw


def create(
    context: role.Context,
    local_state: server_state.ServerState,
    folder: pathlib.Path,
    route: Callable[[], download.ArtifactSources],
) -> artifact_cache.ArtifactCache:
    uplink = download.DownloadEnv(local_state.own, local_state.driver_env(context).local_address, route, context.clock)
    return artifact_cache.ArtifactCache(store.Store(folder), uplink, context.background)
