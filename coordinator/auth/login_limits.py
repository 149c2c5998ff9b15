"""Rate-limits password attempts. There are three limits: one per source address, one per pair of account and source
address, and one per account.

The limits are token buckets, and the module does no I/O.

- Each attempt is counted in advance, and is taken off the count if it succeeds.
- An attacker at one address cannot lock an account, because the account's bucket refills faster than one address
  can drain it.
- If an account has recently logged in from an address, failed attempts from other addresses never block logins from
  that address.
- Memory use is limited: the least recently used entry is evicted first.
- The coordinator saves the buckets for the next leader (`kept`, `restore`).
"""

import collections

import msgspec

from tiercast.common import limits
from tiercast_core.support import rate_limit
from tiercast_core.trust import connection_limit

OF_SOURCE = rate_limit.RateLimit(limits.TRIES_OF_SOURCE, limits.TRY_OF_SOURCE_S)
OF_ACCOUNT_HERE = rate_limit.RateLimit(limits.TRIES_AT_ACCOUNT, limits.TRY_AT_ACCOUNT_S)
OF_ACCOUNT = rate_limit.RateLimit(limits.TRIES_AT_ACCOUNT_ALL, limits.TRY_AT_ACCOUNT_ALL_S)
"""The rate limit for one account across all source addresses. This limit is higher than the limit per address
(`OF_ACCOUNT_HERE`), so that one or two addresses cannot lock the account.
"""

_Key = tuple[str, ...]
_PACES = {"source": OF_SOURCE, "here": OF_ACCOUNT_HERE, "account": OF_ACCOUNT}
"""The limit for each kind of bucket, by the first part of the bucket's key."""
KEPT_MOST = 1000  # of each kind, at most 250 bytes each, so that they fit one small value of the store


class SavedLimits(msgspec.Struct, frozen=True, array_like=True):
    """The saved state of the login rate limits, which the next leader restores."""

    spent: tuple[tuple[_Key, float], ...] = ()
    """The key of each token bucket, with the amount that has been spent and not yet refilled. The bucket that is
    closest to its limit comes first.
    """
    entered: tuple[_Key, ...] = ()


class LoginLimiter:
    """Tracks the login attempts of all source addresses and accounts in token buckets."""

    def __init__(self, kept: int = limits.TRIES_KEPT) -> None:
        self._kept = kept
        self._tries = rate_limit.Buckets(kept)
        self._entered: collections.OrderedDict[_Key, None] = collections.OrderedDict()
        self.marks = 0
        """A counter that shows the coordinator whether the limits have changed since it last saved them. The
        counter increases with every failed attempt, and with an account's first login from each source address.
        """

    def take(self, account: str, source: str, now: float) -> float:
        """Count one login attempt against the rate limits, and return 0. If a limit has been reached, do not count
        the attempt, and return the number of seconds until the next attempt is allowed.
        """
        buckets = self._buckets(account, source_key_of(source))
        wait_s = max(self._tries.peek(key, pace, now).wait_s for key, pace in buckets)
        if wait_s > 0:
            return wait_s
        self.marks += 1
        for key, pace in buckets:
            self._tries.spend(key, pace, 1.0, now)
        return 0.0

    def record_success(self, account: str, source: str, now: float) -> None:
        """Record a successful login. The attempt no longer counts against the rate limits, and the source address
        becomes a known address of the account.
        """
        source_key = source_key_of(source)
        self.marks -= (account, source_key) in self._entered
        for key, pace in self._buckets(account, source_key):
            self._tries.spend(key, pace, -1.0, now)
        self._tries.forget(("here", account, source_key))
        self._remember_known_source(account, source_key)

    def _remember_known_source(self, account: str, source_key: str) -> None:
        self._entered[account, source_key] = None
        self._entered.move_to_end((account, source_key))
        if len(self._entered) > self._kept:
            self._entered.popitem(last=False)

    def snapshot(self, now: float) -> SavedLimits:
        """Return the state to save for the next leader: the buckets closest to their limits, and the latest
        sources of successful logins. Each list has at most `KEPT_MOST` entries.
        """
        keys = [key for key in self._tries if isinstance(key, tuple)]
        spent = [(key, self._tries.peek(key, _PACES[key[0]], now).spent) for key in keys]
        spent = [item for item in spent if item[1] > 0.0]
        spent.sort(key=lambda item: item[1] / _PACES[item[0][0]].burst, reverse=True)
        return SavedLimits(tuple(spent[:KEPT_MOST]), tuple(self._entered)[-KEPT_MOST:])

    def restore(self, kept: SavedLimits, now: float, ago_s: float) -> None:
        """Restore the login rate limits that the previous leader saved `ago_s` seconds ago. The buckets that are
        closest to their limits are restored last, so that they are the last to be evicted.
        """
        for key, spent in reversed(kept.spent):
            pace = _PACES.get(key[0]) if key else None
            if pace is not None:
                self._tries.spend(key, pace, max(0.0, spent - max(0.0, ago_s) / pace.every_s), now)
        for key in kept.entered:
            self._entered[key] = None

    def _buckets(self, account: str, source_key: str) -> tuple[tuple[_Key, rate_limit.RateLimit], ...]:
        own = ((("source", source_key), OF_SOURCE), (("here", account, source_key), OF_ACCOUNT_HERE))
        return own if (account, source_key) in self._entered else (*own, (("account", account), OF_ACCOUNT))


def source_key_of(source: str) -> str:
    """Return the key under which login attempts from an address are rate-limited. All IPv6 addresses of a /64
    network share one key, because one user may control them all.
    """
    return connection_limit.client_key(source)[: limits.SOURCE_CHARACTERS]
