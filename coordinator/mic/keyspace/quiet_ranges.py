"""Remembers key ranges in which open watches have seen no change.

A client that reconnects asks for the changes since the last one that it received, which may be long ago. If a watch
on the same range was open during that time, the coordinator knows that nothing changed, even if the history has
been compacted. `QuietRanges.reach` never reports a range as unchanged unless that is certain.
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
        """Register an open watch. `quiet` returns the first and the last revision of the latest period in which
        the watch's range did not change.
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

    def reach(self, wanted: Range, revision: int) -> int:
        """Return how long a key range is known to have stayed unchanged after `revision`, as the last revision
        without a change. Return 0 if no watch covered the range at `revision`.
        """
        seen = [_QuietPeriod(*quiet()) for quiet in self._open.get(wanted, {}).values()]
        if wanted in self._past:
            seen.append(self._past[wanted])
        return max((item.until for item in seen if item.since <= revision <= item.until), default=0)
