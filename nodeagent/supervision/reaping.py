"""Reap orphans: a node adopts the remaining processes of its programs (PR_SET_CHILD_SUBREAPER) and reads their
status.

The first process of a container adopts all its orphans, and must reap them. Law: a child with a starter in this
process is never reaped here: its starter does that at once, so an orphan is a child that has stayed unreaped for a
whole round.
"""

import contextlib
import os
import pathlib

import anyio

from coordinator.host import process_tree

ROUND_S = 5.0
_own: list[pathlib.Path] = []


def become_subreaper(directory: pathlib.Path) -> None:
    """Adopt all orphans of this node; `directory` is the node's, whose process calls this."""
    if process_tree.adopt_orphans():
        _own.append(directory.resolve())


def is_subreaper_of(directory: pathlib.Path) -> bool:
    return directory.resolve() in _own


async def run() -> None:
    """Run until cancelled."""
    waited: frozenset[int] = frozenset()
    while True:
        await anyio.sleep(ROUND_S)
        waited = reap(waited)


def reap(waited: frozenset[int]) -> frozenset[int]:
    """Reap the ended children that were already seen in the previous round; returns those seen in this one."""
    result = process_tree.exited_children()
    for pid in result & waited:
        with contextlib.suppress(ChildProcessError):
            os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG)
    return result - waited
