"""Builds a request for the coordinator from the path, query and body of an HTTP request. The route's request type
determines which fields are read.

Invalid input raises a `TiercastError` that says how to correct the input. This module does not check permissions,
or whether a named server or role exists, because the coordinator does so.
"""

import functools
import re
import typing
from collections.abc import Callable
from typing import Any

import msgspec

from coordinator.api.requests import parameters
from tiercast import errors
from tiercast.api import base, kv, routes, views
from tiercast.common import durations, limits

CURSOR_CHARACTERS = 400  # names of a site, a server and a node with separators

_DRAFT = re.compile(r"d-[0-9a-z]{1,64}", re.ASCII)
_LEASE_ID = re.compile(r"\d{1,19}", re.ASCII)
_ETAG = re.compile(r'(?:W/)?"(\d{1,15})\.(\d{1,15})"', re.ASCII)


def request(route: routes.Route, parts: parameters.RequestParts) -> msgspec.Struct:
    """Combine the path, query and body into one request for the coordinator."""
    decoded = _SPECIAL.get(route.request, _build_generic_request)(route, parts)
    for name, field in _fields(route.request).items():
        value = getattr(decoded, name)
        is_optional = not field.required or (
            isinstance(decoded, base.Plan) and decoded.rollback and decoded.application
        )
        if isinstance(value, base.Source) and not (is_optional and value == base.Source()):
            _require_one_source(value)
    _require_values(decoded, parts.body)
    return _with_idempotency_key(parts, _with_if_match(parts, decoded))


def _require_values(decoded: msgspec.Struct, body: bytes) -> None:
    """Reject a put without `value`, which is how a JSON library writes an undefined variable."""
    puts = []
    if isinstance(decoded, kv.Put) and not decoded.value:
        puts = [msgspec.json.decode(body)]
    elif isinstance(decoded, kv.Txn) and any(
        one.op == "put" and not one.value for one in (*decoded.success, *decoded.failure)
    ):
        written = msgspec.json.decode(body)
        puts = [one for name in ("success", "failure") for one in written.get(name, ()) if one["op"] == "put"]
    if any("value" not in one for one in puts):
        raise errors.UsageError("a put has no value", hint='for an empty value, write "value": ""')


@functools.cache
def _fields(kind: type[msgspec.Struct]) -> dict[str, msgspec.structs.FieldInfo]:
    return {field.name: field for field in msgspec.structs.fields(kind)}


def _build_generic_request(route: routes.Route, parts: parameters.RequestParts) -> msgspec.Struct:
    result: dict[str, Any] = {
        _field_name_for(route, key): _parse_path_parameter(route, parts, key) for key in route.path_parameters
    }
    if not route.body.read:
        result |= _fields_from_query(route, parts)
    elif (file := _document(route, parts)) is not None:
        takes_files = "files" in _fields(route.request)
        result |= {"files": (file,)} if takes_files else {"source": base.Source(files=(file,))}
        result |= _fields_from_query(route, parts)
    else:
        body = parameters.decode_body(parts, route.body_type or route.request, may_be_empty=_accepts_empty_body(route))
        if route.body_type is None:
            return msgspec.structs.replace(body, **result)
        result |= msgspec.structs.asdict(body)
    for name, field in _fields(route.request).items():
        if field.required and name not in result and name in route.query:
            raise errors.UsageError(f"the query parameter {name} is required")
    return route.request(**result)


def _document(route: routes.Route, parts: parameters.RequestParts) -> base.File | None:
    """Return the request body as a configuration document. Return None if the route does not accept documents or
    the body is not a document.
    """
    takes_one = _fields(route.request).keys() & {"files", "source"}
    return parameters.document(parts) if takes_one else None


def _accepts_empty_body(route: routes.Route) -> bool:
    """Return whether a route accepts a request without a body. A route that takes key values, such as a
    transaction, always needs a body.
    """
    fields = _fields(route.body_type or route.request).values()
    return route.body is not routes.Body.VALUES and not any(field.required for field in fields)


