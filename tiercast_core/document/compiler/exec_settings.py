"""Compiles the `exec` setting of each site into labels."""

import collections

from tiercast.api import findings
from tiercast_core.document import exec_policy
from tiercast_core.document.compiler import counted_roles, layout, source


def labels(
    document: source.SourceDocument, generated: layout.Layout, collector: findings.Findings
) -> dict[str, dict[str, str]]:
    """Return the labels of each site that has the setting, and warn of each listed role that no such site has."""
    result: dict[str, dict[str, str]] = {}
    listed: dict[findings.Path, source.Exec] = {}
    known: dict[findings.Path, set[str]] = collections.defaultdict(set)
    for name, site in generated.sites.items():
        layers = (((*path, "exec"), layer.exec) for path, layer in site.blueprint.layers if layer.exec is not True)
        path, setting = next(layers, (("exec",), document.exec))
        if not isinstance(setting, source.Exec):
            continue
        roles = _role_name_aliases(site) if setting.roles else {}
        listed[path] = setting
        known[path].update(*roles.values())
        allowed = frozenset(role for role, spellings in roles.items() if not spellings.isdisjoint(setting.roles))
        result[name] = exec_policy.SiteExecPermissions(
            setting.user, allowed, setting.upload, frozenset(setting.ports)
        ).labels
    for path, setting in listed.items():
        for index, role in enumerate(setting.roles):
            if role not in known[path]:
                hint = findings.suggest(role[:80], sorted(known[path]), "name a role of the site, or remove the entry")
                collector.warn(
                    "S06",
                    (*path, "roles", index),
                    f"no site with this `exec` has the role {role[:80]!r}",
                    hint,
                )
    return result


def _role_name_aliases(site: layout.Site) -> dict[str, set[str]]:
    """Return the full name of each role of a site, with the names by which the setting can list the role."""
    placed = (role for server in site.servers.values() for role in (*server.roles, *server.selected.values()))
    result = {}
    for role in (*site.roles.values(), *placed):
        key = role.definition.key
        result[role.name] = {role.name, key, counted_roles.copy_name(key, role.index) if role.index else key}
    return result
