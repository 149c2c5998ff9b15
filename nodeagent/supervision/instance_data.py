"""Reads and writes the files that describe the data of a program with standbys. The files are in the role's state
directory, so they disappear or age together with it.

- The server agent writes the *marker*, which identifies this copy of the data. The server agent therefore also marks
  the data of programs that an older role host runs. If the role has a `data_directory`, the marker is valid only
  together with its copy in that folder.
- The role host records a *planned stop*, so that a standby can be checked against it after the role host is gone.
- The role host records a *fingerprint* of the files that a stopped program has left in its `data_directory`. Commands such
  as `cp -r old/* new/` omit the hidden copy of the marker, and the fingerprint then shows that the data is the same.

Nothing is written to a program's own `directory`, which may hold code.
"""

import contextlib
import os
import pathlib

import msgspec

from coordinator.config import standby
from coordinator.support import atomic_file
from nodeagent.supervision import active_state, data_files

MARKER = "files/.data"
PLANNED_STOP = "files/.stopped"
DRAINED = "files/.drained"
"""Exists if the program has left a folder empty when it last stopped on request."""
FINGERPRINT = "files/.fingerprint"
_FILE_BYTES = 8192


class Marked(msgspec.Struct, frozen=True):
    """The content of the marker file."""

    marker: standby.Marker
    directory: str = ""
    """The role's `directory` when the marker was written."""
    filled: tuple[bool, bool] = (False, False)
    """Whether the state directory and `directory` contained data when the program was last seen running. The data is
    gone if such a folder is empty.
    """
    data_directory: str = ""
    """The folder that has a copy of the marker. If it is set, `filled` is not used."""
    is_data_filled: bool = False


class PlannedStop(msgspec.Struct, frozen=True):
    """How an active instance ended when its role was stopped or restarted."""

    problem: str = ""
    position: int | None = None


class Fingerprint(msgspec.Struct, frozen=True):
    """The files in `data_directory` when the program stopped on request."""

    marker: standby.Marker
    newest: bytes
    """The relative path of the file that was written last."""
    digest: str


