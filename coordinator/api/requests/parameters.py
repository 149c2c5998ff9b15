"""Parses the path, query, media type and body of HTTP requests. The module `build` turns the results into requests
for the coordinator.

The functions check only the format of the input. If the format is invalid, they raise a `TiercastError` that says
how to correct the input.
"""

import re
import urllib.parse
from collections.abc import Mapping

import msgspec

from tiercast import errors
from tiercast.api import base, findings
from tiercast.common import decoding, limits, redaction, wording
from tiercast_core.propagation.parent import requests

JSON = "application/json"
YAML = frozenset({"application/yaml", "application/x-yaml", "text/yaml", "text/x-yaml"})
WAIT_S = min(limits.HTTP_WAIT_S, requests.ASK_TIMEOUT_S - 5.0)
"""The maximum duration of one long poll to the coordinator, which is shorter than the connection's timeout. If a
client wants to wait longer, the web role repeats the poll.
"""

NUMBER = re.compile(r"\d{1,15}", re.ASCII)
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.@+~-]{0,254}", re.ASCII)
_TRUE, _FALSE = frozenset({"", "1", "true", "yes"}), frozenset({"0", "false", "no"})


class MediaTypeError(errors.TiercastError):
    """The media type of the body is not supported."""

    code = "media_type"


class MalformedBodyError(errors.TiercastError):
    """The body cannot be parsed, or has the wrong structure."""

    code = "syntax"


class RequestParts(msgspec.Struct, frozen=True, kw_only=True):
    """The parts of an HTTP request from which a request for the coordinator is built. Their sizes have already been
    checked against the limits.
    """

    path: Mapping[str, str] = {}
    query: Mapping[str, str] = {}
    media_type: str = ""
    body: bytes = b""
    if_match: str = ""
    idempotency_key: str = ""
    last_event: str = ""


class _Kind(msgspec.Struct, frozen=True):
    """Detects whether a JSON body has the top-level field `schema`. A body with that field is a configuration
    document, and a body without it is an API request.
    """

    schema: msgspec.Raw | msgspec.UnsetType = msgspec.UNSET


def document(parts: RequestParts) -> base.File | None:
    """Return the request body as a configuration document. Return None if the body is a JSON API request rather
    than a document.
    """
    file_name = parts.query.get("name", "")
    if parts.media_type in YAML:
        return base.File(file_name or "document.yaml", _text(parts.body))
    if parts.media_type != JSON:
        raise MediaTypeError(
            f"the request body has the unsupported media type {parts.media_type[:60] or 'none'!r}",
            hint="send the request as application/json; a configuration document can also be sent as application/yaml",
        )
    try:
        text = _text(parts.body)
        kind = msgspec.json.decode(text, type=_Kind)
    except (msgspec.DecodeError, RecursionError) as error:
        raise _syntax_error(error) from None
    if kind.schema is msgspec.UNSET:
        return None
    return base.File(file_name or "document.json", text)


def decode_body[Request](parts: RequestParts, kind: type[Request], *, may_be_empty: bool = False) -> Request:
    if not parts.body and may_be_empty:
        return kind()
    if parts.media_type != JSON:
        raise MediaTypeError(
            f"the request body has the unsupported media type {parts.media_type[:60] or 'none'!r}",
            hint="send the body as application/json",
        )
    try:
        return msgspec.json.decode(parts.body, type=kind)
    except (msgspec.DecodeError, RecursionError) as error:
        raise _syntax_error(error) from None


def _syntax_error(error: Exception) -> MalformedBodyError:
    text = "the JSON is nested too deeply" if isinstance(error, RecursionError) else redaction.reason(error)
    return MalformedBodyError(
        f"invalid request body: {wording.shorten(text, 300)}",
        hint="see /api/openapi.json for the expected format",
    )


def _text(body: bytes) -> str:
    try:
        return decoding.document(body)
    except decoding.NotTextError as error:
        raise MalformedBodyError(f"the request body is {error.message}", hint=error.hint) from None


def number(parts: RequestParts, key: str) -> int:
    text = parts.query[key]
    if not NUMBER.fullmatch(text):
        raise errors.UsageError(f"the query parameter {key} must be a whole number, not {text[:40]!r}")
    return int(text)


def timestamp(parts: RequestParts, key: str) -> float:
    text = parts.query[key]
    if not NUMBER.fullmatch(text):
        raise errors.UsageError(
            f"the query parameter {key} must be a Unix time in seconds, not {text[:40]!r}",
            hint=f"write a number such as {key}=1700000000",
        )
    return float(text)


def flag(parts: RequestParts, key: str) -> bool:
    text = parts.query[key].lower()
    if text not in _TRUE | _FALSE:
        raise errors.UsageError(f"the query parameter {key} must be true or false, not {text[:40]!r}")
    return text in _TRUE


def choice(parts: RequestParts, key: str, known: tuple[str, ...]) -> str:
    text = parts.query[key]
    if text not in known:
        raise errors.UsageError(
            f"the query parameter {key} must be {' or '.join(filter(None, known))} if it is given, not {text[:40]!r}"
        )
    return text


def name(parts: RequestParts, key: str) -> str:
    text = parts.path[key]
    if not _NAME.fullmatch(text):
        raise errors.NotFoundError(f"the request path contains an invalid {key} {text[:80]!r}")
    return text


def check_query_encoding(raw: str) -> None:
    """Reject percent-escapes that are not valid UTF-8, which would otherwise be read as literal text."""
    try:
        urllib.parse.unquote_to_bytes(raw).decode()
    except UnicodeDecodeError:
        raise MalformedBodyError(
            "a query parameter is not valid UTF-8",
            hint="percent-encode text as UTF-8, for example %C3%A9 for é",
        ) from None


def validated_query(given: Mapping[str, list[str]], known: tuple[str, ...]) -> dict[str, str]:
    """Return the query parameters. Duplicate and unknown parameters are rejected, so that a misspelt one is never
    ignored.
    """
    for key, values in given.items():
        if key not in known:
            raise errors.UsageError(
                f"unknown parameter {key[:40]!r}",
                hint=findings.suggest(key, known, _accepted_parameters_hint(known)),
            )
        if len(values) > 1:
            raise errors.UsageError(
                f"the query parameter {key} is given {len(values)} times",
                hint="give each parameter only once",
            )
    result = {key: values[0] for key, values in given.items()}
    if any("\ud800" <= character <= "\udfff" for value in result.values() for character in value):
        raise MalformedBodyError("a query parameter is not valid UTF-8")
    return result


def _accepted_parameters_hint(known: tuple[str, ...]) -> str:
    return f"this endpoint accepts: {', '.join(known)}" if known else "this endpoint accepts no query parameters"
