"""Gives a forked copy of the simulation its own copy of the files, including those that are open."""

import contextlib
import fcntl
import os
import shutil
import stat

from tests.simulation.linux import standard_library


def take_copy(original, folder):
    """Copy the folder `original` to `folder`, and move this process's descriptors and working directory there."""
    _copy(original, folder, {})
    os.chdir(folder)
    for number in map(int, os.listdir("/proc/self/fd")):
        with contextlib.suppress(FileNotFoundError):  # the descriptor of the listing itself
            path = os.readlink(f"/proc/self/fd/{number}")
            if path.startswith(original):
                _reopen(number, folder + path.removeprefix(original))


def _copy(source, target, links):
    status = os.lstat(source)
    if stat.S_ISDIR(status.st_mode):
        os.mkdir(target)
        for name in os.listdir(source):
            _copy(f"{source}/{name}", f"{target}/{name}", links)
    elif stat.S_ISLNK(status.st_mode):
        os.symlink(os.readlink(source), target)
        return
    elif status.st_ino in links:
        os.link(links[status.st_ino], target)
    elif stat.S_ISREG(status.st_mode):
        links[status.st_ino] = shutil.copyfile(source, target)
    else:
        os.mknod(target, status.st_mode)
    os.chmod(target, stat.S_IMODE(status.st_mode))
    os.utime(target, ns=(status.st_atime_ns, status.st_mtime_ns))


def _reopen(number, path):
    with contextlib.ExitStack() as readers:
        if stat.S_ISFIFO(os.fstat(number).st_mode):  # a pipe without a reader cannot be opened for writing
            readers.callback(os.close, os.open(path, os.O_RDONLY | os.O_NONBLOCK))
        copy = os.open(path, fcntl.fcntl(number, fcntl.F_GETFL))
    with contextlib.suppress(OSError):  # a pipe has no position
        os.lseek(copy, os.lseek(number, 0, os.SEEK_CUR), os.SEEK_SET)
    with open(f"/proc/self/fdinfo/{number}") as info:
        is_locked = "FLOCK" in info.read()
    os.dup2(copy, number)
    os.close(copy)
    if is_locked:
        standard_library.FLOCK(number, fcntl.LOCK_EX | fcntl.LOCK_NB)


def remove(folder):
    """Delete a folder, in which the folders of artifacts are read-only."""
    for parent, names, _files in os.walk(folder):
        for name in names:
            with contextlib.suppress(OSError):
                os.chmod(f"{parent}/{name}", 0o700)
    shutil.rmtree(folder, ignore_errors=True)
