"""Notices when the files of a program with standbys have gone back in time while the program was not running.

The role host keeps a note of the program's newest file. The note is in the directory of the worker process, so a
restore of the data does not restore the note. The note follows the program's identity to another worker process, for
example after a rename or a change of the server's address. A *regression* is only a reason to compare the instance with
its standbys, because the files may as well be code that was rolled back, or a queue that was worked off.
"""

import contextlib
import math
import os
import pathlib

import msgspec

from nodeagent.supervision import active_state, instance_data
from tiercast.common import atomic_file
from tiercast_core.host import procfs

EVERY_S = 2.0
FILES_PER_S = 100
"""Large folders are scanned less often."""
SETTLED_S = 60.0
"""After this time, the kernel has written a file's modification time to the disk."""
EMPTIED_S = 0.001
"""The regression that is assumed for files that disappeared while the program was running."""
_PRECISIONS_NS = (10**6, 10**7, 10**9, 2 * 10**9)
"""The precisions to which tar, zip, scp and some file systems cut the time of a file that they copy."""
_ROUNDING_NS = 1000
"""Other tools keep microseconds or, like Python's tarfile, round the time to a floating-point number."""


class NewestFile(msgspec.Struct, frozen=True):
    """The newest file of a program when the program was last seen running."""

    path: str = ""
    """The file's path in hexadecimal, because it need not be valid UTF-8."""
    modified_ns: int = 0
    settled_ns: int = 0
    """An earlier value of `modified_ns`, which a power cut cannot undo."""
    boot_id: str = ""
    is_emptied: bool = False
    """Whether the last file has disappeared while the program was running."""


class DataRegressionDetector:
    """Keeps the note of one instance."""

    def __init__(self, node: pathlib.Path, role: str, identity: str = "") -> None:
        self._path = node / active_state.FOLDER / f"{identity or role}.newest"
        try:
            self._note = msgspec.json.decode(self._adopt_note(node, role), type=NewestFile)
        except OSError, msgspec.DecodeError:
            self._note = NewestFile()
        self._settling = (-math.inf, 0)
        self.due_s = 0.0
        """When the files of a running program should be scanned again."""

    def _adopt_note(self, node: pathlib.Path, role: str) -> bytes:
        """Move the program's latest note to this worker process, and return its content. Raises `OSError` if there is
        no readable note. Up to release 0.6.0, a note was named after the role, and stayed with its worker process.
        """
        notes = {*node.parent.glob(f"*/{active_state.FOLDER}/{self._path.name}")}
        notes.update(self._path.parent.glob(f"{role}.newest"))
        latest = max(sorted(notes), key=lambda path: path.lstat().st_mtime_ns, default=self._path)
        content = latest.read_bytes()
        with contextlib.suppress(OSError):  # the next start finds a note that could not be moved
            self._path.parent.mkdir(mode=0o700, exist_ok=True)
            latest.replace(self._path)
            for outdated in notes - {latest, self._path}:
                outdated.unlink()
        return content

    @property
    def is_emptied(self) -> bool:
        return self._note.is_emptied

    def reset_baseline(self, data: instance_data.InstanceData) -> None:
        """Take the files as they are, and forget the earlier ones."""
        self._settling = (-math.inf, 0)
        self._store(self._find_newest_file(data))

    def sample(self, data: instance_data.InstanceData, *, has_stopped: bool = False) -> None:
        """Note the newest file of a program that is running, or that has just stopped on request."""
        old, new, now_s = self._note, self._find_newest_file(data), active_state.now_s()
        settled_ns = old.settled_ns
        if now_s >= self._settling[0] + SETTLED_S:
            settled_ns, self._settling = self._settling[1], (now_s, new.modified_ns)
        is_emptied = old.is_emptied if has_stopped else not new.path and bool(old.path or old.is_emptied)
        settled_ns = min(settled_ns, new.modified_ns)
        self._store(msgspec.structs.replace(new, settled_ns=settled_ns, is_emptied=is_emptied))

    def regression_s(self, data: instance_data.InstanceData, *, is_data_only: bool = False) -> float:
        """Return by how many seconds the newest file is older than the one in the note, or 0. If the folders hold
        nothing but data, and an older version has been copied over the noted file, the result is infinite.
        """
        note, newest_ns = self._note, self._find_newest_file(data).modified_ns
        expected_ns = note.modified_ns
        with contextlib.suppress(OSError):
            status = data.stat(pathlib.Path(os.fsdecode(bytes.fromhex(note.path)))) if note.path else None
            if status is not None:
                newest_ns = max(newest_ns, status.st_mtime_ns)
                is_touched = status.st_ctime_ns > note.modified_ns
                if is_touched and is_data_only and _lag_ns(newest_ns, expected_ns):
                    return math.inf
                if not is_touched and note.boot_id != procfs.boot_id():
                    expected_ns = note.settled_ns
        return max(_lag_ns(newest_ns, expected_ns) / 1e9, EMPTIED_S if note.is_emptied else 0.0)

    def _find_newest_file(self, data: instance_data.InstanceData) -> NewestFile:
        files = list(data.scan())
        self.due_s = active_state.now_s() + max(EVERY_S, len(files) / FILES_PER_S)
        if not files:
            return NewestFile()
        path, status = max(files, key=lambda file: file[1].st_mtime_ns)
        return NewestFile(os.fsencode(path).hex(), status.st_mtime_ns, 0, procfs.boot_id())

    def _store(self, note: NewestFile) -> None:
        if note == self._note:
            return
        self._note = note
        try:
            atomic_file.replace(self._path.parent, self._path.name, msgspec.json.encode(note), durable=False)
        except OSError:
            with contextlib.suppress(OSError):
                self._path.unlink()  # an outdated note could name a file that the program has deleted


def _lag_ns(modified_ns: int, expected_ns: int) -> int:
    """Return how much older a file is than expected. A time that has only lost precision is not older."""
    is_cut = any(modified_ns == expected_ns - expected_ns % step for step in _PRECISIONS_NS)
    return 0 if is_cut or expected_ns - modified_ns < _ROUNDING_NS else expected_ns - modified_ns
