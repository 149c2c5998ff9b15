"""Reaps orphaned processes, so that they do not remain as zombies.

A worker process adopts the leftover processes of its programs (PR_SET_CHILD_SUBREAPER), and the first process of a
container adopts all orphans in the container.

This module must not reap a child that other code in this process has started, because that code waits for the child
itself. The module therefore reaps only children that are certain to be adopted, and children that are still zombies
in two consecutive periodic checks.
"""

import contextlib
import os
import pathlib

from tiercast_core.host import process_tree, ticks

ROUND_S = 4.0
_own: list[pathlib.Path] = []


def become_subreaper(directory: pathlib.Path) -> None:
    """Make the calling worker process the parent of its orphaned descendants. `directory` is the worker process's
    directory.
    """
    if process_tree.set_subreaper():
        _own.append(directory.resolve())


def is_subreaper_of(directory: pathlib.Path) -> bool:
    return directory.resolve() in _own


async def run() -> None:
    """Reap orphaned processes periodically until the task is cancelled."""
    waited: frozenset[int] = frozenset()

    def check() -> None:
        nonlocal waited
        waited = reap_old_zombies(waited)

    await ticks.repeat(check, ROUND_S)


def reap_adopted() -> None:
    """Reap the zombies among this process's adopted orphans now, without waiting for the periodic check. Children
    that this process started itself are left alone.

    A program with a PID file, such as PostgreSQL, refuses to start while the zombie of its previous run exists.

    A zombie counts as adopted if it is not a session leader and belongs to a different session than this process.
    """
    for pid in process_tree.exited_children():
        with contextlib.suppress(ChildProcessError, ProcessLookupError):
            if os.getsid(pid) not in {pid, os.getsid(0)}:
                os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG)


def reap_old_zombies(waited: frozenset[int]) -> frozenset[int]:
    """Reap the child processes that were already zombies at the previous periodic check, and return the pids of the
    new zombies. `waited` is the result of the previous call.
    """
    result = process_tree.exited_children()
    for pid in result & waited:
        with contextlib.suppress(ChildProcessError):
            os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG)
    return result - waited
