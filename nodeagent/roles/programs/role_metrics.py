"""Reads the metrics of a role's program whenever its `Fallback` needs them.

Invariant: a reading runs in another thread, so that a slow or large response delays no probe.
"""

import math
import pathlib
from collections.abc import Callable
from typing import Any

import anyio
import anyio.to_thread

from nodeagent.roles.programs import probes, program
from nodeagent.supervision import orphans
from tiercast.api import request_metrics
from tiercast.metrics import comparison, experiment
from tiercast_core.host import procfs
from tiercast_core.settings import settings_fallback
lazy from tiercast.metrics import fetching


def find_endpoint(target: program.Program) -> fetching.Endpoint | None:
    """Without an address of their own, the metrics are read where a probe of the same port connects."""
    params = target.params
    if (metrics := params.metrics) is None:
        return None
    own = [probe for probe in (params.ready, params.health) if probe is not None]
    address = metrics.address or next((one.address for one in own if one.port == metrics.port and one.address), None)
    paths = tuple(probe.http.path for probe in own if probe.http is not None)
    return fetching.Endpoint(address or probes.default_address(target), metrics.port, metrics.path, paths)


def _read_with_memory(target: program.Program, endpoint: fetching.Endpoint, timeout_s: float) -> comparison.Reading:
    processes = orphans.find_for_measurement(pathlib.Path(target.context.node_directory), target.context.role)
    size_bytes = procfs.total_memory_bytes(one.pid for one in processes)
    return fetching.read(endpoint, timeout_s)._replace(memory_bytes=size_bytes)


class RoleMetrics:
    def __init__(
        self,
        current: Callable[[], program.Program],
        fallback: settings_fallback.Fallback[Any],
        on_change: Callable[[], None],
        note: Callable[[str], None],
        share: Callable[[comparison.Reading, float], None],
    ) -> None:
        """`share` receives each reading, with the time of its request."""
        self._share = share
        self._current, self._fallback, self._on_change, self._note = current, fallback, on_change, note
        self._endpoint, self._now = find_endpoint(current()), current().context.clock.monotonic
        self._wake, self._warnings = anyio.Event(), experiment.Warnings()

    def summarize(self) -> request_metrics.Summary | None:
        return None if self._endpoint is None else self._fallback.experiment.summarize()

    def update(self) -> None:
        """Call this after a change of the `Fallback` or of the role's parameters."""
        if (endpoint := find_endpoint(self._current())) != self._endpoint:
            self._endpoint = endpoint
            self._fallback.forget_metrics(self._now())
            self._wake.set()
        elif endpoint is not None:
            self._wake.set()

    async def follow(self) -> None:
        while True:
            self._wake = anyio.Event()
            read_at = math.inf if self._endpoint is None else self._fallback.experiment.read_at
            if self._now() >= read_at:
                await self._read(fetching.RESPONSE_S)
                continue
            with anyio.move_on_after(read_at - self._now()):
                await self._wake.wait()

    async def read_before_restart(self) -> None:
        if self._endpoint is not None and self._fallback.experiment.needs_last_reading(self._now()):
            await self._read(fetching.LAST_READING_S)

    async def _read(self, timeout_s: float) -> None:
        assert self._endpoint is not None
        requested_at = self._now()
        reading = await anyio.to_thread.run_sync(
            _read_with_memory, self._current(), self._endpoint, timeout_s, abandon_on_cancel=True
        )
        self._share(reading, requested_at)
        phase, summary = self._fallback.experiment.phase, self.summarize()
        self._fallback.on_reading(reading, requested_at, self._now())
        for warning in self._warnings.find_new(self._fallback.experiment):
            self._note(f"warning: {warning}")
        if (phase, summary) != (self._fallback.experiment.phase, self.summarize()):
            self._on_change()
