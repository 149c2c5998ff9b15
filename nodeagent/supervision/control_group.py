"""Gives each role its own cgroup (v2) if the machine permits it.

The cgroup enforces the role's memory and CPU limits. It also identifies the role's processes even if they have
changed their session, parent and environment.

Under systemd, the cgroups are created in a second unit, the *companion unit* `<unit>-programs.service`. If that
unit is not running, they are created in the server agent's own delegated unit. Without systemd, they are created
below the cgroup of this process. Cgroups that another program manages are never changed.

The companion unit lets the server agent restart while a program with a limit is running. A limit needs its
controller to be enabled in every cgroup above it, and the kernel refuses to start a process in a cgroup that has
controllers enabled. Recent versions of systemd start a unit's main process in the unit's own cgroup, so a limit
inside the agent's unit would prevent the agent from starting.
"""

import contextlib
import functools
import hashlib
import os
import pathlib
import re
import subprocess
from collections.abc import Iterator

from tiercast.common import redaction

PROC = pathlib.Path("/proc/self")
SYSTEMD = pathlib.Path("/run/systemd/system")
FILE = "control-group"
"""The file in a worker process's directory that holds the path of its cgroups."""
PROGRAMS_UNIT_SUFFIX = "-programs.service"
SPAWNS_IN_UNIT_SINCE = 258
"""The first version of systemd that starts a service's main process in the unit's own cgroup even if
`DelegateSubgroup=` is set.
"""
_DELEGATED = ("user.delegate", "trusted.delegate")
PERIOD_US = 100_000


def programs_unit_name(unit: str) -> str:
    """Return the name of the systemd unit that holds the cgroups of a server's programs, given the name of the
    server agent's `unit`.
    """
    return unit.removesuffix(".service") + PROGRAMS_UNIT_SUFFIX


@functools.cache
def root() -> pathlib.Path | None:
    """Return the cgroup below which the roles' cgroups are created, or None if there is no such cgroup."""
    own = _own_group()
    if own is None or not SYSTEMD.exists():
        return own
    companion = own.with_name(programs_unit_name(own.name))
    return companion if _is_delegated(companion) and os.access(companion, os.W_OK) else own


def _own_group() -> pathlib.Path | None:
    """Return the delegated cgroup of this process's systemd unit. Without systemd, return the process's own
    cgroup.
    """
    try:
        own = next(line[3:] for line in (PROC / "cgroup").read_text(encoding="utf-8").splitlines() if line[:3] == "0::")
        mounts = [line.split(" ") for line in (PROC / "mountinfo").read_text(encoding="utf-8").splitlines()]
    except OSError, StopIteration:
        return None
    for words in mounts:
        if words[words.index("-") + 1] == "cgroup2":
            mount = pathlib.Path(words[4])
            below = own.removeprefix(words[3].rstrip("/"))  # a container may see only a part of the tree
            result = mount / below.lstrip("/")
            if not SYSTEMD.exists():
                return result if result.is_dir() else None
            return next(
                (item for item in (result, *result.parents) if mount in item.parents and _is_delegated(item)),
                None,
            )
    return None


def why_controller_unusable(controller: str) -> str:
    """Return the reason why the cgroup controller `controller` (`cpu` or `memory`) cannot limit the roles of this
    server, or an empty string if it can. The function changes nothing.
    """
    parent = root()
    if parent is None or not os.access(parent, os.W_OK):
        return "the server agent may not create cgroups (cgroup v2 is required)"
    try:
        if controller not in (parent / "cgroup.controllers").read_text(encoding="ascii").split():
            return f"the {controller} controller is not available in {parent}"
        is_top = not (parent / "cgroup.type").exists()  # only the top cgroup may mix processes and controllers
        if not is_top and (parent / "cgroup.procs").read_text(encoding="ascii").strip():
            return f"controllers cannot be enabled in {parent} because it contains processes"
    except OSError as error:
        return f"cannot read {parent}: {redaction.reason(error)}"
    if SYSTEMD.exists() and parent == _own_group() and not 0 < _systemd_version() < SPAWNS_IN_UNIT_SINCE:
        return (
            "a limit inside the server agent's own unit would prevent systemd from restarting the agent; "
            "run the server as root and repeat `tiercast server install --now`"
        )
    return ""


