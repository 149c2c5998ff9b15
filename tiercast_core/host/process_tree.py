"""Finds, signals and kills Linux processes and their descendants.

A process is identified by its pid, start time and boot id. A signal is sent through a pidfd, and only if all three
values match, so another process that has reused the pid is never signalled.
"""

import contextlib
import ctypes
import os
import select
import signal as signals
from collections.abc import Iterable, Iterator

from tiercast_core import effects
from tiercast_core.host import procfs
from tiercast_core.support import syscalls

PR_SET_CHILD_SUBREAPER = 36
CHILDREN_CHECKED = 10_000  # per thread and call; the remaining children are reaped in a later round


def identify(stat: procfs.Stat) -> effects.ProcessId:
    """Return the identity of a process, which stays unique even if its pid is reused."""
    return effects.ProcessId(stat.pid, stat.start_ticks, procfs.boot_id())


def find(process: effects.ProcessId) -> procfs.Stat | None:
    """Return the current status of a process, or None if the process no longer exists."""
    stat = procfs.stat(process.pid) if process.boot_id == procfs.boot_id() else None
    return stat if stat is not None and stat.start_ticks == process.start_ticks else None


def is_running(process: effects.ProcessId) -> bool:
    """Return whether a process is still running. A later process that has reused its pid does not count."""
    stat = find(process)
    return stat is not None and stat.is_running


def descendants(pids: Iterable[int], processes: Iterable[procfs.Stat]) -> set[effects.ProcessId]:
    """Return the descendants of `pids` among `processes`, even if they changed their session or environment."""
    children: dict[int, list[procfs.Stat]] = {}
    for stat in processes:
        children.setdefault(stat.parent, []).append(stat)
    result: set[effects.ProcessId] = set()
    parents = list(pids)
    while parents:
        for stat in children.pop(parents.pop(), []):
            result.add(identify(stat))
            parents.append(stat.pid)
    return result


def set_subreaper(*, enabled: bool = True) -> bool:
    """Make this process the parent of its orphaned descendants. Returns whether the kernel allowed it."""
    return bool(ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, int(enabled), 0, 0, 0) == 0)


def exited_children() -> frozenset[int]:
    """Return the pids of this process's children that have exited but have not been reaped yet. If there are no
    such children, the function makes only one system call.
    """
    peek = os.WEXITED | os.WNOHANG | os.WNOWAIT
    try:
        if os.waitid(os.P_ALL, 0, peek) is None:
            return frozenset()
    except ChildProcessError:
        return frozenset()
    result: set[int] = set()
    for pid in _children("self"):
        with contextlib.suppress(OSError):
            if os.waitid(os.P_PID, pid, peek) is not None:
                result.add(pid)
    return frozenset(result)


def own_descendants() -> list[procfs.Stat]:
    """Return the running descendants of this process, without reading the status of any other process.

    The kernel may leave out a child while another one exits, and some kernels list no children at all. The result
    therefore suits a measurement, but not a clean-up.
    """
    result: dict[int, procfs.Stat] = {}
    pending = list(_children("self"))
    while pending:
        if (pid := pending.pop()) not in result and (stat := procfs.stat(pid)) is not None and stat.is_running:
            result[pid] = stat
            pending += _children(pid)
    return list(result.values())


def _children(pid: int | str) -> Iterator[int]:
    tasks, threads = f"/proc/{pid}/task", list[str]()
    with contextlib.suppress(OSError):
        threads = os.listdir(tasks)  # noqa: PTH208 pathlib would double the cost
    for thread in threads:
        with contextlib.suppress(OSError), open(f"{tasks}/{thread}/children", "rb", buffering=0) as file:  # noqa: PTH123 as above
            yield from map(int, file.read().split()[:CHILDREN_CHECKED])


def send(process: effects.ProcessId, signal: int) -> None:
    """Send a signal to a process if it is still running."""
    with pidfd(process) as descriptor:
        if descriptor is not None:
            with contextlib.suppress(ProcessLookupError):
                syscalls.pidfd_send_signal(descriptor, signal)


def kill_and_wait(processes: Iterable[effects.ProcessId], within_s: float) -> None:
    """Kill the processes and block until they have exited, so that their ports and files are free.

    If the kernel cannot kill a process, for example one that is blocked on a failed disk, stop waiting after
    `within_s`.
    """
    with contextlib.ExitStack() as stack:
        poller = select.poll()
        waiting = 0
        for process in processes:
            descriptor = stack.enter_context(pidfd(process))
            if descriptor is not None:
                with contextlib.suppress(ProcessLookupError):
                    syscalls.pidfd_send_signal(descriptor, signals.SIGKILL)
                poller.register(descriptor, select.POLLIN)
                waiting += 1
        while waiting and (exited := poller.poll(within_s * 1000)):
            for descriptor, _ in exited:
                poller.unregister(descriptor)
                waiting -= 1


@contextlib.contextmanager
def pidfd(process: effects.ProcessId) -> Iterator[int | None]:
    """Yield a pidfd for the process, or None if the process no longer exists. Unlike a pid, an open pidfd never
    comes to refer to another process.
    """
    try:
        descriptor = syscalls.pidfd_open(process.pid)
    except ProcessLookupError:
        yield None
        return
    try:
        yield descriptor if find(process) is not None else None
    finally:
        os.close(descriptor)
