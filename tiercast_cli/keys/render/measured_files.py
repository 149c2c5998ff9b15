"""Chooses the content of the files of `kv render --watch --metrics`, so that the program's metrics can compare new keys
with the previous ones.

Invariant: while they are compared, only the previous keys are confirmed, whichever content the files have.
"""

import math
import time
from collections.abc import Callable, Mapping
from typing import NamedTuple

import msgspec

from tiercast.api import request_metrics
from tiercast.metrics import experiment, fetching, live_values
from tiercast.settings import reports
from tiercast_cli.keys.render import acknowledgement, snapshot

_POLL_S = 0.1  # while a reading is in progress


class Rendering(NamedTuple):
    folders: Mapping[str, snapshot.Folder]
    texts: list[str]

    def has_same_settings(self, other: Rendering) -> bool:
        """A change of the services or of a template is never compared or held back."""
        shared = self.folders.keys() & other.folders.keys()
        return self.texts == other.texts or all(
            self.folders[name].has_same_keys(other.folders[name]) for name in shared
        )


class MeasuredFiles:
    def __init__(self, url: str, log: Callable[[str], None]) -> None:
        """Raises `UsageError` if the URL is not usable."""
        self._endpoint, self._log = fetching.parse_url(url, "--metrics"), log
        self._reader = fetching.BackgroundReader(self._endpoint)
        self._values: live_values.LiveValues[Rendering] | None = None
        self._warnings = experiment.Warnings()

    @property
    def wait_s(self) -> float:
        """The time until the next call of `poll`. It may be infinite."""
        read_at = math.inf if self._values is None else self._values.experiment.read_at
        return _POLL_S if self._reader.is_reading else max(0.0, read_at - time.monotonic())

    def choose(self, latest: Rendering) -> list[str]:
        """Return the content that the files should have."""
        if (values := self._values) is None:
            values = self._values = live_values.LiveValues(latest)
        is_same = latest.has_same_settings(values.newest)
        if not is_same and values.experiment.needs_last_reading(time.monotonic()):
            values.on_reading(*fetching.take_sample(self._endpoint, fetching.LAST_READING_S))
        values.on_values(latest, is_same=is_same, is_old=latest.has_same_settings(values.old))
        return values.wanted.texts

    def on_loaded(self, texts: list[str], *, has_reloaded: bool) -> None:
        """Note the content with which the program runs. Any reload may have reset its counters."""
        values = self._values
        if values is not None and texts == values.wanted.texts and (values.is_pending or has_reloaded):
            values.on_taken(time.monotonic())

    def poll(self) -> bool:
        """Pass on a reading that has ended, and return whether the files now need other content."""
        if (values := self._values) is None or (sample := self._reader.poll(values.experiment.read_at)) is None:
            return False
        wanted_old = values.wants_old
        values.on_reading(*sample)
        for warning in self._warnings.find_new(values.experiment):
            self._log(f"warning: {warning}")
        return values.wants_old != wanted_old

    def adjust(self, folder: str, status: reports.Status) -> reports.Status:
        """Return the report about a folder, given that of its files."""
        if (values := self._values) is None:
            return status._replace(metrics=request_metrics.Summary())
        old, new, own = values.old.folders.get(folder), values.newest.folders.get(folder), values.experiment
        if old is None or new is None or new.has_same_keys(old):
            return status._replace(metrics=msgspec.structs.replace(own.summarize(), is_suspect=False, is_worse=False))
        if own.figures and not status.rejected:
            status = acknowledgement.describe(old)._replace(postponed=own.suspicion)
            if own.is_rejected:
                status = acknowledgement.reject(status, new, own.figures)
        return status._replace(metrics=own.summarize())
