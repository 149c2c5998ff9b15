"""Static rules about names, references and limits: S01, S02, S03, S05, S06, S13, S19."""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import msgspec

from tiercast.api import findings
from tiercast.common import limits
from tiercast_core.document import model, references, second_schema, shape_hints
from tiercast_core.document.rules import rule_input

_NAME = re.compile(r"[A-Za-z][A-Za-z0-9_-]*")
_FQDN = re.compile(
    r"(?=.{1,253}\Z)[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?(\.[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?)*"
)
_ID_MAX = 9_999_999
_FLAT = limits.NESTING - 3  # brackets; with so few, no order of them can be nested too deeply


def check_schema(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that the schema is known and allows everything that the document uses (rule S01)."""
    written = judged.document.schema
    if written == model.SCHEMA:
        has_own_job_type = references.BUILTIN_JOB in judged.catalogue
        for path in second_schema.paths_requiring_schema_2(judged.document, has_own_job_type=has_own_job_type):
            collector.error("S01", path, f"`{path[-1]}` requires `schema: {model.SOURCE_SCHEMA}`", shape_hints.UPGRADE)
    elif written != model.SOURCE_SCHEMA:
        message = f"unknown schema {written[:80]!r}: it must be {model.SCHEMA} or {model.SOURCE_SCHEMA}"
        collector.error("S01", ("schema",), message, f"write `schema: {model.SOURCE_SCHEMA}`")


def check_master_domain(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that the master domain exists (rule S02)."""
    name, domains = judged.document.general.master_domain, judged.document.domains
    if name not in domains and not judged.doubt.has_unknown_names("domains"):
        hint = collector.suggest(name, domains, "define the domain under `domains`")
        collector.error("S02", ("general", "master_domain"), f"there is no domain named {name!r}", hint)


def check_names(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that all names are valid as file names and host names (rule S03)."""
    for path, name in _all_names(judged):
        if not _NAME.fullmatch(name):
            collector.error(
                "S03",
                path,
                f"{name[:80]!r} is not a valid name",
                "a name must start with a letter and contain only letters, digits, - and _",
            )
        elif len(name) > limits.NAME_CHARACTERS:
            amount = f"{len(name)} characters (limit {limits.NAME_CHARACTERS})"
            collector.error("S03", path, f"the name {name[:40]!r}... is too long: {amount}")
    for name, domain in judged.document.domains.items():
        if not _FQDN.fullmatch(domain.fqdn):
            collector.error("S03", ("domains", name, "fqdn"), f"{domain.fqdn[:80]!r} is not a valid domain name")


def _all_names(scope: rule_input.Scope) -> Iterator[tuple[findings.Path, str]]:
    document, roles = scope.document, rule_input.definitions(scope)
    maps: dict[str, Mapping[Any, object]] = {
        "domains": document.domains,
        "applications": document.applications,
        "templates": document.templates,
        "sites": document.sites,
        "servers": scope.servers,
        "roles": roles,
    }
    yield from (((section, name), name) for section, things in maps.items() for name in things)
    yield from ((("aliases", "paths", name), name) for name in document.aliases.paths)
    for host, server in scope.servers.items():
        yield from ((("servers", host, "interfaces", alias), alias) for alias in server.interfaces)
        yield from ((("servers", host, "paths", alias), alias) for alias in server.paths)
    shared: dict[str, Mapping[Any, model.Role | model.Template]]
    shared = {"roles": roles, "templates": document.templates}
    for section, things in shared.items():
        for name, thing in things.items():
            if thing.group is not None:
                yield (section, name, "group"), thing.group
            if thing.node is not None:
                yield (section, name, "node"), thing.node


def check_structure(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that the names in `structure` exist, that each server is on one site, and that each role is on one
    server (rule S05).
    """
    document, unknown = judged.document, judged.doubt
    listed = [name for servers in document.structure.values() for placed in servers.values() for name in placed]
    servers_once = sum(map(len, document.structure.values())) == len(judged.places)
    if not unknown.misnamed and servers_once and len(set(listed)) == len(listed):
        return  # the usual case, which takes a fraction of the time of the search below
    site_of: dict[str, str] = {}
    server_of: dict[str, str] = {}
    for site, servers in document.structure.items():
        if site not in document.sites and not unknown.has_unknown_names("sites"):
            hint = collector.suggest(site, document.sites, "define the site under `sites`")
            collector.error("S05", ("structure", site), f"there is no site named {site!r}", hint)
        for server, placed in servers.items():
            path = ("structure", site, server)
            if server not in document.servers and not unknown.has_unknown_names("servers"):
                hint = collector.suggest(server, document.servers, "define the server under `servers`")
                collector.error("S05", path, f"there is no server named {server!r}", hint)
            if site_of.setdefault(server, site) != site:
                collector.error("S05", path, f"the server {server} is already on the site {site_of[server]}")
            _check_placed(judged, path, placed, server_of, collector)


def _check_placed(
    scope: rule_input.Scope,
    path: tuple[str, str, str],
    placed: Iterable[str],
    server_of: dict[str, str],
    collector: findings.Findings,
) -> None:
    roles = scope.document.roles
    for index, name in enumerate(placed):
        if name not in roles:
            if not scope.doubt.has_unknown_names("roles"):
                hint = collector.suggest(name, roles, "define the role under `roles`")
                collector.error("S05", (*path, index), f"there is no role named {name!r}", hint)
        elif name in server_of:
            collector.error("S05", (*path, index), f"the role {name} is already on the server {server_of[name]}")
        server_of.setdefault(name, path[2])


def warn_unused(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Warn about roles, servers, sites and templates that are defined but not used (rule S06).

    A misspelt reference can make a name look unused. If the document refers to an undefined name, the warnings for
    that kind of name are therefore suppressed.
    """
    document, misnamed = judged.document, judged.doubt.misnamed
    for name, placed in judged.expanded.roles.items():
        if placed.server is None and placed.enabled and "roles" not in misnamed:
            collector.warn(
                "S06",
                ("roles", name),
                f"the role {name} is not placed on any server",
                "place it in `structure`",
            )
    for server in () if "servers" in misnamed else document.servers.keys() - judged.places.keys():
        collector.warn(
            "S06",
            ("servers", server),
            f"the server {server} is not placed on any site",
            "place it in `structure`",
        )
    for site in () if "sites" in misnamed else document.sites.keys() - document.structure.keys():
        collector.warn(
            "S06", ("sites", site), f"the site {site} has no server", "list the site's servers in `structure`"
        )
    used_templates = {role.like for role in document.roles.values() if role.like is not None}
    for template in () if used_templates - document.templates.keys() else document.templates.keys() - used_templates:
        collector.warn("S06", ("templates", template), f"no role uses the template {template}")


def check_ids(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that no two roles have the same `id` (rule S13)."""
    owner: dict[int, str] = {}
    for name, role in judged.document.roles.items():
        if role.id is None:
            continue
        path = ("roles", name, "id")
        if not 1 <= role.id <= _ID_MAX:
            collector.error("S13", path, f"the role id {role.id} is out of range: it must be from 1 to {_ID_MAX:,}")
        elif owner.setdefault(role.id, name) != name:
            collector.error("S13", path, f"the id {role.id} is already used by the role {owner[role.id]}")


def check_limits(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that the document's sizes and counts are within the limits (rule S19)."""
    document, size = judged.document, len(judged.body)
    if size > limits.DOCUMENT_BYTES:
        collector.error("S19", (), f"the document is too large: {size:,} bytes (limit {limits.DOCUMENT_BYTES:,})")
    elif size > limits.DOCUMENT_WARN_BYTES:
        collector.warn(
            "S19",
            (),
            f"the document is large: {size:,} bytes (limit {limits.DOCUMENT_BYTES:,})",
            "move the settings that several roles share into templates",
        )
    counts = (
        ("sites", len(document.sites), limits.SITES),
        ("servers", len(document.servers), limits.SERVERS),
        ("roles", len(document.roles), limits.ROLES),
    )
    for section, count, limit in counts:
        if count > limit:
            collector.error("S19", (section,), f"the document has too many {section}: {count:,} (limit {limit:,})")
    to_check = {"roles": rule_input.definitions(judged), "servers": judged.servers}
    for section in model.Document.__struct_fields__:
        value = to_check.get(section, getattr(document, section))
        if isinstance(value, Mapping):
            for name, thing in value.items():
                _check_item_limits(thing, (section, name), collector)
        else:
            _check_item_limits(value, (section,), collector)


def _check_item_limits(thing: object, path: findings.Path, collector: findings.Findings) -> None:
    """Check the string lengths and the nesting depth of one item, such as a role or a server (rule S19). To save
    time, an item is skipped if its encoding is too small and too simple to exceed a limit.
    """
    body = msgspec.json.encode(thing)
    if len(body) > limits.STRING_BYTES or body.count(b"[") + body.count(b"{") > _FLAT:
        _check_nested_limits(msgspec.to_builtins(thing), path, len(path) + 1, collector)


def _check_nested_limits(value: object, path: findings.Path, depth: int, collector: findings.Findings) -> None:
    if isinstance(value, str):
        if len(value) > limits.STRING_BYTES // 4 and len(value.encode()) > limits.STRING_BYTES:
            amount = f"{len(value.encode()):,} bytes (limit {limits.STRING_BYTES:,})"
            collector.error("S19", path, f"the text is too long: {amount}", "keep large content outside the document")
        return
    if not isinstance(value, Mapping | list | tuple):
        return
    if depth > limits.NESTING:
        collector.error("S19", path, f"the value is nested too deeply (limit {limits.NESTING} levels)")
        return
    for key, item in value.items() if isinstance(value, Mapping) else enumerate(value):
        if isinstance(key, str):
            _check_nested_limits(key, path, depth, collector)
        _check_nested_limits(item, (*path, key), depth + 1, collector)
