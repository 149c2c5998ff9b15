"""Remembers the periods in which a watched key range did not change.

After a client reconnects, it asks for all changes since the last change that it received. That change may be so old
that the history has been compacted since. If a watch on the same range was open during that time, the coordinator
still knows that the client has missed nothing.

`QuietRanges.unchanged_until` never reports a range as unchanged unless that is certain.
"""

from collections.abc import Callable
from typing import Final

import msgspec

REMEMBERED: Final = 10_000  # ranges whose watches have ended; about 300 bytes each

Range = tuple[bytes, bytes]


class _QuietPeriod(msgspec.Struct, frozen=True):
    since: int
    until: int


class QuietRanges:
    """Tracks the key ranges of all watches on one coordinator, and the periods in which they did not change."""

    def __init__(self) -> None:
        self._open: dict[Range, dict[object, Callable[[], tuple[int, int]]]] = {}
        self._past: dict[Range, _QuietPeriod] = {}

    def begin(self, wanted: Range, watch: object, quiet: Callable[[], tuple[int, int]]) -> None:
        """Register an open watch. The callback `quiet` reports the latest period in which the watched range did not
        change, as a first and a last revision.
        """
        self._open.setdefault(wanted, {})[watch] = quiet

    def end(self, wanted: Range, watch: object) -> None:
        """Unregister a watch, and remember between which revisions its key range did not change.

        Only the `REMEMBERED` most recent ranges are kept.
        """
        same = self._open.get(wanted, {})
        quiet = same.pop(watch, None)
        if not same:
            self._open.pop(wanted, None)
        if quiet is None:
            return
        fresh, known = _QuietPeriod(*quiet()), self._past.pop(wanted, None)
        if known is not None and known.until > fresh.until:
            fresh, known = known, fresh
        if known is not None and known.until >= fresh.since - 1:
            fresh = _QuietPeriod(min(known.since, fresh.since), fresh.until)
        self._past[wanted] = fresh
        if len(self._past) > REMEMBERED:
            del self._past[next(iter(self._past))]

    def unchanged_until(self, wanted: Range, revision: int) -> int:
        """Return the latest revision up to which a key range has certainly not changed since `revision`. Return 0
        if no watch covered the range at `revision`.
        """
        seen = [_QuietPeriod(*quiet()) for quiet in self._open.get(wanted, {}).values()]
        if wanted in self._past:
            seen.append(self._past[wanted])
        return max((item.until for item in seen if item.since <= revision <= item.until), default=0)
