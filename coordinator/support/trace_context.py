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
    """A trace, and the span in it that caused the request."""

    trace: str
    span: str
    flags: str

    def __str__(self) -> str:
        return f"{_PRESENT}-{self.trace}-{self.span}-{self.flags}"


def read(header: str) -> Context | None:
    """Parse the header. Return None if it is absent or malformed."""
    found = _FORM.fullmatch(header[:CHARACTERS].strip())
    if found is None or found[1] == _NO_VERSION or (found[1] == _PRESENT and found[5]):
        return None
    if not int(found[2], 16) or not int(found[3], 16):
        return None
    return Context(found[2], found[3], found[4])


def span(*names: str) -> str:
    """Derive a span id from a name. The same name always gives the same id."""
    return hashlib.sha256("\0".join(names).encode()).hexdigest()[:16]


def of_rollout(header: str, rollout: str) -> str:
    """Return the header for a rollout's span, as a child of the span that started the rollout. Return an empty
    string if the parent span is unknown.
    """
    cause = read(header)
    return "" if cause is None else str(msgspec.structs.replace(cause, span=span(rollout)))
