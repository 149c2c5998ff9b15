"""Builds the JSON Schema of the document, which editors use for completion and checks.

The schema describes only the shape; `document.validation` checks the meaning. Every document without a syntax or
shape error (rule S00) matches the schema.
"""

from collections.abc import Mapping
from typing import Any

import msgspec

from tiercast_core import pydantic_params, role
from tiercast_core.document import model
from tiercast_core.document.compiler import source

_DIALECT = "https://json-schema.org/draft/2020-12/schema"
_VARIABLE = {"type": "string", "pattern": r"\{var:"}


def json_schema(catalogue: role.Catalogue) -> dict[str, Any]:
    """Return the schema, including the parameters of every role type in the catalogue."""
    kinds = sorted(catalogue)
    structs = [kind for kind in kinds if _has_json_schema(catalogue[kind])]
    (flat, compiled, *schemas), components = msgspec.json.schema_components(
        (model.Document, source.SourceDocument, *(catalogue[kind].params for kind in structs)),
        ref_template="#/$defs/{name}",
    )
    components = dict(components)
    # A variable is the last alternative, as for other keys.
    components["SourceRole"]["properties"]["count"]["anyOf"].sort(key=lambda one: one["type"] == "string")
    params_schemas = {kind: _resolve_ref(schema, components) for kind, schema in zip(structs, schemas, strict=True)}
    for kind in kinds:
        if pydantic_params.is_model(catalogue[kind].params):
            params_schemas[kind], definitions = pydantic_params.schema(catalogue[kind].params, kind)
            components |= definitions
        params_schemas.setdefault(kind, {"type": "object"})
    components["Role"] = {
        **components["Role"],
        "allOf": [_if_type_clause(kind, params_schemas[kind], own=True) for kind in kinds],
    }
    components["Template"] = {
        **components["Template"],
        "allOf": [_if_type_clause(kind, _without_required(params_schemas[kind]), own=False) for kind in kinds],
    }
    components |= _source_components(components)
    is_flat = {"properties": {"schema": {"const": model.SCHEMA}}, "required": ["schema"]}
    return {
        "$schema": _DIALECT,
        "title": "tiercast document",
        **compiled,
        "if": is_flat,
        "then": flat,
        "$defs": components,
    }


def _source_components(components: Mapping[str, Any]) -> dict[str, Any]:
    """Return the schema definitions for `tiercast/2`, in which a parameter may be a variable and a file may be a
    template.
    """
    added: dict[str, Any] = {}
    rules = {
        name: [_with_variables(rule, components, added) for rule in components[name]["allOf"]]
        for name in ("Role", "Template")
    }
    if file := added.get("SourceFile"):
        file["properties"]["template"] = {
            "description": "The content of the file as a Jinja template. Use this key instead of `text`.",
            "type": "string",
        }
    has_type = {"anyOf": [{"required": ["type"]}, {"required": ["like"]}]}
    return added | {
        "SourceRole": {**components["SourceRole"], "allOf": rules["Role"]},
        "SourceTemplate": {**components["SourceTemplate"], "allOf": [*rules["Template"], has_type]},
    }


def _with_variables(schema: Any, components: Mapping[str, Any], added: dict[str, Any]) -> Any:  # noqa: ANN401 any part of a schema
    """Return a copy of a parameter schema that also accepts `{var:name}` in place of any value. The definitions
    that the schema refers to are converted too, and are stored in `added`.
    """
    if not isinstance(schema, dict):
        return schema
    result = {key: value for key, value in schema.items() if key != "required"}  # another layer may add the key
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        result["$ref"] = f"#/$defs/Source{name}"
        if f"Source{name}" not in added:
            added[f"Source{name}"] = {}
            added[f"Source{name}"] = _with_variables(components[name], components, added)
    for key in schema.keys() & {"then", "items", "additionalProperties"}:
        result[key] = _with_variables(schema[key], components, added)
    if "anyOf" in schema:
        result["anyOf"] = [_with_variables(choice, components, added) for choice in schema["anyOf"]]
    if "properties" in schema:
        result["properties"] = {
            key: _with_variables(item, components, added) for key, item in schema["properties"].items()
        }
    elif "type" in schema or "enum" in schema:
        return {"anyOf": [result, _VARIABLE], **{key: schema[key] for key in schema.keys() & {"description"}}}
    return result


def _has_json_schema(role_type: role.RoleType) -> bool:
    """Return whether msgspec can generate a JSON Schema for the parameters of this role type. msgspec supports
    some types only for decoding.
    """
    if pydantic_params.is_model(role_type.params):
        return False
    try:
        msgspec.json.schema(role_type.params)
    except TypeError:
        return False
    return True


def _resolve_ref(schema: Mapping[str, Any], components: Mapping[str, Any]) -> Mapping[str, Any]:
    name = str(schema.get("$ref", "")).rpartition("/")[2]
    values: Mapping[str, Any] = components.get(name, schema)
    return values


def _without_required(schema: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the schema for a template's parameters. No parameter is required, because roles may add the missing
    ones.
    """
    return {key: value for key, value in schema.items() if key != "required"}


def _if_type_clause(kind: str, params: Mapping[str, Any], *, own: bool) -> dict[str, Any]:
    """Return a JSON Schema `if`/`then` clause: if a role has the type `kind`, its parameters must match the schema
    `params`. If `own` is set, the clause does not apply to roles that use a template.
    """
    condition: dict[str, Any] = {"properties": {"type": {"const": kind}}, "required": ["type"]}
    if own:
        condition["not"] = {"required": ["like"]}
    return {"if": condition, "then": {"properties": {"params": params}}}
