"""Changes the command line and the environment that /proc shows for this process.

Without this change, a forked process shows the command line and environment of its parent. The kernel reads both
from the memory in which the last `exec` placed them (fields 48 to 51 in proc_pid_stat(5)). That memory can be
overwritten without privileges, but cannot grow. The unused rest is filled with zero bytes, which `ps` does not
display.
"""

import ctypes
import errno
import os
from collections.abc import Iterable, Mapping, Sequence

_FIRST_FIELD, _FIELDS_BEFORE_STATE = 47, 2


def replace(argv: Sequence[str], environment: Mapping[str, str]) -> None:
    """Replace this process's command line and whole environment, as /proc shows them. Raises `OSError` if the new
    command line or environment is longer than the original.
    """
    argv_start, argv_end, environment_start, environment_end = _argv_and_environ_bounds()
    os.environ.clear()  # until now, the C library has pointed into the area that is overwritten below
    os.environ.update(environment)
    _overwrite(argv_start, argv_end, argv)
    _overwrite(environment_start, environment_end, (f"{name}={value}" for name, value in environment.items()))


def is_replaceable() -> bool:
    """Return whether /proc reveals where the command line and the environment are. Emulators do not."""
    areas = _argv_and_environ_bounds()
    return len(areas) == 4 and all(areas)


def _argv_and_environ_bounds() -> list[int]:
    with open("/proc/self/stat", "rb", buffering=0) as file:  # noqa: PTH123 pathlib would unshare more memory
        fields = file.readall().rpartition(b")")[2].split()[_FIRST_FIELD - _FIELDS_BEFORE_STATE :]
    return list(map(int, fields[:4]))


def _overwrite(start: int, end: int, words: Iterable[str]) -> None:
    data = b"".join(os.fsencode(word) + b"\0" for word in words)
    if len(data) > end - start:
        raise OSError(errno.E2BIG, os.strerror(errno.E2BIG))
    ctypes.memmove(start, data.ljust(end - start, b"\0"), end - start)
