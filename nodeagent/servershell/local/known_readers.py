"""Remembers which processes report their settings, so that a restarted agent knows whose reports it still lacks.

Each reader has an empty file, whose name identifies the process. The files need no sync, because the processes end with
the machine.
"""

import contextlib
import hashlib
import pathlib

from tiercast.common import redaction
from tiercast_core.host import logs, procfs
from tiercast_core.propagation.keys import reader_table

_LOG = logs.Log("keys")


class KnownReaders:
    """The readers whose processes the agent can observe, and whether there are any others."""

    def __init__(self, directory: pathlib.Path) -> None:
        self._directory, self._has_warned = directory, False
        self.processes: dict[reader_table.Key, procfs.Stat] = {}
        self._unobserved = f"{procfs.boot_id()}.unobserved"
        self._has_marked_unobserved = False
        self._awaited = {file.name for file in directory.glob("*")}
        self._forget_ended()

    def has_missing_reports(self) -> bool:
        """Return whether a process that reported to an earlier agent may still run, and has not reported since."""
        self._forget_ended()
        return bool(self._awaited)

    def add(self, key: reader_table.Key, process: procfs.Stat | None) -> None:
        """Record a report. `process` is None if the sender is not the program itself."""
        if process is None:
            self.remove(key)
            if not self._has_marked_unobserved:
                self._has_marked_unobserved = self._create(self._unobserved)
        elif (known := self.processes.get(key)) is None or _name(key, known) != _name(key, process):
            self.remove(key)
            self.processes[key] = process
            self._awaited.discard(_name(key, process))
            self._create(_name(key, process))

    def remove(self, key: reader_table.Key) -> None:
        if (process := self.processes.pop(key, None)) is not None:
            self._delete(_name(key, process))

    def _forget_ended(self) -> None:
        for name in self._awaited - {self._unobserved}:
            _, pid, *_ = f"{name}.".split(".")
            process = procfs.stat(pid) if pid.isdecimal() else None
            if process is None or not process.is_running or not name.startswith(_identify(process)):
                self._awaited.remove(name)
                self._delete(name)

    def _create(self, name: str) -> bool:
        try:
            self._directory.mkdir(exist_ok=True)
            (self._directory / name).touch()
        except OSError as error:
            if not self._has_warned:
                _LOG.warning("cannot record which programs report their settings", reason=redaction.reason(error))
            self._has_warned = True
            return False
        return True

    def _delete(self, name: str) -> None:
        with contextlib.suppress(OSError):
            (self._directory / name).unlink()


def _identify(process: procfs.Stat) -> str:
    return f"{procfs.boot_id()}.{process.pid}.{process.start_ticks}."


def _name(key: reader_table.Key, process: procfs.Stat) -> str:
    return _identify(process) + hashlib.sha256(repr(key).encode()).hexdigest()[:16]
