"""Decides which messages one receiver gets, and when. The module is pure.

Problems that become due together form a group. As with Alertmanager, every message describes one whole group, so a
paging service may track either the groups or the single problems.

Invariants:

- A problem that has lasted for `after` is reported before its end is, even if it has ended in the meantime.
- A notice is forgotten only after its end has been delivered, or if its delivery still fails after `GIVE_UP_S`.
- A message that cannot be delivered delays no other group, unless the receiver has requested a pause.
"""

from collections.abc import Collection, Mapping

import msgspec

from coordinator.status.problems import register
from tiercast.api import problems
from tiercast.common import backoff, units
from tiercast_core.document import receivers, selection

QUIET_S = 5.0  # an update waits this long for further updates
EXPECTED_S = 30.0  # or this long if more is likely; sites reconnect within this time
GATHER_S = 90.0  # but never longer; the silence of a metered site is noticed within this time
FIRST_RETRY_S, LAST_RETRY_S = 5.0, 300.0
LAST_REJECTED_RETRY_S = 3600.0  # a receiver that has rejected a message will most likely do so again
LONGEST_PAUSE_S = 3600.0
GIVE_UP_S = 86400.0
REPEAT_S = 60.0  # Alertmanager forgets its alerts when it restarts

TEST, HEARTBEAT = "test", "heartbeat"
"""The kinds, and the IDs, of the notices that describe no problem."""
OMITTED = "the cause is omitted, because the full message was rejected"
REMOVED = "the receiver was removed from the document, so the problem may still be open"
_REPEAT = "repeat"


class Notice(msgspec.Struct, frozen=True):
    """What one receiver knows, or is about to learn, about one problem."""

    problem: problems.OpenProblem
    changed: float
    """When the problem became due, became critical or ended, as Unix time."""
    group: str = ""
    """The notice's group, or an empty string before the first attempt to send it."""
    is_sent: bool = False
    ended: float = 0.0
    was_warning: bool = False
    """Whether the receiver may know this critical problem as a warning."""

    @property
    def needs_sending(self) -> bool:
        return not self.is_sent or bool(self.ended)

    @property
    def is_resolved(self) -> bool:
        return self.is_sent and bool(self.ended)


class Message(msgspec.Struct, frozen=True):
    """The state of one group, worst problem first."""

    group: str
    notices: tuple[Notice, ...]
    is_brief: bool = False
    """Whether the message must be short and quote no cause, because the receiver has rejected its full form."""


class Result(msgspec.Struct, frozen=True):
    """The result of one attempt to deliver a message."""

    cause: str = ""
    """Why the message was not delivered, or an empty string."""
    is_rejected: bool = False
    """Whether the receiver objects to this message, so that repeating it is of no use."""
    pause_s: float = 0.0
    """For how long the receiver wants no messages at all."""
    is_partial: bool = False
    """Whether the message has reached some of its recipients. It is then not repeated."""
    refusals: Mapping[str, int] = {}
    """The SMTP status of each address for which a mail server has not accepted the message."""

    @property
    def is_processed(self) -> bool:
        """Whether every recipient has either got the message or been refused individually."""
        return self.is_partial or not self.cause


DELIVERED = Result()


class _DeliveryFailure(msgspec.Struct, frozen=True):
    """The failed deliveries of one group."""

    cause: str = ""
    attempts: int = 0
    rejections: int = 0
    retry_at: float = 0.0


_NO_FAILURE = _DeliveryFailure()


