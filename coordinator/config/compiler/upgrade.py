"""Converts a flat document to a `tiercast/2` source that compiles to the same roles.

In `tiercast/1`, an unknown word in braces is passed to the program as text, whereas `tiercast/2` rejects it as an
unknown placeholder. The conversion therefore escapes such words.
"""

import re
from typing import Any

import msgspec

from coordinator import limits
from coordinator.config import expansion, model, references
from coordinator.config.compiler import application_sources, parameters, placeholders, source


def upgraded(document: model.Document) -> source.SourceDocument:
    """Convert a document to `schema: tiercast/2`. Braces that are meant as plain text are escaped, so that the
    compiler does not treat them as placeholders.
    """
    expanded = expansion.expand(document, aliased=False, referring=False)
    templates = {
        name: msgspec.structs.replace(
            template, params=_params(document, template.type, template.params, template.params)
        )
        for name, template in document.templates.items()
    }
    roles = {
        name: msgspec.structs.replace(
            role,
            params=_params(document, expanded.roles[name].type, expanded.roles[name].params, role.params),
        )
        for name, role in document.roles.items()
    }
    escaped = msgspec.structs.replace(document, schema=model.SOURCE_SCHEMA, templates=templates, roles=roles)
    return msgspec.convert(application_sources.nested(msgspec.to_builtins(escaped)), source.SourceDocument)


def printable(document: model.Document) -> model.Document:
    """Prepare a flat document for printing, so that parsing the printed text yields the same document."""
    return upgraded(document) if document.schema == model.SOURCE_SCHEMA else document


def _params(
    document: model.Document, kind: str, merged: parameters.Params, own: parameters.Params
) -> parameters.Params:
    written = dict(parameters.walk(own))
    for keys, _value, filler in parameters.fillers(kind, merged) if own else ():
        if keys in written and (escaped := _escaped(document, written[keys], filler)) != written[keys]:
            own = parameters.assigned(own, keys, escaped)
    return own


def _escaped(document: model.Document, value: Any, filler: placeholders.Filler) -> Any:  # noqa: ANN401 plain data
    if isinstance(value, list | tuple):
        return [_escaped(document, item, filler) for item in value]
    if isinstance(value, dict):
        return {key: _escaped(document, item, filler) for key, item in value.items()}
    if not isinstance(value, str):
        return value
    pieces, end = [], 0
    for match in placeholders.matches(value, filler):
        if not (filler is placeholders.Filler.SERVER and _is_filled_by_server(document, match)):
            pieces += [value[end : match.start()], _literal(document, match, filler)]
            end = match.end()
    return "".join((*pieces, value[end:]))


def _is_filled_by_server(document: model.Document, match: re.Match[str]) -> bool:
    if match["kind"] in placeholders.REFERENCES:
        return references.role_of(match[0][1:-1]) in document.roles
    return match["kind"] in placeholders.PASSED_ON and document.schema == model.SOURCE_SCHEMA


def _literal(document: model.Document, match: re.Match[str], filler: placeholders.Filler) -> str:
    inside = match[0][1:]
    if match["kind"] and "{" not in inside and len(inside) < limits.NAME_CHARACTERS:
        return f"{{{placeholders.LITERAL}:{inside}"
    return f"{{{placeholders.LITERAL}:(}}{_escaped(document, inside, filler)}"
