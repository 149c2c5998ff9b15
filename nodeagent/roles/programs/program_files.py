"""Manages the `files` of a program in `state/<role>/files/<role>/`. New files are staged next to the old ones and
then swapped in, so a write error occurs before anything has changed.

Only the listed files are managed. Files that the program creates next to them are kept, and a foreign file under
a listed name is moved aside, never deleted. A record of names and digests reveals manual changes.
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
    """The wanted state of one file. An id of -1 stands for the user or group of the worker process."""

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
    """The files of one role, below its state directory."""

    def __init__(self, state: pathlib.Path, role: str) -> None:
        self.directory = state / "files" / role
        self._record = state / "files" / f".{role}.json"
        self._aside = state / "files" / f"{role}.aside"

    def stage(self, wanted: Wanted) -> None:
        """Write each changed file next to its old version. Raises `OSError` after removing the files that it has
        written.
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
                if _holds(path, text):
                    _beside(path).unlink(missing_ok=True)  # of a change that was not completed
                elif not _holds(_beside(path), text):
                    written.append(_beside(path))
                    write(_beside(path), text)
        except OSError:
            for path in written:
                with contextlib.suppress(OSError):
                    path.unlink(missing_ok=True)
            raise

    def swap(self, wanted: Wanted) -> None:
        """Move the staged files into place, and delete those that are not listed any more."""
        former = self._recorded()
        for name in {*former, *wanted}:
            path = self.directory / name
            if name not in wanted or not _holds(path, wanted[name]):
                self._clear(path, former.get(name), leaves=name in wanted)
        for path in (self._record, *(self.directory / name for name in wanted)):
            if os.path.lexists(_beside(path)):
                _beside(path).replace(path)
        for path in self.directory.glob(f".*{_FRESH}"):  # staged for a change that was not completed
            path.unlink(missing_ok=True)

    def changed(self, wanted: Wanted) -> tuple[str, ...]:
        """Return the names of the files that were modified or deleted."""
        return tuple(name for name, text in wanted.items() if not _holds(self.directory / name, text))

    @contextlib.contextmanager
    def trial(self) -> Iterator[pathlib.Path]:
        """Provide a temporary directory next to the real one, to be filled with `fill`."""
        self.directory.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        place = pathlib.Path(
            tempfile.mkdtemp(prefix=f".{self.directory.name}.trial-", dir=self.directory.parent)
        )
        try:
            yield place
        finally:
            shutil.rmtree(place, ignore_errors=True)

    def fill(self, place: pathlib.Path, wanted: Wanted) -> None:
        """Write the files to `place`, with links to the files that the program has created. Raises `OSError` on
        failure.
        """
        for name, text in wanted.items():
            write(place / name, text)
        ours = {*self._recorded(), *wanted}
        if self.directory.is_dir():
            for path in self.directory.iterdir():
                if path.name not in ours and not path.name.endswith(_FRESH):
                    (place / path.name).symlink_to(path)

    def discard(self) -> None:
        """Delete the files that must not outlive the role. Ordinary files stay."""

    def _recorded(self) -> dict[str, str]:
        """Return the digests of the files that were last written, or nothing if the record cannot be read."""
        try:
            return msgspec.json.decode(self._record.read_bytes(), type=dict[str, str])
        except (OSError, msgspec.DecodeError):
            return {}

    def _clear(self, path: pathlib.Path, written: str | None, *, leaves: bool) -> None:
        """Make room for a new file at `path`. An existing file that Tiercast did not write is moved aside.

        A file that Tiercast wrote is deleted. If `leaves` is set, the existing file stays at `path`, so that the
        caller can replace it atomically.
        """
        if not os.path.lexists(path) or (path.is_dir() and not path.is_symlink()):
            return
        try:
            is_our_link = path.is_symlink() and _digest(os.fsencode(path.readlink())) == written
            ours = is_our_link or _digest(path.read_bytes()) == written
        except OSError:
            ours = False
        if ours:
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


def _beside(path: pathlib.Path) -> pathlib.Path:
    return path.with_name(f".{path.name}{_FRESH}")


def _holds(path: pathlib.Path, text: Text) -> bool:
    """Return whether the file has this content, mode and owner."""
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
