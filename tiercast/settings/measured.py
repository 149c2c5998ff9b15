"""Follows a folder for a program that has given the URL of its own metrics, and returns to the previous settings if the
new ones make its requests fail or crawl.

Invariant: while the old and the new settings are compared, the program confirms only the old ones, whichever it runs.
"""

import logging
import os
import threading
import time
from typing import Generic, TypeVar

from tiercast.api import request_metrics
from tiercast.connection.portable import ownership, threads
from tiercast.metrics import experiment, fetching, live_values
from tiercast.settings import live, reports, sources

NO_THREAD = "the process cannot keep a background thread running"

_M = TypeVar("_M")
_LOG = logging.getLogger("tiercast")


def create(
    client: object,
    source: sources.Source,
    converter: live.Converter[_M],
    cache: str | os.PathLike[str] | None,
    url: str | None,
    *,
    caches_for_outages: bool = True,
) -> live.Settings[_M]:
    """Return settings that read the metrics at `url`, if there is one."""
    if url is None:
        return live.Settings(client, source, converter, cache, caches_for_outages=caches_for_outages)
    return MeasuredSettings(client, source, converter, cache, url, caches_for_outages=caches_for_outages)


class _Comparison(Generic[_M]):
    """What one process knows about its metrics."""

    def __init__(self) -> None:
        self.owner, self.lock, self.wake = ownership.Owner(), threading.RLock(), threading.Event()
        self.values: live_values.LiveValues[live.Converted[_M]] | None = None
        """None until the thread runs."""


class MeasuredSettings(live.Settings[_M]):
    def __init__(
        self,
        client: object,
        source: sources.Source,
        converter: live.Converter[_M],
        cache: str | os.PathLike[str] | None,
        url: str,
        *,
        caches_for_outages: bool = True,
    ) -> None:
        self._endpoint = fetching.parse_url(url, "metrics")
        self._comparison = ownership.PerProcess(_Comparison[_M])
        super().__init__(client, source, converter, cache, caches_for_outages=caches_for_outages)

    def close(self) -> None:
        super().close()
        self._comparison.get().wake.set()

    def _start_thread(self) -> None:
        super()._start_thread()
        own = self._comparison.get()
        with own.lock:
            if self._process.get().has_thread and own.values is None and self._state is not None:
                values = live_values.LiveValues(self._state)
                values.on_taken(time.monotonic())
                if threads.start_optional("metrics", lambda: self._measure(own, values), takes_signals=True):
                    own.values = values

    def _measure(self, own: _Comparison[_M], values: live_values.LiveValues[live.Converted[_M]]) -> None:
        warnings = experiment.Warnings()
        while self._is_running and not own.owner.is_inherited:
            if (pause_s := values.experiment.read_at - time.monotonic()) > 0:
                own.wake.wait(min(pause_s, experiment.PAUSE_S))
                own.wake.clear()
                continue
            sample = fetching.take_sample(self._endpoint)
            with own.lock:
                self._on_sample(values, sample)
                for warning in warnings.find_new(values.experiment):
                    _LOG.warning("in %s, %s", self.prefix, warning)
            self._process.get().reporter.update()

    def _on_sample(self, values: live_values.LiveValues[live.Converted[_M]], sample: fetching.Sample) -> None:
        if self._is_running:
            figures = values.experiment.figures
            values.on_reading(*sample)
            if values.is_pending or figures != values.experiment.figures:
                self._take(values)

    def _on_valid(self, new: live.Converted[_M]) -> None:
        """Once the thread runs, `_take` saves the settings that have not made the program worse."""
        if self._comparison.get().values is None:
            super()._on_valid(new)

    def _replace_state(self, new: live.Converted[_M], *, clears_error: bool = False) -> None:
        own = self._comparison.get()
        with own.lock:
            if (values := own.values) is None:
                super()._replace_state(new, clears_error=clears_error)
                return
            is_same = self._are_equal(new, values.newest)
            if not is_same and values.experiment.needs_last_reading(time.monotonic()):
                values.on_reading(*fetching.take_sample(self._endpoint, fetching.LAST_READING_S))
            values.on_values(new, is_same=is_same, is_old=self._are_equal(new, values.old))
            self._take(values, clears_error=clears_error)
        own.wake.set()

    def _take(self, values: live_values.LiveValues[live.Converted[_M]], *, clears_error: bool = False) -> None:
        super()._replace_state(values.wanted, clears_error=clears_error)
        if values.is_pending:
            values.on_taken(time.monotonic())
        super()._on_valid(values.old if values.experiment.figures else values.newest)

    def _are_equal(self, one: live.Converted[_M], other: live.Converted[_M]) -> bool:
        changed = one.snapshot.texts.items() ^ other.snapshot.texts.items()
        return not any(self._converter.uses(name) for name, _ in changed)

    def _get_status(self) -> reports.Status:
        status, values = super()._get_status(), self._comparison.get().values
        if values is None:
            is_lacking = threads.are_paused_between_requests()
            return status._replace(metrics=request_metrics.Summary(unknown=NO_THREAD * is_lacking))
        own = values.experiment
        if own.figures and not status.rejected:
            old = self._status_of(values.old.snapshot)
            status = status._replace(revision=old.revision, keys=old.keys, secrets=old.secrets, postponed=own.suspicion)
            if own.is_rejected:
                status = live.Rejection(values.newest.snapshot, own.figures).add_to(status)
        return status._replace(metrics=own.summarize())
