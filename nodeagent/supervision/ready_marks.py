"""Marks on disk for the ready roles of a server, written by their nodes: `nodes/<node>/ready/<role>`.

Law: a mark is valid as long as the node that wrote it runs.
"""

import contextlib
import pathlib
import shutil
from collections.abc import Iterable

import msgspec

from coordinator import effects
from coordinator.host import procfs

FOLDER = "ready"


class Marks:
    """The marks of one node, which runs in this process."""

    def __init__(self, directory: pathlib.Path) -> None:
        self._folder = directory / FOLDER
        self._present: frozenset[str] = frozenset()
        shutil.rmtree(self._folder, ignore_errors=True)
        stat = procfs.stat("self")
        assert stat is not None
        self._own = msgspec.json.encode(effects.ProcessId(stat.pid, stat.start_ticks, procfs.boot_id()))

    def show(self, roles: Iterable[str]) -> None:
        """Mark exactly these roles as ready. On a full disk marks are missing."""
        wanted = frozenset(roles)
        if wanted == self._present:
            return
        with contextlib.suppress(OSError):
            self._folder.mkdir(mode=0o700, exist_ok=True)
            for role in self._present - wanted:
                (self._folder / role).unlink(missing_ok=True)
            for role in wanted - self._present:
                (self._folder / role).write_bytes(self._own)
        self._present = wanted


def is_ready(nodes: pathlib.Path, role: str) -> bool:
    """Whether a node below `nodes` has marked the role as ready."""
    for path in nodes.glob(f"*/{FOLDER}/{role}"):
        with contextlib.suppress(OSError, msgspec.DecodeError):
            made = msgspec.json.decode(path.read_bytes(), type=effects.ProcessId)
            stat = procfs.stat(made.pid) if made.boot_id == procfs.boot_id() else None
            if stat is not None and stat.running and stat.start_ticks == made.start_ticks:
                return True
    return False
