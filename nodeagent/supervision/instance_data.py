"""Reads and writes the files that describe the data of a program with standbys. The files are stored with the data,
in the role's state directory, so they disappear or age together with it.

- The server agent writes the *marker*, which identifies this copy of the data. The server agent therefore also marks
  the data of programs that an older role host runs.
- The role host records a *planned stop*, so that a standby can be checked against it after the role host is gone.

Nothing is written to a program's own `directory`, because some programs require an empty one.
"""

import contextlib
import os
import pathlib

import msgspec

from coordinator.config import standby
from nodeagent.supervision import active_state

MARKER = "files/.data"
PLANNED_STOP = "files/.stopped"
_NOT_DATA = frozenset({"files", "lost+found"})
_FILE_BYTES = 8192


class Marked(msgspec.Struct, frozen=True):
    """The content of the marker file."""

    marker: standby.Marker
    directory: str = ""
    """The role's `directory` when the marker was written."""
    filled: tuple[bool, bool] = (False, False)
    """Whether the state directory and `directory` have contained data. The data is gone if such a folder is empty."""


class PlannedStop(msgspec.Struct, frozen=True):
    """How an active instance ended when its role was stopped or restarted."""

    problem: str = ""
    position: int | None = None


class Data:
    """The data of one instance. `directory` is the role's parameter of that name, or None to assume that
    the parameter has not changed.
    """

    def __init__(self, state: pathlib.Path, directory: str | None) -> None:
        self._state = state
        if directory is None:
            directory = "" if (marked := self._read()) is None else marked.directory
        # An artifact is read-only and holds no data.
        self._directory = os.path.normpath(directory) if directory.startswith("/") else ""

    def marker(self) -> standby.Marker:
        """Return the data's marker, or an empty marker if the data that was marked is no longer there."""
        marked = self._read()
        if marked is None or marked.directory != self._directory or self._is_emptied(marked):
            return standby.Marker()
        return marked.marker

    def unmark_if_emptied(self) -> None:
        """Remove the marker if the marked data has been deleted, before a program fills the folder again. Raises
        `OSError` on failure.
        """
        marked = self._read()
        if marked is not None and marked.directory == self._directory and self._is_emptied(marked):
            _write(self._state / MARKER, Marked(standby.Marker()))

    def mark(self, marker: standby.Marker) -> None:
        """Write the marker durably, unless it is already on disk. Raises `OSError` on failure, and if the state
        directory has been deleted.
        """
        old, filled = self._read(), self._filled()
        if old is not None and old.marker.id == marker.id:
            filled = (filled[0] or old.filled[0], filled[1] or old.filled[1])
        if (marked := Marked(marker, self._directory, filled)) != old:
            _write(self._state / MARKER, marked)

    def has_content(self) -> bool:
        """Return whether a program has left anything in the state directory."""
        return os.path.lexists(self._state / MARKER) or self._filled()[0]

    def _is_emptied(self, marked: Marked) -> bool:
        return any(was and not now for was, now in zip(marked.filled, self._filled(), strict=True))

    def _filled(self) -> tuple[bool, bool]:
        return _is_filled(self._state), bool(self._directory) and _is_filled(pathlib.Path(self._directory))

    def _read(self) -> Marked | None:
        try:
            return msgspec.json.decode(_read(self._state / MARKER), type=Marked)
        except (OSError, msgspec.DecodeError, UnicodeDecodeError):
            return None


def read_stop(state: pathlib.Path) -> PlannedStop | None:
    """Return the planned stop that is recorded in a role's state directory, if any."""
    try:
        return msgspec.json.decode(_read(state / PLANNED_STOP), type=PlannedStop)
    except (OSError, msgspec.DecodeError, UnicodeDecodeError):
        return None


def write_stop(state: pathlib.Path, stop: PlannedStop | None) -> None:
    """Record a planned stop durably, or remove the record if `stop` is None. A failure is ignored, because a standby
    that cannot be checked against the record does not take over.
    """
    with contextlib.suppress(OSError):
        if stop is None:
            (state / PLANNED_STOP).unlink()
        else:
            _write(state / PLANNED_STOP, stop)


def _is_filled(folder: pathlib.Path) -> bool:
    """Return whether a folder contains something that a program would not remove while it runs normally."""
    try:
        with os.scandir(folder) as entries:
            return any(_is_data(entry) for entry in entries)
    except OSError:
        return False


def _is_data(entry: os.DirEntry[str]) -> bool:
    if entry.name in _NOT_DATA or entry.name.endswith((".pid", ".lock", ".tmp")):
        return False
    try:
        return entry.is_dir() or (entry.is_file() and entry.stat().st_size > 0)
    except OSError:
        return False


def _read(path: pathlib.Path) -> bytes:
    """Read a small file from a folder that belongs to the program's user, who may have put anything at `path`."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    try:
        return os.read(descriptor, _FILE_BYTES)
    finally:
        os.close(descriptor)


def _write(path: pathlib.Path, content: msgspec.Struct) -> None:
    active_state.replace_file(path.parent, path.name, msgspec.json.encode(content), durable=True, mode=0o644)
