"""Lets the worker processes of a server see each other's progress, so that they can honour `start_after`.

A worker process keeps a marker file `nodes/<node>/ready/<role>` for each of its ready roles, and a progress file
next to the marker files. These files are valid only while the process that wrote them is running.
"""

import contextlib
import pathlib
import shutil
from collections.abc import Iterable, Iterator, Mapping

import msgspec

from nodeagent.supervision import orphans
from tiercast.common import atomic_file
from tiercast_core import effects, names
from tiercast_core.host import process_tree, procfs

FOLDER = "ready"
PROGRESS = ".progress"


class Progress(msgspec.Struct, frozen=True):
    """The revision that a worker process is applying, and which of its roles are still changing. Other worker
    processes read this to honour `start_after`.
    """

    version: names.Version
    start_after: Mapping[str, tuple[str, ...]] = {}
    """The `start_after` of each role that has one."""
    changing: tuple[str, ...] = ()
    """The roles that are still being started or changed."""
    draining: tuple[str, ...] = ()
    """The roles that are in a long stop."""


class ReadyMarkWriter:
    """Writes the marker files that tell other worker processes which roles of this process are ready."""

    def __init__(self, directory: pathlib.Path) -> None:
        self._folder = directory / FOLDER
        self._ready: frozenset[str] = frozenset()
        self._progress: Progress | None = None
        shutil.rmtree(self._folder, ignore_errors=True)
        stat = procfs.stat("self")
        assert stat is not None
        self._own = msgspec.json.encode(process_tree.identify(stat))

    def publish(self, roles: Iterable[str], progress: Progress) -> None:
        """Write a marker file for each of the ready `roles`, remove the marker files of all other roles, and write
        `progress`. If the disk is full, some marker files are missing.

        Outdated marker files are removed before `progress` is written, so that no role appears to be ready in the
        new revision by mistake.
        """
        ready = frozenset(roles)
        if ready == self._ready and progress == self._progress:
            return
        with contextlib.suppress(OSError):
            self._folder.mkdir(mode=0o700, exist_ok=True)
            for role in self._ready - ready:
                (self._folder / role).unlink(missing_ok=True)
            if progress != self._progress:
                self._write(progress)
            for role in ready - self._ready:
                (self._folder / role).write_bytes(self._own)
        self._ready = ready

    def _write(self, progress: Progress) -> None:
        atomic_file.replace(self._folder, PROGRESS, msgspec.json.encode(progress), durable=False)
        self._progress = progress


def is_ready(nodes: pathlib.Path, role: str, version: names.Version) -> bool:
    """Return whether a worker process below `nodes` has marked the role as ready in this version.

    Without a progress file, the marker files are accepted for every version.
    """
    for path in nodes.glob(f"*/{FOLDER}/{role}"):
        progress = _read_progress(path.with_name(PROGRESS))
        if progress is not None and progress.version != version:
            continue
        with contextlib.suppress(OSError, msgspec.DecodeError):
            if process_tree.is_running(msgspec.json.decode(path.read_bytes(), type=effects.ProcessId)):
                return True
    return False


def draining_programs(nodes: pathlib.Path, needed: str = "") -> Iterator[str]:
    """Yield the programs that are in a long stop. If `needed` names a role, yield only those that depend on it."""
    for path in nodes.glob(f"*/{FOLDER}/{PROGRESS}"):
        progress = _read_progress(path)
        for role in progress.draining if progress else ():
            is_relevant = not needed or (progress and needed in progress.start_after.get(role, ()))
            if is_relevant and any(map(process_tree.is_running, orphans.recorded_processes(path.parents[1], role))):
                yield role


def has_changing_dependent(nodes: pathlib.Path, role: str, version: names.Version) -> bool:
    """Return whether the restart of `role` must wait for a dependent program, which is a program that lists `role`
    in `start_after`. The restart must wait while a dependent program is running and has not finished switching to
    `version`.
    """
    for path in nodes.glob(f"*/{FOLDER}/{PROGRESS}"):
        progress = _read_progress(path)
        if progress is None:
            continue
        for dependent, dependencies in progress.start_after.items():
            undecided = progress.version != version or dependent in progress.changing
            if (
                role in dependencies
                and undecided
                and any(map(process_tree.is_running, orphans.recorded_processes(path.parents[1], dependent)))
            ):
                return True
    return False


def _read_progress(path: pathlib.Path) -> Progress | None:
    try:
        return msgspec.json.decode(path.read_bytes(), type=Progress)
    except OSError, msgspec.DecodeError:
        return None
