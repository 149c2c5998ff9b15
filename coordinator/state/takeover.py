"""Lets a standby coordinator take over from a failed leader without waiting for the leader's lease to expire.

The built-in store notices within a second or two that a member has failed. With an external store, a standby has
no such evidence and waits for the lease.

Invariant: ending a lease early is always safe, because the next leader increments the term before it writes.
"""

import contextlib

import anyio

from coordinator.state import keys, records
from coordinator.store import port
from tiercast import errors
from tiercast_core import names

CHECK_S = 0.1  # each check reads only this member's memory
DEFER_S = 10.0  # for how long a coordinator whose store member has diverged leaves a free lease to the others


class Deferral:
    """Lets the other coordinators compete for a free lease first."""

    def __init__(self) -> None:
        self._since: float | None = None

    def must_wait(self, now: float, *, is_wanted: bool) -> bool:
        """Return whether this coordinator must leave the lease alone. `is_wanted` says that the lease is free, and
        that another coordinator should get it. After `DEFER_S` in that state, one attempt is allowed.
        """
        since = now if self._since is None else self._since
        self._since = since if is_wanted and now - since < DEFER_S else None
        return self._since is not None


async def wait_for_lease_change(store: port.Store, timeout_s: float) -> None:
    """Wait until the leader lease has changed or its holder has failed, for at most `timeout_s`."""
    if not isinstance(store, port.Replicated):
        await anyio.sleep(timeout_s)
        return
    lease = store.local(keys.LEASE)
    with anyio.move_on_after(timeout_s):
        await anyio.sleep(CHECK_S)
        while store.local(keys.LEASE) == lease and _failed_holder(store, lease) is None:  # noqa: ASYNC110 silence causes no event
            await anyio.sleep(CHECK_S)


async def evict_failed_leader(store: port.Store) -> names.ServerId | None:
    """If the leader has failed, revoke its leadership lease and return its server's id. Otherwise return None.
    Errors of the store are passed on to the caller.

    The timers of all leases are restarted, because users could not renew their leases while the leader was down.
    """
    if not isinstance(store, port.Replicated):
        return None
    lease = store.local(keys.LEASE)
    server = _failed_holder(store, lease)
    if lease is None or server is None:
        return None
    store.restart_lease_timers()
    with contextlib.suppress(errors.NotFoundError):  # the lease has expired
        await store.revoke(lease.lease)
        return server
    return None


def _failed_holder(store: port.Replicated, lease: port.KeyValue | None) -> names.ServerId | None:
    if lease is None:
        return None
    server = records.TERM.decode(lease.value).server
    return server if store.has_failed(server) else None
