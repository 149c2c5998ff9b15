"""Stores small files under one root directory, and replaces each file atomically and durably. Implements
`effects.InPlaceDisk`.

Directories have mode 0700 and files have mode 0600. A name is resolved one directory descriptor at a time without
following symbolic links, so no name can escape the root.

Invariants:

- After `write` has returned, a power cut leaves the new content. An earlier power cut leaves either the old or the
  new content.
- A failed fsync raises an error and is never retried, because the kernel may have dropped the pages that it could
  not write.
- Only one process writes under a root (see `host.lock`), and only one thread at a time writes each file.
"""

import contextlib
import errno
import os
import pathlib
import stat
from collections.abc import Collection, Iterator, Sequence

from tiercast.common import atomic_file
from tiercast_core.host import in_place_file, safe_files

_TEMPORARY_SUFFIX = ".tmp~"


class DirectoryDisk:
    """Reads and atomically replaces the files below `root`. The directory is created if it is missing."""

    def __init__(self, root: str | pathlib.Path, often: Collection[str] = ()) -> None:
        """Open the directory `root`.

        `often` lists the files that this process may overwrite in place. Another process may read such a file while it
        is partly overwritten, and must repeat the read until it gets the same content twice.
        """
        self._often = frozenset(often)
        self.root = pathlib.Path(root)
        atomic_file.make_directories(self.root)

    def read(self, name: str) -> bytes | None:
        """Return the file's content, or None if the file does not exist."""
        *folders, last = _safe_path_parts(name)
        try:
            with self._directory(folders, create=False) as directory:
                descriptor = os.open(last, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=directory)
        except FileNotFoundError:
            return None
        with open(descriptor, "rb") as file:
            return file.read()

    def write(self, name: str, data: bytes) -> None:
        """Replace the file atomically: write and fsync a temporary file, rename it, and fsync the directory."""
        *folders, last = _safe_path_parts(name)
        temporary = last + _TEMPORARY_SUFFIX
        with self._directory(folders, create=True) as directory:
            try:
                _write_durably(directory, temporary, data)
                os.replace(temporary, last, src_dir_fd=directory, dst_dir_fd=directory)
            except OSError:
                _remove_temporary(directory, last)
                raise
            os.fsync(directory)

    def allows_in_place(self, name: str) -> bool:
        """Return whether the file was listed in `often`."""
        return name in self._often

    def open_in_place(self, name: str) -> in_place_file.InPlaceFile | None:
        """Open an existing file to overwrite parts of it. Return None if it cannot be opened for writing."""
        assert self.allows_in_place(name)
        *folders, last = _safe_path_parts(name)
        with contextlib.suppress(OSError), self._directory(folders, create=False) as directory:
            return in_place_file.InPlaceFile(directory, last, str(self.root / name))
        return None

    def stage(self, name: str, data: bytes) -> None:
        """Write a file's next content to a temporary file, which a later call to `swap` moves into place. Writing
        in advance means that a full disk cannot prevent the swap.
        """
        *folders, last = _safe_path_parts(name)
        with self._directory(folders, create=True) as directory:
            try:
                _write_durably(directory, last + _TEMPORARY_SUFFIX, data)
            except OSError:
                _remove_temporary(directory, last)
                raise

    def is_staged(self, name: str) -> bool:
        """Return whether the temporary file that `stage` wrote for `name` exists and is writable. The check takes
        about a microsecond.
        """
        return os.access(self.root / f"{name}{_TEMPORARY_SUFFIX}", os.W_OK)

    def swap(self, name: str) -> None:
        """Replace the file `name` with the content that `stage` last wrote for it."""
        *folders, last = _safe_path_parts(name)
        with self._directory(folders, create=False) as directory:
            try:
                os.replace(last + _TEMPORARY_SUFFIX, last, src_dir_fd=directory, dst_dir_fd=directory)
            except OSError:
                _remove_temporary(directory, last)
                raise
            os.fsync(directory)

    def remove(self, name: str) -> None:
        """Remove the file durably. A missing file is not an error."""
        *folders, last = _safe_path_parts(name)
        try:
            with self._directory(folders, create=False) as directory:
                os.unlink(last, dir_fd=directory)
                os.fsync(directory)
        except FileNotFoundError:
            return

    def names(self, prefix: str = "") -> Sequence[str]:
        """Return the sorted names of the files that start with `prefix`, excluding leftover temporary files."""
        folder = prefix.rpartition("/")[0]
        if folder:
            _safe_path_parts(folder)
        result: list[str] = []
        for directory, _folders, files in os.walk(self.root / folder):
            paths = [pathlib.Path(directory) / file for file in files if not file.endswith(_TEMPORARY_SUFFIX)]
            result += [path.relative_to(self.root).as_posix() for path in paths if not path.is_symlink()]
        return sorted(name for name in result if name.startswith(prefix))

    @contextlib.contextmanager
    def _directory(self, folders: Sequence[str], *, create: bool) -> Iterator[int]:
        """Yield a descriptor of the directory whose path components are `folders`."""
        current = os.open(self.root, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            for folder in folders:
                child = safe_files.open_child(current, folder, create=create)
                os.close(current)
                current = child
            yield current
        finally:
            os.close(current)


def _remove_temporary(directory: int, name: str) -> None:
    """Remove the temporary file of a failed write, because the disk may be full and need the space."""
    with contextlib.suppress(OSError):
        os.unlink(name + _TEMPORARY_SUFFIX, dir_fd=directory)


def _write_durably(directory: int, name: str, data: bytes) -> None:
    with contextlib.suppress(FileNotFoundError):  # a leftover of a crash may be a link or have other permissions
        os.unlink(name, dir_fd=directory)
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
    try:
        descriptor = os.open(name, flags, stat.S_IRUSR | stat.S_IWUSR, dir_fd=directory)
    except OSError as problem:
        if problem.errno == errno.ENOSPC and _lacks_inodes(os.fstatvfs(directory)):
            raise OSError(errno.ENOSPC, "No inode left on device", name) from problem
        raise
    try:
        in_place_file.write_all(descriptor, data)
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _lacks_inodes(disk: os.statvfs_result) -> bool:
    """Return whether the file system has run out of inodes. A file system that allocates inodes on demand never
    runs out.
    """
    return disk.f_files > 0 and disk.f_ffree == 0


def _safe_path_parts(name: str) -> list[str]:
    """Split a file name into its path components. Raises `ValueError` if a component is invalid or could escape the
    root directory.
    """
    parts = name.split("/")
    if any(part in {"", ".", ".."} or "\0" in part or part.endswith(_TEMPORARY_SUFFIX) for part in parts):
        raise ValueError(f"{name[:200]!r} is not a valid file name below the root directory")
    return parts
