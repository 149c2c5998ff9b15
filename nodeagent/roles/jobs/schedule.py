"""Computes the times at which a cron expression is due. The module is pure.

Daylight saving time is handled as in Debian's cron. A job with a fixed hour and minute runs once on the day when
the clocks change. A job with `*` as its hour or minute keeps running at its usual intervals of elapsed time.
"""

import datetime as dt
import hashlib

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
        times = cronsim.CronSim(_SHORTHANDS.get(self.expression, self.expression), start)
        # In an hour that is repeated, the library first returns times from the earlier of the two hours.
        return next((due for time in times if (due := time.timestamp() + self.offset_s) > wall), None)


def offset_s(server: str, role: str, spread_s: float) -> int:
    """Return by how many seconds a job's runs are delayed, so that servers do not all run the job at once.

    The delay is less than `spread_s`, and is the same for every run.
    """
    digest = hashlib.sha256(f"{server}/{role}".encode()).digest()
    return int.from_bytes(digest[:8]) % max(1, int(spread_s))


def check(expression: str) -> None:
    """Raise `ValueError` if `expression` is not a valid cron expression, or if it never matches any date."""
    if len(expression) > EXPRESSION_CHARACTERS:
        raise ValueError(
            f"schedule is too long: {len(expression)} characters (limit {EXPRESSION_CHARACTERS})"
        )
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
            return _RULES[position]
    return "the given day does not exist in the given month"


def _is_valid(expression: str) -> bool:
    try:
        return Schedule(expression).next_after(0.0) is not None
    except cronsim.CronSimError:
        return False
