"""Schedules the coordinator's heartbeats to the relays of metered sites. A metered site uses a longer heartbeat
interval to save traffic. This module does no I/O.

Each heartbeat to such a relay announces the time until the next heartbeat, and the relay uses the same interval for
its own heartbeats. After any change to the signed objects, the default interval applies for `ACTIVE_S`. A rollout
therefore notices an offline site as quickly as it would with the default interval.

Invariant: a silent relay is disconnected after at most the announced interval plus `limits.SILENT_S`.
"""

from collections.abc import Iterable, Mapping

import msgspec

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation.parent import children
from tiercast_core.propagation.protocol import messages, objects

ACTIVE_S = 10.0


class _AnnouncedInterval(msgspec.Struct, frozen=True):
    """The longer heartbeat interval that the coordinator last announced to a site relay, and the time of the
    announcement.
    """

    interval_s: int
    sent_at: float


class HeartbeatSchedule:
    """Tracks the configured heartbeat interval of each metered site's relay, and the interval that was last
    announced to that relay.
    """

    def __init__(self) -> None:
        self.intervals_s: Mapping[names.ServerName, int] = {}
        """The configured interval for each server that runs a relay of a metered site."""
        self._announced: dict[names.LinkId, _AnnouncedInterval] = {}
        self._grace_until: dict[names.LinkId, float] = {}
        """For each relay whose heartbeat interval was shortened, the time by which the relay must have responded."""
        self._numbers: objects.SerialNumbers | None = None
        self._active_until = 0.0

    def due(
        self, connected: Iterable[children.Child], numbers: objects.SerialNumbers, now: float
    ) -> list[tuple[children.Child, int]]:
        """Return the relays of metered sites that need a heartbeat now. Each relay is paired with the interval to
        announce to it, or with 0 for the default interval.

        `numbers` are the serial numbers of the newest signed objects. After these numbers change, the default
        interval applies for `ACTIVE_S`.
        """
        if numbers != self._numbers:
            self._numbers, self._active_until = numbers, now + ACTIVE_S
        beats = []
        for child in connected if self.intervals_s or self._announced else ():
            wanted_s, last = self._desired_interval_s(child, now), self._announced.get(child.link)
            if last is None and not wanted_s:
                continue
            if last is not None and wanted_s == last.interval_s and now < last.sent_at + wanted_s:
                continue
            if last is not None and wanted_s < last.interval_s:
                self._grace_until[child.link] = min(now, child.heard + last.interval_s) + limits.SILENT_S
            if wanted_s:
                self._announced[child.link] = _AnnouncedInterval(wanted_s, now)
            else:
                del self._announced[child.link]
            beats.append((child, wanted_s))
        return beats

    def _desired_interval_s(self, child: children.Child, now: float) -> int:
        follows = child.hello.kind is messages.ChildKind.IC
        is_idle = now >= self._active_until and not child.missing
        return self.intervals_s.get(child.admit.server, 0) if follows and is_idle else 0

    def others(self, connected: Iterable[children.Child]) -> Iterable[children.Child]:
        """Return the children that currently get heartbeats at the default interval."""
        return [child for child in connected if child.link not in self._announced] if self._announced else connected

    def is_silence_expected(self, child: children.Child, now: float) -> bool:
        """Return whether this child's silence is expected, because the child was instructed to use a longer heartbeat
        interval.
        """
        last = self._announced.get(child.link)
        if last is not None and now - child.heard <= last.interval_s + limits.SILENT_S:
            return True
        return now <= self._grace_until.get(child.link, 0.0)

    def on_disconnect(self, link: names.LinkId) -> None:
        """Forget a connection that has closed."""
        self._announced.pop(link, None)
        self._grace_until.pop(link, None)
