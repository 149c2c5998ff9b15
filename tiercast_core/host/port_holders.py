"""Finds out from /proc which processes listen on a TCP port. The sockets of another user are visible only to root."""

import contextlib
import ipaddress
import struct
from collections.abc import Iterable, Iterator

from tiercast_core import effects
from tiercast_core.host import procfs

_LISTENS = "0A"  # the state of a listening socket (proc(5): /proc/net/tcp, fields 2, 4 and 10)


def listening_sockets(port: int, address: str = "") -> frozenset[str]:
    """Return the sockets that keep others from listening at an address and port, as /proc/PID/fd names them. Without an
    IP address, return all sockets on that port.
    """
    try:
        wanted = ipaddress.ip_address(address)
    except ValueError:
        wanted = ipaddress.IPv4Address(0)
    return frozenset(
        f"socket:[{inode}]"
        for bound, bound_port, inode in _listeners()
        if bound_port == port and (wanted.is_unspecified or bound.is_unspecified or bound == wanted)
    )


def open_files(pid: int) -> frozenset[str]:
    """Return what the descriptors of a process refer to, or nothing if they are not visible."""
    targets = set()
    with contextlib.suppress(OSError):
        for descriptor in (procfs.PROC / str(pid) / "fd").iterdir():
            with contextlib.suppress(OSError):  # it has just been closed
                targets.add(str(descriptor.readlink()))
    return frozenset(targets)


def is_held_by(processes: Iterable[effects.ProcessId], address: str, port: int) -> bool:
    """Return whether something listens at an address and port, and only these processes do."""
    sockets = listening_sockets(port, address)
    return bool(sockets) and sockets <= frozenset[str]().union(*(open_files(process.pid) for process in processes))


def is_any_listening(pids: Iterable[int]) -> bool:
    """Return whether one of these processes listens on a TCP port, in whichever network namespace it runs."""
    by_namespace: dict[str, frozenset[str]] = {}
    for pid in pids:
        if sockets := {one for one in open_files(pid) if one.startswith("socket:")}:
            with contextlib.suppress(OSError):  # it has just exited
                namespace = str((procfs.PROC / str(pid) / "ns/net").readlink())
                if not by_namespace.get(namespace):
                    by_namespace[namespace] = frozenset(f"socket:[{inode}]" for _, _, inode in _listeners(str(pid)))
                if sockets & by_namespace[namespace]:
                    return True
    return False


def _listeners(pid: str = "self") -> Iterator[tuple[ipaddress.IPv4Address | ipaddress.IPv6Address, int, str]]:
    for table in ("tcp", "tcp6"):
        with contextlib.suppress(OSError):
            for line in (procfs.PROC / pid / "net" / table).read_text(encoding="ascii").splitlines()[1:]:
                fields = line.split()
                if fields[3] == _LISTENS:
                    address, _, port = fields[1].partition(":")
                    yield _parse_address(address), int(port, 16), fields[9]


def _parse_address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    """Parse an address that the kernel has printed as 32-bit words in the machine's byte order."""
    words = (struct.pack("=I", int(text[start : start + 8], 16)) for start in range(0, len(text), 8))
    address = ipaddress.ip_address(b"".join(words))
    return (address.ipv4_mapped or address) if isinstance(address, ipaddress.IPv6Address) else address
