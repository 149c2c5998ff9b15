"""Defines what a program reports about its own requests, if Tiercast reads its Prometheus metrics."""

from typing import Annotated

import msgspec

from tiercast.common import limits

IDLE, LIGHT, BUSY = "idle", "light", "busy"

_Text = Annotated[str, msgspec.Meta(max_length=limits.DETAIL_CHARACTERS)]
_Measure = Annotated[float, msgspec.Meta(ge=0, le=2**53)]


class Figures(msgspec.Struct, frozen=True, kw_only=True):
    """The requests of a period. A measure that is not known is null."""

    requests: Annotated[int, msgspec.Meta(ge=0, le=2**53)]
    error_share: _Measure | None = None
    mean_s: _Measure | None = None


class Summary(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What the metrics have shown since the program has taken its present values."""

    traffic: _Text = ""
    """`busy` with at least one request a second, `light` with fewer, `idle` with none, or empty if it is not known."""
    unknown: _Text = ""
    """Why the metrics say nothing, or not everything, about the latest values."""
    is_suspect: bool = False
    """Whether a run with the latest values was worse, and the program is comparing the old and the new values."""
    is_worse: bool = False
    """Whether that comparison is why the program rejects the latest values."""
    is_growing: bool = False
    """Whether the program's memory is well above its peak with the previous values, and still grows."""
    before: Figures | None = None
    """With `after`, what the last finished run with the latest values was compared with."""
    after: Figures | None = None
