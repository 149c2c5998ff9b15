"""Checks the features that a document does not show against the last known version of every component (rule D13)."""

from collections.abc import Collection, Sequence

import anyio.to_thread

from coordinator.request import context, installed_versions
from coordinator.state import records
from tiercast import errors
from tiercast.common import wording
from tiercast_core import features, names
from tiercast_core.document import core_params
from tiercast_core.document.changes import transition
from tiercast_core.document.reading import section_index
from tiercast_core.document.rules import versions
from tiercast_core.propagation.protocol import messages


def require_feature_support(
    ctx: context.RequestContext,
    feature: features.Feature,
    servers: Collection[names.ServerName],
    otherwise: str,
) -> None:
    """Raise `RefusedError` if a connected server is too old for `servers` to use a feature. `otherwise` tells the
    user how to do without the feature.
    """
    known = installed_versions.outdated_servers(ctx)
    too_old = versions.outdated_servers(feature, servers, ctx.state.expanded, known)
    if blocking := [server for server in too_old if known[server].connected]:
        raise errors.RefusedError(
            f"{feature.name} needs version {features.release(feature.since)}, but an older version runs on "
            f"{versions.format_servers(blocking, known)}",
            hint=f"{versions.upgrade_advice(blocking, known)}; or {otherwise}",
        )


def newer_source_keys(texts: Sequence[records.Text], protocol: int) -> list[features.Feature]:
    """Return the keys in a document's files that a coordinator of this protocol cannot compile. Call it in a thread."""
    parts = [part for _, _, part in section_index.parts(tuple((text.name, text.text) for text in texts))]
    used = {one for part in parts for one in features.newer_source_keys(part.value, protocol)}
    return sorted(used, key=lambda one: one.name)


async def source_warnings(
    ctx: context.RequestContext, texts: Sequence[records.Text]
) -> tuple[transition.RuleWarning, ...]:
    """Return a warning if a coordinator that may become the leader cannot compile a document's files."""
    known = installed_versions.outdated_servers(ctx)
    protocols = {
        server: protocol
        for server, protocol, node in versions.outdated_components(ctx.root.state.expanded, known)
        if protocol < messages.PROTOCOL and node and any(one.type == core_params.MIC for one in node.roles)
    }
    if not protocols:
        return ()
    used = await anyio.to_thread.run_sync(newer_source_keys, texts, min(protocols.values()))
    if not used:
        return ()
    servers = [server for server, protocol in protocols.items() if protocol < max(one.since for one in used)]
    message = (
        f"the older coordinator on {versions.format_servers(servers, known)} cannot compile "
        f"{wording.listing(one.name for one in used)}, so it rejects these files and every `apply --app` "
        "while it is the leader; upgrade it"
    )
    return (transition.RuleWarning("D13", message),)
