"""Rejects a key without a value where that would remove or omit a setting. The module is pure.

Such a key is what remains if the lines below it are commented out. It compiles like a written `null`, so that a stored
document keeps its meaning.
"""

import collections
import contextlib
import re
from collections.abc import Callable, Iterator, Mapping

import msgspec

from tiercast.api import findings
from tiercast_core.document import altered, model
from tiercast_core.document.compiler import flatten, layout, origins, parameters, source

RULE = "S06"

_Path = findings.Path
_IsEmpty = Callable[[_Path], bool]
_Found = Iterator[tuple[_Path, _Path | None]]
"""The path of each empty key, once with each part of the flat document that it concerns."""


def check(
    document: model.Document, compiled: flatten.Compiled | None, is_empty: _IsEmpty
) -> dict[_Path, findings.Finding]:
    """Return the findings for a document as it is written, by path. `is_empty` tells an empty key from a `null`."""
    with contextlib.suppress(RecursionError, ValueError):  # rule S19 reports the cause
        if b"null" not in msgspec.json.encode(document):
            return {}
    found = [*_parameters(document, compiled.origins if compiled else None, is_empty)]
    if compiled is not None and isinstance(document, source.SourceDocument):
        for site in compiled.origins.layout.sites.values():
            found += _site_entries(document, site, is_empty)
        found += _variables(document, compiled, is_empty)
    concerns: dict[_Path, set[_Path | None]] = collections.defaultdict(set)
    for path, part in found:
        concerns[path].add(part)
    return {path: _finding(path, frozenset(filter(None, parts))) for path, parts in concerns.items()}


def is_empty_key(finding: findings.Finding) -> bool:
    """Return whether a finding comes from `check`."""
    return isinstance(finding, findings.ErrorIfChanged) and finding.rule == RULE


def _finding(path: _Path, concerns: frozenset[_Path]) -> findings.Finding:
    key = str(path[-1])[:80]
    hint = f"give the key a value, or delete the key; to remove an inherited value, write `{key}: null`"
    return findings.ErrorIfChanged(RULE, "warning", path, f"the key {key} has no value", hint, concerns=concerns)


def _parameters(document: model.Document, compiled: origins.Origins | None, is_empty: _IsEmpty) -> _Found:
    empty: dict[_Path, list[_Path]] = {}
    for owner, definition in _definitions(document):
        nulls = ((*owner, "params", *keys) for keys, value in parameters.walk(definition.params) if value is None)
        if paths := list(filter(is_empty, nulls)):
            empty[owner] = paths
            yield from ((path, None) for path in paths)
    for role, owners in _role_layers(document, compiled) if empty else ():
        yield from ((path, ("roles", role)) for owner in owners for path in empty.get(owner, ()))


def _definitions(document: model.Document) -> Iterator[tuple[_Path, model.Role | model.Template]]:
    """Yield each role and role template with its source path."""
    sections: dict[_Path, Mapping[str, model.Role | model.Template | None]]
    sections = {("roles",): dict(document.roles.items()), ("templates",): document.templates}
    if isinstance(document, source.SourceDocument):
        sections |= {("applications", name, "templates"): one.templates for name, one in document.applications.items()}
        sections |= {("site_templates", name, "roles"): one.roles for name, one in document.site_templates.items()}
        sections |= {("sites", name, "roles"): one.roles for name, one in document.sites.items()}
    for path, section in sections.items():
        yield from (((*path, name), one) for name, one in section.items() if one is not None)


def _role_layers(document: model.Document, compiled: origins.Origins | None) -> Iterator[tuple[str, list[_Path]]]:
    """Yield the name of each role of the flat document, with the source paths from which it takes parameters."""
    if compiled is None:
        return ((name, [("roles", name), ("templates", one.like or "")]) for name, one in document.roles.items())
    return ((name, compiled.role_layer_paths(one)) for name, one in compiled.layout.roles.items())


def _site_entries(document: source.SourceDocument, site: layout.Site, is_empty: _IsEmpty) -> _Found:
    """Yield the empty keys that remove a role, a server or the `exec` setting that a site inherits."""
    layers = [layer for _path, layer in site.blueprint.layers]
    for path, layer in site.blueprint.layers:
        inherits_exec = layer.exec is None and (document.exec or any(isinstance(x.exec, source.Exec) for x in layers))
        if inherits_exec and is_empty((*path, "exec")):
            yield (*path, "exec"), ("sites", site.name)
        for kind, entries in (("role", layer.roles), ("server", layer.servers)) if layer.like else ():
            for key, entry in entries.items():
                if entry is None and is_empty(place := (*path, f"{kind}s", key)):
                    patterns = (getattr(getattr(one, f"{kind}s").get(key), "name", None) for one in layers)
                    name = next(filter(None, patterns), key).replace(f"{{{kind}}}", key)
                    yield place, (altered.REMOVAL, site.name, max(re.split(r"\{\w+\}", name), key=len))


def _variables(document: source.SourceDocument, compiled: flatten.Compiled, is_empty: _IsEmpty) -> _Found:
    """Yield the empty variables of sites that hide an inherited value. Elsewhere, such a variable is a declaration."""
    for site in document.sites.values():
        owners = (site, *site.servers.values(), *site.roles.values())
        if any(None in getattr(one, "variables", {}).values() for one in owners):
            break
    else:
        return
    for role in compiled.origins.layout.roles.values():
        outer: set[str] = set()
        for scope, variables in reversed(compiled.origins.variable_scopes(role)):
            for name, value in variables.items():
                if value is not None:
                    outer.add(name)
                elif scope[0] == "sites" and name in outer and is_empty((*scope, name)):
                    yield (*scope, name), ("roles", role.name) if name in compiled.variables(role.name) else None
