"""Turns the snapshots and the cache of `kv exec --restart` into the values of `settings_fallback`, and back."""

import collections
import os
import time
from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from tiercast.settings import cache_file, caches, deferred, live, sources
from tiercast_cli.console import session
from tiercast_core.settings import program_starts, settings_fallback, settings_turns

_COMBINATIONS = 16  # more than the state machine compares at one time


class Values(NamedTuple):
    variables: Mapping[str, str]
    """The program's whole environment, so that the change of an overridden key causes no restart."""
    converted: live.Converted[dict[str, str]]
    digest: str

    @property
    def snapshot(self) -> sources.Snapshot:
        return self.converted.snapshot

    @property
    def keys(self) -> dict[str, str | None]:
        return self.snapshot.keys


def build_environment(console: session.Session, variables: Mapping[str, str]) -> dict[str, str]:
    """Return a program's environment, in which an inherited variable wins."""
    return {**{name: os.fsdecode(text.encode()) for name, text in variables.items()}, **console.environment}


class Keeper:
    """The values of one program, with settings that have begun."""

    def __init__(self, console: session.Session, settings: deferred.DeferredSettings[dict[str, str]]) -> None:
        self._console, self._settings = console, settings
        self._combined = collections.deque[tuple[sources.Snapshot, Values | None]](maxlen=_COMBINATIONS)

    def build(self, converted: live.Converted[dict[str, str]]) -> Values:
        digest = settings_turns.compute_digest(converted.snapshot.keys, converted.snapshot.secrets.state)
        return Values(build_environment(self._console, converted.settings), converted, digest)

    def load_fallback(
        self, kept: live.Converted[dict[str, str]] | None, *, has_check: bool
    ) -> settings_fallback.Fallback[Values]:
        """The values that the replicas have `kept` are the first fallback, and replace unproven ones. Without them and
        without a readiness check, an empty cache takes the first values immediately.
        """
        loaded, first = self._settings.loaded, kept or self._settings.latest
        if loaded is None or (kept and loaded.is_provisional) or (saved := self._convert(loaded.good)) is None:
            loaded = caches.Contents(first.snapshot, is_provisional=True)
            saved = None if has_check and kept is None else self.build(first)
        snapshots = (kept.snapshot, *loaded.recent) if kept else loaded.recent
        recent = [values for snapshot in snapshots if (values := self._convert(snapshot))]
        fallback = settings_fallback.Fallback(
            saved, is_saved_stable=not loaded.is_provisional, recent=recent, combine=self._combine
        )
        if (previous := loaded.previous) is not None:
            values = self._convert(sources.Snapshot(previous.keys, previous.revision, loaded.good.secrets))
            fallback.previous = values and settings_fallback.Previous(values, previous.until - self._wall_offset_s())
        return fallback

    def save(
        self, fallback: settings_fallback.Fallback[Values], starts: program_starts.Starts, *, is_service: bool
    ) -> None:
        if fallback.saved is None:
            return
        before, recent = fallback.previous, tuple(one.snapshot for one in fallback.recent)
        previous = before and cache_file.Previous(
            before.values.keys, before.until + self._wall_offset_s(), before.values.snapshot.revision
        )
        contents = caches.Contents(fallback.saved.snapshot, not fallback.is_saved_stable, previous, recent, is_service)
        self._settings.save(contents._replace(longest_start=starts.longest))

    def _combine(self, keys: Values, secrets: Values) -> Values:
        """Return the keys of the first values with the secrets of the second, unless that is invalid."""
        if keys.snapshot.secrets == secrets.snapshot.secrets:
            return keys
        snapshot = msgspec.structs.replace(keys.snapshot, secrets=secrets.snapshot.secrets)
        if (known := next((one for one in self._combined if one[0] == snapshot), None)) is None:
            self._combined.append(known := (snapshot, self._convert(snapshot)))
        return known[1] or keys

    def _convert(self, snapshot: sources.Snapshot) -> Values | None:
        converted = self._settings.convert(snapshot)
        return converted and self.build(converted)

    def _wall_offset_s(self) -> float:
        return self._console.clock.wall() - time.monotonic()
