"""Computes the times at which a cron expression is due. The module is pure.

Daylight saving time is handled as in Debian's cron. A job with a fixed hour and minute runs once on the day when
the clocks change. A job with `*` as its hour or minute keeps running at its usual intervals of elapsed time.
"""

import datetime as dt
import hashlib
import re
from collections.abc import Iterator

import cronsim
import msgspec

EXPRESSION_CHARACTERS = 400
_FIELDS = "minute, hour, day of the month, month and day of the week"
_SHORTHANDS = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_RULES = (
    "the minute must be from 0 to 59",
    "the hour must be from 0 to 23",
    "the day must be from 1 to 31",
    "the month must be from 1 to 12 or from JAN to DEC",
    "the day of the week must be from 0 to 7 or from SUN to SAT",
)
_BOUNDS = ((0, 59), (0, 23), (1, 31), (1, 12), (0, 6))
_UNITS = (("minutes", "hour"), ("hours", "day"), ("days", "month"), ("months", "year"), ("days", "week"))
_NAMES = {
    3: ("", "JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"),
    4: ("SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"),
}
"""The names of the values of a field, by the position of the field."""
_DAY_OF_MONTH = 2
_TO_SUNDAY = re.compile(r"\b(MON|TUE|WED|THU|FRI|SAT|[1-6])-(?:SUN|0)\b", re.IGNORECASE)


class Schedule(msgspec.Struct, frozen=True):
    """The times at which a job runs: a cron expression, its time zone, and a fixed delay (`offset_s`) that is added
    to each time.
    """

    expression: str
    zone: dt.tzinfo = dt.UTC
    offset_s: int = 0

    @property
    def key(self) -> str:
        """A string that identifies the schedule by its cron expression and time zone, used to detect that the
        schedule has changed.
        """
        return f"{self.expression} {self.zone}"

    def next_after(self, wall: float) -> float | None:
        """Return the first due time after `wall`, in seconds since 1970, or None if there is none."""
        start = dt.datetime.fromtimestamp(wall - self.offset_s, self.zone)
        times = cronsim.CronSim(_normalize_for_cronsim(self.expression), start)
        # In an hour that is repeated, the library first returns times from the earlier of the two hours.
        return next((due for time in times if (due := time.timestamp() + self.offset_s) > wall), None)


def _normalize_for_cronsim(expression: str) -> str:
    """Expand a shorthand, and write Sunday as 7 at the end of a range, where the library would read it as 0."""
    *fields, weekdays = _SHORTHANDS.get(expression, expression).split() or [""]
    return " ".join((*fields, _TO_SUNDAY.sub(r"\1-7", weekdays)))


def offset_s(server: str, role: str, spread_s: float) -> int:
    """Return by how many seconds a job's runs are delayed, so that servers do not all run the job at once.

    The delay is less than `spread_s`, and is the same for every run.
    """
    digest = hashlib.sha256(f"{server}/{role}".encode()).digest()
    return int.from_bytes(digest[:8]) % max(1, int(spread_s))


def check(expression: str) -> None:
    """Raise `ValueError` if `expression` is not a valid cron expression, or if it never matches any date."""
    if len(expression) > EXPRESSION_CHARACTERS:
        raise ValueError(f"schedule is too long: {len(expression)} characters (limit {EXPRESSION_CHARACTERS})")
    problem = _problem(expression)
    if problem:
        raise ValueError(f"invalid schedule {expression!r}: {problem}")


def _problem(expression: str) -> str:
    if expression in _SHORTHANDS:
        return ""
    if expression.startswith("@"):
        return f"the shorthands are {', '.join(_SHORTHANDS)}"
    if len(expression.split()) != 5:
        return f'a cron expression must have five fields ({_FIELDS}), as in "0 2 * * *"'
    if _is_valid(expression):
        return ""
    for position, field in enumerate(expression.split()):
        if not _is_valid(" ".join(field if other == position else "*" for other in range(5))):
            return _explain_reversed_range(position, field) or _RULES[position]
    return "the given day does not exist in the given month"


def _explain_reversed_range(position: int, field: str) -> str:
    """Explain the first range in a field whose end comes before its start, or return an empty string."""
    names, (lowest, highest) = _NAMES.get(position, ()), _BOUNDS[position]
    for item in field.upper().split(","):
        first, _, last = item.partition("/")[0].partition("-")
        numbers = [
            names.index(word) if word in names else int(word) if word.isdecimal() else -1 for word in (first, last)
        ]
        if lowest <= numbers[1] < numbers[0] <= highest + (position == 4):
            shift = position == 4  # the week is written from Monday (1) to Sunday (7)
            end = (*names, "SUN")[highest + shift] if first in names else highest + shift
            start = names[lowest + shift] if last in names else lowest + shift
            parts = [f"{low}-{high}" if str(low) != str(high) else low for low, high in ((first, end), (start, last))]
            return f"the range {first}-{last} wraps around, but a range must ascend; write {parts[0]},{parts[1]}"
    return ""


def find_warnings(expression: str) -> Iterator[tuple[str, str]]:
    """Yield a message and a hint for each part of a valid cron expression that does not mean what it seems to say."""
    fields = _SHORTHANDS.get(expression, expression).split()
    minute, hour, day, _month, weekday = fields
    if minute == "*" and hour != "*" and ("-" not in hour or "/" in hour):
        yield (
            f"the schedule runs the job 60 times in each hour that {hour} selects, because its minute is *",
            f'to run the job once in such an hour, write "0 {" ".join(fields[1:])}"',
        )
    for position, field in enumerate(fields):
        yield from _uneven_step_warnings(position, field)
    if not day.startswith("*") and not weekday.startswith("*"):
        yield (
            (
                f"the schedule runs the job on day {day} of the month and also on every weekday {weekday}, "
                "not only when both match"
            ),
            "set one of the two fields to *, and let the program check the other condition",
        )


def _uneven_step_warnings(position: int, field: str) -> Iterator[tuple[str, str]]:
    (lowest, highest), (unit, period) = _BOUNDS[position], _UNITS[position]
    for item in field.split(","):
        values, _, step = item.partition("/")
        is_endless = "-" not in values or values == f"{lowest}-{highest}"
        if not step.isdecimal() or int(step) == 1 or not is_endless:
            continue
        if position == _DAY_OF_MONTH or (highest - lowest + 1) % int(step):
            yield (
                (
                    f"{item} in the schedule does not mean every {int(step)} {unit}, because the count "
                    f"starts again in each {period}"
                ),
                f"list the {unit} at which the job should run, or use a step that divides the {period} evenly",
            )


def _is_valid(expression: str) -> bool:
    try:
        return Schedule(expression).next_after(0.0) is not None
    except cronsim.CronSimError:
        return False