@functools.cache
def _systemd_version() -> int:
    """Return the version of systemd, or 0 if it is unknown."""
    try:
        result = subprocess.run(["systemctl", "--version"], capture_output=True, timeout=5, check=False)  # noqa: S607 its place varies
    except OSError, subprocess.TimeoutExpired:
        return 0
    match = re.match(rb"systemd (\d+)", result.stdout)
    return int(match[1]) if match else 0


def _is_delegated(group: pathlib.Path) -> bool:
    for name in _DELEGATED:
        with contextlib.suppress(OSError):
            if os.getxattr(group, name) == b"1":
                return True
    return False


def ensure(directory: pathlib.Path, role: str) -> pathlib.Path | None:
    """Return the cgroup of a role of the worker process in `directory`, creating it if necessary, or None if that
    fails.
    """
    parent = root()
    if parent is None or not directory.is_dir():  # its record could not be stored
        return None
    group = parent / f"tiercast-{hashlib.sha256(str(directory.resolve()).encode()).hexdigest()[:16]}"
    try:
        (group / role).mkdir(parents=True, exist_ok=True)
        if not os.access(group / role / "cgroup.procs", os.W_OK):
            return None
        record_file = directory / FILE
        if not record_file.exists() or record_file.read_text(encoding="utf-8") != str(group):
            record_file.write_text(str(group), encoding="utf-8")
    except OSError:
        return None
    return group / role


def _groups(directory: pathlib.Path, role: str | None) -> Iterator[pathlib.Path]:
    """Yield the cgroups of a worker process or of one of its roles, the deepest first."""
    try:
        group = pathlib.Path((directory / FILE).read_text(encoding="utf-8"))
    except OSError, ValueError:
        return
    if not group.name.startswith("tiercast-"):
        return
    top = group if role is None else group / role
    for path, _folders, _files in os.walk(top, topdown=False):
        yield pathlib.Path(path)


def member_pids(directory: pathlib.Path, role: str | None) -> frozenset[int]:
    """Return the ids of all processes in the cgroups of a worker process or of one of its roles."""
    result: set[int] = set()
    for group in _groups(directory, role):
        with contextlib.suppress(OSError, ValueError):
            result.update(map(int, (group / "cgroup.procs").read_text(encoding="ascii").split()))
    return frozenset(result - {os.getpid()})


def remove(directory: pathlib.Path, role: str | None) -> None:
    """Delete the empty cgroups of the worker process in `directory`, or only those of `role` if a role is given."""
    groups = list(_groups(directory, role))
    for group in (*groups, *(path.parent for path in groups[-1:] if role is not None)):
        with contextlib.suppress(OSError):
            group.rmdir()


def set_limits(group: pathlib.Path, memory_bytes: int | None, cpu_percent: int | None) -> str:
    """Set the limits of a cgroup. Return a description of the first limit that cannot be set, or an empty string."""
    wanted = {
        "memory": None if memory_bytes is None else ("memory.max", str(memory_bytes)),
        "cpu": None if cpu_percent is None else ("cpu.max", f"{cpu_percent * PERIOD_US // 100} {PERIOD_US}"),
    }
    for controller, setting in wanted.items():
        if setting is None:
            with contextlib.suppress(OSError):
                (group / f"{controller}.max").write_text("max", encoding="ascii")
            continue
        try:
            for ancestor in (group.parent.parent, group.parent):
                if controller not in (ancestor / "cgroup.subtree_control").read_text(encoding="ascii").split():
                    (ancestor / "cgroup.subtree_control").write_text(f"+{controller}", encoding="ascii")
            (group / setting[0]).write_text(setting[1], encoding="ascii")
        except OSError as problem:
            return f"{controller}: {redaction.reason(problem)}"
    return ""
