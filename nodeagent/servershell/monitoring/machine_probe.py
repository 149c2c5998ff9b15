"""Measures the machine on which the server runs, and the CPU time and memory of its programs.

Every function blocks on file access. A value that cannot be read is left out, so a measurement never fails.
"""

import contextlib
import os
import pathlib
import platform
import re
import resource
from collections.abc import Iterator, Mapping

from coordinator import effects, names
from coordinator.host import process_tree, procfs
from coordinator.support import machine_facts
from nodeagent.supervision import orphans

_PROBLEMS = (OSError, ValueError, IndexError)
_LOCAL_WITHOUT_DEVICE = frozenset({"zfs"})
_ALWAYS_FULL = frozenset({"squashfs", "iso9660", "erofs", "udf"})


def measure(
    directory: pathlib.Path, programs: Mapping[names.RoleName, pathlib.Path], clock: effects.Clock
) -> machine_facts.Facts:
    """Return the facts about this machine. `programs` maps each role to the directory of its worker process."""
    began, system, memory = clock.wall(), os.uname(), _kibibytes(procfs.PROC / "meminfo")
    name, uptime_s, load = system.sysname, 0, (0.0, 0.0, 0.0)
    with contextlib.suppress(*_PROBLEMS):
        name = platform.freedesktop_os_release()["PRETTY_NAME"]
    with contextlib.suppress(*_PROBLEMS):
        uptime_s = int(float((procfs.PROC / "uptime").read_bytes().split()[0]))
        words = (procfs.PROC / "loadavg").read_bytes().split()
        load = float(words[0]), float(words[1]), float(words[2])
    disks, usage = tuple(_disks(directory))[: machine_facts.DISKS], _usage(programs)
    return machine_facts.Facts(
        now=(began + clock.wall()) / 2,  # the coordinator compares this time with the middle of its request
        os=_text(name),
        kernel=_text(f"{system.release} {system.machine}"),
        uptime_s=uptime_s,
        cpus=os.cpu_count() or 0,
        load=load,
        memory_bytes=memory.get(b"MemTotal", 0),
        memory_available_bytes=memory.get(b"MemAvailable", 0),
        disks=disks,
        programs=usage,
    )


def _text(value: str) -> str:
    return value.encode(errors="replace").decode()[: machine_facts.TEXT_CHARACTERS]


def _kibibytes(path: pathlib.Path) -> dict[bytes, int]:
    """Read the lines `Name: 123 kB` of a file in /proc, and return the values in bytes."""
    try:
        return {
            name: int(size) * 1024 for name, size in re.findall(rb"(?m)^(\w+): +(\d+) kB$", path.read_bytes())
        }
    except OSError:
        return {}


def _disks(directory: pathlib.Path) -> Iterator[machine_facts.Disk]:
    """Yield each file system once. Network file systems are left out, because a request to them can hang."""
    try:
        mounts = list(_mounts())
    except _PROBLEMS:
        return
    own = max(
        (mount for mount, _device, _is_local in mounts if directory.resolve().is_relative_to(mount)),
        key=len,
        default="",
    )
    seen: set[str] = set()
    for mount, device, is_local in sorted(mounts, key=lambda one: (one[0] != own, len(one[0]))):
        if {mount, device} & seen or not (is_local or mount == own):
            continue
        with contextlib.suppress(OSError):
            stats = os.statvfs(mount)
            if stats.f_blocks and pathlib.Path(mount).is_dir():
                seen |= {mount, device}
                inodes = 100 * stats.f_favail // stats.f_files if stats.f_files else 100
                yield machine_facts.Disk(
                    _text(mount), stats.f_blocks * stats.f_frsize, stats.f_bavail * stats.f_frsize, inodes
                )


def _mounts() -> Iterator[tuple[str, str, bool]]:
    """Yield the mount point and the device number of each mount, and whether it is a writable local file system."""
    lines = (procfs.PROC / "filesystems").read_text(encoding="ascii").splitlines()
    local = ({line.strip() for line in lines if line.startswith("\t")} | _LOCAL_WITHOUT_DEVICE) - _ALWAYS_FULL
    for line in (procfs.PROC / "self/mountinfo").read_bytes().splitlines():
        words = line.split(b" ")
        kind, _source, options = words[words.index(b"-", 6) + 1 :][:3]
        mount = re.sub(rb"\\([0-7]{3})", lambda match: bytes([int(match[1], 8)]), words[4])
        is_local = kind.decode() in local and b"ro" not in options.split(b",")
        yield os.fsdecode(mount), words[2].decode(), is_local


def _usage(programs: Mapping[names.RoleName, pathlib.Path]) -> dict[str, machine_facts.Usage]:
    """Add up the processes in the session of each running program, and their descendants."""
    leaders = {
        role: process
        for role, directory in programs.items()
        for process in orphans.recorded(directory, role)
        if process_tree.find(process) is not None
    }
    everything = list(procfs.processes()) if leaders else []
    result: dict[str, machine_facts.Usage] = {}
    for role, leader in list(leaders.items())[: machine_facts.PROGRAMS]:
        members = {stat.pid for stat in everything if leader.pid in {stat.session, stat.pid}}
        members |= {process.pid for process in process_tree.descendants(list(members), everything)}
        ticks = sum(map(_cpu_ticks, members))
        result[role] = machine_facts.Usage(ticks / os.sysconf("SC_CLK_TCK"), sum(map(_memory_bytes, members)))
    return result


def _cpu_ticks(pid: int) -> int:
    """Return the CPU time of a process and of the children that it has waited for: fields 14 to 17 of its `stat`."""
    try:
        return sum(map(int, (procfs.PROC / f"{pid}/stat").read_bytes().rpartition(b") ")[2].split()[11:15]))
    except _PROBLEMS:
        return 0


def _memory_bytes(pid: int) -> int:
    proportional = _kibibytes(procfs.PROC / f"{pid}/smaps_rollup").get(b"Pss")
    return proportional or procfs.memory_bytes(pid, resource.getpagesize()) or 0
