"""Sends the reports of `kv render --watch`, with one reader for each folder of settings."""

import pathlib
from collections.abc import Callable, Mapping

from tiercast.settings import reports
from tiercast_cli.keys.render import acknowledgement, schedule, snapshot, sources

type Adjust = Callable[[str, reports.Status], reports.Status]
"""Returns the report about a folder, given that of its files."""


class FolderReports:
    """Reports under the name of the watch's first file."""

    def __init__(self, source: sources.Source, file: pathlib.Path, adjust: Adjust | None = None) -> None:
        self._source, self._file, self._adjust = source, file, adjust or (lambda _, status: status)
        self._readers: dict[str, tuple[acknowledgement.Acknowledgement, reports.Reporter]] = {}

    @property
    def is_undecided(self) -> bool:
        return any(answer.is_undecided for answer, _ in self._readers.values())

    def add(self, folder: str) -> None:
        answer = acknowledgement.Acknowledgement()
        send = self._source.prepare_reports(f"{folder} {self._file.absolute()}")
        reporter = reports.Reporter(self, folder, self._file.name, send, lambda: self._adjust(folder, answer.status))
        self._readers[folder] = answer, reporter

    def on_rendered(
        self,
        folders: Mapping[str, snapshot.Folder],
        outcome: schedule.Outcome,
        failure: schedule.Failure | None,
        *,
        is_reload_pending: bool,
    ) -> None:
        """`folders` are those that the rendering has read. A failed one may have ended before it came to the others."""
        for name in self._readers.keys() - folders.keys() if outcome is not schedule.Outcome.FAILED else ():
            self._readers.pop(name)[1].close()
        for name, folder in folders.items():
            if name not in self._readers:
                self.add(name)
            self._readers[name][0].on_rendered(folder, outcome, failure, is_reload_pending=is_reload_pending)

    def on_reloaded(self, failure: schedule.Failure | None, *, succeeded: bool, is_outage: bool) -> None:
        for answer, _ in self._readers.values():
            answer.on_reloaded(failure, succeeded=succeeded, is_outage=is_outage)

    def update(self) -> None:
        for _, reporter in self._readers.values():
            reporter.update()

    def close(self) -> None:
        for _, reporter in self._readers.values():
            reporter.close()
