"""Generates the OpenAPI 3.1 document from the route table."""

import re
from collections.abc import Iterable
from typing import Any

import msgspec

from coordinator.api.requests import selectors
from coordinator.api.responses import problems, statuses
from tiercast.api import base, routes

_REFERENCES = "#/components/schemas/{name}"
_ABOUT_QUERY = {
    "reasons": "Add to each revision why its release was aborted or reverted.",
    "machines": "Return the last known facts about all machines instead of the metrics of the system.",
    "name": (
        "For an artifact, the artifact's name. For a request whose body is a configuration document, the file name to "
        "use in validation errors."
    ),
    "message": "The reason for the change, which is recorded in the history.",
    "find_unused": "Also return the names of the artifacts that no kept revision and no site uses.",
    "application": "The application to which the request is limited.",
    "dry_run": "Validate the request without changing anything.",
    "time_ms": "The time in milliseconds since 1970.",
    "if_revision": "Make the change only if this is the active revision.",
    "index": "Wait until the response's index is greater than this value.",
    "by_site": (
        "Include the server counts of each site. These counts are available only for the rollout of "
        "the active revision."
    ),
    "full": "List every item in the text of the plan, instead of shortening long lists.",
    "after": "Continue after this position: the `next` value of the previous page, or the id of an event.",
    "server": (
        "Return only results for this server. In the list of revisions, the value `*` adds a summary of the changes "
        "to every revision."
    ),
    "type": "Return only roles of this type.",
    "wait": "The maximum time to wait, such as 20s.",
    "site": "Return only results for this site.",
    "label": (
        "Return only results whose labels meet these comma-separated conditions: `key=value`, `key!=value` or `key`."
    ),
    "like": (
        "Return only results for roles that are based on these templates, given as comma-separated names or patterns."
    ),
    "allow_removals": "The maximum number of servers and roles that the change may remove.",
    "overwrite": "Allow the document to undo the change of another account, or to replace its prepared revision.",
    "all": "Include the join tokens that can no longer be used.",
    "on": "Read the log on this server instead of the role's current server.",
    "tail": "The number of most recent lines to return.",
    "previous": "Return only the output of the program's previous run.",
    "follow": "Return only complete lines, and wait for a new line if there is none.",
    "release": "The release to go back to, which must be the previous one.",
    "any_kind": "Return the current rollout of any kind, instead of the most recent staged rollout.",
    "id": "Act only if the migration in progress has this id.",
    "offset": "The position of the first byte to return.",
    "length": "The maximum number of bytes to return.",
    "not_converged": "Return only servers that have not converged.",
    "details": "List the servers by name in addition to the counts.",
    "before": "Return only the entries whose number is lower than this value.",
    "limit": "The maximum number of entries to return.",
    "key": "The key. A key that does not start with / is relative to /kv/.",
    "prefix": (
        "For keys, set to true to treat `key` as a prefix. For secrets, return only the secrets whose names start "
        "with this text. For programs, the folder that they read."
    ),
    "revision": (
        "The store revision at which to read, or from which to watch. For a rollout, the revision with "
        "which its release began."
    ),
    "schemas": "Mask `writeOnly` values, and describe the key or folder under its schemas.",
    "sections": "Also return the sections that an owned folder had at that moment.",
    "short_values": "Include the values that are text of at most 120 bytes.",
    "folders": "If the keys need several pages, list all folders instead of the keys in those folders.",
    "text": "The words that the name of a key must contain, in upper or lower case.",
    "keys_only": "Return the keys without their values.",
    "encoding": "Set to base64 if keys or values are binary.",
    "domain": "Return only results for this domain.",
    "person": "Return only results for this account.",
    "oldest_first": (
        "Return the entries oldest first, starting after the number in `after`. By default, the entries are returned "
        "newest first, starting before the number in `before`."
    ),
    "with_params": "Include the role's parameters.",
    "since": "Return only entries from this time on, as Unix time in seconds.",
    "current": "List the changes that are running, are being watched, have a problem or have just ended.",
    "values": "Add the values that a running staged change replaces.",
    "who": "Return only entries of this account, as it is named in the audit log.",
    "verb": "Return only entries of this operation, such as cfg.apply.",
    "outcome": "Return only entries with this outcome: `ok`, `refused` (any outcome except ok), or an error code.",
}


