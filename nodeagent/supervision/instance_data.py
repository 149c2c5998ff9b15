"""Reads and writes the files that describe the data of a program with standbys. The files are in the role's state
directory, so they disappear or age together with it.

- The server agent writes the *marker*, which identifies this copy of the data. If the role has a `data_directory`,
  the marker is valid only together with its copy in that folder.
- The role host records a *planned stop*, so that a standby can be checked against it after the role host is gone.
- The role host records a *fingerprint* of the files that a stopped program has left in its `data_directory`. Commands
  such as `cp -r old/* new/` omit the hidden copy of the marker, and the fingerprint then shows that the data is the
  same.

Nothing is written to a program's own `directory`, which may hold code.
"""

import contextlib
import os
import pathlib
from collections.abc import Iterator

import msgspec

from nodeagent.supervision import active_state, data_files
from tiercast_core.document import standby
from tiercast_core.host import safe_files

MARKER = "files/.data"
PLANNED_STOP = "files/.stopped"
DRAINED = "files/.drained"
"""Exists if the program has left a folder empty when it last stopped on request."""
FINGERPRINT = "files/.fingerprint"
_FILE_BYTES = 8192


class MarkerFile(msgspec.Struct, frozen=True):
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


class InstanceData:
    """The data of one instance. `directory` and `data_directory` are the role's parameters of those names without
    placeholders, or None to assume that the parameter has not changed.
    """

    def __init__(self, state: pathlib.Path, directory: str | None, data_directory: str | None = "") -> None:
        self._state = state
        self._is_recorded = data_directory is None
        if directory is None or data_directory is None:
            marked = self._read_marker() or MarkerFile(standby.Marker())
            directory = self._checked(marked.directory) if directory is None else directory
            data_directory = self._checked(marked.data_directory) if data_directory is None else data_directory
        # An artifact is read-only and holds no data.
        self._directory = os.path.normpath(directory) if directory.startswith("/") else ""
        self._data_directory = data_directory and os.path.normpath(data_directory)

    def _checked(self, recorded: str) -> str:
        """Return a folder that the marker names, or an empty string if the program, which can replace the marker, could
        not read that folder.
        """
        if not recorded.startswith("/") or "\0" in recorded:
            return ""
        try:
            safe_files.stat_target(pathlib.Path(os.path.normpath(recorded)), self._state, self._state.stat().st_uid)
        except safe_files.LinkAccessDeniedError:
            return ""
        except OSError:
            return recorded  # the data is gone
        return recorded

    def _read_marker(self) -> MarkerFile | None:
        return _read(active_state.cached_path(self._state, MARKER), self._state, MarkerFile)

    def _read_marker_copy(self, folder: str) -> MarkerFile | None:
        return (
            _read(active_state.cached_path(folder, data_files.MARKER_COPY), self._state, MarkerFile) if folder else None
        )

    def _write_marker_copy(self, marker: standby.Marker) -> None:
        path, state_dir = active_state.cached_path(self._data_directory, data_files.MARKER_COPY), self._state
        with safe_files.open_folder(path.parent, state_dir) as folder:
            user = state_dir.stat().st_uid
            if self._is_recorded and safe_files.is_less_privileged(user) and os.fstat(folder.descriptor).st_uid != user:
                raise safe_files.UnsafePathError(f"the marker names {path.parent}, which belongs to another user")
            folder.replace(path.name, msgspec.json.encode(MarkerFile(marker)))

    def _is_filled(self, folder: pathlib.Path | str) -> bool:
        return bool(folder) and data_files.may_contain_data(active_state.cached_path(folder), self._state)

    def scan(self) -> Iterator[tuple[str, os.stat_result]]:
        """Yield the path and the status of the files that may hold data; see `data_files.scan`."""
        return data_files.scan(self.folders, self._state)

    def stat(self, path: pathlib.Path) -> os.stat_result:
        """Return the status of a file that `scan` has found. Raises `OSError` on failure."""
        return safe_files.stat_target(path, self._state)

    @property
    def folders(self) -> tuple[pathlib.Path, ...]:
        """The folders in which the data may be."""
        paths = (self._data_directory,) if self._data_directory else (str(self._state), self._directory)
        return tuple(active_state.cached_path(path) for path in dict.fromkeys(paths) if path)

    def marker(self, *, is_running: bool = False) -> standby.Marker:
        """Return the data's marker, or an empty marker if the data that was marked is no longer there.

        A running program may empty its own folders. Its data also stays in place if `data_directory` changes.
        """
        marked = self._read_marker()
        if marked is None or (not is_running and self._is_emptied(marked)):
            return standby.Marker()
        if not marked.data_directory or not self._data_directory:
            return marked.marker
        copy = self._read_marker_copy(self._checked(marked.data_directory)) if is_running else None
        copy = copy or self._read_marker_copy(self._data_directory)
        if copy is None and not is_running and self._has_fingerprint(marked.marker):
            return marked.marker
        if copy is None or copy.marker.id != marked.marker.id:  # a replica may have copied another's marker
            return standby.Marker()
        return standby.Marker(marked.marker.id, min(marked.marker.count, copy.marker.count))

    def restore_marker_copy(self) -> None:
        """Before the program starts, put the marker back into a `data_directory` that was copied without it. Raises
        `OSError` on failure.
        """
        if not safe_files.exists(self._state / FINGERPRINT, self._state):
            return
        if (
            self._data_directory
            and self._read_marker_copy(self._data_directory) is None
            and (marker := self.marker()).id
        ):
            self._write_marker_copy(marker)
        safe_files.remove(self._state / FINGERPRINT, self._state)

    def _has_fingerprint(self, marker: standby.Marker) -> bool:
        known = _read(self._state / FINGERPRINT, self._state, Fingerprint)
        if known is None:
            return False
        folder, newest = pathlib.Path(self._data_directory), os.fsdecode(known.newest)
        return known.marker == marker and data_files.digest(folder, newest, self._state) == known.digest

    def _write_fingerprint(self) -> None:
        folder, marker = pathlib.Path(self._data_directory), self.marker()
        files = data_files.stats_by_path(folder, self._state) if marker.id else {}
        newest = max(files, key=lambda name: files[name].st_mtime_ns, default="")
        if newest and (digest := data_files.digest(folder, newest, self._state)):
            _write(self._state, FINGERPRINT, Fingerprint(marker, os.fsencode(newest), digest))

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
        marked = self._read_marker()
        if marked is not None and marked.marker.id:
            _write(self._state, MARKER, MarkerFile(standby.Marker()))

    def mark(self, marker: standby.Marker, *, expects_files: bool = False) -> None:
        """Write the marker of a running program durably, unless it is already on disk. Raises `OSError` on failure,
        and if the state directory or `data_directory` does not exist.

        A folder that has become empty is noted as empty, unless `expects_files` is set.
        """
        stored = self._read_marker()
        old = stored if stored is not None and expects_files and stored.marker.id == marker.id else MarkerFile(marker)
        if self._data_directory:
            if self._read_marker_copy(self._data_directory) != MarkerFile(marker):
                self._write_marker_copy(marker)
            is_filled = old.is_data_filled or self._is_filled(self._data_directory)
            marked = MarkerFile(marker, self._directory, (False, False), self._data_directory, is_filled)
        else:
            filled = (
                old.filled[0] or self._is_filled(self._state),
                old.filled[1] or self._is_filled(self._directory),
            )
            marked = MarkerFile(marker, self._directory, filled)
        if marked != stored:
            _write(self._state, MARKER, marked)

    def note_start(self) -> None:
        """Record that the program runs again."""
        with contextlib.suppress(OSError):
            safe_files.remove(self._state / DRAINED, self._state)

    def note_stop(self) -> None:
        """Record that the program has stopped on request. If it has emptied a folder, nothing is lost."""
        marked = self._read_marker()
        if marked is not None and self._is_emptied(marked):
            with contextlib.suppress(OSError):
                _write(self._state, DRAINED, marked.marker)
        elif marked is not None and self._data_directory:
            with contextlib.suppress(OSError):
                self._write_fingerprint()

    def has_state_files(self) -> bool:
        """Return whether a program has left anything in the state directory."""
        return safe_files.exists(active_state.cached_path(self._state, MARKER), self._state) or self._is_filled(
            self._state
        )

    def size_bytes(self) -> int:
        """Return the size of the program's first file, which shows whether it has any."""
        return next((status.st_size for _path, status in self.scan()), 0)

    def _is_emptied(self, marked: MarkerFile) -> bool:
        if self._data_directory:
            expected = [(marked.is_data_filled, self._data_directory)]
        else:
            expected = list(zip(marked.filled, (str(self._state), self._directory), strict=True))
        return any(
            was_filled and path and not self._is_filled(path) for was_filled, path in expected
        ) and not safe_files.exists(self._state / DRAINED, self._state)


def read_planned_stop(state: pathlib.Path) -> PlannedStop | None:
    """Return the planned stop that is recorded in a role's state directory, if any."""
    return _read(state / PLANNED_STOP, state, PlannedStop)


def write_planned_stop(state: pathlib.Path, stop: PlannedStop | None) -> None:
    """Record a planned stop durably, or remove the record if `stop` is None. A failure is ignored, because a standby
    that cannot be checked against the record does not take over.
    """
    with contextlib.suppress(OSError):
        if stop is None:
            safe_files.remove(state / PLANNED_STOP, state)
        else:
            _write(state, PLANNED_STOP, stop)


def _read[Record](path: pathlib.Path, state: pathlib.Path, kind: type[Record]) -> Record | None:
    """Read a record from a folder that belongs to the program's user, who may have put anything at `path`."""
    try:
        return msgspec.json.decode(safe_files.read(path, state, _FILE_BYTES), type=kind)
    except OSError, msgspec.DecodeError, RecursionError:
        return None


def _write(state: pathlib.Path, name: str, content: msgspec.Struct) -> None:
    safe_files.replace(active_state.cached_path(state, name), state, msgspec.json.encode(content))