class Data:
    """The data of one instance. `directory` and `data_directory` are the role's parameters of those names without
    placeholders, or None to assume that the parameter has not changed.
    """

    def __init__(self, state: pathlib.Path, directory: str | None, data_directory: str | None = "") -> None:
        self._state = state
        if directory is None or data_directory is None:
            marked = _read_marked(active_state.path_in(state, MARKER)) or Marked(standby.Marker())
            directory = marked.directory if directory is None else directory
            data_directory = marked.data_directory if data_directory is None else data_directory
        # An artifact is read-only and holds no data.
        self._directory = os.path.normpath(directory) if directory.startswith("/") else ""
        self._data_directory = data_directory and os.path.normpath(data_directory)

    @property
    def folders(self) -> tuple[pathlib.Path, ...]:
        """The folders in which the data may be."""
        paths = (self._data_directory,) if self._data_directory else (str(self._state), self._directory)
        return tuple(active_state.path_in(path) for path in dict.fromkeys(paths) if path)

    def marker(self, *, is_running: bool = False) -> standby.Marker:
        """Return the data's marker, or an empty marker if the data that was marked is no longer there.

        A running program may empty its own folders. Its data also stays in place if `data_directory` changes.
        """
        marked = _read_marked(active_state.path_in(self._state, MARKER))
        if marked is None or (not is_running and self._is_emptied(marked)):
            return standby.Marker()
        if not marked.data_directory or not self._data_directory:
            return marked.marker
        copy = _read_copy(marked.data_directory) if is_running else None
        copy = copy or _read_copy(self._data_directory)
        if copy is None and not is_running and self._has_fingerprint(marked.marker):
            return marked.marker
        if copy is None or copy.marker.id != marked.marker.id:  # a replica may have copied another's marker
            return standby.Marker()
        return standby.Marker(marked.marker.id, min(marked.marker.count, copy.marker.count))

    def restore_marker_copy(self) -> None:
        """Before the program starts, put the marker back into a `data_directory` that was copied without it. Raises
        `OSError` on failure.
        """
        if not os.path.lexists(self._state / FINGERPRINT):
            return
        if self._data_directory and _read_copy(self._data_directory) is None and (marker := self.marker()).id:
            _write(active_state.path_in(self._data_directory, data_files.MARKER_COPY), Marked(marker))
        (self._state / FINGERPRINT).unlink()

    def _has_fingerprint(self, marker: standby.Marker) -> bool:
        try:
            known = msgspec.json.decode(_read(self._state / FINGERPRINT), type=Fingerprint)
        except (OSError, msgspec.DecodeError, UnicodeDecodeError):
            return False
        folder, newest = pathlib.Path(self._data_directory), os.fsdecode(known.newest)
        return known.marker == marker and data_files.digest(folder, newest) == known.digest

    def _write_fingerprint(self) -> None:
        folder, marker = pathlib.Path(self._data_directory), self.marker()
        files = data_files.listing(folder) if marker.id else {}
        newest = max(files, key=lambda name: files[name].st_mtime_ns, default="")
        if newest and (digest := data_files.digest(folder, newest)):
            _write(self._state / FINGERPRINT, Fingerprint(marker, os.fsencode(newest), digest))

    def unmark_if_emptied(self) -> None:
        """Remove the marker if the marked data has been deleted, before a program fills the folder again. Raises
        `OSError` on failure.
        """
        if not self.marker().id:
            self.unmark()

    def unmark(self) -> None:
        """Remove the marker, so that the data counts only after it has been synced again. Raises `OSError` on
        failure.
        """
        marked = _read_marked(active_state.path_in(self._state, MARKER))
        if marked is not None and marked.marker.id:
            _write(active_state.path_in(self._state, MARKER), Marked(standby.Marker()))

    def mark(self, marker: standby.Marker, *, expects_files: bool = False) -> None:
        """Write the marker of a running program durably, unless it is already on disk. Raises `OSError` on failure,
        and if the state directory or `data_directory` does not exist.

        A folder that has become empty is noted as empty, unless `expects_files` is set.
        """
        stored = _read_marked(active_state.path_in(self._state, MARKER))
        old = (
            stored
            if stored is not None and expects_files and stored.marker.id == marker.id
            else Marked(marker)
        )
        if self._data_directory:
            path = active_state.path_in(self._data_directory, data_files.MARKER_COPY)
            if _read_marked(path) != Marked(marker):
                _write(path, Marked(marker))
            is_filled = old.is_data_filled or data_files.is_filled(active_state.path_in(self._data_directory))
            marked = Marked(marker, self._directory, (False, False), self._data_directory, is_filled)
        else:
            directory = active_state.path_in(self._directory) if self._directory else None
            filled = (
                old.filled[0] or data_files.is_filled(self._state),
                old.filled[1] or data_files.is_filled(directory),
            )
            marked = Marked(marker, self._directory, filled)
        if marked != stored:
            _write(active_state.path_in(self._state, MARKER), marked)

    def note_start(self) -> None:
        """Record that the program runs again."""
        with contextlib.suppress(OSError):
            active_state.path_in(self._state, DRAINED).unlink()

    def note_stop(self) -> None:
        """Record that the program has stopped on request. If it has emptied a folder, nothing is lost."""
        marked = _read_marked(active_state.path_in(self._state, MARKER))
        if marked is not None and self._is_emptied(marked):
            with contextlib.suppress(OSError):
                _write(self._state / DRAINED, marked.marker)
        elif marked is not None and self._data_directory:
            with contextlib.suppress(OSError):
                self._write_fingerprint()

    def has_content(self) -> bool:
        """Return whether a program has left anything in the state directory."""
        return os.path.lexists(active_state.path_in(self._state, MARKER)) or data_files.is_filled(self._state)

    def size_bytes(self, *, is_exact: bool) -> int:
        """Return the size of the program's files. Unless `is_exact` is set, only the first file is counted."""
        sizes = (status.st_size for _path, status in data_files.scan(self.folders))
        return sum(sizes) if is_exact else next(sizes, 0)

    def _is_emptied(self, marked: Marked) -> bool:
        if self._data_directory:
            expected = [(marked.is_data_filled, self._data_directory)]
        else:
            expected = list(zip(marked.filled, (str(self._state), self._directory), strict=True))
        return any(
            was_filled and path and not data_files.is_filled(pathlib.Path(path))
            for was_filled, path in expected
        ) and not os.path.lexists(self._state / DRAINED)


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


def _read_copy(folder: str) -> Marked | None:
    return _read_marked(active_state.path_in(folder, data_files.MARKER_COPY))


def _read_marked(path: pathlib.Path) -> Marked | None:
    try:
        return msgspec.json.decode(_read(path), type=Marked)
    except (OSError, msgspec.DecodeError, UnicodeDecodeError):
        return None


def _read(path: pathlib.Path) -> bytes:
    """Read a small file from a folder that belongs to the program's user, who may have put anything at `path`."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    try:
        return os.read(descriptor, _FILE_BYTES)
    finally:
        os.close(descriptor)


def _write(path: pathlib.Path, content: msgspec.Struct) -> None:
    atomic_file.replace(path.parent, path.name, msgspec.json.encode(content), durable=True, mode=0o644)
