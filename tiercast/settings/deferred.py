"""Follows a folder for a supervisor, which learns only from a run of its program whether the settings work.

Invariant: nothing is acknowledged or saved unless the supervisor says so.
"""

import contextlib
import os
import threading
from typing import TypeVar

from tiercast import errors
from tiercast.api import readers, request_metrics
from tiercast.connection.portable import runtimes
from tiercast.settings import base_reads, caches, live, models, reports, sources

_M = TypeVar("_M")


class DeferredSettings(live.Settings[_M]):
    """Settings whose owner decides what is reported and what is saved. A verdict on a snapshot also holds for the
    following snapshots, for as long as they have equal settings. Only `save` waits, for the disk.
    """

    _TAKES_TURNS = False  # the supervisor takes them for its restarts
    _ALLOW_EMPTY, _BASE_OPTIONS = "--allow-empty", base_reads.COMMAND_OPTIONS

    def __init__(
        self, source: sources.Source, converter: live.Converter[_M], cache: str | os.PathLike[str] | None, program: str
    ) -> None:
        super().__init__(source, source, converter, cache, program)
        self._lock = threading.RLock()
        self.loaded: caches.Contents | None = None
        """What `begin` has found in the cache."""
        self._confirmed: live.Converted[_M] | None = None
        self._rejected: live.Converted[_M] | None = None
        self._reason = self._postponed = self._failure = ""
        self._has_failed = self._is_rotating = False
        self._earlier_revision = 0
        self.ready_timeout_s = 0.0
        """How long the program may take to become ready with new settings, if that is limited."""
        self.metrics: request_metrics.Summary | None = None
        """It is sent with the next change of the report."""
        self.wakeup = threading.Event()
        """Set when `latest` has changed. The owner clears it."""

    @property
    def reporter(self) -> reports.Reporter:
        return self._process.get().reporter

    @property
    def latest(self) -> live.Converted[_M]:
        """The latest snapshot that the converter has accepted. It is from the cache if no other has been read yet."""
        return self._read_state()

    def read_kept(self, replica_set: str) -> live.Converted[_M] | None:
        """Return the settings that the program's replicas keep instead of `latest`. An outage causes no delay."""
        kept = None if self.error else runtimes.run(self._read_kept(runtimes.BLOCKING, replica_set))
        return None if _are_equal(kept, self.latest) else kept

    def read_previous(self) -> live.Converted[_M] | None:
        """If a staged change of `latest` is running, return the settings from before it, unless they are lost."""
        staged, previous = self.latest.snapshot.staged, None
        if staged and isinstance(self._source, sources.Store):
            with contextlib.suppress(errors.TiercastError, runtimes.Interrupted):
                runtime = runtimes.Limited(runtimes.BLOCKING, live.READ_S)
                previous = self._to_converted(runtimes.run(self._source.read_before(runtime, min(staged))))
        return None if _are_equal(previous, self.latest) else previous

    def has_staged_change(self) -> bool:
        """Ask the coordinator whether a staged change of the folder is running. During an outage, one may be."""
        assert isinstance(self._source, sources.Store)
        with contextlib.suppress(errors.TiercastError, runtimes.Interrupted):
            return runtimes.run(self._source.has_staged_change(runtimes.Limited(runtimes.BLOCKING, live.READ_S)))
        return True

    def convert(self, snapshot: sources.Snapshot) -> live.Converted[_M] | None:
        """Return the settings of any snapshot, or None if it is invalid."""
        with contextlib.suppress(models.InvalidSettingsError):
            return self._to_converted(snapshot)
        return None

    def save(self, contents: caches.Contents) -> None:
        """Write the caches, if there are any."""
        self._caches.save(contents)

    def confirm(self, running: live.Converted[_M] | None) -> None:
        """Report that the program runs with a snapshot, or with none. This ends a rejection of the same settings."""
        with self._lock:
            self._confirmed = running
            if _are_equal(running, self._rejected):
                self._rejected = None
        self._report()

    def reject(
        self,
        failed: live.Converted[_M],
        reason: str,
        *,
        is_last: bool = False,
        is_rotating: bool = False,
        earlier_revision: int = 0,
    ) -> None:
        """Report that the program fails with a snapshot, until other settings arrive. With `is_last`, the program is
        not started again, and the rejection outlasts this process. With `is_rotating`, the program has yet to try the
        snapshot's secrets. `earlier_revision` is that of the values with which the program is starting instead.
        """
        with self._lock:
            self._is_rotating, self._earlier_revision = is_rotating, earlier_revision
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

    def _take_cache(self, contents: caches.Contents) -> live.Converted[_M]:
        self.loaded = contents
        return super()._take_cache(contents)

    def _replace_state(self, new: live.Converted[_M], *, clears_error: bool = False) -> None:
        super()._replace_state(new, clears_error=clears_error)
        self.wakeup.set()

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
                status = status._replace(revision=status.revision or self._earlier_revision)
                rejected = live.Rejection(self._rejected.snapshot, self._reason).add_to(status)
                status = rejected._replace(secrets=status.secrets) if self._is_rotating else rejected
            elif self._confirmed is not new:
                status = status._replace(postponed=self._postponed, ready_timeout_s=self.ready_timeout_s)
            self._in_use = status._replace(restarts=True, metrics=self.metrics)


def _are_equal(one: live.Converted[_M] | None, other: live.Converted[_M] | None) -> bool:
    return one is not None and other is not None and one.settings == other.settings


class OneOffSettings(live.Settings[_M]):
    """The settings of a program that nobody watches, so that they never count as good."""

    _TAKES_TURNS = False
    _ALLOW_EMPTY, _BASE_OPTIONS = "--allow-empty", base_reads.COMMAND_OPTIONS

    def _take_cache(self, contents: caches.Contents) -> live.Converted[_M]:
        return self._to_converted(contents.last_read) if contents.last_read else super()._take_cache(contents)

    def _on_valid(self, new: live.Converted[_M]) -> None:
        self._caches.save(caches.Contents(new.snapshot, is_provisional=True), is_untried=True)
