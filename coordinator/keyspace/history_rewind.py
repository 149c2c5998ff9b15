"""Works out from the histories what the keys of a range were at an earlier revision or time. This module does no I/O.

Invariant: a key counts as absent only if the histories prove that it did not exist.

Examples for the branches of `_is_known`, from `test_a_prefix_returns_to_its_state_at_one_revision` and
`test_a_hidden_value_is_named_and_nothing_is_written`. `|` is the moment, and a late put was noticed only afterwards.

    put 1, gap | late put 2   unknown, for a time: the late put may have come before that time
    | put 2                   absent: the history begins with the key's creation
    | put 2, after a purge    unknown: the purge has removed the earlier entries
    | 20 puts                 unknown: a full history may have lost its oldest entries
    put 1, gap | late put 2   unknown, for a revision: the key may have changed during the gap
    put 1 | put 2             1: the last entry has certainly come before the moment
"""

import bisect
import functools
import itertools
from collections.abc import Iterator, Sequence
from typing import Final

from coordinator.keyspace import history_index, history_recorder
from coordinator.state import key_history, keys
from coordinator.store import commands, port
from tiercast.common import limits, wording

SKEW_S: Final = 10.0  # between two clocks that count as right
_Cause, _Type = key_history.Cause, key_history.Type


def record_ranges(bounds: port.KeyRange) -> list[port.KeyRange]:
    """If a range is a prefix of users' keys, return the ranges of the records of the owned folders within it."""
    start, end = bounds
    if not start.startswith(keys.KV) or end != commands.prefix_end(start):
        return []
    starts = (keys.folder_record(kind, start) for kind in (*keys.FOLDER_RECORDS, key_history.SECTIONS))
    return [(one, commands.prefix_end(one)) for one in starts]


class Moment:
    """A place in the histories of a range of keys and of its folders' records, given by a revision or by a time."""

    def __init__(
        self, recorder: history_recorder.Recorder, bounds: port.KeyRange, revision: int, time: float | None
    ) -> None:
        self._recorder, self._ranges, self._time = recorder, [bounds, *record_ranges(bounds)], time
        self.histories = {key: recorder.index.slots[key] for key in recorder.index.keys_in(self._ranges)}
        self._listing = recorder.horizons.listing(*bounds)
        self._dropped = recorder.horizons.overlapping(*bounds, _Cause.DROPPED)
        purged = recorder.horizons.overlapping(*bounds, _Cause.PURGED)
        self._horizons = [*filter(None, [self._listing]), *self._dropped, *purged]
        self.place = (revision, 0) if time is None else max(self._places_before(time), default=(0, 0))
        """The revision and the step of the last change that had happened."""
        self.later_purges = [one for one in purged if one.revision > self.place[0]]

    def _places_before(self, time: float) -> Iterator[tuple[int, int]]:
        yield from ((one.seen, 0) for one in self._horizons if one.time <= time)
        for slots in self.histories.values():
            if slot := next((slot for slot in reversed(slots) if slot.time <= time), None):
                yield slot.place

    @functools.cached_property
    def _earliest_time(self) -> float:
        """A time that had certainly come."""
        if self._time is not None:
            return self._time
        slots = (own[count - 1] for own in self.histories.values() if (count := self.count_before(own)))
        times = [slot.time for slot in slots if not slot.entry.is_late]
        return max(times + [one.time for one in self._horizons if one.seen < self.place[0]], default=0.0)

    def count_before(self, slots: Sequence[history_index.Slot]) -> int:
        return bisect.bisect_right(slots, self.place, key=lambda slot: slot.place)

    def describe_obstacle(self) -> str:
        """Return why whole keys may be missing from the histories at this moment, or an empty string."""
        if self._listing is None:
            return "neither an owned folder nor `keys.history` covers all of these keys"
        for horizon in sorted((self._listing, *self._dropped), key=lambda one: -one.revision):
            if self.place[0] < horizon.revision if self._time is None else self._time < horizon.time:
                verb = "begins at" if horizon.cause is _Cause.LISTED else "has been dropped up to"
                point = f"revision {horizon.revision}" if self._time is None else wording.format_time(horizon.time)
                return f"the history {verb} {point}"
        return ""

    def describe_time_jump(self) -> str:
        """Return a warning if the recorded times run backwards at or after the change that a time has selected."""
        if self._time is None:
            return ""
        recent = (slot for own in self.histories.values() for slot in own[max(self.count_before(own) - 2, 0) :])
        stamps = sorted((slot.place, slot.time) for slot in recent if not slot.entry.is_late)
        for (before, earlier), (after, later) in itertools.pairwise(stamps):
            if after >= self.place and later < earlier - SKEW_S:
                return (
                    f"the recorded times run backwards, from {wording.format_time(earlier)} at revision {before[0]} to "
                    f"{wording.format_time(later)} at revision {after[0]}, so a time may select the wrong change"
                )
        return ""

    def differences(self) -> Iterator[key_history.Entry]:
        """Yield the state of each key that was different. It is a put, a deletion, or a gap if it is unknown."""
        for key, item in self._recorder.unrecorded.items():
            is_inside = any(start <= key < end for start, end in self._ranges)
            if is_inside and (item.mod_revision > self.place[0] or key in self.histories):
                yield key_history.Entry(key, _Type.GAP, 0.0)
        for key, slots in self.histories.items():
            count = self.count_before(slots)
            is_unchanged = count == len(slots) and not slots[-1].step
            if is_unchanged or key in self._recorder.unrecorded or key.startswith(key_history.SECTIONS):
                continue
            if not self._is_known(slots, count):
                text = self._recorder.sections.copy(key).text_at(self.place)  # None for any key but that of sections
                if text is None or text != slots[-1].entry.value:
                    yield key_history.Entry(key, _Type.GAP if text is None else _Type.PUT, 0.0, value=text or b"")
            elif count and slots[count - 1].type is _Type.PUT:
                then, now = slots[count - 1].entry, slots[-1].entry
                if (then.type, then.value, then.lease) != (now.type, now.value, now.lease):
                    yield then
            elif slots[-1].type is _Type.PUT:
                yield key_history.Entry(key, _Type.DELETE, 0.0)

    def _is_known(self, slots: Sequence[history_index.Slot], count: int) -> bool:
        """Return whether the first `count` entries of a history show the state of its key."""
        is_next_late = count < len(slots) and slots[count].entry.is_late
        if is_next_late and self._time is not None:  # that change may have come before the time
            return False
        if not count:
            is_purged = any(one.start <= slots[0].key < one.end for one in self.later_purges)
            is_cut = len(slots) >= limits.KV_HISTORY_ENTRIES or slots[0].type is not _Type.PUT
            return not (is_purged or is_cut or is_next_late)
        last = slots[count - 1]
        if last.type is _Type.GAP:  # a key that was absent when its prefix was listed again gets no entry for that
            was_absent = count > 1 and slots[count - 2].type in {_Type.DELETE, _Type.EXPIRE}
            return was_absent and not is_next_late and self._listing is not None and self._listing.seen <= self.place[0]
        return not last.step or last.time <= self._earliest_time
