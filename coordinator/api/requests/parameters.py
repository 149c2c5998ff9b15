"""Parses the parameters of HTTP requests (path, query, media type, body) for the builders in `build`.

Checks the format only. No I/O. Law: each function returns its value, or raises a `TiercastError` that says what to
write instead.
"""

import re
import urllib.parse
from collections.abc import Mapping
from typing import TypeVar

import msgspec

from coordinator import errors, limits
from coordinator.apitypes import base
from coordinator.config import findings
from coordinator.propagation.parent import requests
from coordinator.support import decoding, redaction

JSON = "application/json"
YAML = frozenset({"application/yaml", "application/x-yaml", "text/yaml", "text/x-yaml"})
WAIT_S = min(limits.HTTP_WAIT_S, requests.ASK_TIMEOUT_S - 5.0)
"""Maximum waiting time of one request to MIC, below the timeout of the link. WS repeats the request for a client that
waits longer.
"""

NUMBER = re.compile(r"\d{1,15}", re.ASCII)
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.@+~-]{0,254}", re.ASCII)
_TRUE, _FALSE = frozenset({"", "1", "true", "yes"}), frozenset({"0", "false", "no"})


class MediaTypeError(errors.TiercastError):
    """The media type of the body is not supported."""

    code = "media_type"


class SyntaxFormError(errors.TiercastError):
    """The body cannot be parsed, or has the wrong structure."""

    code = "syntax"


class Given(msgspec.Struct, frozen=True, kw_only=True):
    """The parts of a request, already bounded in size."""

    path: Mapping[str, str] = {}
    query: Mapping[str, str] = {}
    media_type: str = ""
    body: bytes = b""
    if_match: str = ""
    idempotency_key: str = ""
    last_event: str = ""


class _Kind(msgspec.Struct, frozen=True):
    """The fields by which a JSON body is recognised as a document or as a request about one."""

    schema: msgspec.Raw | msgspec.UnsetType = msgspec.UNSET


def document(given: Given) -> base.File | None:
    """The document, where the body is one; None where it is a request in JSON."""
    called = given.query.get("name", "")
    if given.media_type in YAML:
        return base.File(called or "document.yaml", _text(given.body))
    if given.media_type != JSON:
        raise MediaTypeError(
            f"media type not read here (got {given.media_type[:60] or 'none'!r})",
            hint="send application/json, or the document itself as application/yaml or application/json",
        )
    try:
        text = _text(given.body)
        kind = msgspec.json.decode(text, type=_Kind)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as wrong:
        raise _unreadable(wrong) from None
    if kind.schema is msgspec.UNSET:
        return None
    return base.File(called or "document.json", text)


_Request = TypeVar("_Request", bound=msgspec.Struct)


def decoded(given: Given, kind: type[_Request], *, may_be_empty: bool = False) -> _Request:
    if not given.body and may_be_empty:
        return kind()
    if given.media_type != JSON:
        raise MediaTypeError(
            f"media type not read here (got {given.media_type[:60] or 'none'!r})",
            hint="send application/json",
        )
    try:
        return msgspec.json.decode(given.body, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as wrong:
        raise _unreadable(wrong) from None


def _unreadable(wrong: Exception) -> SyntaxFormError:
    text = "nested too deeply" if isinstance(wrong, RecursionError) else redaction.reason(wrong)
    return SyntaxFormError(
        f"the body cannot be used: {text[:300]}", hint="/api/openapi.json tells what it must look like"
    )


def _text(body: bytes) -> str:
    try:
        return decoding.document(body)
    except decoding.NotTextError as wrong:
        raise SyntaxFormError(f"the body is {wrong.message}", hint=wrong.hint) from None


def number(given: Given, key: str) -> int:
    text = given.query[key]
    if not NUMBER.fullmatch(text):
        raise errors.UsageError(f"{key} is not a whole number (got {text[:40]!r})")
    return int(text)


def moment(given: Given, key: str) -> float:
    text = given.query[key]
    if not NUMBER.fullmatch(text):
        raise errors.UsageError(
            f"{key} is a moment in seconds since 1970 (got {text[:40]!r})", hint=f"such as {key}=1700000000"
        )
    return float(text)


def flag(given: Given, key: str) -> bool:
    text = given.query[key].lower()
    if text not in _TRUE | _FALSE:
        raise errors.UsageError(f"{key} is neither true nor false (got {text[:40]!r})")
    return text in _TRUE


def word(given: Given, key: str, known: tuple[str, ...]) -> str:
    text = given.query[key]
    if text not in known:
        raise errors.UsageError(
            f"{key} is {' or '.join(filter(None, known))} or is left out (got {text[:40]!r})"
        )
    return text


def name(given: Given, key: str) -> str:
    text = given.path[key]
    if not _NAME.fullmatch(text):
        raise errors.NotFoundError(f"no such {key} (got {text[:80]!r})")
    return text


def check_query(raw: str) -> None:
    """Refuses escapes that are not UTF-8, which would otherwise be taken for the characters that they are written with."""
    try:
        urllib.parse.unquote_to_bytes(raw).decode()
    except UnicodeDecodeError:
        raise SyntaxFormError("a parameter is not UTF-8", hint="%C3%A9 is an é") from None


def known_query(given: Mapping[str, list[str]], known: tuple[str, ...]) -> dict[str, str]:
    """Refuses duplicate and unknown parameters, so that a misspelt one is never ignored."""
    for key, values in given.items():
        if key not in known:
            raise errors.UsageError(
                f"unknown parameter {key[:40]!r}", hint=findings.near(key, known, _have(known))
            )
        if len(values) > 1:
            raise errors.UsageError(f"{key} is given {len(values)} times", hint="once is enough")
    result = {key: values[0] for key, values in given.items()}
    if any("\ud800" <= character <= "\udfff" for value in result.values() for character in value):
        raise SyntaxFormError("a parameter is not UTF-8")
    return result


def _have(known: tuple[str, ...]) -> str:
    return f"known here: {', '.join(known)}" if known else "none is known here"
