"""Reads the kernel's counters of CPU time, memory and TCP traffic."""

import contextlib
import os
import pathlib
import socket
import struct
from collections.abc import Container, Iterable, Iterator

from tiercast_core.host import procfs

_TICK_S = 1 / os.sysconf("SC_CLK_TCK")
_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY, _DUMP_REQUEST = 4, 20, 0x301  # see sock_diag(7)
_INET_DIAG_INFO, _ESTABLISHED = 2, 1
_HEADER = struct.Struct("=IHHII")  # nlmsghdr
_REQUEST = struct.Struct("=BBBxI48x")  # inet_diag_req_v2
_SOCKET = struct.Struct("=8x4s12x4s12x4xQ20x")  # inet_diag_msg: the two addresses and the cookie
_ATTRIBUTE = struct.Struct("=HH")  # rtattr
_TRANSFERRED = struct.Struct("=120xQQ")  # tcp_info: tcpi_bytes_acked and tcpi_bytes_received

Counts = dict[int, float]
"""A counter for each process or socket."""


def growth(before: Counts, after: Counts) -> float:
    """Return by how much the counters have grown in total. A new process or socket counts from zero."""
    return sum(max(value - before.get(key, 0.0), 0.0) for key, value in after.items())


def cpu_s(pids: Iterable[int]) -> Counts:
    """Return the CPU time of each process, including the children that it has waited for."""
    result: Counts = {}
    for pid in pids:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            folder = procfs.PROC / str(pid)
            children = sum(map(int, (folder / "stat").read_text().rpartition(")")[2].split()[13:15]))
            threads = sum(int(path.read_text().split()[0]) for path in folder.glob("task/*/schedstat"))
            result[pid] = children * _TICK_S + threads / 1e9
    return result


def _tree(root: int) -> dict[int, list[bytes]]:
    """Return the fields of /proc/<pid>/stat after the name, for a process and its descendants, including zombies."""
    fields: dict[int, list[bytes]] = {}
    children: dict[int, list[int]] = {}
    for folder in procfs.PROC.glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            own = fields[int(folder.name)] = (folder / "stat").read_bytes().rpartition(b")")[2].split()
            children.setdefault(int(own[1]), []).append(int(folder.name))
    result, pending = {}, [root] if root in fields else []
    while pending:
        pid = pending.pop()
        result[pid] = fields[pid]
        pending += children.get(pid, ())
    return result


def descendants(root: int) -> list[int]:
    """Return a process and its descendants. This process is never included, because it only measures."""
    return [pid for pid in _tree(root) if pid != os.getpid()]


def command_line(pid: int) -> bytes:
    """Return the arguments of a process, or nothing if it has exited."""
    try:
        return (procfs.PROC / str(pid) / "cmdline").read_bytes()
    except FileNotFoundError, ProcessLookupError:
        return b""


def tree_cpu_s(root: int) -> float:
    """Return the CPU time of `descendants`, including the children that they have waited for."""
    return _TICK_S * sum(sum(map(int, own[11:15])) for pid, own in _tree(root).items() if pid != os.getpid())


def memory_bytes(pid: int, kind: str = "Pss") -> int:
    """Return a process's memory in bytes. `kind` is a field of /proc/<pid>/smaps_rollup, such as `Pss`."""
    lines = pathlib.Path(f"/proc/{pid}/smaps_rollup").read_text(encoding="ascii").splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(f"{kind}:")) * 1024


def tree_memory_bytes(root: int) -> int:
    """Return the proportional memory of `descendants`."""
    total = 0
    for pid in descendants(root):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError, StopIteration):
            total += memory_bytes(pid)
    return total


def line_bytes(site: Container[str]) -> Counts:
    """Return the TCP payload, in both directions, of each connection between a site's addresses and other addresses."""
    result: Counts = {}
    for message in _established():
        local, remote, cookie = _SOCKET.unpack_from(message)
        offset = _SOCKET.size
        while socket.inet_ntoa(local) in site and socket.inet_ntoa(remote) not in site and offset < len(message):
            length, kind = _ATTRIBUTE.unpack_from(message, offset)
            if kind == _INET_DIAG_INFO:
                result[cookie] = sum(_TRANSFERRED.unpack_from(message, offset + _ATTRIBUTE.size))
            offset += _aligned(length)
    return result


def _established() -> Iterator[bytes]:
    """Yield the kernel's description of each established IPv4 TCP socket."""
    request = _REQUEST.pack(socket.AF_INET, socket.IPPROTO_TCP, 1 << (_INET_DIAG_INFO - 1), 1 << _ESTABLISHED)
    header = _HEADER.pack(_HEADER.size + len(request), _SOCK_DIAG_BY_FAMILY, _DUMP_REQUEST, 0, 0)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(header + request)
        while data := kernel.recv(1 << 16):
            while data:
                length, kind, *_ = _HEADER.unpack_from(data)
                if kind != _SOCK_DIAG_BY_FAMILY:
                    return
                yield data[_HEADER.size : length]
                data = data[_aligned(length) :]


def _aligned(length: int) -> int:
    return (length + 3) & ~3
