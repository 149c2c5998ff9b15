"""Writes the `files` of a program to `state/<role>/files/<role>/`.

New files are first written next to the old files and then renamed into place, so a write error occurs before
anything has changed.

Only the files that the parameters list are managed. Files that the program creates in the same directory are kept.
If a file that Tiercast did not write has a listed name, the file is moved aside and never deleted. Tiercast records
the name and digest of each file that it writes, in order to detect manual changes.

The program can replace everything here, including that record, so all access goes through `safe_files`.
"""

import contextlib
import hashlib
import os
import pathlib
import stat
from collections.abc import Iterator, Mapping

import msgspec

from nodeagent.supervision import file_records
from tiercast_core.host import safe_files

_FRESH = ".new~"


class FileSpec(msgspec.Struct, frozen=True):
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


Wanted = Mapping[str, FileSpec]


class Files:
    """Writes and checks the files that a role's `files` parameter lists, below the role's state directory."""

    def __init__(self, state: pathlib.Path, role: str) -> None:
        self.directory = state / "files" / role
        self._state, self._record, self._aside = state, f".{role}.json", f"{role}.aside"

    def stage(self, wanted: Wanted) -> None:
        """Write the new version of each changed file next to the old version. If a write fails, remove the new
        versions again and raise `OSError`.
        """
        record = msgspec.json.encode(
            {name: _digest(os.fsencode(text.link) or text.data) for name, text in wanted.items()}
        )
        with self._open(self.directory.parent) as parent, self._open(self.directory) as files:
            staged = [(parent, self._record, FileSpec(record)), *((files, *item) for item in wanted.items())]
            written = []
            try:
                for folder, name, text in staged:
                    for taken in filter(folder.is_folder, (name, _staged_name(name))):
                        path = str(folder.path / taken)
                        raise IsADirectoryError(21, "a directory already exists at the path of the file", path)
                    if _matches(folder, name, text):
                        folder.remove(_staged_name(name))  # of a change that was not completed
                    elif not _matches(folder, _staged_name(name), text):
                        written.append((folder, _staged_name(name)))
                        _write(folder, _staged_name(name), text)
            except OSError:
                for folder, name in written:
                    with contextlib.suppress(OSError):
                        folder.remove(name)
                raise

    def swap(self, wanted: Wanted) -> None:
        """Move the files that `stage` has written into place, and delete the files that the parameters no longer
        list. Raises `OSError` on failure.
        """
        with self._open(self.directory.parent) as parent, self._open(self.directory) as files:
            former = file_records.read(parent, self._record)
            for name in {*former, *wanted}:
                if name not in wanted or not _matches(files, name, wanted[name]):
                    self._clear(files, name, former.get(name), leaves=name in wanted)
            for folder, name in ((parent, self._record), *((files, name) for name in wanted)):
                if folder.status(_staged_name(name)) is not None:
                    folder.rename(_staged_name(name), name)
            for name in files.names():  # staged for a change that was not completed
                if name.startswith(".") and name.endswith(_FRESH) and not files.is_folder(name):
                    files.remove(name)

    def changed_names(self, wanted: Wanted) -> tuple[str, ...]:
        """Return the names of the program's files that are missing on disk or differ from `wanted`."""
        with contextlib.suppress(OSError):
            if wanted:
                with safe_files.open_folder(self.directory, self._state) as files:
                    return tuple(name for name, text in wanted.items() if not _matches(files, name, text))
        return tuple(wanted)

    @contextlib.contextmanager
    def scratch_directory(self) -> Iterator[pathlib.Path]:
        """Yield a temporary directory in which the program's `check` command can inspect new files. The directory
        is next to the real files directory, and `fill_scratch` writes the files into it.
        """
        with self._open(self.directory.parent) as parent:
            directory = parent.path / parent.create_temporary(f".{self.directory.name}.trial-")
        try:
            yield directory
        finally:
            with contextlib.suppress(OSError):
                safe_files.remove_tree(directory, self._state)

    def fill_scratch(self, place: pathlib.Path, wanted: Wanted) -> None:
        """Write the program's new files to the temporary directory `place`, and add links to the files that the
        program itself has created. Raises `OSError` on failure.
        """
        with self._open(place.parent) as parent, parent.child(place.name) as scratch:
            for name, text in wanted.items():
                _write(scratch, name, text)
            managed = {*file_records.read(parent, self._record), *wanted}
            with (
                contextlib.suppress(FileNotFoundError),
                safe_files.open_folder(self.directory, self._state) as files,
            ):
                for name in files.names():
                    if name not in managed and not name.endswith(_FRESH):
                        os.symlink(self.directory / name, name, dir_fd=scratch.descriptor)

    def discard(self) -> None:
        """Delete the files that contain secrets when the role stops. This base class has no such files, so the
        method does nothing.
        """

    def _open(self, path: pathlib.Path) -> safe_files.Folder:
        return safe_files.open_folder(path, self._state, create=True)

    def _clear(self, files: safe_files.Folder, name: str, written: str | None, *, leaves: bool) -> None:
        """Make way for a new file called `name`, without destroying a file that Tiercast did not write.

        `written` is the digest of what Tiercast last wrote under that name. If the existing file has that digest, it is
        deleted. Otherwise it is moved to a backup directory.

        If `leaves` is set, the existing file is not removed, so that the caller can replace it
        atomically. The backup is then a hard link.
        """
        status = files.status(name)
        if status is None or stat.S_ISDIR(status.st_mode):
            return
        digest = file_records.digest(files, name)
        if digest is not None and digest == written:
            if not leaves:
                files.remove(name)
            return
        with self._open(self.directory.parent) as parent, parent.child(self._aside, create=True) as aside:
            number = 1
            while aside.status(target := f"{name}.{number}") is not None:
                number += 1
            if leaves and digest is not None:  # a second link to it: the listed name is replaced atomically
                os.link(
                    name,
                    target,
                    src_dir_fd=files.descriptor,
                    dst_dir_fd=aside.descriptor,
                    follow_symlinks=False,
                )
            else:
                files.rename(name, target, aside)


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def _staged_name(name: str) -> str:
    return f".{name}{_FRESH}"


def _matches(folder: safe_files.Folder, name: str, text: FileSpec) -> bool:
    """Return whether a file already has the content, mode and owner that `text` specifies."""
    try:
        if text.link:
            return folder.read_link(name)[0] == text.link
        with folder.open_file(name) as file:
            status = os.fstat(file.fileno())
            same = status.st_size == len(text.data) and status.st_mode & 0o7777 == text.mode
            owned = text.user in {-1, status.st_uid} and text.group in {-1, status.st_gid}
            return same and owned and file.read(len(text.data)) == text.data
    except OSError:
        return False


def write(path: pathlib.Path, text: FileSpec) -> None:
    """Write a complete file durably to a directory that no program can replace, or raise `OSError`."""
    with safe_files.open_folder(path.parent, path.parent) as folder:
        _write(folder, path.name, text)


def _write(folder: safe_files.Folder, name: str, text: FileSpec) -> None:
    folder.remove(name)
    if text.link:
        os.symlink(text.link, name, dir_fd=folder.descriptor)
        return
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
    descriptor = os.open(name, flags, 0o600, dir_fd=folder.descriptor)
    with os.fdopen(descriptor, "wb") as file:
        file.write(text.data)
        file.flush()
        if text.user != -1 or text.group != -1:
            os.fchown(descriptor, text.user, text.group)
        os.fchmod(descriptor, text.mode)
        os.fsync(descriptor)
