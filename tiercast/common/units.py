"""Defines the grammar of durations and sizes, which the document, the command line and the API share.

A duration is one or more numbers with a unit: `500ms`, `1.5h`, `1m30s`, `1d`. A size is one number with a unit:
`512M`, `512Mi`, `512MiB`, `1.5G`. All size units are powers of 1024, as in systemd and Docker. A bandwidth is in
bits per second with decimal prefixes, as network providers quote it: `256kbit`, `2Mbit/s`, `2Mbps`.
"""

import functools
import re
from typing import Final

_NUMBER = r"[0-9]{1,9}(?:\.[0-9]{1,6})?"
_SECONDS_PER_UNIT = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}
_BYTES_PER_UNIT = {"K": 1024, "M": 1024**2, "G": 1024**3, "T": 1024**4}
_DURATION_PART = re.compile(rf"({_NUMBER})(ms|s|m|h|d)")

DURATION_PATTERN: Final = rf"^(?:{_NUMBER}(?:ms|s|m|h|d))+$(?!\n)"
SIZE_PATTERN: Final = rf"^(?=[0-9.]*[1-9])({_NUMBER})([KMGTkmgt])i?[Bb]?$(?!\n)"
DURATION_FORM: Final = "a duration such as 500ms, 90s, 1m30s, 2h or 1d"
SIZE_FORM: Final = "a size such as 512M, 512Mi or 1.5G"
BANDWIDTH_FORM: Final = "a bandwidth such as 256kbit, 2Mbit or 1.5Mbit/s"
_BANDWIDTH = re.compile(rf"({_NUMBER}) ?([kKMG])(?:bit(?:/s)?|bps)")
_BITS_PER_UNIT = {"K": 10**3, "M": 10**6, "G": 10**9}


@functools.lru_cache(64)  # the roles of a large document have the same few durations
def parse_duration_s(text: str) -> float:
    """Parse a duration into seconds. Raises `ValueError` if the text is not a duration."""
    if re.match(DURATION_PATTERN, text) is None:
        raise ValueError(f"{text[:40]!r} is not {DURATION_FORM}")
    return sum(float(number) * _SECONDS_PER_UNIT[unit] for number, unit in _DURATION_PART.findall(text))


def size_bytes(text: str) -> int:
    """Parse a size into bytes. Raises `ValueError` if the text is not a size above zero."""
    match = re.match(SIZE_PATTERN, text)
    if match is None:
        raise ValueError(f"{text[:40]!r} is not {SIZE_FORM}")
    return max(1, round(float(match[1]) * _BYTES_PER_UNIT[match[2].upper()]))


def bytes_per_s(text: str) -> float:
    """Parse a bandwidth into bytes per second. Raises `ValueError` if the text is not a bandwidth."""
    match = _BANDWIDTH.fullmatch(text)
    if match is None:
        raise ValueError(f"{text[:40]!r} is not {BANDWIDTH_FORM}")
    return float(match[1]) * _BITS_PER_UNIT[match[2].upper()] / 8


def format_size(size: int) -> str:
    """Format a number of bytes: `512 B`, `1.5 KiB`, `20.0 MiB`, `8.0 GiB`."""
    unit = next((unit for unit in reversed(_BYTES_PER_UNIT) if size >= _BYTES_PER_UNIT[unit]), "")
    return f"{size / _BYTES_PER_UNIT[unit]:.1f} {unit}iB" if unit else f"{size} B"
