"""Decides which messages one receiver gets, and when. The module is pure.

Problems that become due together form a group. As with Alertmanager, every message describes one whole group, so a
paging service may track either the groups or the single problems.

Invariants:

- A problem that has lasted for `after` is reported before its end is, even if it has ended in the meantime.
- A notice is forgotten only after its end has been delivered, or if its delivery still fails after `GIVE_UP_S`.
"""

from collections.abc import Collection, Mapping

import msgspec

from coordinator.apitypes import problems
from coordinator.config import receivers, selection
from coordinator.mic.problems import register
from coordinator.support import backoff, units

QUIET_S = 5.0  # news waits this long for more news
EXPECTED_S = 30.0  # or this long if more is likely; sites reconnect within this time
GATHER_S = 90.0  # but never longer; the silence of a metered site is noticed within this time
FIRST_RETRY_S, LAST_RETRY_S = 5.0, 300.0
GIVE_UP_S = 86400.0


class Notice(msgspec.Struct, frozen=True):
    """What one receiver knows, or is about to learn, about one problem."""

    problem: problems.OpenProblem
    changed: float
    """When the problem became due, became critical or ended, as Unix time."""
    group: str = ""
    """The notice's group, or an empty string before the first attempt to send it."""
    is_sent: bool = False
    ended: float = 0.0

    @property
    def is_news(self) -> bool:
        return not self.is_sent or bool(self.ended)

    @property
    def is_resolved(self) -> bool:
        return self.is_sent and bool(self.ended)


class Message(msgspec.Struct, frozen=True):
    """The state of one group, worst problem first."""

    group: str
    notices: tuple[Notice, ...]


class Outbox:
    """The notices of one receiver, by the ID of their problem."""

    def __init__(self, name: str, receiver: receivers.Receiver) -> None:
        self.name, self.receiver = name, receiver
        self.notices: dict[str, Notice] = {}
        self.failure = ""
        """Why the last delivery failed."""
        self._failures = 0
        self._retry_at = 0.0
        self._is_sending = False
        self._expects_more = False

    def configure(self, receiver: receivers.Receiver) -> None:
        if receiver != self.receiver:
            self.receiver = receiver
            self.forget_failures()

    def forget_failures(self) -> None:
        self.failure, self._failures, self._retry_at = "", 0, 0.0

    def _wants(self, entry: register.Entry) -> bool:
        problem, receiver = entry.problem, self.receiver
        is_own = problem.id == f"{problems.RECEIVER}/{self.name}"
        is_severe = problem.severity in {problems.CRITICAL, receiver.severity}
        is_selected = not receiver.sites or any(
            problem.site and pattern and selection.matches(problem.site, pattern)
            for pattern in receiver.sites
        )
        return entry.is_listed and is_severe and is_selected and not (problem.silenced or is_own)

    def follow(self, entries: Mapping[str, register.Entry], wall: float, *, is_complete: bool = True) -> int:
        """Update the notices from the open problems, and return how many undelivered notices were given up. Unless
        `entries` is known to be complete, no problem ends.
        """
        replace, after_s = msgspec.structs.replace, units.seconds(self.receiver.after)
        kept = {
            key: one
            for key, one in self.notices.items()
            if not (self.failure and one.is_news and wall - one.changed >= GIVE_UP_S)
        }
        given_up, self.notices, self._expects_more = len(self.notices) - len(kept), kept, False
        for key, notice in kept.items():
            if key in entries and notice.ended:
                kept[key] = replace(notice, ended=0.0)
            elif key not in entries and is_complete and not notice.ended:
                kept[key] = replace(notice, changed=wall if notice.is_sent else notice.changed, ended=wall)
        for key, entry in entries.items():
            known, due_in_s = kept.get(key), entry.noticed + after_s - wall
            if not self._wants(entry):
                if known is not None and not known.group:
                    del kept[key]
            elif known is None and due_in_s > 0:
                self._expects_more |= due_in_s <= EXPECTED_S
            elif known is None or not known.group:
                kept[key] = Notice(entry.problem, wall if known is None else known.changed)
            elif entry.problem.severity == problems.CRITICAL != known.problem.severity:
                kept[key] = Notice(entry.problem, wall, known.group)
        return given_up

    def next_message(self, wall: float, now: float) -> Message | None:
        """Return the message to send now. The caller must report the result to `delivered` or `failed`."""
        if self._is_sending or now < self._retry_at:
            return None
        groups: dict[str, list[Notice]] = {}
        for notice in self.notices.values():
            groups.setdefault(notice.group, []).append(notice)
        for group in sorted(groups, key=lambda name: (not name, name)):  # new notices come last
            notices = groups[group]
            if self._is_ready(notices, wall):
                name = group or f"{wall:.3f}"
                notices = [msgspec.structs.replace(one, group=name) for one in notices]
                self.notices |= {one.problem.id: one for one in notices}
                self._is_sending = True
                return Message(name, tuple(sorted(notices, key=lambda one: problems.rank(one.problem))))
        return None

    def _is_ready(self, notices: Collection[Notice], wall: float) -> bool:
        """Return whether a group has news, and has waited long enough for further news."""
        news = [one for one in notices if one.is_news]
        if not news:
            return False
        ages_s = [abs(wall - one.changed) for one in news]  # the clock may have been set back
        if max(ages_s) >= GATHER_S:
            return True
        if not news[0].group:
            return min(ages_s) >= QUIET_S and not self._expects_more
        is_partly_resolved = len(news) < len(notices) and all(one.is_sent for one in news)
        return min(ages_s) >= (EXPECTED_S if is_partly_resolved else QUIET_S)

    def delivered(self, message: Message) -> None:
        """Record that the receiver has accepted a message. The problems may have changed while it was on its way."""
        self._is_sending = False
        self.forget_failures()
        for sent in message.notices:
            key = sent.problem.id
            if (known := self.notices.get(key)) is None or known.problem != sent.problem:
                continue
            if sent.is_resolved:
                del self.notices[key]  # if the problem is open again, it is reported anew
            else:
                self.notices[key] = msgspec.structs.replace(
                    known, is_sent=True, changed=known.ended or known.changed
                )

    def failed(self, cause: str, now: float) -> None:
        """Record that a message was not delivered, and schedule the next attempt."""
        self._retry_at = now + backoff.delay_s(self._failures, FIRST_RETRY_S, LAST_RETRY_S)
        self._is_sending, self.failure, self._failures = False, cause, self._failures + 1


class Outboxes(dict[str, Outbox]):
    """The outboxes of the active coordinator, by the name of their receiver."""
