"""Warns when a change lets `tiercast exec` reach the server of a coordinator. The module is pure."""

from collections.abc import Iterator

from tiercast.common import wording
from tiercast_core.document import core_params, exec_policy, expansion


def coordinator_exec_warnings(old: expansion.Expanded, new: expansion.Expanded) -> Iterator[str]:
    """Yield a warning if `new` allows commands on a coordinator's server, under other terms than `old`."""
    before = _exec_enabled_coordinators(old)
    if changed := sorted(server for server, _ in _exec_enabled_coordinators(new) - before):
        yield (
            f"`exec` reaches the coordinator on {wording.listing(changed)}, where a command that runs "
            "as root or as the server agent's user can read the CA key and every secret; set `exec: "
            "false` for the master site to prevent that"
        )


def _exec_enabled_coordinators(
    expanded: expansion.Expanded,
) -> set[tuple[str, exec_policy.SiteExecPermissions]]:
    return {
        (placed.server, consent)
        for placed in expanded.by_type.get(core_params.MIC, ())
        if placed.server
        and placed.site
        and (consent := exec_policy.site_permissions(expanded.document, placed.site)).user
    }
