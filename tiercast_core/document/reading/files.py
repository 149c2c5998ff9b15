"""Reads the files that a command's arguments refer to: single files, the files of a folder, or standard input.

In a folder, files are selected by their suffix. Subfolders and links are followed. The caller is notified of every
skipped file, unless the file's name starts with a dot. Editors and mounted ConfigMaps create such files.
"""

import contextlib
import stat
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from tiercast import errors
from tiercast.common import limits
from tiercast_core.document.reading import document

STDIN = "-"
ENDINGS = frozenset((".yaml", ".yml", ".json"))
"""The suffixes of documents, which are compared without regard to case."""


def files(
    paths: Iterable[str], stdin: Callable[[], bytes], left_out: Callable[[str], None] = lambda _path: None
) -> list[document.Source]:
    """Read the files at `paths`, and return their names and contents. Each file is returned only once, and the
    files of a folder are sorted by path. Reading stops one byte past the size limit for a document.

    If a folder contains a file that is neither YAML nor JSON, the file is skipped and `left_out` is called for it.
    Names that start with a dot are skipped silently. Raises `errors.UsageError` if a folder contains no document or
    a file cannot be read.
    """
    reader = _Reader(left_out)
    for path in paths:
        if path == STDIN:
            reader.sources.append(document.Source("<stdin>", stdin()))
        else:
            reader.read(path)
    return reader.sources


_Identity = tuple[int, int]


class _Reader:
    """Reads the files and folders of a document in order, and skips any file that it has already read."""

    def __init__(self, left_out: Callable[[str], None]) -> None:
        self.sources: list[document.Source] = []
        self._left_out = left_out
        self._read: set[_Identity] = set()
        self._room = limits.DOCUMENT_BYTES + 1

    def read(self, path: str) -> None:
        """Read a file, or the files of a folder."""
        place = Path(path)
        if not _has_file_type(place, stat.S_ISDIR):
            self._file(place)
            return
        below = sorted(self._walk(place))
        if not below:
            raise errors.UsageError(
                f"the folder {path} contains no *.yaml, *.yml or *.json file",
                hint="specify a file, or a folder that contains YAML or JSON files",
            )
        for item in below:
            self._file(item)

    def _walk(self, folder: Path) -> Iterator[Path]:
        """Yield every document in a folder and its subfolders. Each folder is visited once, because links may
        form a cycle.
        """
        waiting, seen = [folder], set[_Identity]()
        while waiting:
            folder = waiting.pop()
            with _translate_errors(folder):
                identity, entries = _device_and_inode(folder), list(folder.iterdir())
            if identity in seen:
                continue
            seen.add(identity)
            for entry in entries:
                if entry.name.startswith("."):
                    continue
                if _has_file_type(entry, stat.S_ISDIR):
                    waiting.append(entry)
                elif entry.suffix.lower() in ENDINGS and (entry.is_symlink() or _has_file_type(entry, stat.S_ISREG)):
                    yield entry
                else:
                    self._left_out(_display_path(entry))

    def _file(self, place: Path) -> None:
        with _translate_errors(place), place.open("rb") as opened:
            identity = _device_and_inode(place)
            if identity in self._read and _has_file_type(place, stat.S_ISREG):
                return
            self._read.add(identity)
            data = opened.read(self._room)
        self._room -= len(data)
        self.sources.append(document.Source(_display_path(place), data))


def _device_and_inode(place: Path) -> _Identity:
    status = place.stat()
    return status.st_dev, status.st_ino


def _has_file_type(place: Path, is_kind: Callable[[int], bool]) -> bool:
    """Return whether a path exists and its file mode passes the test `is_kind`, such as `stat.S_ISDIR`."""
    try:
        return is_kind(place.stat().st_mode)
    except OSError:
        return False


def _display_path(place: Path) -> str:
    """Return the path as text, with undecodable bytes as escapes."""
    return str(place).encode(errors="backslashreplace").decode()


@contextlib.contextmanager
def _translate_errors(place: Path) -> Iterator[None]:
    """Convert an `OSError` in the `with` block to a `UsageError` that names this path."""
    try:
        yield
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        raise errors.UsageError(
            f"cannot read {_display_path(place)}: {reason}",
            hint="specify a file, a folder, or - for standard input",
        ) from error
