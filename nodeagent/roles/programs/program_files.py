"""Writes the `files` of a program to `state/<role>/files/<role>/`.

New files are first written next to the old files and then renamed into place, so a write error occurs before
anything has changed.

Only the files that the parameters list are managed. Files that the program creates in the same directory are kept.
If a file that Tiercast did not write has a listed name, the file is moved aside and never deleted. Tiercast records
the name and digest of each file that it writes, in order to detect manual changes.
"""

import contextlib
import hashlib
import os
import pathlib
import shutil
import tempfile
from collections.abc import Iterator, Mapping

import msgspec

_FRESH = ".new~"


class Text(msgspec.Struct, frozen=True):
    """The content, mode and owner that one of a program's files must have. An id of -1 means the same user or group
    as the worker process.
    """

    data: bytes
    mode: int = 0o600
    user: int = -1
    group: int = -1
    is_secret: bool = False
    """Whether the content contains a secret and must therefore not be written to a disk; see `secret_files`."""
    link: str = ""
    """If set, the file is a symbolic link to this path."""


Wanted = Mapping[str, Text]


class Files:
    """Writes and checks the files that a role's `files` parameter lists, below the role's state directory."""

    def __init__(self, state: pathlib.Path, role: str) -> None:
        self.directory = state / "files" / role
        self._record = state / "files" / f".{role}.json"
        self._aside = state / "files" / f"{role}.aside"

    def stage(self, wanted: Wanted) -> None:
        """Write the new version of each changed file next to the old version. If a write fails, remove the new
        versions again and raise `OSError`.
        """
        self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        record = msgspec.json.encode(
            {name: _digest(os.fsencode(text.link) or text.data) for name, text in wanted.items()}
        )
        staged = {self._record: Text(record)} | {self.directory / name: item for name, item in wanted.items()}
        written = []
        try:
            for path, text in staged.items():
                if path.is_dir():
                    raise IsADirectoryError(
                        21, "a directory already exists at the path of the file", str(path)
                    )
                if _matches(path, text):
                    _staged_path(path).unlink(missing_ok=True)  # of a change that was not completed
                elif not _matches(_staged_path(path), text):
                    written.append(_staged_path(path))
                    write(_staged_path(path), text)
        except OSError:
            for path in written:
                with contextlib.suppress(OSError):
                    path.unlink(missing_ok=True)
            raise

    def swap(self, wanted: Wanted) -> None:
        """Move the files that `stage` has written into place, and delete the files that the parameters no longer
        list.
        """
        former = self._read_digests()
        for name in {*former, *wanted}:
            path = self.directory / name
            if name not in wanted or not _matches(path, wanted[name]):
                self._clear(path, former.get(name), leaves=name in wanted)
        for path in (self._record, *(self.directory / name for name in wanted)):
            if os.path.lexists(_staged_path(path)):
                _staged_path(path).replace(path)
        for path in self.directory.glob(f".*{_FRESH}"):  # staged for a change that was not completed
            path.unlink(missing_ok=True)

    def changed(self, wanted: Wanted) -> tuple[str, ...]:
        """Return the names of the program's files that are missing on disk or differ from `wanted`."""
        return tuple(name for name, text in wanted.items() if not _matches(self.directory / name, text))

    @contextlib.contextmanager
    def trial(self) -> Iterator[pathlib.Path]:
        """Yield a temporary directory in which the program's `check` command can inspect new files. The directory
        is next to the real files directory, and `fill` writes the files into it.
        """
        self.directory.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        directory = pathlib.Path(
            tempfile.mkdtemp(prefix=f".{self.directory.name}.trial-", dir=self.directory.parent)
        )
        try:
            yield directory
        finally:
            shutil.rmtree(directory, ignore_errors=True)

    def fill(self, place: pathlib.Path, wanted: Wanted) -> None:
        """Write the program's new files to the temporary directory `place`, and add links to the files that the
        program itself has created. Raises `OSError` on failure.
        """
        for name, text in wanted.items():
            write(place / name, text)
        managed = {*self._read_digests(), *wanted}
        if self.directory.is_dir():
            for path in self.directory.iterdir():
                if path.name not in managed and not path.name.endswith(_FRESH):
                    (place / path.name).symlink_to(path)

    def discard(self) -> None:
        """Delete the files that contain secrets when the role stops. This base class has no such files, so the
        method does nothing.
        """

    def _read_digests(self) -> dict[str, str]:
        """Return the digest of each file that Tiercast last wrote for the program, by file name. The result is
        empty if the stored digests cannot be read.
        """
        try:
            return msgspec.json.decode(self._record.read_bytes(), type=dict[str, str])
        except (OSError, msgspec.DecodeError):
            return {}

    def _clear(self, path: pathlib.Path, written: str | None, *, leaves: bool) -> None:
        """Make way for a new file at `path`, without destroying a file that Tiercast did not write.

        `written` is the digest of what Tiercast last wrote at `path`. If the existing file has that digest, it is
        deleted. Otherwise it is moved to a backup directory.

        If `leaves` is set, the existing file is not removed from `path`, so that the caller can replace it
        atomically. The backup is then a hard link.
        """
        if not os.path.lexists(path) or (path.is_dir() and not path.is_symlink()):
            return
        try:
            is_our_link = path.is_symlink() and _digest(os.fsencode(path.readlink())) == written
            is_ours = is_our_link or _digest(path.read_bytes()) == written
        except OSError:
            is_ours = False
        if is_ours:
            if not leaves:
                path.unlink()
            return
        self._aside.mkdir(mode=0o700, exist_ok=True)
        number = 1
        while (target := self._aside / f"{path.name}.{number}").exists():
            number += 1
        if leaves:  # a second link to it: the listed name is replaced atomically
            os.link(path, target, follow_symlinks=False)
        else:
            path.rename(target)


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def _staged_path(path: pathlib.Path) -> pathlib.Path:
    return path.with_name(f".{path.name}{_FRESH}")


def _matches(path: pathlib.Path, text: Text) -> bool:
    """Return whether the file at `path` already has the content, mode and owner that `text` specifies."""
    if text.link:
        return path.is_symlink() and str(path.readlink()) == text.link
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC | os.O_NONBLOCK)
    except OSError:
        return False
    with os.fdopen(descriptor, "rb") as file:
        stat = os.fstat(descriptor)
        same = stat.st_size == len(text.data) and stat.st_mode & 0o7777 == text.mode
        owned = text.user in {-1, stat.st_uid} and text.group in {-1, stat.st_gid}
        return same and owned and file.read() == text.data


def write(path: pathlib.Path, text: Text) -> None:
    """Write the complete file durably, or raise `OSError`."""
    path.unlink(missing_ok=True)
    if text.link:
        path.symlink_to(text.link)
        return
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        file.write(text.data)
        file.flush()
        if text.user != -1 or text.group != -1:
            os.fchown(descriptor, text.user, text.group)
        os.fchmod(descriptor, text.mode)
        os.fsync(descriptor)
