"""Parses maintenance windows, and finds the window that a document sets for a site. The module is pure.

A window is a list of periods of local time, such as `Mon-Thu 22:00-05:00, Sun 02:00-06:00`. The compiler stores a
site's window in a label.
"""

import datetime as dt
import functools
import re
from collections.abc import Sequence

import msgspec

from tiercast import errors
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import model, rollout_settings

LABEL = "tiercast.window"
PER_SITE = "per site"
"""Stands for the window of a rollout whose sites have different windows."""
EXAMPLE = (
    "write two times of day, optionally after the days on which the window opens, such as "
    '"22:00-05:00" or "Mon-Thu 22:00-05:00"'
)

_DAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_EVERY_DAY = frozenset(range(7))
_TIME = r"([01]?[0-9]|2[0-3]):([0-5][0-9])"
_DASH = " ?[-\u2013] ?"
_RANGE = rf"[a-z]+(?:{_DASH}[a-z]+)?"
_PERIOD = re.compile(
    rf" *(?:({_RANGE}(?:, ?{_RANGE})*) +)?{_TIME}{_DASH}(?:{_TIME}|24:00) *(?:[,;](?=.)|\Z)",
    re.ASCII | re.IGNORECASE,
)


class Period(msgspec.Struct, frozen=True):
    """A period of local time, which may span midnight."""

    opens: dt.time
    closes: dt.time
    days: frozenset[int] = _EVERY_DAY
    """The days of the week on which the period opens. Monday is 0."""
    days_text: str = ""

    def contains(self, moment: dt.datetime) -> bool:
        """Return whether a local date and time is within the period."""
        time, day = moment.time(), moment.weekday()
        if self.opens < self.closes:
            return day in self.days and self.opens <= time < self.closes
        return (day in self.days and time >= self.opens) or ((day - 1) % 7 in self.days and time < self.closes)

    def __str__(self) -> str:
        closes = "24:00" if self.closes == dt.time() else f"{self.closes:%H:%M}"
        return f"{self.days_text and f'on {self.days_text} '}between {self.opens:%H:%M} and {closes}"


class Window(msgspec.Struct, frozen=True):
    """The periods in which the servers of a site may restart their programs."""

    periods: tuple[Period, ...]

    @classmethod
    def parse(cls, text: str) -> Window:
        """Parse a maintenance window. Raises `UsageError` if the text is not a valid window."""
        return _parse(text)

    @property
    def is_daily(self) -> bool:
        """Whether the window is the same single period on every day."""
        return len(self.periods) == 1 and not self.periods[0].days_text

    def is_open(self, wall: float, zone: dt.tzinfo) -> bool:
        """Return whether the maintenance window is open at the Unix time `wall` in the time zone `zone`."""
        moment = dt.datetime.fromtimestamp(wall, zone)
        return any(period.contains(moment) for period in self.periods)

    def next_opening(self, wall: float, zone: dt.tzinfo) -> dt.datetime:
        """Return the first local time, from the Unix time `wall` onwards, at which the window is open."""
        if self.is_open(wall, zone):
            return dt.datetime.fromtimestamp(wall, zone)
        openings = _upcoming_opening_times(self, dt.datetime.fromtimestamp(wall, zone).date(), zone)
        return dt.datetime.fromtimestamp(min(time for time in openings if time > wall), zone)

    def __str__(self) -> str:
        return " or ".join(map(str, self.periods))


@functools.lru_cache(maxsize=1024)  # an agent whose change waits for the window asks after every event
def _upcoming_opening_times(window: Window, today: dt.date, zone: dt.tzinfo) -> tuple[float, ...]:
    openings: list[float] = []
    for date in (today + dt.timedelta(days) for days in range(15)):  # summer time can skip one opening
        for period in (period for period in window.periods if date.weekday() in period.days):
            local = dt.datetime.combine(date, period.opens, zone)
            first, second = sorted(local.replace(fold=fold).timestamp() for fold in (0, 1))
            minutes = range(round(first), round(second) + 1, 60)  # several if the clock changes then
            openings += (time for time in minutes if window.is_open(time, zone))
    return tuple(openings)


@functools.lru_cache(maxsize=1024)
def _parse(text: str) -> Window:
    if len(text) > limits.WINDOW_CHARACTERS:
        raise errors.UsageError(
            f"the maintenance window is too long: {len(text):,} characters (limit {limits.WINDOW_CHARACTERS})",
            hint=EXAMPLE,
        )
    periods, position = list[Period](), 0
    while position < len(text) or not periods:
        match = _PERIOD.match(text, position)
        if match is None:
            raise errors.UsageError(f"{text[:80]!r} is not a valid maintenance window", hint=EXAMPLE)
        periods.append(_period(match))
        position = match.end()
    return Window(tuple(periods))


def _period(match: re.Match[str]) -> Period:
    days, numbers = match[1] or "", [int(group or 0) for group in match.groups()[1:]]
    opens, closes = dt.time(numbers[0], numbers[1]), dt.time(numbers[2], numbers[3])
    is_whole_day = bool(days) and match[4] is None
    if opens == closes and not is_whole_day:
        raise errors.UsageError(
            f"the maintenance window {match[0].strip(' ,;')} opens and closes at the same time",
            hint='write whole days with their names, as in "Mon-Sun 00:00-24:00", or remove the window',
        )
    if not days:
        return Period(opens, closes)
    ranges = [[_day(name) for name in re.split(_DASH, part.strip())] for part in days.split(",")]
    numbered = {(ends[0] + step) % 7 for ends in ranges for step in range((ends[-1] - ends[0]) % 7 + 1)}
    written = ",".join("-".join(_DAYS[day][:3].title() for day in ends) for ends in ranges)
    return Period(opens, closes, frozenset(numbered), written)


def _day(name: str) -> int:
    for number, day in enumerate(_DAYS):
        if len(name) >= len("mon") and day.startswith(name.lower()):
            return number
    raise errors.UsageError(
        f"{name[:40]!r} in the maintenance window is not a day of the week",
        hint='write Mon, Tue, Wed, Thu, Fri, Sat or Sun, as in "Mon-Thu 22:00-05:00"',
    )


def as_text(window: str | Sequence[str]) -> str:
    """Return a window as one string. A document may also write a window as a list of periods."""
    return window if isinstance(window, str) else ", ".join(window)


def of_site(document: model.Document, site: names.SiteName) -> str:
    """Return the window that a document sets for a site, or an empty string. A site's own window replaces the window
    in the `rollout` section.
    """
    entry = document.sites.get(site)
    return (entry is not None and entry.labels.get(LABEL)) or of_document(document)


def of_change(old: model.Document, new: model.Document, site: names.SiteName) -> str:
    """Return a site's window for the change from `old` to `new`. A site that the change removes keeps its
    own window.
    """
    before = old.sites.get(site)
    own = before is not None and site not in new.sites and before.labels.get(LABEL)
    return own or of_site(new, site)


def of_document(document: model.Document) -> str:
    """Return the window in the `rollout` section of a document, or an empty string."""
    return rollout_settings.of_document(document).window


def has_site_windows(document: model.Document) -> bool:
    """Return whether any site of a document has its own window."""
    return any(site.labels.get(LABEL) for site in document.sites.values())
