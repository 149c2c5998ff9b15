"""Decides what `kv render --watch` reports about a folder of settings. The module is pure.

Invariants:

- Keys are confirmed only after the files have been rendered from them and the program has been reloaded.
- The keys that were confirmed last are never rejected, because a failure with them has another cause.
- A reload that fails with the previous files too is an outage, and rejects nothing.
"""

import collections

import msgspec

from tiercast.settings import reports
from tiercast_cli.keys.render import schedule, snapshot

FAILURES = 2  # in a row, because a check or a reload can fail once for a passing cause
OUTAGE = "the reload command fails with the previous values too"


def describe(folder: snapshot.Folder) -> reports.Status:
    """Return the report of a program that uses a folder."""
    return reports.Status(folder.revision, len(folder.values), secrets=folder.secrets)


def reject(in_use: reports.Status, folder: snapshot.Folder, reason: str) -> reports.Status:
    """Add the rejection of a folder to a report."""
    versions = in_use.secrets.versions if in_use.secrets else None
    secrets = folder.secrets and msgspec.structs.replace(folder.secrets, versions=versions)
    return in_use._replace(keys=len(folder.values), rejected=folder.revision, reason=reason, secrets=secrets)


class Acknowledgement:
    """Follows the steps of a watch. Another thread may read `status` at any time."""

    def __init__(self) -> None:
        self.status = reports.Status()
        self._latest: snapshot.Folder | None = None
        self._written: snapshot.Folder | None = None
        """The keys from which the files have been rendered."""
        self._confirmed: snapshot.Folder | None = None
        self._is_switching = False
        """Whether the files have had other keys since the last confirmation."""
        self._failures = collections.defaultdict[schedule.Step, list[schedule.Failure]](list)
        self._has_outage = False

    @property
    def is_undecided(self) -> bool:
        """Whether the files have new keys, which have been neither confirmed nor rejected."""
        return bool(self._written and not self._written.has_same_keys(self._confirmed) and not self.status.rejected)

    def on_rendered(
        self,
        folder: snapshot.Folder,
        outcome: schedule.Outcome,
        failure: schedule.Failure | None,
        *,
        is_reload_pending: bool,
    ) -> None:
        if failure is None or not folder.has_same_keys(self._latest):
            self._failures[schedule.Step.RENDER].clear()
        self._latest = folder
        if outcome is schedule.Outcome.REPLACED:
            self._failures[schedule.Step.RELOAD].clear()
            self._has_outage = False
        if outcome is not schedule.Outcome.FAILED:
            self._written = folder
            self._is_switching = is_reload_pending and (self._is_switching or not folder.has_same_keys(self._confirmed))
            self._confirmed = self._confirmed if is_reload_pending else folder
        self._note(schedule.Step.RENDER, failure)

    def on_reloaded(self, failure: schedule.Failure | None, *, succeeded: bool, is_outage: bool = False) -> None:
        """`is_outage` says that the command has also failed with the files of the last successful reload."""
        self._has_outage = is_outage
        if succeeded:
            self._confirmed, self._is_switching = self._written, False
        if succeeded or is_outage:
            self._failures[schedule.Step.RELOAD].clear()
        self._note(schedule.Step.RELOAD, None if is_outage else failure)

    def _note(self, step: schedule.Step, failure: schedule.Failure | None) -> None:
        if failure is not None:
            self._failures[step] = [*self._failures[step], failure][-FAILURES:]
        latest, confirmed, reason = self._latest, self._confirmed, self._find_reason()
        if latest is None:
            return
        in_use = describe(confirmed) if confirmed else reports.Status()
        if not latest.has_same_keys(confirmed):
            waiting = in_use._replace(postponed=OUTAGE * self._has_outage)
            self.status = reject(in_use, latest, reason) if reason else waiting
        elif reason:
            self.status = describe(latest)._replace(callback_error=reason)
        else:  # if a key was added and deleted again, the earlier revision would count as current before the reload
            self.status = reports.Status() if self._is_switching else in_use

    def _find_reason(self) -> str:
        """Return why the latest keys fail. A failed reload of earlier files says nothing about them."""
        is_written = self._latest is not None and self._latest.has_same_keys(self._written)
        for step in (schedule.Step.RENDER, schedule.Step.RELOAD) if is_written else (schedule.Step.RENDER,):
            if (failures := self._failures[step]) and (len(failures) >= FAILURES or failures[-1].is_certain):
                return failures[-1].reason
        return ""
