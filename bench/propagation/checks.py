"""Checks before a run that there are enough descriptors, memory and ports."""

import math
import pathlib
import resource

import msgspec

from tiercast import errors

SPARE_DESCRIPTORS = 256
AGENT_BYTES = 120 * 1024  # both ends of a connection with its state machine
PROCESS_BYTES = 70 * 1024 * 1024
BODIES_HELD = 4  # the last two, one in transfer, and its encoding
PORT_RANGE = pathlib.Path("/proc/sys/net/ipv4/ip_local_port_range")
SOCKETS = (pathlib.Path("/proc/net/tcp"), pathlib.Path("/proc/net/tcp6"))
_TIME_WAIT = "06"
CGROUP = pathlib.Path("/sys/fs/cgroup")
MEMORY = pathlib.Path("/proc/meminfo")


class Need(msgspec.Struct, frozen=True, kw_only=True):
    """The size of a benchmark run, from which its peak need for descriptors, ports and memory is estimated."""

    agents: int
    links_of_one: int
    """The largest number of connections in a single process."""
    document_bytes: int
    programs: int


def check(need: Need) -> None:
    """Raise `UsageError`, with a remedy, if the machine lacks a resource that the run needs."""
    _descriptors(need.links_of_one + SPARE_DESCRIPTORS)
    _ports(need.agents)
    memory(need.agents * (AGENT_BYTES + BODIES_HELD * need.document_bytes) + need.programs * PROCESS_BYTES)


def _descriptors(needed: int) -> None:
    """Raise the soft limit on open files to the hard limit, which child processes inherit. Raises `UsageError` if
    the hard limit is below `needed`.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard != resource.RLIM_INFINITY and hard < needed:
        raise errors.UsageError(
            f"the open-file limit is too low: {hard} (one process needs {needed})",
            hint=f"run `ulimit -n {needed}` as root, or reduce --servers",
        )
    if soft != resource.RLIM_INFINITY and soft < hard:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def _ports(needed: int) -> None:
    first, last = (int(word) for word in PORT_RANGE.read_text().split())
    free = last - first + 1 - len(_ports_in_use(first, last))
    if free < needed:
        raise errors.UsageError(
            f"too few free ports: {free} in the range {first}..{last} (the connections need {needed})",
            hint="widen net.ipv4.ip_local_port_range, stop the processes that use the ports, or reduce --servers",
        )


def _ports_in_use(first: int, last: int) -> set[int]:
    """Return the TCP ports from `first` to `last` that are in use. Ports in TIME_WAIT count as free."""
    result: set[int] = set()
    for table in SOCKETS:
        try:
            lines = table.read_text().splitlines()[1:]
        except OSError:  # no IPv6
            continue
        for line in lines:
            _, local, _, state, *_ = line.split()
            port = int(local.rpartition(":")[2], 16)
            if state != _TIME_WAIT and first <= port <= last:
                result.add(port)
    return result


def _left_bytes(group: pathlib.Path) -> float:
    """Return how many more bytes of memory the cgroup `group` may use, or infinity if it has no limit."""
    try:
        most, used = ((group / name).read_text().strip() for name in ("memory.max", "memory.current"))
    except OSError:
        return math.inf
    return math.inf if most == "max" else int(most) - int(used)


def memory(needed_bytes: int, options: str = "--servers or --document-size") -> None:
    """Raise `UsageError` if less memory is available. `options` are the options that reduce the need."""
    lines = dict(line.split(":", 1) for line in MEMORY.read_text().splitlines())
    free_bytes = min(int(lines["MemAvailable"].split()[0]) * 1024, _left_bytes(CGROUP))
    if free_bytes < needed_bytes:
        raise errors.UsageError(
            f"not enough memory: {int(free_bytes) >> 20} MiB available (about {needed_bytes >> 20} MiB needed)",
            hint=f"reduce {options}",
        )
