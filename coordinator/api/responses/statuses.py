"""Maps each error code to an HTTP status, a title, and whether the client may retry.

Every code in `tiercast.errors` must have an entry in `BY_CODE`. A code without an entry is a bug, and results in
status 500.
"""

import msgspec

RETRY_AFTER_S = 2  # a restarting MIC is back within seconds


class ErrorStatus(msgspec.Struct, frozen=True):
    """The HTTP status and title with which the API reports one error code."""

    status: int
    title: str


BY_CODE: dict[str, ErrorStatus] = {
    # errors of the request
    "syntax": ErrorStatus(400, "The request is malformed"),
    "usage": ErrorStatus(400, "Invalid parameters"),
    "unauthenticated": ErrorStatus(401, "Not authenticated"),
    "not_allowed": ErrorStatus(403, "Not allowed"),
    "not_found": ErrorStatus(404, "Not found"),
    "method": ErrorStatus(405, "Method not allowed"),
    "slow": ErrorStatus(408, "The request did not arrive in time"),
    "conflict": ErrorStatus(409, "The base revision has changed"),
    "refused": ErrorStatus(409, "A rule forbids this change"),
    "in_use": ErrorStatus(409, "In use"),
    "clock_skew": ErrorStatus(409, "The clocks are too far apart"),
    "precondition": ErrorStatus(412, "The active revision does not match If-Match"),
    "too_large": ErrorStatus(413, "Too large"),
    "media_type": ErrorStatus(415, "Unsupported media type"),
    "reused_key": ErrorStatus(422, "The Idempotency-Key was used for a different request"),
    "invalid": ErrorStatus(422, "The document is invalid"),
    "busy": ErrorStatus(429, "Too many requests"),
    # errors of the system
    "internal": ErrorStatus(500, "Internal error"),
    "damaged": ErrorStatus(500, "Local data is damaged"),
    "newer": ErrorStatus(500, "Local data was written by a newer version"),
    "protocol": ErrorStatus(502, "The coordinator's response is invalid"),
    "signature": ErrorStatus(502, "Invalid signature"),
    "identity": ErrorStatus(502, "The coordinator's identity is wrong"),
    "no_quorum": ErrorStatus(503, "No quorum"),
    "no_coordinator": ErrorStatus(503, "No coordinator"),
    "needs_recovery": ErrorStatus(503, "The coordinator needs recovery"),
    "unreachable": ErrorStatus(503, "Not reachable"),
    "lost": ErrorStatus(503, "No answer"),
    "timed_out": ErrorStatus(504, "The request timed out"),
    "unknown_outcome": ErrorStatus(504, "The outcome of the request is unknown"),
    "no_space": ErrorStatus(507, "No space left"),
}
OF_STATUS = {404: "not_found", 405: "method", 408: "slow", 413: "too_large", 415: "media_type"}
"""The error code for each HTTP status that aiohttp itself returns. Any other status below 500 gets the code
`syntax`.
"""


def for_code(code: str) -> ErrorStatus:
    """Return the HTTP status and title for an error code. An unknown code is treated as the code `internal`."""
    return BY_CODE.get(code, BY_CODE["internal"])


def code_of(status: int) -> str:
    """Return the Tiercast error code for an HTTP error status that aiohttp itself has generated."""
    return OF_STATUS.get(status, "syntax" if status < 500 else "internal")