def _field_name_for(route: routes.Route, key: str) -> str:
    return route.aliases.get(key, "wait_s" if key == "wait" else key)


def _parse_path_parameter(route: routes.Route, parts: parameters.RequestParts, key: str) -> str | int:
    if _fields(route.request)[_field_name_for(route, key)].type is not int:
        return parameters.name(parts, key)
    text = parts.path[key]
    if not (parameters.NUMBER.fullmatch(text) or (key == "lease" and _is_lease_id(text))):
        raise errors.NotFoundError(
            f"the request path contains an invalid {key} {text[:40]!r}", hint=f"give the {key} as a number"
        )
    return int(text)


def _is_lease_id(text: str) -> bool:
    """A lease ID is a signed 64-bit integer, as in etcd."""
    return bool(_LEASE_ID.fullmatch(text)) and int(text) < 2**63


def _fields_from_query(route: routes.Route, parts: parameters.RequestParts) -> dict[str, Any]:
    """Convert the query parameters to fields of the coordinator request. Parameters that are not fields of the
    request, such as the file name of a document, are skipped.
    """
    fields = _fields(route.request)
    known = {key: fields[_field_name_for(route, key)] for key in parts.query if _field_name_for(route, key) in fields}
    result = {field.name: _parse_query_value(parts, key, field.type) for key, field in known.items()}
    if route.page:
        result |= {"limit": max(1, min(result.get("limit", fields["limit"].default), route.page))}
        _validate_cursor(result.get("after", ""))
    return result


def _validate_cursor(after: Any) -> str:  # noqa: ANN401 of the history it is a number
    if len(str(after)) > CURSOR_CHARACTERS:
        raise errors.UsageError(
            "the value of `after` is not a valid cursor",
            hint="use the value of `next` from the previous response",
        )
    return str(after)


def _parse_query_value(parts: parameters.RequestParts, key: str, kind: Any) -> Any:  # noqa: ANN401 a type, and a value of it
    if typing.get_origin(kind) is typing.Literal:
        return parameters.choice(parts, key, typing.get_args(kind))
    return _READ[kind](parts, key)


def _parse_wait_or_timestamp(parts: parameters.RequestParts, key: str) -> float:
    if key == "wait":
        return min(durations.parse_seconds(parts.query[key]), limits.HTTP_WAIT_S)
    return parameters.timestamp(parts, key)


_READ: dict[Any, Callable[[parameters.RequestParts, str], Any]] = {
    str: lambda parts, key: parts.query[key],
    bool: parameters.flag,
    int: parameters.number,
    float: _parse_wait_or_timestamp,
}


# --- special cases ----------------------------------------------------------------------------------------------------


def _build_rollout_request(route: routes.Route, parts: parameters.RequestParts) -> msgspec.Struct:
    """Build the coordinator request that asks for the state of a rollout. The request also asks for the server
    counts of each site, unless the query contains `by_site=false`.
    """
    return _build_generic_request(route, msgspec.structs.replace(parts, query={"by_site": "true", **parts.query}))


def _build_files_request(route: routes.Route, parts: parameters.RequestParts) -> msgspec.Struct:
    """Build an upload or a validation. The files of `source` are sent as `files`, which every coordinator knows."""
    if not parts.body or parameters.document(parts) is not None:
        return _build_generic_request(route, parts)
    fields = parameters.decode_body(parts, dict[str, msgspec.Raw])
    if "source" in fields:
        source = parameters.decode_body(msgspec.structs.replace(parts, body=bytes(fields["source"])), base.Source)
        _require_one_source(source)
        if bytes(fields.get("files", b"")).strip(b"[] \t\r\n"):
            raise errors.UsageError("the request has both `files` and `source`", hint="send only one of them")
        if source.files:
            del fields["source"]
        elif route.request is base.Upload:
            raise errors.UsageError("only files can be uploaded", hint="a draft or a revision can be applied as it is")
        parts = msgspec.structs.replace(parts, body=msgspec.json.encode({**fields, "files": source.files}))
    return _build_generic_request(route, parts)


