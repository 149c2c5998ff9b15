"""Converts a flat document to a `tiercast/2` source that compiles to the same roles.

In `tiercast/1`, an unknown word in braces is passed to the program as text, whereas `tiercast/2` rejects it as an
unknown placeholder. The conversion therefore escapes such words.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from tiercast.common import limits
from tiercast_core.document import expansion, model, references
from tiercast_core.document.compiler import parameters, placeholders, source

_ROLLOUT_DEFAULTS = {
    key: value
    for key, value in msgspec.structs.asdict(model.Rollout()).items()
    if key not in {"window", "replace"}  # a flat document stores neither in an application's `rollout`
}


def to_source(document: model.Document) -> source.SourceDocument:
    """Convert a document to `schema: tiercast/2`. Braces that are meant as plain text are escaped, so that the
    compiler does not treat them as placeholders.
    """
    expanded = expansion.expand(document, aliased=False, referring=False)
    templates = {
        name: msgspec.structs.replace(
            template, params=escape_params(document, template.type, template.params, template.params)
        )
        for name, template in document.templates.items()
    }
    roles = {
        name: msgspec.structs.replace(
            role,
            params=escape_params(document, expanded.roles[name].type, expanded.roles[name].params, role.params),
        )
        for name, role in document.roles.items()
    }
    escaped = msgspec.structs.replace(document, schema=model.SOURCE_SCHEMA, templates=templates, roles=roles)
    return msgspec.convert(with_nested_templates(msgspec.to_builtins(escaped)), source.SourceDocument)


def make_round_trippable(document: model.Document) -> model.Document:
    """Prepare a flat document for printing, so that parsing the printed text yields the same document."""
    return to_source(document) if document.schema == model.SOURCE_SCHEMA else document


def with_nested_templates(document: dict[str, Any]) -> dict[str, Any]:
    """Convert the applications of a flat document, which only name their templates, to the form of a source document.
    The document is plain data. Anything that is not in the flat form stays as it is.
    """
    converted = dict(_flat_applications(document))
    if not converted:
        return document
    moved = {name for application in converted.values() for name in application["templates"]}
    templates = {name: one for name, one in document["templates"].items() if name not in moved}
    return {**document, "templates": templates, "applications": {**document["applications"], **converted}}


def _flat_applications(document: Mapping[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    written, templates = document.get("applications"), document.get("templates")
    if not isinstance(written, dict) or not isinstance(templates, dict):
        return
    for name, application in written.items():
        listed = application.get("templates") if isinstance(application, dict) else None
        if not isinstance(listed, list | tuple) or not listed:
            continue
        if all(isinstance(one, str) and one in templates for one in listed):
            result = {**application, "templates": {one: templates[one] for one in listed}}
            if isinstance(rollout := application.get("rollout"), dict):
                # A flat rollout omits its default values, which a source would inherit from the document instead.
                result["rollout"] = _ROLLOUT_DEFAULTS | rollout
            yield name, result


def escape_params(
    document: model.Document, kind: str, merged: parameters.Params, own: parameters.Params
) -> parameters.Params:
    """Return the parameters `own` in the syntax of a source. `merged` also has those that the role inherits."""
    written = dict(parameters.walk(own))
    for keys, _value, filler in parameters.fillable_values(kind, merged) if own else ():
        if keys in written and (escaped := _escape(document, written[keys], filler)) != written[keys]:
            own = parameters.with_value(own, keys, escaped)
    return own


def _escape(document: model.Document, value: Any, filler: placeholders.FillingComponent) -> Any:  # noqa: ANN401 plain data
    if isinstance(value, list | tuple):
        return [_escape(document, item, filler) for item in value]
    if isinstance(value, dict):
        return {key: _escape(document, item, filler) for key, item in value.items()}
    if not isinstance(value, str):
        return value
    pieces, end = [], 0
    for match in placeholders.matches(value, filler):
        if not (filler is placeholders.FillingComponent.SERVER and _is_filled_by_server(document, match)):
            pieces += [value[end : match.start()], _escape_placeholder(document, match, filler)]
            end = match.end()
    return "".join((*pieces, value[end:]))


def _is_filled_by_server(document: model.Document, match: re.Match[str]) -> bool:
    if match["kind"] in placeholders.REFERENCES:
        return references.role_of(match[0][1:-1]) in document.roles
    return match["kind"] in placeholders.PASSED_ON and document.schema == model.SOURCE_SCHEMA


def _escape_placeholder(document: model.Document, match: re.Match[str], filler: placeholders.FillingComponent) -> str:
    inside = match[0][1:]
    if match["kind"] and "{" not in inside and len(inside) < limits.NAME_CHARACTERS:
        return f"{{{placeholders.LITERAL}:{inside}"
    return f"{{{placeholders.LITERAL}:(}}{_escape(document, inside, filler)}"
