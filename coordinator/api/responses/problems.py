"""Builds RFC 9457 problem documents from the errors of the coordinator and of the web role itself. A problem
document never contains a stack trace.
"""

import msgspec

from coordinator.api.responses import statuses
from tiercast import errors
from tiercast.api import base, unsupported

MEDIA_TYPE = "application/problem+json"
TYPE_PREFIX = "urn:tiercast:problem:"


class Document(msgspec.Struct, frozen=True, kw_only=True):
    """An RFC 9457 problem document, with the members that the RFC defines and Tiercast's extension members."""

    type: str
    title: str
    status: int
    detail: str
    hint: str = ""
    code: str
    errors: tuple[base.Fault, ...] = ()
    request_id: str


def document(problem: base.Problem, request_id: str) -> Document:
    """Build the problem document that is sent to the client."""
    row = statuses.for_code(problem.code)
    return Document(
        type=TYPE_PREFIX + problem.code,
        title=row.title,
        status=row.status,
        detail=problem.detail,
        hint=problem.hint,
        code=problem.code,
        errors=problem.findings,
        request_id=request_id,
    )


def of_error(error: errors.TiercastError) -> base.Problem:
    """Convert an error that was raised in the web role to the `Problem` type that the coordinator uses for its
    errors.
    """
    return base.Problem(error.code, error.message, error.hint)


def from_response(code: str, data: bytes) -> base.Problem:
    """Convert the error response to a forwarded request into a `Problem`. The coordinator sends a complete
    `Problem` as JSON. A site relay sends only the error code, so this function adds a message and a hint.
    """
    try:
        return _explain_unsupported(msgspec.json.decode(data, type=base.Problem))
    except msgspec.DecodeError:
        return base.Problem(
            code,
            *_EXPLANATIONS.get(code, (f"the coordinator returned the error code {code!r} without details", "")),
        )


def _explain_unsupported(problem: base.Problem) -> base.Problem:
    """If the coordinator reports an unknown operation or field, add the explanation that the coordinator runs an
    older version.

    The web role has already validated the request, so an older coordinator is the only possible cause.
    """
    cause = unsupported.parse_error_detail(problem.detail)
    if cause is None:
        return problem
    if cause.code is unsupported.Code.OPERATION:
        detail = "the coordinator runs an older version that does not support this operation"
        return msgspec.structs.replace(problem, detail=detail, hint="upgrade the servers that run the mic role")
    if cause.code is unsupported.Code.FIELD and not problem.hint:
        hint = "the coordinator runs an older version: omit that option, or upgrade the servers that run the mic role"
        return msgspec.structs.replace(problem, hint=hint)
    return problem


_EXPLANATIONS = {
    "no_coordinator": ("no coordinator is reachable", "running programs are not affected; try again shortly"),
    "unreachable": ("no coordinator is reachable", "running programs are not affected; try again shortly"),
    "lost": ("the connection to the coordinator was lost before it responded", "try again shortly"),
    "timed_out": ("the coordinator did not respond in time", "try again"),
    "busy": ("too many requests are in progress", "try again shortly"),
    "too_large": (
        "the request is too large to forward to the coordinator",
        "make the document smaller, for example with templates",
    ),
}
