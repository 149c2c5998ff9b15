"""Kills everything that runs under a lease of `kv lock` or `kv take`, if the `tiercast` process itself is killed.

The kernel can kill a child with its parent, but not the child's descendants. The commands therefore carry a mark that
every descendant inherits, whatever it does to its session and its environment: a random value of a resource limit that
Linux no longer enforces. This file also runs as the watchdog process, so it imports only the standard library.
"""

import contextlib
import os
import resource
import signal
import subprocess
import sys
from collections.abc import Iterator

_RLIMIT_LOCKS = 10  # see getrlimit(2); the module `resource` has no name for it


@contextlib.contextmanager
def kill_marked_on_death() -> Iterator[int]:
    """Yield a value for `mark_process`. If this process dies within the block, all processes with that mark
    are killed.
    """
    value = new_mark()
    with subprocess.Popen(  # noqa: S603 this file
        (sys.executable, "-I", "-S", __file__, str(value)),
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    ) as process:
        try:
            with contextlib.suppress(ValueError, OSError):  # the watchdog of an enclosing command must spare this one
                resource.prlimit(process.pid, _RLIMIT_LOCKS, (resource.getrlimit(_RLIMIT_LOCKS)[1],) * 2)
            yield value
        finally:
            process.kill()


def new_mark() -> int:
    return 2**62 + int.from_bytes(os.urandom(7))


def has_mark(pid: int, value: int) -> bool:
    """Return whether a process has a mark. Unlike `prlimit`, the file needs no privilege for another user's process."""
    try:
        with open(f"/proc/{pid}/limits", "rb") as limits:  # noqa: PTH123 for a quick start
            return b" %d " % value in limits.read()
    except OSError:
        return False


def mark_process(value: int) -> None:
    """Mark this process and its future descendants, unless an administrator has lowered the hard limit."""
    with contextlib.suppress(ValueError, OSError):
        resource.setrlimit(_RLIMIT_LOCKS, (value, resource.getrlimit(_RLIMIT_LOCKS)[1]))


def _kill_marked(value: int) -> None:
    killed: set[int] = set()
    while True:  # a process may fork before it dies
        before = len(killed)
        for pid in {int(name) for name in os.listdir("/proc") if name.isdecimal()} - killed:  # noqa: PTH208 for a quick start
            with contextlib.suppress(OSError):
                if has_mark(pid, value):
                    os.kill(pid, signal.SIGKILL)
                    killed.add(pid)
        if len(killed) == before:
            return


if __name__ == "__main__":
    sys.stdin.buffer.read()  # the input ends when the parent has died
    _kill_marked(int(sys.argv[1]))
