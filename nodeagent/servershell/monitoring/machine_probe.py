"""Measures the machine on which the server runs, and the CPU time and memory of its programs.

Every function blocks on file access. A value that cannot be read is left out, so a measurement never fails.
"""

import contextlib
import os
import pathlib
import platform
import re
import resource
import threading
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from nodeagent.supervision import orphans
from tiercast.api import machine_facts
from tiercast_core import effects, names
from tiercast_core.host import process_tree, procfs

_PROBLEMS = (OSError, ValueError, IndexError)
_LOCAL_WITHOUT_DEVICE = frozenset({"zfs"})
_ALWAYS_FULL = frozenset({"squashfs", "iso9660", "erofs", "udf"})
FSTAB = pathlib.Path("/etc/fstab")


class _Mount(NamedTuple):
    path: str
    device: str
    is_local: bool
    state: str


class _Run(NamedTuple):
    leader: object
    ticks: int
    """The CPU time of the processes that were alive at the last measurement."""
    cpu_ticks: int
    earlier_ticks: int


class CpuTimes:
    """Accumulates the CPU time of programs. The sum over a program's processes falls when a process exits whose
    parent is not part of the program, so only the increases of that sum are counted.
    """

    def __init__(self) -> None:
        self.lock = threading.Lock()
        """Keeps concurrent measurements in order."""
        self._runs: dict[str, _Run] = {}

    def add(self, role: str, leader: object, ticks: int) -> tuple[int, int]:
        """Record the sum over a program's processes. Return the ticks of the current run and of all earlier runs."""
        run = self._runs.get(role, _Run(leader, 0, 0, 0))
        if run.leader != leader:
            run = _Run(leader, 0, 0, run.earlier_ticks + run.cpu_ticks)
        self._runs[role] = _Run(leader, ticks, run.cpu_ticks + max(0, ticks - run.ticks), run.earlier_ticks)
        return self._runs[role].cpu_ticks, run.earlier_ticks


def measure(
    directory: pathlib.Path,
    programs: Mapping[names.RoleName, pathlib.Path],
    clock: effects.Clock,
    times: CpuTimes | None = None,
) -> machine_facts.Facts:
    """Return the facts about this machine. `programs` maps each role to the directory of its worker process."""
    began, system, memory = clock.wall(), os.uname(), _read_proc_sizes(procfs.PROC / "meminfo")
    name, uptime_s, load = system.sysname, 0, (0.0, 0.0, 0.0)
    with contextlib.suppress(*_PROBLEMS):
        name = platform.freedesktop_os_release()["PRETTY_NAME"]
    with contextlib.suppress(*_PROBLEMS):
        uptime_s = int(float((procfs.PROC / "uptime").read_bytes().split()[0]))
        words = (procfs.PROC / "loadavg").read_bytes().split()
        load = float(words[0]), float(words[1]), float(words[2])
    disks, times = tuple(_disks(directory))[: machine_facts.DISKS], times or CpuTimes()
    with times.lock:
        usage = _usage(programs, times)
    return machine_facts.Facts(
        now=(began + clock.wall()) / 2,  # the coordinator compares this time with the middle of its request
        os=_truncate_text(name),
        kernel=_truncate_text(f"{system.release} {system.machine}"),
        uptime_s=uptime_s,
        cpus=os.cpu_count() or 0,
        load=load,
        memory_bytes=memory.get(b"MemTotal", 0),
        memory_available_bytes=memory.get(b"MemAvailable", 0),
        disks=disks,
        programs=usage,
    )


def _truncate_text(value: str) -> str:
    return value.encode(errors="replace").decode()[: machine_facts.TEXT_CHARACTERS]


def _read_proc_sizes(path: pathlib.Path) -> dict[bytes, int]:
    """Read the lines `Name: 123 kB` of a file in /proc, and return the values in bytes."""
    try:
        return {name: int(size) * 1024 for name, size in re.findall(rb"(?m)^(\w+): +(\d+) kB$", path.read_bytes())}
    except OSError:
        return {}


