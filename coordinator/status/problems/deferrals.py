"""Keeps the e-mails that a mail server has deferred for some of their recipients. The module is pure.

Invariants:

- An e-mail is repeated unchanged, and only to the addresses that have neither got it nor been rejected permanently.
- Each address gets the e-mails of one group in their order, and delays no other address.
"""

from collections.abc import Collection, Mapping

import msgspec

from coordinator.status.problems import outbox
from tiercast.common import backoff, wording

_TOO_MANY_RECIPIENTS = 552  # temporary despite its first digit; see RFC 5321, section 4.5.3.1.10


class DeferredMail(msgspec.Struct, frozen=True):
    """An encoded e-mail, and the addresses that still lack it."""

    group: str
    body: bytes
    to: tuple[str, ...]
    queued: float
    """When the e-mail was first deferred, as Unix time."""
    cause: str = ""


def describe(refusals: Mapping[str, int]) -> str:
    """Describe the SMTP status of each refused address. Return an empty string if there is none."""
    listed: dict[str, list[str]] = {}
    for address, code in refusals.items():
        verb = "deferred" if _is_temporary(code) else "rejected"
        listed.setdefault(verb, []).append(f"{address} (SMTP status {code})")
    return "; ".join(f"it {verb} mail to {wording.listing(items)}" for verb, items in listed.items())


def _is_temporary(code: int) -> bool:
    return code < 500 or code == _TOO_MANY_RECIPIENTS


def _split_refusals(result: outbox.Result) -> tuple[dict[str, int], dict[str, int]]:
    """Return the deferred and the rejected addresses."""
    deferred = {address: code for address, code in result.refusals.items() if _is_temporary(code)}
    return deferred, {address: code for address, code in result.refusals.items() if address not in deferred}


class Queue:
    """The deferred e-mails of one receiver, by ascending numbers."""

    def __init__(self) -> None:
        self.mails: dict[int, DeferredMail] = {}
        self._retries: dict[int, tuple[int, float]] = {}
        """The number of failed attempts of each e-mail, and the time of its next one."""
        self._sending: int | None = None

    @property
    def failure(self) -> str:
        """Why an e-mail is waiting, or an empty string."""
        return next((mail.cause for mail in self.mails.values() if mail.cause), "")

    def waiting_addresses(self, group: str) -> set[str]:
        """Return the addresses for which the next e-mail of a group must queue behind an earlier one."""
        return {address for mail in self.mails.values() if mail.group == group for address in mail.to}

    def add(self, mail: DeferredMail, attempted: Collection[str], result: outbox.Result, now: float) -> outbox.Result:
        """Queue an e-mail that the server has processed for the `attempted` addresses, if any address still needs it.
        Return the result without the deferrals. If every address was rejected, the message counts as undelivered.
        """
        deferred, rejected = _split_refusals(result)
        if remaining := tuple(one for one in mail.to if one in deferred or one not in attempted):
            number = max(*self.mails, self._sending or 0, 0) + 1
            self.mails[number] = msgspec.structs.replace(mail, to=remaining, cause=describe(deferred))
            self._retries[number] = 1, now + outbox.FIRST_RETRY_S
        return outbox.Result(describe(rejected), is_partial=rejected.keys() < set(mail.to))

    def prune(self, recipients: Collection[str], wall: float) -> str:
        """Forget the addresses that have left `recipients`, and give up old e-mails. Return what was given up."""
        given_up: set[str] = set()
        for number, mail in tuple(self.mails.items()):
            remaining = tuple(one for one in mail.to if one in recipients)
            if wall - mail.queued >= outbox.GIVE_UP_S:
                given_up.update(remaining)
                remaining = ()
            self._update(number, remaining, mail.cause)
        return f"mail to {wording.listing(sorted(given_up))} was given up after a day" if given_up else ""

    def next_mail(self, now: float) -> DeferredMail | None:
        """Return the e-mail to repeat now, with the addresses to try. The caller must report the result to `record`."""
        if self._sending is not None:
            return None
        behind: set[tuple[str, str]] = set()
        due: list[tuple[float, int, tuple[str, ...]]] = []
        for number, mail in sorted(self.mails.items()):
            addresses = tuple(one for one in mail.to if (mail.group, one) not in behind)
            if addresses and now >= (retry_at := self._retries.get(number, (0, 0.0))[1]):
                due.append((retry_at, number, addresses))
            behind.update((mail.group, one) for one in mail.to)
        if not due:
            return None
        _retry_at, self._sending, addresses = min(due)
        return msgspec.structs.replace(self.mails[self._sending], to=addresses)

    def record(self, attempt: DeferredMail, result: outbox.Result, now: float) -> str:
        """Record the result of repeating an e-mail. Return why an address will never get it, or an empty string."""
        number, self._sending = self._sending, None
        if number is None or (mail := self.mails.get(number)) is None:
            return ""
        attempts = self._retries.get(number, (0, 0.0))[0]
        self._retries[number] = (
            attempts + 1,
            now + backoff.delay_s(attempts, outbox.FIRST_RETRY_S, outbox.LAST_RETRY_S),
        )
        if not (result.is_processed or result.is_rejected):
            self._update(number, mail.to, result.cause)
            return ""
        deferred, rejected = _split_refusals(result)
        remaining = tuple(one for one in mail.to if one in deferred or one not in attempt.to)
        self._update(number, remaining, describe(deferred))
        return result.cause if result.is_rejected else describe(rejected)

    def _update(self, number: int, remaining: tuple[str, ...], cause: str) -> None:
        if remaining:
            self.mails[number] = msgspec.structs.replace(self.mails[number], to=remaining, cause=cause)
        else:
            del self.mails[number]
            self._retries.pop(number, None)


class Queues(dict[str, Queue]):
    """The queues of the active coordinator, by the name of their receiver."""