_TEXT = {"type": "string"}
_NUMBER = {"type": "integer", "minimum": 0, "maximum": 10**15 - 1}
_FLAG = {"type": "boolean"}
_SPAN = {"type": "string", "pattern": r"^\d{1,9}(\.\d{1,6})?(ms|s|m|h|d)$", "examples": ["60s"]}
_QUERY: dict[str, dict[str, Any]] = {
    "find_unused": _FLAG, "dry_run": _FLAG, "not_converged": _FLAG, "details": _FLAG, "by_site": _FLAG, "full": _FLAG,
    "if_revision": _NUMBER, "index": _NUMBER, "before": _NUMBER, "limit": _NUMBER, "wait": _SPAN,
    "oldest_first": _FLAG, "with_params": _FLAG, "any_kind": _FLAG, "since": _NUMBER,
    "schemas": _FLAG,
    "sections": _FLAG,
    "values": _FLAG,
    "current": _FLAG,
    "short_values": _FLAG,
    "folders": _FLAG,
}  # fmt: skip
_HEADERS: dict[str, dict[str, Any]] = {
    "Idempotency-Key": {
        "description": (
            "Makes retries safe. A repeated request with the same key and content receives the original response."
        ),
        "schema": {"type": "string", "pattern": r"^[\x21-\x7e]{1,128}$"},
    },
    "If-Match": {
        "description": "The ETag that the active revision must have.",
        "schema": {"type": "string", "pattern": r'^"\d{1,15}\.\d{1,15}"$'},
    },
    "Last-Event-ID": {"description": "Continue after this event.", "schema": _TEXT},
}
_AS_OF = {
    "description": (
        "Present if no coordinator is reachable and the response comes from the cache: "
        "`<generation>.<revision>, <age in seconds>`."
    ),
    "schema": _TEXT,
}
_Known = dict[type[msgspec.Struct], dict[str, Any]]


