"""Parses the value of `--until`: `2h`, `18:00`, `2026-12-24`, `2026-12-24 18:00` or `2026-12-24T18:00Z`.

A time without a zone is local time, and a time of day that has already passed means tomorrow. A duration is sent
unchanged, so that it is measured by the coordinator's clock. A number without a unit is rejected, because `18.30`
and `2026` are probably meant as times.
"""

import datetime as dt
import re

from tiercast import errors
from tiercast.common import durations

_TIME_OF_DAY = re.compile(r"([01]?\d|2[0-3]):([0-5]\d)|24:00", re.ASCII)
_BARE = re.compile(r"[\d.]+", re.ASCII)
_HINT = "write 2h, 18:00, 2026-12-24 or 2026-12-24T18:00"


def to_request_fields(text: str, wall: float) -> dict[str, float]:
    """Convert the value of `--until` to a request field: `seconds` for a duration, or `until` for a point in time.
    `wall` is the current Unix time. Raises `UsageError` if the value is neither a time nor a positive duration.
    """
    text = text.strip()
    if time_match := _TIME_OF_DAY.fullmatch(text):
        now = dt.datetime.fromtimestamp(wall)  # noqa: DTZ006 by the clock on the wall: tomorrow may have another offset
        end = now.replace(hour=int(time_match[1] or 0), minute=int(time_match[2] or 0), second=0, microsecond=0)
        return {"until": (end if end > now else end + dt.timedelta(days=1)).timestamp()}
    if _BARE.fullmatch(text):
        raise errors.UsageError(f"{text[:40]!r} is not a time or a duration, because it has no unit", hint=_HINT)
    span_s = _span_s(text)
    if span_s == 0:
        raise errors.UsageError(f"the duration {text[:40]!r} must be longer than zero", hint=_HINT)
    if span_s is not None:
        return {"seconds": span_s}
    try:
        return {"until": dt.datetime.fromisoformat(text).astimezone().timestamp()}
    except ValueError, OverflowError, OSError:
        raise errors.UsageError(f"{text[:40]!r} is not a time or a duration", hint=_HINT) from None


def _span_s(text: str) -> float | None:
    """Parse a duration, or return None if the text is not one."""
    try:
        return durations.parse_seconds(text)
    except errors.UsageError:
        return None