def _build_diff_request(route: routes.Route, parts: parameters.RequestParts) -> msgspec.Struct:
    """Build a comparison. A document in the body, or `source`, stands for `new`."""
    if parts.body and (file := parameters.document(parts)) is not None:
        return views.Diff(new=base.Source(files=(file,)))
    built = typing.cast("views.Diff", _build_generic_request(route, parts))
    if built.source is msgspec.UNSET:
        return built
    if built.new is not None:
        raise errors.UsageError("the request has both `new` and `source`", hint="send only one of them")
    return msgspec.structs.replace(built, new=built.source, source=msgspec.UNSET)


def _events(_route: routes.Route, parts: parameters.RequestParts) -> msgspec.Struct:
    """Build the request for the event stream. The event to resume after comes from the `Last-Event-ID` header.
    Clients that cannot send headers can use the query parameter `after` instead.
    """
    return views.Events(after=parts.last_event or _validate_cursor(parts.query.get("after", "")))


def _build_revision_request(route: routes.Route, parts: parameters.RequestParts) -> msgspec.Struct:
    which, document = parts.path["revision"], route.path.endswith("/document")
    if which == "active":
        return base.Show(document=document)
    if parameters.NUMBER.fullmatch(which) and int(which):
        return base.Show(revision=int(which), document=document)
    if _DRAFT.fullmatch(which):
        return base.Show(draft=which, document=document)
    raise errors.NotFoundError(
        f"invalid revision {which[:40]!r}",
        hint="use a revision number, a draft id such as d-7f3a, or `active`",
    )


_SPECIAL: dict[type[msgspec.Struct], Callable[[routes.Route, parameters.RequestParts], msgspec.Struct]] = {
    base.WaitRollout: _build_rollout_request,
    base.Show: _build_revision_request,
    base.Upload: _build_files_request,
    base.Validate: _build_files_request,
    views.Diff: _build_diff_request,
    views.Events: _events,
}


# --- shared by several requests ---------------------------------------------------------------------------------------


def _require_one_source(source: base.Source) -> None:
    count = sum(map(bool, (source.files, source.draft, source.revision)))
    if count != 1:
        raise errors.UsageError(
            f"`source` must contain exactly one of the fields `files`, `draft` and `revision`, but it contains {count}",
            hint='set one field, as in {"source": {"draft": "d-7f3a"}}',
        )


def _with_if_match(parts: parameters.RequestParts, request: msgspec.Struct) -> msgspec.Struct:
    """Copy the generation and revision from the If-Match header into the request, so that the change is made only
    if that revision is active. If there is no such header, the condition from the body is kept.
    """
    if "if_generation" not in request.__struct_fields__ or parts.if_match in {"", "*"}:
        return request
    match = _ETAG.fullmatch(parts.if_match)
    if match is None:
        raise errors.UsageError(
            f"If-Match contains an invalid ETag: {parts.if_match[:40]!r}",
            hint='use the form "<generation>.<revision>" including the quotes, as in "1.42"',
        )
    return msgspec.structs.replace(request, if_generation=int(match[1]), if_revision=int(match[2]))


def _with_idempotency_key(parts: parameters.RequestParts, request: msgspec.Struct) -> msgspec.Struct:
    """Copy the Idempotency-Key header into the `request` field of a key-value write, so that the coordinator does
    not apply a retried write twice.
    """
    key, body_key = parts.idempotency_key, getattr(request, "request", None)
    if body_key is None or not key:
        return request
    if body_key and body_key != key:
        raise errors.UsageError(
            "the Idempotency-Key header and the field `request` in the body have different values",
            hint="send either the header or the field",
        )
    return msgspec.structs.replace(request, request=key)
