"""Produces the events of `tiercast kv watch` from the coordinator.

Invariant: a program that applies every event has the current keys, even if the store no longer has some of the changes.
"""

import contextlib
from collections.abc import Iterator, Sequence

import msgspec

from tiercast import errors
from tiercast.api import kv
from tiercast.connection import api_client, key_requests
from tiercast_cli.console import session
from tiercast_cli.keys import kv_requests
from tiercast_cli.keys.settings import site_text


class Watch:
    """A watch that remembers which keys exist, so that it can name those that are deleted during a gap."""

    def __init__(self, console: session.Session, key: str, *, prefix: bool) -> None:
        self._console, self._key, self._prefix = console, key, prefix
        self._existing: dict[bytes, tuple[str, str]] | None = None
        """The name and the encoding of each key that exists, or None if the keys are not known."""
        self._has_named_base = False

    def batches(self, revision: int, *, initial: bool, previous: bool) -> Iterator[Sequence[kv.Event]]:
        """Yield the changes from `revision` on, or from now on if it is 0. With `initial`, the current keys come first.
        Raises `ConflictError` after a gap whose deletions cannot be known.
        """
        if initial or (self._prefix and not revision):
            start = self._read(keys_only=not initial)
            self._set_existing(start.items)
            revision = start.revision + 1
            if initial:
                yield self._report(start.overriding_sites, _puts(start))
        elif self._prefix:
            with contextlib.suppress(api_client.ProblemError):  # the keys of that time matter only after a gap
                self._set_existing(self._read(revision - 1, keys_only=True).items if revision > 1 else ())
        while True:
            for batch in kv_requests.watch_changes(
                self._console, self._key, revision, prefix=self._prefix, previous=previous
            ):
                yield self._report(batch.overriding_sites, batch.events)
                if batch.reset:
                    break
            current = self._read()
            yield from self._close_gap(current)
            revision = current.revision + 1

    def _close_gap(self, current: kv.Ranged) -> Iterator[Sequence[kv.Event]]:
        self._console.message(
            f"some changes before revision {current.revision} are no longer stored; continuing with the current keys"
        )
        before = self._existing
        remaining = self._set_existing(current.items)
        if before is not None:
            deleted = [name for key, name in sorted(before.items()) if key not in remaining]
        else:
            deleted = [] if self._prefix or remaining else [(self._key, "")]
        items = (kv.Item(key=name, encoding=encoding, mod_revision=current.revision) for name, encoding in deleted)
        yield [kv.Event(type="delete", item=item) for item in items]
        yield self._report(current.overriding_sites, _puts(current))
        if before is None and self._prefix:
            raise errors.ConflictError(
                "cannot report the keys that were deleted, because the store no longer has the revision in --rev",
                hint="discard the keys that you have, and start again with --initial instead of --rev",
            )

    def _report(self, overriding_sites: int | msgspec.UnsetType, events: tuple[kv.Event, ...]) -> Sequence[kv.Event]:
        if overriding_sites and not self._has_named_base:
            self._has_named_base = True
            self._console.message(site_text.describe_use(overriding_sites, self._key))
        for event in events:
            if self._existing is not None and event.type == "delete":
                self._existing.pop(key_requests.key_bytes(event.item), None)
            elif self._existing is not None:
                self._existing[key_requests.key_bytes(event.item)] = event.item.key, event.item.encoding
        return events

    def _set_existing(self, items: tuple[kv.Item, ...]) -> dict[bytes, tuple[str, str]]:
        self._existing = {key_requests.key_bytes(item): (item.key, item.encoding) for item in items}
        return self._existing

    def _read(self, revision: int = 0, *, keys_only: bool = False) -> kv.Ranged:
        query = {"key": self._key, "prefix": self._prefix, "keys_only": keys_only}
        return kv_requests.retry(
            self._console, lambda: key_requests.read_all_blocking(self._console.client(), query, revision)
        )


def _puts(listing: kv.Ranged) -> tuple[kv.Event, ...]:
    return tuple(kv.Event(type="put", item=item) for item in listing.items)