class ReceiverOutbox:
    """The notices of one receiver, by the ID of their problem."""

    def __init__(self, name: str, receiver: receivers.Receiver) -> None:
        self.name, self.receiver = name, receiver
        self.notices: dict[str, Notice] = {}
        self.failure = ""
        """Why the last delivery failed."""
        self._failures: dict[str, _DeliveryFailure] = {}
        self._paused_until = 0.0
        self._sending: Message | None = None
        self._expects_more = False
        self._due = {HEARTBEAT: 0.0, _REPEAT: 0.0}
        """When each of the regular messages is sent next."""
        self._last_group = ""

    def configure(self, receiver: receivers.Receiver) -> None:
        if receiver != self.receiver:
            self.receiver, self._due = receiver, dict.fromkeys(self._due, 0.0)
            self.forget_failures()

    def forget_failures(self) -> None:
        self.failure, self._failures, self._paused_until = "", {}, 0.0

    def _wants(self, entry: register.Entry) -> bool:
        problem, receiver = entry.problem, self.receiver
        is_own = problem.id == f"{problems.RECEIVER}/{self.name}"
        is_severe = problem.severity in {problems.CRITICAL, receiver.severity}
        is_selected = not receiver.sites or any(
            problem.site and pattern and selection.matches(problem.site, pattern) for pattern in receiver.sites
        )
        if receiver.applications and set(receiver.applications).isdisjoint(problem.applications):
            return False
        return entry.is_listed and is_severe and is_selected and not (problem.silenced or is_own)

    def update_notices(self, entries: Mapping[str, register.Entry], wall: float, *, is_complete: bool = True) -> int:
        """Update the notices from the open problems, and return how many undelivered notices were given up. Unless
        `entries` is known to be complete, no problem ends.
        """
        replace, after_s = msgspec.structs.replace, units.parse_duration_s(self.receiver.after)
        kept = {
            key: one
            for key, one in self.notices.items()
            if not (self.failure and one.needs_sending and wall - one.changed >= GIVE_UP_S)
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
                kept[key] = Notice(entry.problem, wall, known.group, was_warning=True)
                self._failures.pop(known.group, None)
        pending = {*self._due, *(one.group for one in kept.values() if one.needs_sending)}
        self._failures = {group: one for group, one in self._failures.items() if group in pending}
        return given_up

    def resolve_all(self, inherited: Collection[str], wall: float) -> int:
        """Replace `update_notices` for a removed receiver: end every problem that it may know, except those in
        `inherited`.
        """
        self.notices = {key: one for key, one in self.notices.items() if one.group and key not in inherited}
        return self.update_notices({}, wall)

    def next_message(self, wall: float, now: float) -> Message | None:
        """Return the message to send now. The caller must report the result to `record`."""
        if self._sending is not None or now < self._paused_until:
            return None
        if self._last_group in self._due:  # updates and regular messages alternate
            message = self._next_update(wall, now) or self._next_periodic_message(wall, now)
        else:
            message = self._next_periodic_message(wall, now) or self._next_update(wall, now)
        if message is not None:
            is_brief = bool(self._failures.get(message.group, _NO_FAILURE).rejections)
            self._sending = msgspec.structs.replace(message, is_brief=is_brief)
            self._last_group = message.group
        return self._sending

    def _next_update(self, wall: float, now: float) -> Message | None:
        groups: dict[str, list[Notice]] = {}
        for notice in self.notices.values():
            groups.setdefault(notice.group, []).append(notice)
        failures = {group: self._failures.get(group, _NO_FAILURE) for group in groups}
        for group in sorted(groups, key=lambda name: (failures[name].attempts, not name, name)):
            notices = groups[group]
            if now >= failures[group].retry_at and self._is_ready(notices, wall):
                name = group or f"{wall:.3f}"
                notices = [msgspec.structs.replace(one, group=name) for one in notices]
                self.notices |= {one.problem.id: one for one in notices}
                return Message(name, tuple(sorted(notices, key=lambda one: problems.rank(one.problem))))
        return None

    def _next_periodic_message(self, wall: float, now: float) -> Message | None:
        """Return the heartbeat, or the repetition of the open alerts for Alertmanager, if one of them is due."""
        if self.receiver.format == "alertmanager-api" and now >= self._due[_REPEAT]:
            self._due[_REPEAT] = now + REPEAT_S
            if known := tuple(one for one in self.notices.values() if not one.needs_sending):
                return Message(_REPEAT, known)
            self._failures.pop(_REPEAT, None)
        if self.receiver.heartbeat_s and now >= self._due[HEARTBEAT]:
            self._due[HEARTBEAT] = now + self.receiver.heartbeat_s
            cause = f"it sends this heartbeat every {self.receiver.heartbeat}"
            return announcement(HEARTBEAT, HEARTBEAT, "Tiercast's coordinator is running", cause, wall)
        return None

    def _is_ready(self, notices: Collection[Notice], wall: float) -> bool:
        """Return whether a group has updates, and has waited long enough for further updates."""
        updates = [one for one in notices if one.needs_sending]
        if not updates:
            return False
        ages_s = [abs(wall - one.changed) for one in updates]  # the clock may have been set back
        if max(ages_s) >= GATHER_S:
            return True
        if not updates[0].group:
            return min(ages_s) >= QUIET_S and not self._expects_more
        is_partly_resolved = len(updates) < len(notices) and all(one.is_sent for one in updates)
        return min(ages_s) >= (EXPECTED_S if is_partly_resolved else QUIET_S)

    def record(self, message: Message, result: Result, now: float) -> None:
        """Record the result of sending the message that `next_message` has returned."""
        if not result.is_processed:
            self.record_failure(result.cause, now, is_rejected=result.is_rejected)
        else:
            self.record_delivery(message)
            self.failure = result.cause or self.failure
        self._paused_until = now + min(result.pause_s, LONGEST_PAUSE_S)

    def record_delivery(self, message: Message) -> None:
        """Record that the receiver has accepted a message. The problems may have changed while it was on its way."""
        self._sending = None
        self._failures = {  # the receiver works again, so only the rejected messages keep waiting
            group: one if one.rejections else msgspec.structs.replace(one, retry_at=0.0)
            for group, one in self._failures.items()
            if group != message.group and group not in self._due
        }
        self.failure = next((one.cause for one in self._failures.values()), "")
        for sent in message.notices:
            key = sent.problem.id
            if (known := self.notices.get(key)) is None or known.problem != sent.problem:
                continue
            if sent.is_resolved:
                del self.notices[key]  # if the problem is open again, it is reported anew
            else:
                self.notices[key] = msgspec.structs.replace(known, is_sent=True, changed=known.ended or known.changed)

    def record_failure(self, cause: str, now: float, *, is_rejected: bool = False) -> None:
        """Record that the message was not delivered, and schedule its next attempt. A rejected message is repeated
        soon in its brief form, and after that only rarely.
        """
        message, self._sending, self.failure = self._sending, None, cause
        if message is None:
            return
        before = self._failures.get(message.group, _NO_FAILURE)
        if not is_rejected:
            delay_s = backoff.delay_s(before.attempts, FIRST_RETRY_S, LAST_RETRY_S)
        elif before.rejections:
            delay_s = backoff.delay_s(before.rejections - 1, LAST_RETRY_S, LAST_REJECTED_RETRY_S)
        else:
            delay_s = FIRST_RETRY_S
        rejections = before.rejections + is_rejected
        self._failures[message.group] = _DeliveryFailure(cause, before.attempts + 1, rejections, now + delay_s)
        if message.group in self._due:  # one lost heartbeat should not trip the switch
            self._due[message.group] = min(self._due[message.group], now + delay_s)


def announcement(group: str, kind: str, summary: str, cause: str, wall: float) -> Message:
    """Return a message that describes no problem. `kind` is `TEST` or `HEARTBEAT`."""
    problem = problems.OpenProblem(kind, kind, problems.INFO, summary, cause, "tiercast status", since=wall)
    return Message(group, (Notice(problem, wall),))


class Outboxes(dict[str, ReceiverOutbox]):
    """The outboxes of the active coordinator, by the name of their receiver."""
