"""Handles the W3C Trace Context header `traceparent`, which links a rollout to the trace of the pipeline that
started it.

As the standard requires, a malformed header is treated as absent.
"""

import hashlib
import re

import msgspec

HEADER = "traceparent"
CHARACTERS = 256  # of later versions of the standard, which may be longer than the 55 of the present one
_FORM = re.compile(r"([0-9a-f]{2})-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})(-.*)?", re.ASCII)
_NO_VERSION = "ff"
_PRESENT = "00"


class Context(msgspec.Struct, frozen=True):
    """A parsed `traceparent` header: the id of the trace, the id of the span that caused the request, and the trace
    flags.
    """

    trace: str
    span: str
    flags: str

    def __str__(self) -> str:
        return f"{_PRESENT}-{self.trace}-{self.span}-{self.flags}"


def parse_traceparent(header: str) -> Context | None:
    """Parse a `traceparent` header. Return None if the header is empty or malformed."""
    match = _FORM.fullmatch(header[:CHARACTERS].strip())
    if match is None or match[1] == _NO_VERSION or (match[1] == _PRESENT and match[5]):
        return None
    if not int(match[2], 16) or not int(match[3], 16):
        return None
    return Context(match[2], match[3], match[4])


def derive_span_id(*names: str) -> str:
    """Derive a span id from a name. The same name always gives the same id."""
    return hashlib.sha256("\0".join(names).encode()).hexdigest()[:16]


def rollout_header(header: str, rollout: str) -> str:
    """Return the `traceparent` header for a rollout's own span. `header` is the `traceparent` of the request that
    started the rollout, and the new span is in the same trace. Return an empty string if `header` is empty or
    malformed.
    """
    cause = parse_traceparent(header)
    return "" if cause is None else str(msgspec.structs.replace(cause, span=derive_span_id(rollout)))
