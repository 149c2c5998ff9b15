"""Reads the metrics of the program of `kv exec --restart` whenever its `Fallback` needs them."""

import re
import time
from collections.abc import Callable, Sequence
from typing import Any

from tiercast.metrics import experiment, fetching
from tiercast_cli.keys import user_command
from tiercast_core.settings import settings_fallback

_URL_PATH = re.compile(r"""(?:https?://[^/\s]+|localhost(?::\d+)?|:\d+)(/[^\s'"]*)""")


def parse_option(url: str, check: Sequence[str]) -> fetching.Endpoint:
    """The requests of the readiness check do not count, if its command has their URL."""
    return fetching.parse_url(url, "--metrics", _URL_PATH.findall(" ".join(check)))


class ProgramMetrics:
    def __init__(
        self, endpoint: fetching.Endpoint, fallback: settings_fallback.Fallback[Any], log: Callable[[str], None]
    ) -> None:
        self._endpoint, self._fallback, self._log = endpoint, fallback, log
        self._reader, self._warnings = fetching.BackgroundReader(endpoint), experiment.Warnings()

    def poll(self, command: user_command.UserCommand) -> None:
        """Pass on a reading that has ended. The call never waits."""
        if (sample := self._reader.poll(self._fallback.experiment.read_at)) is not None:
            self._record(sample, command)
            for warning in self._warnings.find_new(self._fallback.experiment):
                self._log(f"warning: {warning}")

    def read_before_restart(self, command: user_command.UserCommand) -> None:
        if self._fallback.experiment.needs_last_reading(time.monotonic()):
            self._record(fetching.take_sample(self._endpoint, fetching.LAST_READING_S), command)

    def _record(self, sample: fetching.Sample, command: user_command.UserCommand) -> None:
        reading = sample.reading._replace(memory_bytes=command.measure_memory_bytes())
        self._fallback.on_reading(reading, sample.requested_at, sample.received_at)
