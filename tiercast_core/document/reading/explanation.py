"""Lists the final values of a role, each with the place in the source where it was written."""

import functools
from collections.abc import Iterator
from typing import Any

import msgspec

from tiercast import errors
from tiercast.api import findings
from tiercast_core import names
from tiercast_core.document import expansion
from tiercast_core.document.compiler import parameters
from tiercast_core.document.reading import document as document_reading

_FIELDS = ("type", "like", "order", "group", "id", "enabled", "separate", "node", "interface")


class Value(msgspec.Struct, frozen=True):
    """One value of a role after templates and variables have been applied, with the place where it was written."""

    name: str
    value: Any
    file: str
    """The name of the file, or an empty string for a default value."""
    line: int
    path: str
    """The keys that lead to the value in the source."""


class Explanation(msgspec.Struct, frozen=True):
    """The output of `tiercast explain`."""

    role: str
    values: tuple[Value, ...]
    variables: tuple[Value, ...]
    """The variables that the role uses."""
    references: tuple[Value, ...]
    """The addresses and ports of other roles that this role refers to. In `values`, these references are already
    resolved.
    """


def explain_role(traced: document_reading.TracedReading, name: str) -> Explanation:
    """Explain a role of a document that was read without errors. Raises `NotFoundError` if the document has no
    such role.
    """
    document = traced.reading.document
    assert document is not None
    expanded = expansion.expand(document)
    placed = expanded.roles.get(names.RoleName(name))
    if placed is None:
        generated = [other for other in expanded.roles if f"-{name}-" in f"-{other}-"]
        hint = f"did you mean {generated[0]!r}?" if generated else findings.suggest(name, expanded.roles)
        raise errors.NotFoundError(f"the document has no role named {name[:80]!r}", hint=hint)
    value = functools.partial(_explain_value, traced)
    variables = traced.compiled.variables(name) if traced.compiled else {}
    return Explanation(
        name,
        tuple(value(*item) for item in (*_placement_items(expanded, placed), *_settings(expanded, placed))),
        tuple(
            _value_with_source_position(traced, variable, content, path)
            for variable, (content, path) in variables.items()
        ),
        tuple(value(*item) for item in _references(expanded, placed)),
    )


_Item = tuple[str, Any, findings.Path]
"""A name, a value, and the value's path in the flat document."""


def _explain_value(traced: document_reading.TracedReading, name: str, value: object, path: findings.Path) -> Value:
    document = traced.reading.document
    assert document is not None
    if traced.compiled is not None and path[0] != "sites":
        return _value_with_source_position(traced, name, value, traced.compiled.origins.source_path(path))
    if path[0] == "roles":
        role = document.roles[names.RoleName(str(path[1]))]
        if role.like and parameters.matching_depth(msgspec.to_builtins(role), path[2:]) < len(path[2:]):
            path = ("templates", role.like, *path[2:])
    return _value_with_source_position(traced, name, value, path)


def _value_with_source_position(
    traced: document_reading.TracedReading, name: str, value: object, path: findings.Path
) -> Value:
    if traced.compiled is not None and traced.compiled.origins.is_default(path):
        return Value(name, value, "", 0, "")
    place = traced.position(path)
    return Value(name, value, place.file, place.line, findings.format_path(path))


def _placement_items(expanded: expansion.Expanded, placed: expansion.PlacedRole) -> Iterator[_Item]:
    if placed.site is None or placed.server is None:
        return
    listed = expanded.document.structure[placed.site][placed.server]
    yield "site", placed.site, ("sites", placed.site)
    yield "server", placed.server, ("structure", placed.site, placed.server, listed.index(placed.name))
    yield "address", placed.address, ("servers", placed.server, "interfaces", placed.interface)


def _settings(expanded: expansion.Expanded, placed: expansion.PlacedRole) -> Iterator[_Item]:
    role = expanded.document.roles[placed.name]
    template = expanded.document.templates.get(role.like or "")
    for field in _FIELDS:
        value = getattr(role, field)
        value = getattr(template, field, None) if value is None else value
        if value is not None:
            yield field, value, ("roles", placed.name, field)
    for keys, value in parameters.walk(placed.running_params):
        if keys != ("lease",) or "lease" in placed.params:
            yield findings.format_path(("params", *keys)), value, ("roles", placed.name, "params", *keys)


def _references(expanded: expansion.Expanded, placed: expansion.PlacedRole) -> Iterator[_Item]:
    for reference, value in placed.references.items():
        kind, _, name = reference.partition(":")
        target = expanded.roles[names.RoleName(name)]
        if kind == "address" and target.server is not None:
            yield reference, value, ("servers", target.server, "interfaces", target.interface)
        else:
            ports = (keys for keys, port in parameters.walk(target.params) if str(port) == value)
            keys = next(ports, None)
            yield reference, value, ("roles", name, *(("type",) if keys is None else ("params", *keys)))
