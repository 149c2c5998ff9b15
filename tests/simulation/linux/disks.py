"""Full disks. While `Machine.full_folder` is set, the machine's processes get no further space in that folder."""

import errno
import os
import pathlib

from tests.simulation.linux.kernel import KERNEL

BLOCK_BYTES = 4096


def install():
    for name in ("write", "pwrite", "pwritev", "posix_fallocate"):
        setattr(os, name, _limited(getattr(os, name), _END_OF[name]))
    for name in ("write_bytes", "write_text"):
        setattr(pathlib.Path, name, _emptying(getattr(pathlib.Path, name)))
    mkdir, statvfs = os.mkdir, os.statvfs

    def make_folder(path, mode=0o777, *, dir_fd=None):
        mkdir(path, mode, dir_fd=dir_fd)
        if _is_full(path if dir_fd is None else dir_fd):
            os.rmdir(path, dir_fd=dir_fd)
            raise _no_space()

    def measure(path):
        found = statvfs(path)
        return os.statvfs_result((*found[:3], 0, 0, *found[5:])) if _is_full(path) else found

    os.mkdir, os.statvfs = make_folder, measure


_END_OF = {
    "write": lambda descriptor, data: os.lseek(descriptor, 0, os.SEEK_CUR) + len(data),
    "pwrite": lambda _descriptor, data, offset: offset + len(data),
    "pwritev": lambda _descriptor, parts, offset: offset + sum(map(len, parts)),
    "posix_fallocate": lambda _descriptor, offset, length: offset + length,
}


def _no_space():
    return OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def _is_full(file):
    folder = KERNEL.current.machine.full_folder
    if not folder:
        return False
    path = os.path.realpath(f"/proc/self/fd/{file}" if isinstance(file, int) else file)
    return f"{path}/".startswith(f"{folder}/")


def _limited(write, end_of):
    """A write succeeds if it stays within the blocks that the file already has."""

    def limited(descriptor, *arguments):
        if _is_full(descriptor):
            size_bytes = os.fstat(descriptor).st_size
            if end_of(descriptor, *arguments) > size_bytes + -size_bytes % BLOCK_BYTES:
                raise _no_space()
        return write(descriptor, *arguments)

    return limited


def _emptying(write):
    """These methods truncate the file before they fail."""

    def emptying(path, data, *arguments, **options):
        if data and _is_full(path):
            write(path, data[:0])
            raise _no_space()
        return write(path, data, *arguments, **options)

    return emptying
