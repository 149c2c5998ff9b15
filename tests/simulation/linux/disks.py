"""Full disks. While `Machine.full_folder` is set, the machine's processes get no further space in that folder."""

import builtins
import errno
import io
import os

from tests.simulation.linux.kernel import KERNEL

BLOCK_BYTES = 4096


def install():
    for name in ("write", "pwrite", "pwritev", "posix_fallocate"):
        setattr(os, name, _limited(getattr(os, name), _END_OF[name]))
    builtins.open = io.open = _opening(open)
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


def _opening(open_file):
    """Python's file objects do not call `os.write`."""

    def opening(file, mode="r", *arguments, **options):
        stream = open_file(file, mode, *arguments, **options)
        return _LimitedFile(stream) if set(mode) & set("wax+") and _is_full(stream.fileno()) else stream

    return opening


class _LimitedFile:
    def __init__(self, stream):
        self._stream = stream
        self._write = _limited(lambda _descriptor, data: stream.write(data), _END_OF["write"])

    def write(self, data):
        return self._write(self._stream.fileno(), data)

    def __getattr__(self, name):
        return getattr(self._stream, name)

    def __enter__(self):
        return self

    def __exit__(self, *_exception):
        self._stream.close()
