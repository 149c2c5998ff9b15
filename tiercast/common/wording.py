"""Formats counts, times and lists of names for messages and command output."""

import datetime as dt
from collections.abc import Iterable

NAMES_LISTED = 5
"""The maximum number of names that a message lists. Further names are only counted."""

_LONGEST_WORD = 15  # that `shorten` leaves out whole

_LINE_BREAKS = {ord(one): one.encode("unicode_escape").decode() for one in "\n\r\v\f\x1c\x1d\x1e\x85\u2028\u2029"}


def count(number: int, singular: str, plural: str = "") -> str:
    """Return a number with its noun, such as `1 server` or `1,200 servers`."""
    return f"{number:,} {singular if number == 1 else plural or f'{singular}s'}"


def revision(current: int, first: int = 0) -> str:
    """Name the revision of a release, as in `revision 15`. If other changes have passed the release, the text also
    has the number that `apply` printed, as in `revision 15 (began as 13)`.
    """
    return f"revision {current}" + (f" (began as {first})" if first not in {0, current} else "")


def and_more(omitted: int, singular: str = "") -> str:
    """Return `and 3 more` or `and 3 more lines`, or an empty string if nothing was omitted."""
    if omitted <= 0:
        return ""
    return f"and {count(omitted, f'more {singular}')}" if singular else f"and {omitted:,} more"


def listing(items: Iterable[str], limit: int = NAMES_LISTED, *, total: int | None = None, separator: str = ", ") -> str:
    """Join the first `limit` items, and say how many more there are, as in `a, b and 3 more`.

    If `items` is only the start of a longer list, pass the length of that list as `total`.
    """
    everything = list(items)
    listed = everything[:limit]
    rest = and_more((len(everything) if total is None else total) - len(listed))
    if not rest or not listed:
        return separator.join(listed) or rest
    return separator.join(listed) + (" " if separator == ", " else separator) + rest


def shorten(text: str, limit: int) -> str:
    """Return a text of at most `limit` characters. A longer text ends in `...`, after a whole word unless that would
    leave out much more.
    """
    if len(text) <= limit:
        return text
    room = limit - len("...")
    space = text.rfind(" ", max(room - _LONGEST_WORD, 1), room + 1)
    return text[: room if space < 0 else space].rstrip(" ,;:") + "..."


def format_time(wall_s: float) -> str:
    """Format a timestamp in UTC to the second. A value that is out of range is shown as a number."""
    try:
        return dt.datetime.fromtimestamp(wall_s, dt.UTC).strftime("%Y-%m-%d %H:%M:%SZ")
    except (OverflowError, ValueError, OSError):
        return str(wall_s)


def escape_line_breaks(text: str) -> str:
    """Write each line break in a user's text as an escape sequence, so that the text cannot pass for several lines."""
    return text if text.isprintable() else text.translate(_LINE_BREAKS)


def format_servers_ready(ready: int, reachable: int, total: int, not_installed: int = 0) -> str:
    """Return the progress of a rollout, such as `5/6 servers ready, 1 offline`."""
    absent = {"offline": total - reachable - not_installed, "not installed": not_installed}
    others = "".join(f", {number} {word}" for word, number in absent.items() if number > 0)
    return f"{ready}/{total} {'server' if total == 1 else 'servers'} ready{others}"
