"""A cgroup v2 for the programs of each role, if this machine permits one: it still contains processes that have left
their session, parent and environment.

It is created below the cgroup that systemd has delegated to the service, or below our own without systemd; elsewhere
there is none, and `orphans` uses other traces. Law: cgroups that another program manages are never changed.
"""

import contextlib
import functools
import hashlib
import os
import pathlib
from collections.abc import Iterator

from coordinator.support import redaction

PROC = pathlib.Path("/proc/self")
SYSTEMD = pathlib.Path("/run/systemd/system")
FILE = "control-group"
"""In a node's directory: the path of its groups."""
_DELEGATED = ("user.delegate", "trusted.delegate")
PERIOD_US = 100_000


@functools.cache
def root() -> pathlib.Path | None:
    """The group below which others can be created; None if that is not permitted."""
    try:
        own = next(
            line[3:]
            for line in (PROC / "cgroup").read_text(encoding="utf-8").splitlines()
            if line[:3] == "0::"
        )
        mounts = [line.split(" ") for line in (PROC / "mountinfo").read_text(encoding="utf-8").splitlines()]
    except (OSError, StopIteration):
        return None
    for words in mounts:
        if words[words.index("-") + 1] == "cgroup2":
            mount = pathlib.Path(words[4])
            below = own.removeprefix(words[3].rstrip("/"))  # a container may see only a part of the tree
            result = mount / below.lstrip("/")
            if not SYSTEMD.exists():
                return result if result.is_dir() else None
            return next(
                (item for item in (result, *result.parents) if mount in item.parents and _delegated(item)),
                None,
            )
    return None


def _delegated(group: pathlib.Path) -> bool:
    for name in _DELEGATED:
        with contextlib.suppress(OSError):
            if os.getxattr(group, name) == b"1":
                return True
    return False


def place(directory: pathlib.Path, role: str) -> pathlib.Path | None:
    """The group of a role of this directory's node, created if it is missing; None if that is impossible."""
    above = root()
    if above is None or not directory.is_dir():  # its record could not be stored
        return None
    group = above / f"tiercast-{hashlib.sha256(str(directory.resolve()).encode()).hexdigest()[:16]}"
    try:
        (group / role).mkdir(parents=True, exist_ok=True)
        if not os.access(group / role / "cgroup.procs", os.W_OK):
            return None
        note = directory / FILE
        if not note.exists() or note.read_text(encoding="utf-8") != str(group):
            note.write_text(str(group), encoding="utf-8")
    except OSError:
        return None
    return group / role


def _groups(directory: pathlib.Path, role: str | None) -> Iterator[pathlib.Path]:
    """The deepest first."""
    try:
        group = pathlib.Path((directory / FILE).read_text(encoding="utf-8"))
    except (OSError, ValueError):
        return
    if not group.name.startswith("tiercast-"):
        return
    top = group if role is None else group / role
    for below, _folders, _files in os.walk(top, topdown=False):
        yield pathlib.Path(below)


def members(directory: pathlib.Path, role: str | None) -> frozenset[int]:
    """Pids of all processes in the groups of that node, or of one of its roles."""
    result: set[int] = set()
    for group in _groups(directory, role):
        with contextlib.suppress(OSError, ValueError):
            result.update(map(int, (group / "cgroup.procs").read_text(encoding="ascii").split()))
    return frozenset(result - {os.getpid()})


def remove(directory: pathlib.Path, role: str | None) -> None:
    """Delete the groups once they are empty."""
    groups = list(_groups(directory, role))
    for group in (*groups, *(path.parent for path in groups[-1:] if role is not None)):
        with contextlib.suppress(OSError):
            group.rmdir()


def limit(group: pathlib.Path, memory_bytes: int | None, cpu_percent: int | None) -> str:
    """Limit all processes of the group; returns a message that names the limits that this machine does not support,
    or an empty text.
    """
    wanted = {
        "memory": None if memory_bytes is None else ("memory.max", str(memory_bytes)),
        "cpu": None if cpu_percent is None else ("cpu.max", f"{cpu_percent * PERIOD_US // 100} {PERIOD_US}"),
    }
    for controller, bound in wanted.items():
        if bound is None:
            with contextlib.suppress(OSError):
                (group / f"{controller}.max").write_text("max", encoding="ascii")
            continue
        try:
            for above in (group.parent.parent, group.parent):
                if controller not in (above / "cgroup.subtree_control").read_text(encoding="ascii").split():
                    (above / "cgroup.subtree_control").write_text(f"+{controller}", encoding="ascii")
            (group / bound[0]).write_text(bound[1], encoding="ascii")
        except OSError as problem:
            return f"{controller}: {redaction.reason(problem)}"
    return ""
