"""Counts the keys that are published to each site, and rejects whatever would exceed a site's limits."""

from collections.abc import Iterable, Mapping

from coordinator.keyspace import ceilings
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import published_keys

Sites = Mapping[names.SiteName, tuple[bytes, ...]]
Growth = Mapping[bytes, tuple[int, int]]
"""For each key or prefix, the number of added keys and bytes."""


class SiteQuota:
    """Tracks the number and size of the keys under each published prefix."""

    def __init__(self, sites: Sites, sizes: Mapping[bytes, int]) -> None:
        """Count the existing keys. `sizes` gives the size of every key, including the key's name."""
        self.sites = sites
        self._used = {prefix: [0, 0] for prefixes in sites.values() for prefix in prefixes}
        self._matcher = published_keys.Matcher(self._used)
        for key, size_bytes in sizes.items() if sites else ():
            self.count(key, 1, size_bytes)

    def count(self, key: bytes, keys: int, size_bytes: int) -> None:
        """Add a change of one key to the totals of the published prefixes that contain the key. `keys` and
        `size_bytes` are the increase in the number of keys and in their size, and may be negative.
        """
        for prefix in self._matcher.matching_prefixes(key):
            self._used[prefix][0] += keys
            self._used[prefix][1] += size_bytes

    def check(self, growth: Growth, pending: Iterable[Growth]) -> None:
        """Raise `NoSpaceError` if a write, together with the writes that are not counted yet, would exceed a
        site's limits.
        """
        grown = {
            prefix for key, added in growth.items() if any(added) for prefix in self._matcher.matching_prefixes(key)
        }
        if not grown:
            return
        used = {prefix: list(counts) for prefix, counts in self._used.items()}
        for write in (growth, *pending):
            for key, (keys, size_bytes) in write.items():
                for prefix in self._matcher.matching_prefixes(key):
                    used[prefix][0] += keys
                    used[prefix][1] += size_bytes
        for site, prefixes in self.sites.items():
            if not grown.isdisjoint(prefixes) and (excess := _excess(site, prefixes, used)):
                raise ceilings.LimitError(excess, hint="delete published keys, or use a key that is not published")

    def totals(self) -> dict[names.SiteName, tuple[int, int]]:
        """Return the number and the size of the keys that are published to each site."""
        return {site: _total(prefixes, self._used) for site, prefixes in self.sites.items()}

    def excess(self, site: names.SiteName) -> str:
        """Describe which limit on published keys a site exceeds, or return an empty string if the site is within
        its limits.
        """
        return _excess(site, self.sites[site], self._used)


def _total(prefixes: tuple[bytes, ...], used: Mapping[bytes, list[int]]) -> tuple[int, int]:
    return sum(used[prefix][0] for prefix in prefixes), sum(used[prefix][1] for prefix in prefixes)


def _excess(site: names.SiteName, prefixes: tuple[bytes, ...], used: Mapping[bytes, list[int]]) -> str:
    keys, size_bytes = _total(prefixes, used)
    if keys > limits.PUBLISHED_KEYS:
        return f"too many keys would be published to site {site}: {keys} (limit {limits.PUBLISHED_KEYS})"
    if size_bytes > limits.PUBLISHED_BYTES:
        return (
            f"the keys published to site {site} would be too large: {size_bytes} bytes (limit {limits.PUBLISHED_BYTES})"
        )
    return ""
