"""Sends the reports of `kv render --watch`, with one reader for each folder of settings."""

import pathlib
from collections.abc import Callable, Mapping

from tiercast.api import readers
from tiercast.settings import reports
from tiercast_cli.keys.render import acknowledgement, reload_turns, schedule, snapshot, sources

type Adjust = Callable[[str, reports.Status], reports.Status]
"""Returns the report about a folder, given that of its files."""


class _Reader:
    """The reports about one folder. Only a client of the coordinator has turns."""

    def __init__(self, source: sources.Source, file: pathlib.Path, folder: str, adjust: Adjust) -> None:
        self.answer, self._folder, self._adjust = acknowledgement.Acknowledgement(), folder, adjust
        origin = source.prepare_reports(f"{folder} {file.absolute()}", reload_turns.name_set(file.name))
        self.turns = None if callable(origin) else reload_turns.ReloadTurns(origin)
        send = origin if callable(origin) else origin.send
        self.reporter = reports.Reporter(source, folder, file.name, send, self._get_report)
        if self.turns is not None:
            self.turns.turns.attach(self.turns.progress, self.reporter, source.wakeup)
            self.reporter.id += readers.TAKES_SECRETS

    @property
    def status(self) -> reports.Status:
        return self._adjust(self._folder, self.answer.status)

    def _get_report(self) -> reports.Status:
        return self.status if self.turns is None else self.turns.add_to(self.status)


class FolderReports:
    """Reports under the name of the watch's first file."""

    def __init__(self, source: sources.Source, file: pathlib.Path, adjust: Adjust | None = None) -> None:
        self._source, self._file, self._adjust = source, file, adjust or (lambda _, status: status)
        self._readers: dict[str, _Reader] = {}

    @property
    def is_undecided(self) -> bool:
        return any(one.answer.is_undecided for one in self._readers.values())

    @property
    def has_rejected(self) -> bool:
        return any(one.answer.status.rejected for one in self._readers.values())

    def add(self, folder: str) -> _Reader:
        if folder not in self._readers:
            self._readers[folder] = _Reader(self._source, self._file, folder, self._adjust)
        return self._readers[folder]

    def hold_back(self, folders: Mapping[str, snapshot.Folder]) -> bool:
        """Hide the staged changes that await a turn from this rendering, and return whether it must begin again."""
        must_repeat = False
        for name, folder in folders.items():
            turns = None if name in self._source.held else self.add(name).turns
            if turns is not None and (changes := turns.hold_back(folder, self._source.find_staged(name))):
                self._source.held[name], must_repeat = changes, True
        return must_repeat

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
            self._readers.pop(name).reporter.close()
        for name, folder in folders.items():
            self.add(name).answer.on_rendered(folder, outcome, failure, is_reload_pending=is_reload_pending)

    def on_reloaded(self, failure: schedule.Failure | None, *, succeeded: bool, is_outage: bool) -> None:
        for one in self._readers.values():
            one.answer.on_reloaded(failure, succeeded=succeeded, is_outage=is_outage)

    def update(self) -> bool:
        """Report what has changed, and return whether a turn has begun."""
        has_turn = False
        for one in self._readers.values():
            has_turn |= one.turns is not None and one.turns.follow(one.status)
            one.reporter.update()
        return has_turn

    def close(self) -> None:
        for one in self._readers.values():
            one.reporter.close()
