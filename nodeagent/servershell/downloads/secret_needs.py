"""Decides which secrets a server fetches and which it deletes. This is a pure state machine.

Invariants:

- A secret is never deleted while a current revision needs it, or while a role may fall back to parameters that need
  it.
- Every other secret is deleted after `GRACE_S` seconds.
- A needed secret is requested until it arrives. A secret whose requests keep failing does not delay the other
  secrets.
"""

from collections.abc import Collection

import msgspec

from tiercast.common import backoff
from tiercast_core.document import secret_references

GRACE_S = 3.0  # a worker records its last good parameters only after it has received the next revision
RETRY_MIN_S, RETRY_MAX_S = 0.2, 10.0


class Actions(msgspec.Struct, frozen=True):
    """The secrets that the server should fetch or delete now."""

    fetch: secret_references.Reference | None
    delete: frozenset[str]
    """The stored secret versions to delete, each identified by its version number and digest."""
    deadline: float | None
    """The time at which `SecretFetchPlanner.decide` must be called again, even if nothing has changed."""


class SecretFetchPlanner:
    """Decides which secrets to fetch and delete. It tracks when to request each missing secret again, and how long
    each stored secret has been unneeded.
    """

    def __init__(self) -> None:
        self._desired: frozenset[secret_references.Reference] = frozenset()
        self._failures: dict[str, tuple[int, float]] = {}
        """For each secret version (by pin), the number of failed attempts and the time of the next attempt."""
        self._unneeded_since: dict[str, float] = {}

    def decide(
        self,
        wanted: frozenset[secret_references.Reference],
        stored: Collection[str],
        fallback: Collection[str],
        now: float,
    ) -> Actions:
        """Decide which secret to fetch next and which stored secrets to delete.

        `stored` lists the secret versions that the server has. `fallback` lists the versions that the roles' last
        good parameters use. Both identify a version by its pin, which consists of the version number and the
        digest.
        """
        if wanted != self._desired:  # a revision has arrived, so the connection probably works again
            self._desired, self._failures = wanted, {}
        needed = {reference.pin for reference in wanted}
        self._unneeded_since = {
            pin: self._unneeded_since.get(pin, now) for pin in stored if pin not in needed and pin not in fallback
        }
        delete = frozenset(pin for pin, since in self._unneeded_since.items() if now >= since + GRACE_S)
        missing = sorted(
            (self._failures.get(reference.pin, (0, now))[1], reference)
            for reference in wanted
            if reference.pin not in stored
        )
        if missing and missing[0][0] <= now:
            return Actions(missing[0][1], delete, now)
        deadlines = [due for due, _reference in missing[:1]]
        if any(pin not in needed and pin not in delete for pin in stored):
            deadlines.append(now + GRACE_S)
        return Actions(None, delete, min(deadlines, default=None))

    def record_failure(self, pin: str, jitter: float, now: float) -> int:
        """Record that fetching the secret version `pin` has failed, and return the number of failures so far. The
        next attempt is delayed by an exponential backoff multiplied by `jitter`.
        """
        attempts = self._failures.get(pin, (0, now))[0]
        self._failures[pin] = (
            attempts + 1,
            now + jitter * backoff.delay_s(attempts, RETRY_MIN_S, RETRY_MAX_S),
        )
        return attempts + 1
