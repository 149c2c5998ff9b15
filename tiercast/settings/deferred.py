"""Follows a folder for a supervisor, which learns only from a run of its program whether the settings work.

Invariant: nothing is acknowledged or saved unless the supervisor says so.
"""

import contextlib
import os
import threading
from typing import TypeVar

import msgspec

from tiercast.api import readers
from tiercast.connection.portable import runtimes
from tiercast.settings import cache_file, live, models, reports, sources

_M = TypeVar("_M")


class DeferredSettings(live.Settings[_M]):
    """Settings whose owner decides what is reported and what is saved. A verdict on a snapshot also holds for the
    following snapshots, for as long as they have equal settings. Only `save` waits, for the disk.
    """

    def __init__(
        self, source: sources.Source, converter: live.Converter[_M], cache: str | os.PathLike[str] | None, program: str
    ) -> None:
        super().__init__(source, source, converter, cache, program)
        self._lock = threading.RLock()
        self._saved: live.Converted[_M] | None = None
        self._confirmed: live.Converted[_M] | None = None
        self._rejected: live.Converted[_M] | None = None
        self._reason = self._postponed = self._failure = ""
        self._has_failed = False
        self.ready_timeout_s = 0.0
        """How long the program may take to become ready with new settings, if that is limited."""

    @property
    def reporter(self) -> reports.Reporter:
        return self._process.get().reporter

    @property
    def latest(self) -> live.Converted[_M]:
        """The latest snapshot that the converter has accepted. It is `saved` if no other has been read yet."""
        return self._read_state()

    @property
    def saved(self) -> live.Converted[_M] | None:
        """The last argument of `save`, or else what `begin` has found in the cache."""
        return self._saved

    @property
    def is_saved_provisional(self) -> bool:
        return self._saved is not None and self._caches.is_provisional

    def load_previous(self) -> tuple[live.Converted[_M], float] | None:
        """Return the settings that preceded `saved` in the cache, with the Unix time until which they count."""
        if self._saved is not None and (previous := self._caches.previous) is not None:
            snapshot = msgspec.structs.replace(self._saved.snapshot, keys=previous.keys, revision=previous.revision)
            with contextlib.suppress(models.InvalidSettingsError):
                return live.Converted(self._convert(snapshot), snapshot), previous.until
        return None

    def save(
        self, good: live.Converted[_M], *, is_provisional: bool = False, previous: cache_file.Previous | None = None
    ) -> None:
        """Make a snapshot `saved`, and write it to the cache if there is one. `is_provisional` records that the
        snapshot has not proved to work yet.
        """
        self._caches.save(good.snapshot, is_provisional=is_provisional, previous=previous)
        self._saved = good

    def confirm(self, running: live.Converted[_M] | None) -> None:
        """Report that the program runs with a snapshot, or with none. This ends a rejection of the same settings."""
        with self._lock:
            self._confirmed = running
            if _are_equal(running, self._rejected):
                self._rejected = None
        self._report()

    def reject(self, failed: live.Converted[_M], reason: str, *, is_last: bool = False) -> None:
        """Report that the program fails with a snapshot, until other settings arrive. With `is_last`, the program is
        not started again, and the rejection outlasts this process.
        """
        with self._lock:
            self._rejected, self._reason, self._has_failed = failed, reason, is_last
            if is_last or _are_equal(failed, self._confirmed):
                self._confirmed = None
        self._report()

    def withdraw_rejection(self) -> None:
        with self._lock:
            self._rejected = None
        self._report()

    def note_failure(self, reason: str, *, is_last: bool = False) -> None:
        """Say how the program has failed without rejecting its settings. The reason holds until the next call, which
        may give an empty one, and is reported while no settings are confirmed. `is_last` sends the last report.
        """
        with self._lock:
            self._failure, self._has_failed = reason, is_last
            if is_last:
                self._confirmed = self._rejected = None
        self._report()

    def postpone(self, reason: str) -> None:
        """Say why the program has not tried the latest settings. The reason holds until the next call, which may give
        an empty one, and is reported whenever the latest settings are neither confirmed nor rejected.
        """
        self._postponed = reason
        self._report()

    def _report(self) -> None:
        self._on_current(self.latest)
        if self._has_failed:
            self._process.get().reporter.close(has_failed=True)
        else:
            self._process.get().reporter.update()

    async def _load_cache(self, runtime: runtimes.Runtime) -> None:
        await super()._load_cache(runtime)
        self._saved = self._state

    def _on_valid(self, new: live.Converted[_M]) -> None:
        pass

    def _on_current(self, new: live.Converted[_M]) -> None:
        with self._lock:
            new = self._state or new  # the other thread may have replaced it since
            if _are_equal(new, self._confirmed):
                self._confirmed = new
            if _are_equal(new, self._rejected):
                self._rejected = new
            elif not self._has_failed:
                self._rejected = None
            confirmed = self._confirmed
            status = self._status_of(confirmed.snapshot) if confirmed else reports.Status(reason=self._failure)
            if not confirmed and (prefix := new.snapshot.secrets.prefix):  # a wait for a secret must outlast a restart
                status = status._replace(secrets=readers.SecretsInUse(prefix=prefix, state=""))
            if self._rejected is not None:
                status = live.Rejection(self._rejected.snapshot, self._reason).add_to(status)
            elif self._confirmed is not new:
                status = status._replace(postponed=self._postponed, ready_timeout_s=self.ready_timeout_s)
            self._in_use = status._replace(restarts=True)


def _are_equal(one: live.Converted[_M] | None, other: live.Converted[_M] | None) -> bool:
    return one is not None and other is not None and one.settings == other.settings
