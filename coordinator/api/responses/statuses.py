"""Maps each error code to an HTTP status, a title, and whether the client may retry.

Every code in `coordinator.errors` must have an entry in `BY_CODE`. A code without an entry is a bug, and results in
status 500.
"""

import msgspec

RETRY_AFTER_S = 2  # a restarting MIC is back within seconds


class Row(msgspec.Struct, frozen=True):
    """The HTTP status and title with which the API reports one error code."""

    status: int
    title: str


BY_CODE: dict[str, Row] = {
    # errors of the request
    "syntax": Row(400, "The request is malformed"),
    "usage": Row(400, "Invalid parameters"),
    "unauthenticated": Row(401, "Not authenticated"),
    "not_allowed": Row(403, "Not allowed"),
    "not_found": Row(404, "Not found"),
    "method": Row(405, "Method not allowed"),
    "slow": Row(408, "The request did not arrive in time"),
    "conflict": Row(409, "The base revision has changed"),
    "refused": Row(409, "A rule forbids this change"),
    "in_use": Row(409, "In use"),
    "clock_skew": Row(409, "The clocks are too far apart"),
    "precondition": Row(412, "The active revision does not match If-Match"),
    "too_large": Row(413, "Too large"),
    "media_type": Row(415, "Unsupported media type"),
    "reused_key": Row(422, "The Idempotency-Key was used for a different request"),
    "invalid": Row(422, "The document is invalid"),
    "busy": Row(429, "Too many requests"),
    # errors of the system
    "internal": Row(500, "Internal error"),
    "damaged": Row(500, "Local data is damaged"),
    "newer": Row(500, "Local data was written by a newer version"),
    "protocol": Row(502, "The coordinator's response is invalid"),
    "signature": Row(502, "Invalid signature"),
    "identity": Row(502, "The coordinator's identity is wrong"),
    "no_quorum": Row(503, "No quorum"),
    "no_coordinator": Row(503, "No coordinator"),
    "needs_recovery": Row(503, "The coordinator needs recovery"),
    "unreachable": Row(503, "Not reachable"),
    "lost": Row(503, "No answer"),
    "timed_out": Row(504, "The request timed out"),
    "unknown_outcome": Row(504, "The outcome of the request is unknown"),
    "no_space": Row(507, "No space left"),
}
OF_STATUS = {404: "not_found", 405: "method", 408: "slow", 413: "too_large", 415: "media_type"}
"""The error code for each HTTP status that aiohttp itself returns. Any other status below 500 gets the code
`syntax`.
"""


def row(code: str) -> Row:
    """Return the HTTP status and title for an error code. An unknown code is treated as the code `internal`."""
    return BY_CODE.get(code, BY_CODE["internal"])


def code_of(status: int) -> str:
    """Return the Tiercast error code for an HTTP error status that aiohttp itself has generated."""
    return OF_STATUS.get(status, "syntax" if status < 500 else "internal")
