"""Warns about the servers that are too old to keep an application within its grant. The module is pure."""

from collections.abc import Iterator

from coordinator import features
from coordinator.config import expansion, grants
from coordinator.config.rules import versions


def outdated_server_warnings(new: expansion.Expanded, older: versions.Older) -> Iterator[str]:
    """Yield a warning if a coordinator, or the agent or the worker process of a granted role, has an older version."""
    if not older or not new.document.applications:
        return
    granted = [placed for placed in expansion.programs(new) if grants.is_granted_role(placed)]
    users, feature = versions.Users.from_roles(granted), features.GRANTS
    servers = {
        server
        for server, protocol, node in (versions.outdated_components(new, older) if granted else ())
        if protocol < feature.since and users.needs_support_from(feature.readers, server, node)
    }
    if servers:
        are_agents_new = all(older[server].agent >= feature.since for server in servers)
        advice = "run `tiercast upgrade refresh`" if are_agents_new else "upgrade these servers"
        yield (
            f"{feature.name} needs version {features.RELEASES[feature.since]}, so a program may gain more rights "
            f"than its grant allows on {versions.format_servers(servers, older)}; {advice}"
        )
