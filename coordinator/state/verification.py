"""Lets a standby find out whether it may serve reads from an external store.

A copy of the store contains the leader's lease and the leader's last verification, so neither proves anything. The
standby therefore writes a request, and serves only after the leader has verified the store at a later revision.
"""

import math

from coordinator.state import keys, leadership
from coordinator.store import commands, port
from tiercast import errors
from tiercast.common import limits
from tiercast_core import effects


class Verification:
    """What one standby knows about its store."""

    def __init__(self, store: port.Store, clock: effects.Clock) -> None:
        self._store, self._clock = store, clock
        self._request_revision = 0
        self._checked_at = -math.inf

    def reset(self) -> None:
        """Require a new verification, because the store may have been replaced by a copy."""
        self._request_revision = 0

    async def check(self) -> bool:
        """Return whether the current leader has found this very store intact. Return False if the store fails."""
        try:
            return await self._check()
        except errors.TiercastError:
            self.reset()
            return False

    async def _check(self) -> bool:
        verified, lease = await self._store.get(keys.VERIFIED_TERM), await self._store.get(keys.LEASE)
        previous, self._checked_at = self._checked_at, self._clock.monotonic()
        if self._checked_at - previous > leadership.lease_factor(self._store) * limits.LEASE_TTL_S:
            self.reset()  # a suspended process would not have noticed an outage
        if verified is None or lease is None or verified.value != lease.value:
            return False
        if not self._request_revision:
            request = commands.Txn((), (commands.put(keys.VERIFICATION_REQUEST, b""),))
            self._request_revision = (await self._store.commit(request)).revision
        return verified.mod_revision > self._request_revision