def _disks(directory: pathlib.Path) -> Iterator[machine_facts.Disk]:
    """Yield each file system once. Network file systems are left out, because a request to them can hang."""
    try:
        mounts = list(_mounts())
    except _PROBLEMS:
        return
    own = max((one.path for one in mounts if directory.resolve().is_relative_to(one.path)), key=len, default="")
    seen: set[str] = set()
    mounts.sort(key=lambda one: (one.path != own, one.state == machine_facts.MOUNTED_READ_ONLY, len(one.path)))
    for mount, device, is_local, state in mounts:
        if {mount, device} & seen or not (is_local or mount == own):
            continue
        with contextlib.suppress(OSError):
            stats = os.statvfs(mount)
            if stats.f_blocks and pathlib.Path(mount).is_dir():
                seen |= {mount, device}
                yield machine_facts.Disk(
                    _truncate_text(mount),
                    stats.f_blocks * stats.f_frsize,
                    stats.f_bavail * stats.f_frsize,
                    100 * stats.f_favail // stats.f_files if stats.f_files else 100,
                    machine_facts.READ_ONLY if mount == own and state != machine_facts.OK else state,
                )


def _mounts() -> Iterator[_Mount]:
    """Yield each mount. A file system that /etc/fstab declares as read-only does not count as local."""
    lines = (procfs.PROC / "filesystems").read_text(encoding="ascii").splitlines()
    local = ({line.strip() for line in lines if line.startswith("\t")} | _LOCAL_WITHOUT_DEVICE) - _ALWAYS_FULL
    declared = _fstab_options()
    for line in (procfs.PROC / "self/mountinfo").read_bytes().splitlines():
        words = line.split(b" ")
        kind, _source, options = words[words.index(b"-", 6) + 1 :][:3]
        path, state = _path(words[4]), machine_facts.OK
        is_meant = b"ro" in declared.get(path, ())
        if {b"ro", b"emergency_ro"} & set(options.split(b",")):
            # After an I/O error, the kernel changes the options of the file system, but not those of the mount.
            is_fault = path in declared or b"rw" in words[5].split(b",")
            state = machine_facts.READ_ONLY if is_fault else machine_facts.MOUNTED_READ_ONLY
        is_local = kind.decode() in local and not (is_meant and state != machine_facts.OK)
        yield _Mount(path, words[2].decode(), is_local, state)


def _fstab_options() -> dict[str, list[bytes]]:
    """Return the mount options in /etc/fstab, by mount point."""
    try:
        entries = [line.split() for line in FSTAB.read_bytes().splitlines()]
    except OSError:
        return {}
    return {
        os.path.normpath(_path(words[1])): b"".join(words[3:4]).split(b",")
        for words in entries
        if len(words) > 2 and not words[0].startswith(b"#")
    }


def _path(escaped: bytes) -> str:
    return os.fsdecode(re.sub(rb"\\([0-3][0-7]{2})", lambda match: bytes([int(match[1], 8)]), escaped))


def _usage(programs: Mapping[names.RoleName, pathlib.Path], times: CpuTimes) -> dict[str, machine_facts.Usage]:
    """Add up the processes in the session of each running program, and their descendants."""
    leaders = {
        role: process
        for role, directory in programs.items()
        for process in orphans.recorded_processes(directory, role)
        if process_tree.find(process) is not None
    }
    everything = list(procfs.processes()) if leaders else []
    result: dict[str, machine_facts.Usage] = {}
    for role, leader in list(leaders.items())[: machine_facts.PROGRAMS]:
        members = {stat.pid for stat in everything if leader.pid in {stat.session, stat.pid}}
        members |= {process.pid for process in process_tree.descendants(list(members), everything)}
        ticks = times.add(role, leader, sum(map(_cpu_ticks, sorted(members))))
        cpu_s, earlier_s = (one / os.sysconf("SC_CLK_TCK") for one in ticks)
        result[role] = machine_facts.Usage(cpu_s, sum(map(_memory_bytes, members)), earlier_s)
    return result


def _cpu_ticks(pid: int) -> int:
    """Return the CPU time of a process and of the children that it has waited for: fields 14 to 17 of its `stat`."""
    try:
        return sum(map(int, (procfs.PROC / f"{pid}/stat").read_bytes().rpartition(b") ")[2].split()[11:15]))
    except _PROBLEMS:
        return 0


def _memory_bytes(pid: int) -> int:
    proportional = _read_proc_sizes(procfs.PROC / f"{pid}/smaps_rollup").get(b"Pss")
    return proportional or procfs.memory_bytes(pid, resource.getpagesize()) or 0
