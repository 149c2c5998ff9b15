"""Warns about variables that have no effect, because no role or server in their scope uses their name."""

import collections
from collections.abc import Iterable, Iterator

from tiercast.api import findings
from tiercast.common import limits
from tiercast_core.document.compiler import layout, placeholders, source


class Usage:
    """Records which names are looked up in each `variables` map.

    A variable counts as used even if a more specific variable overrides it, so a default never causes a warning.
    """

    def __init__(self) -> None:
        self.names: dict[findings.Path, set[str]] = collections.defaultdict(set)

    def record(self, scopes: layout.Scopes, names: set[str]) -> None:
        """Record that a role or server with these scopes uses these names."""
        for path, _variables in scopes:
            self.names[path] |= names

    def add(self, other: Usage) -> None:
        """Add the names that `other` has recorded."""
        for path, names in other.names.items():
            self.names[path] |= names

    def warn(self, document: source.SourceDocument, generated: layout.Layout, collector: findings.Findings) -> None:
        """Report each unused variable, and suggest a similar name that is in use."""
        scopes = dict(_scopes(document, generated))
        unused = [
            (path, name) for path, variables in scopes.items() for name in variables if name not in self.names[path]
        ]
        nested = set(_referenced(list(scopes.values()))) if unused else set()
        for path, name in [(path, name) for path, name in unused if name not in nested][: limits.FINDINGS]:
            if scopes[path][name] is None and " " in name:
                hint = "inside braces, a comma starts the next variable; put a value that contains a comma in quotes"
            elif template := _unplaced_template_using(document, generated, path, name):
                hint = (
                    f"no change is needed: the variable takes effect once a server has a role with `like: {template}`"
                )
            else:
                hint = findings.suggest(
                    name, sorted(self.names[path]), f"use the variable as {{var:{name}}}, or remove it"
                )
            collector.warn("S06", (*path, name), f"nothing uses the variable {name!r}", hint)


def _unplaced_template_using(
    document: source.SourceDocument, generated: layout.Layout, path: findings.Path, name: str
) -> str:
    """Return a template without roles that refers to the variable at `path`, or an empty string."""
    owners, placed = source.template_owners(document), set[object]()
    for definition in dict.fromkeys(role.definition for role in (*generated.roles.values(), *generated.omitted)):
        like = definition.field("like")
        while like in document.templates and like not in placed:
            placed.add(like)
            like = document.templates[like].like
    candidates = (
        key
        for key, template in document.templates.items()
        if key not in placed
        and (path[0] != "applications" or owners.get(key) == path[1])
        and name in _referenced([template.params])
    )
    # A template with `runs_with` gets its roles from the template that it accompanies.
    return next((document.templates[key].runs_with or key for key in candidates), "")


def _scopes(
    document: source.SourceDocument, generated: layout.Layout
) -> Iterator[tuple[findings.Path, source.Variables]]:
    yield ("variables",), document.variables
    for name, application in document.applications.items():
        yield ("applications", name, "variables"), application.variables
    for site in generated.sites.values():
        yield from site.scopes
        yield from (scope for scopes in site.application_scopes.values() for scope in scopes)
    for server in generated.servers.values():
        yield from server.scopes
    for definition in dict.fromkeys(role.definition for role in (*generated.roles.values(), *generated.omitted)):
        yield from (((*path, "variables"), layer.variables) for path, layer in definition.layers)


def _referenced(values: Iterable[object]) -> Iterator[str]:
    """Yield the variables that other variables refer to. Such a reference is not evaluated if its own variable is
    overridden.
    """
    for value in values:
        if isinstance(value, list | dict):
            yield from _referenced(value.values() if isinstance(value, dict) else value)
        elif isinstance(value, str) and "{var:" in value:
            for match in placeholders.matches(value, placeholders.FillingComponent.COMPILER):
                if match["kind"] == placeholders.VARIABLE and match["argument"]:
                    yield match["argument"]
                yield from _referenced([match["argument"]])
