"""Derives the HTTP status and headers from a response of the coordinator. The response body is passed on unchanged.

The ETag has the form `"<generation>.<revision>"`, and identifies the active or the requested revision. A client can
send the ETag in the If-Match header of its next apply, so that the apply fails if the active revision has changed.
"""

from collections.abc import Mapping

import msgspec

from tiercast.api import base, routes
from tiercast_core import names


class ResponseHead(msgspec.Struct, frozen=True):
    """The HTTP status and headers of a response."""

    status: int
    headers: Mapping[str, str]


class _Versioned(msgspec.Struct, frozen=True):
    version: names.Version


class _WithDraft(msgspec.Struct, frozen=True):
    draft: str


class _WithRevision(msgspec.Struct, frozen=True):
    revision: _Versioned | None = None


def response_head(route: routes.Route, body: bytes) -> ResponseHead:
    """Return the status and headers of a successful response. Raises `msgspec.DecodeError` if the body has the
    wrong type.
    """
    if route.answer is base.Applied:
        return _apply_response_head(msgspec.json.decode(body, type=base.Applied))
    if route.answer is base.Uploaded:
        draft = msgspec.json.decode(body, type=_WithDraft).draft
        return ResponseHead(route.success, {"Location": f"{routes.CFG}/revisions/{draft}"})
    if route.answer is base.StatusView:
        return ResponseHead(route.success, _etag(msgspec.json.decode(body, type=_Versioned)))
    if route.answer is base.Shown:
        return ResponseHead(route.success, _etag(msgspec.json.decode(body, type=_WithRevision).revision))
    return ResponseHead(route.success, {})


def _apply_response_head(applied: base.Applied) -> ResponseHead:
    """Return the HTTP status and headers for the result of an apply. The status is 202 if a rollout has started,
    and 200 for a dry run or if nothing changed.
    """
    if applied.unchanged or not applied.rollout:
        return ResponseHead(200, _etag(_Versioned(applied.version)))
    location = {"Location": f"{routes.CFG}/rollouts/{applied.rollout}"}
    return ResponseHead(202, {**_etag(_Versioned(applied.version)), **location})


def _etag(versioned: _Versioned | None) -> dict[str, str]:
    if versioned is None:
        return {}
    return {"ETag": f'"{versioned.version.generation}.{versioned.version.revision}"'}
