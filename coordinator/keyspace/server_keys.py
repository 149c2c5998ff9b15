"""Tracks the keys that belong to servers through `keys.report` and `keys.outbox`: counts their space for each prefix,
and keeps users from writing them.
"""

import bisect
from collections.abc import Iterable, Mapping

import anyio

from coordinator.store import commands
from tiercast import errors
from tiercast_core import names
from tiercast_core.document import upward_keys
from tiercast_core.propagation.outbox import messages, receiving


def former_outboxes(templates: upward_keys.Templates, known: tuple[str, ...]) -> tuple[str, ...]:
    """Return the known outboxes that the document no longer lists. A report would overwrite the entries under its
    prefix, so an outbox that overlaps one does not count.
    """
    unlisted = (one for one in known if one not in templates.outbox)
    return tuple(one for one in unlisted if not any(upward_keys.overlap(one, other) for other in templates.report))


class ServerKeys:
    """The servers' keys under the templates of one document."""

    def __init__(
        self, templates: upward_keys.Templates, sizes: Mapping[bytes, int], known: tuple[str, ...] = ()
    ) -> None:
        """Count the existing keys. `sizes` gives the size of every key, including the key's name. `known` are the
        outboxes that this document and earlier ones have listed.
        """
        self.templates, self.former = templates, former_outboxes(templates, known)
        self.has_templates = bool(templates.both or self.former)
        self.delivered = templates.outbox + self.former
        """The outboxes whose entries the store accepts."""
        self.stored: dict[bytes, tuple[int, int]] = {}
        """The number and the size of the keys under each prefix that has any."""
        self.used: dict[bytes, int] = {}
        """The cost of the keys under each prefix that has any."""
        self.reporters: dict[bytes, names.ServerName] = {}
        """The report prefixes of the document's servers."""
        self.outboxes = upward_keys.Matcher(templates.outbox, self.former)
        self._matcher = upward_keys.Matcher(templates.both, self.former)
        self._sorted_reports: list[bytes] = []
        self.total_bytes = self._prefixes = 0
        self._waiting: dict[bytes, anyio.Event] = {}
        self.recount(sizes)

    def recount(self, sizes: Mapping[bytes, int]) -> None:
        self.used, self.stored, self.total_bytes = {}, {}, 0
        for key, size_bytes in sizes.items() if self.has_templates else ():
            self.count(key, 0, size_bytes)

    def set_servers(self, places: Mapping[names.ServerName, names.SiteName]) -> None:
        """Set the document's servers."""
        self._prefixes = len(places) * len(self.templates.both)
        self.reporters = {
            upward_keys.prefix(template, site, server): server
            for template in self.templates.report
            for server, site in places.items()
        }
        self._sorted_reports = sorted(self.reporters)

    def count(self, key: bytes, old_bytes: int, new_bytes: int) -> None:
        """Record that a key has changed its size, which is 0 for a key that does not exist."""
        if prefix := self._matcher.matching_prefix(key):
            growth = (new_bytes and messages.cost(new_bytes)) - (old_bytes and messages.cost(old_bytes))
            self.total_bytes += growth
            if used_bytes := self.used.pop(prefix, 0) + growth:
                self.used[prefix] = used_bytes
            keys, size_bytes = self.stored.pop(prefix, (0, 0))
            if keys := keys + bool(new_bytes) - bool(old_bytes):
                self.stored[prefix] = keys, size_bytes + new_bytes - old_bytes
            if growth < 0 and prefix in self._waiting:
                self._waiting.pop(prefix).set()

    def is_same_outbox(self, one: upward_keys.Owner, other: upward_keys.Owner) -> bool:
        """Return whether the entries under two prefixes have one order. Any outbox of a server may be the successor of
        one that the document no longer lists.
        """
        is_former = one.template in self.former or other.template in self.former
        return one.server == other.server and (one.template == other.template or is_former)

    def free_space(self, prefix: bytes) -> messages.Capacity:
        return receiving.room(self.used.get(prefix, 0), self.total_bytes, self._prefixes)

    def limit_bytes(self, prefix: bytes) -> int:
        return receiving.prefix_limit(self.total_bytes - self.used.get(prefix, 0), self._prefixes)

    def next_deletion(self, prefixes: Iterable[bytes]) -> anyio.Event:
        """Return an event that is set when a key under one of the prefixes is deleted. It replaces the earlier events
        for these prefixes.
        """
        event = anyio.Event()
        self._waiting |= dict.fromkeys(prefixes, event)
        return event

    def check(self, operations: Iterable[commands.Operation]) -> None:
        """Raise `NotAllowedError` if a user's operations write a server's key. Users may delete outbox entries, and
        the reported keys of a server that the document no longer lists.
        """
        for operation in operations:
            if isinstance(operation, commands.Put) and (prefix := self._matcher.matching_prefix(operation.key)):
                raise errors.NotAllowedError(
                    f"the keys under {upward_keys.format_key(prefix)} can be written only by their server",
                    hint="run `tiercast kv put --local` or `tiercast kv send --local` on that server",
                )
            if isinstance(operation, commands.Delete) and (prefix := self._report_in(operation)):
                raise errors.NotAllowedError(
                    f"the keys under {upward_keys.format_key(prefix)} can be deleted only by their server",
                    hint="run `tiercast kv del --local` on that server",
                )

    def _report_in(self, deletion: commands.Delete) -> bytes:
        if (prefix := self._matcher.matching_prefix(deletion.key)) in self.reporters:
            return prefix
        index = bisect.bisect_left(self._sorted_reports, deletion.key)
        return next((one for one in self._sorted_reports[index : index + 1] if one < deletion.end), b"")

    def covers(self, key: bytes) -> bool:
        return bool(self._matcher.matching_prefix(key))

    def reporter(self, key: bytes) -> names.ServerName | None:
        """Return the server that reports a key, if the document lists it."""
        return self.reporters.get(self._matcher.matching_prefix(key))