def document() -> dict[str, Any]:
    """Return the OpenAPI document as dictionaries and lists, ready to be encoded as JSON."""
    shapes = {shape for route in routes.ROUTES for shape in (_body_type(route), route.answer)}
    ordered = sorted(shapes | {problems.Document}, key=lambda shape: (shape.__name__, shape.__module__))
    references, components = msgspec.json.schema_components(ordered, ref_template=_REFERENCES)
    components = {_public_name(name): _component(name, item) for name, item in components.items()}
    known: _Known = dict(zip(ordered, map(_simplify_schema, references), strict=True))
    for shape, field in selectors.IN_BODY.items():  # a generated client would send the empty default
        del components[known[shape]["$ref"].rpartition("/")[2]]["properties"][field]["default"]
    for shape in {_body_type(route) for route in routes.ROUTES}:
        _keep_released_option_types(shape, components[known[shape]["$ref"].rpartition("/")[2]].get("properties", {}))
    for shape in (base.Upload, base.Validate):
        _allow_source_instead_of_files(components[known[shape]["$ref"].rpartition("/")[2]])
    paths: dict[str, dict[str, Any]] = {}
    for route in routes.ROUTES:
        paths.setdefault(route.path, {})[route.method.lower()] = _operation(route, known)
    success = {"200": {"description": "The request succeeded."}}
    for path, summary in routes.OPEN.items():
        paths[path] = {"get": {"summary": summary, "security": [], "responses": success}}
    for (method, path), page in routes.PAGES.items():
        paths.setdefault(path, {})[method.lower()] = {
            "summary": page.summary,
            "x-tiercast-permission": page.permission.value,
            "parameters": _path_parameters(path),
            "responses": {str(page.success): success["200"], **_error_responses(page.problems, known)},
        }
    return {
        "openapi": "3.1.0",
        "info": {"title": "Tiercast administration API", "version": "1", "license": {"name": "Apache-2.0"}},
        "security": [{"token": []}],
        "paths": paths,
        "components": {
            "schemas": components,
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    }


def _keep_released_option_types(request: type[msgspec.Struct], properties: dict[str, Any]) -> None:
    """Give the rollout options their released types, on which generated clients depend. A client selects the default
    by omitting the option. Only the `keep` of a rollback was released as nullable.
    """
    for name in ("stage_s",) if request is base.Rollback else ("stage_s", "keep"):
        if "anyOf" in properties.get(name, {}):
            properties[name] = next(one for one in properties[name]["anyOf"] if one["type"] != "null")


def _allow_source_instead_of_files(schema: dict[str, Any]) -> None:
    """Describe the HTTP form of a request whose struct requires `files`. `anyOf` would change generated clients."""
    only_files = {"type": "object", "properties": {"files": schema["properties"]["files"]}, "required": ["files"]}
    schema["properties"].setdefault("source", only_files)
    schema |= {"required": [], "if": {"required": ["source"]}, "else": {"required": ["files"]}}
    schema["description"] = "Give the document either in `files` or in `source`."


def _public_name(name: str) -> str:
    """Return the name that a schema has in the OpenAPI document.

    If two classes share a name, msgspec prefixes each with its module path. This function shortens such a name: for
    example, `tiercast.api.kv.Done` becomes `KvDone`.
    """
    *modules, class_name = name.split(".")
    return "".join(word.title() for word in modules[-1].split("_")) + class_name if modules else class_name


def _component(name: str, schema: dict[str, Any]) -> dict[str, Any]:
    """Prepare a schema for the `components` section, and give it a unique title. Client generators name their
    classes after the title.
    """
    return {**_simplify_schema(schema), "title": _public_name(name)}


def _simplify_schema(schema: Any) -> Any:  # noqa: ANN401 a JSON value
    """Rewrite a JSON schema so that client generators understand it. Constructs that generators reject are
    replaced, and references use the names from `_public_name`.
    """
    if isinstance(schema, list):
        return [_simplify_schema(item) for item in schema]
    if not isinstance(schema, dict):
        return schema
    redundant = isinstance(schema.get("enum"), list) and isinstance(schema.get("type"), str)
    result = {key: _simplify_schema(item) for key, item in schema.items() if not (redundant and key == "type")}
    if result.get("items") is False:  # generators reject this form of a tuple's length
        del result["items"]
        result["maxItems"] = len(result["prefixItems"])
    if isinstance(result.get("$ref"), str):
        result["$ref"] = _REFERENCES.format(name=_public_name(result["$ref"].rpartition("/")[2]))
    return result


def _operation(route: routes.Route, known: _Known) -> dict[str, Any]:
    operation: dict[str, Any] = {
        "operationId": route.verb if not route.path.endswith("/document") else f"{route.verb}.document",
        "summary": route.summary,
        "x-tiercast-permission": route.permission.value,
        "parameters": [*_path_parameters(route.path), *_query_parameters(route), *_header_parameters(route)],
        "responses": _responses(route, known),
    }
    if route.body.read:
        operation["requestBody"] = {
            "required": True,
            "content": _request_body_content(route, known[_body_type(route)]),
        }
    if route.body is routes.Body.DOCUMENT:
        operation["requestBody"]["description"] = "This request, or the document itself as YAML or as JSON."
    return operation


def _body_type(route: routes.Route) -> type[msgspec.Struct]:
    return route.body_type or route.request


def _path_parameters(path: str) -> list[dict[str, Any]]:
    return [
        {"name": name, "in": "path", "required": True, "schema": {"type": "string"}}
        for name in re.findall(r"\{(\w+)\}", path)
    ]


def _query_parameters(route: routes.Route) -> list[dict[str, Any]]:
    return [
        {
            "name": name,
            "in": "query",
            "description": _ABOUT_QUERY[name],
            "schema": _QUERY.get(name, _TEXT),
        }
        for name in route.query
    ]


def _header_parameters(route: routes.Route) -> list[dict[str, Any]]:
    header_names = ["Idempotency-Key"] if route.mutates else []
    header_names += ["If-Match"] if "precondition" in route.codes else []
    header_names += ["Last-Event-ID"] if route.streams else []
    return [{"name": name, "in": "header", **_HEADERS[name]} for name in header_names]


def _request_body_content(route: routes.Route, takes: dict[str, Any]) -> dict[str, Any]:
    content: dict[str, Any] = {"application/json": {"schema": takes}}
    if route.body is routes.Body.DOCUMENT:
        content["application/yaml"] = {"schema": {"type": "string"}}
    return content


def _responses(route: routes.Route, known: _Known) -> dict[str, Any]:
    kind = "text/event-stream" if route.streams else "application/json"
    success = {"description": "The request succeeded.", "content": {kind: {"schema": known[route.answer]}}}
    if route.cached:
        success["headers"] = {"Tiercast-As-Of": _AS_OF}
    responses: dict[str, Any] = {str(route.success): success}
    if route.success == 202:
        responses["200"] = {
            **success,
            "description": "The request was a dry run, or there was nothing to change.",
        }
    return {**responses, **_error_responses(route.problems, known)}


def _error_responses(problem_codes: Iterable[str], known: _Known) -> dict[str, Any]:
    """Return the OpenAPI descriptions of the error responses for the given error codes, grouped by HTTP status."""
    problem = {problems.MEDIA_TYPE: {"schema": known[problems.Document]}}
    codes: dict[int, list[str]] = {}
    for code in problem_codes:
        codes.setdefault(statuses.for_code(code).status, []).append(code)
    return {
        str(status): {"description": ", ".join(status_codes), "content": problem}
        for status, status_codes in sorted(codes.items())
    }
