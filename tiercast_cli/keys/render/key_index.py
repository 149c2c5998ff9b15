"""Answers the reads of one rendering from the prefixes that it has already read, so that a loop over many keys does not
send a request for each of them. The module is pure.

Invariant: a key counts as missing only if the caller could have read it. A server returns the published part of a
prefix, so a key that is absent from that part may still exist.
"""

import bisect
import collections
from collections.abc import Callable

from tiercast import errors
from tiercast.connection import api_client
from tiercast_cli.keys.render import snapshot
from tiercast_core.support import prefixes

_SEPARATE_READS = 32  # in one top-level folder; after that many, the folder that they have in common is read
DENIED = frozenset({errors.NotAllowedError.code, errors.UsageError.code})


class KeyIndex:
    """The keys that one rendering has read."""

    def __init__(self, fetch: Callable[[snapshot.Selection], snapshot.Values]) -> None:
        self._fetch = fetch
        self._fetched: dict[snapshot.Selection, snapshot.Values] = {}
        self._names: dict[str, list[str]] = {}
        """The sorted names of the keys, for each prefix that has been fetched."""
        self._lengths: set[int] = set()
        self._is_complete: dict[str, bool] = {}
        self._separate: dict[str, list[str]] = collections.defaultdict(list)

    def read(self, selection: snapshot.Selection) -> snapshot.Values:
        """Return the selected keys. Raises the errors of `fetch`."""
        if selection in self._fetched:
            return self._fetched[selection]
        for prefix in {selection.name[:length] for length in self._lengths} & self._names.keys():
            if (values := self._extract(prefix, selection)) or self._can_read_all_of(prefix):
                return values
        values = self._load(selection)
        self._widen(selection)
        return values

    def _load(self, selection: snapshot.Selection) -> snapshot.Values:
        values = self._fetched[selection] = self._fetch(selection)
        if selection.prefix:
            self._names[selection.name] = sorted(values)
            self._lengths.add(len(selection.name))
        return values

    def _try_to_load(self, selection: snapshot.Selection) -> bool:
        try:
            self._load(selection)
        except errors.TiercastError as error:
            if api_client.code_of(error) not in DENIED:
                raise
            return False
        return True

    def _extract(self, prefix: str, selection: snapshot.Selection) -> snapshot.Values:
        values, names = self._fetched[snapshot.Selection(prefix, prefix=True)], self._names[prefix]
        first = end = bisect.bisect_left(names, selection.name)
        while end < len(names) and selection.contains(names[end]):
            end += 1
        return {name: values[name] for name in names[first:end]}

    def _can_read_all_of(self, prefix: str) -> bool:
        """Access is given to prefixes, so whoever may read the key `a/` may read every key that starts with `a/`."""
        if prefix not in self._is_complete:
            self._is_complete[prefix] = self._try_to_load(snapshot.Selection(prefix, prefix=False))
        return self._is_complete[prefix]

    def _widen(self, selection: snapshot.Selection) -> None:
        names = self._separate[snapshot.top_folder(selection)]
        names.append(selection.name)
        if len(names) == _SEPARATE_READS:
            folder = snapshot.Selection(prefixes.common(names).rpartition("/")[0] + "/", prefix=True)
            if folder not in self._fetched and folder.name != snapshot.USER_KEYS:
                self._try_to_load(folder)
            names.clear()
