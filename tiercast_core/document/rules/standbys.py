"""Checks the `standby_on` parameter (rules S05 and S15). The standby's server must exist and must differ from the
role's own server, and the role's port must be free on the standby's server.
"""

from tiercast.api import findings
from tiercast_core.document import expansion, references
from tiercast_core.document.rules import rule_input


def check_standby_servers(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that each role with `standby_on` can also run on the server that `standby_on` names."""
    if b'"standby_on"' not in judged.body:
        return
    for placed in rule_input.enabled_roles(judged):
        other = placed.params.get("standby_on")
        if placed.type != references.PROCESS or not isinstance(other, str):
            continue
        path = rule_input.source_path_of(judged, placed, "params", ("standby_on",))
        if other not in judged.places:
            if not judged.doubt.misnamed and not judged.doubt.has_unknown_names("servers"):
                hint = collector.suggest(other, judged.places, "place the server on a site in `structure`")
                collector.error(
                    "S05",
                    path,
                    f"`standby_on` names {other!r}, but there is no server with that name on any site",
                    hint,
                )
        elif other == placed.server:
            collector.error(
                "S05",
                path,
                f"{placed.name} already runs on {other}, so its standby cannot run there",
                "set `standby_on` to another server",
            )
    for placed in judged.expanded.seconds:
        _check_port_conflicts(judged, placed, collector)


def _check_port_conflicts(scope: rule_input.Scope, placed: expansion.PlacedRole, collector: findings.Findings) -> None:
    """Check that no other role uses a standby's port on the server that `standby_on` names (rule S15)."""
    port = references.port(placed.type, placed.params)
    assert placed.server is not None
    for other in scope.expanded.by_server.get(placed.server, ()):
        other_port = references.port(other.type, other.params)
        if other.name != placed.name and other.running and port is not None and other_port == port:
            path = rule_input.source_path_of(scope, placed, "params", ("standby_on",))
            message = f"port {port} on {placed.server} is already used by {other.name}"
            collector.error("S15", path, message, "give each role on a server its own ports")
