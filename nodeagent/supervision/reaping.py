"""Reaps orphans. A worker process adopts the leftover processes of its programs (PR_SET_CHILD_SUBREAPER), and the
first process of a container adopts all orphans in the container.

A child that other code in this process has started is reaped immediately by that code. This module therefore
reaps only children that are certain to be adopted, and children that have remained zombies for a whole round.
"""

import contextlib
import os
import pathlib

import anyio

from coordinator.host import process_tree

ROUND_S = 5.0
_own: list[pathlib.Path] = []


def become_subreaper(directory: pathlib.Path) -> None:
    """Adopt all orphans below the calling worker process, whose directory is `directory`."""
    if process_tree.adopt_orphans():
        _own.append(directory.resolve())


def is_subreaper_of(directory: pathlib.Path) -> bool:
    return directory.resolve() in _own


async def run() -> None:
    """Reap orphaned processes periodically until the task is cancelled."""
    waited: frozenset[int] = frozenset()
    while True:
        await anyio.sleep(ROUND_S)
        waited = reap(waited)


def reap_adopted() -> None:
    """Immediately reap the zombies that this process has certainly not started itself.

    A program with a PID file, such as PostgreSQL, refuses to start while the zombie of its previous run exists. A child
    that this process has started is either in this process's session or leads its own session.
    """
    for pid in process_tree.exited_children():
        with contextlib.suppress(ChildProcessError, ProcessLookupError):
            if os.getsid(pid) not in {pid, os.getsid(0)}:
                os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG)


def reap(waited: frozenset[int]) -> frozenset[int]:
    """Reap the zombies that were already seen in the previous round, and return those that are new in this round."""
    result = process_tree.exited_children()
    for pid in result & waited:
        with contextlib.suppress(ChildProcessError):
            os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG)
    return result - waited
