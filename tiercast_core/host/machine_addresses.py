"""Lists the addresses of this machine."""

import array
import concurrent.futures
import contextlib
import errno
import fcntl
import ipaddress
import pathlib
import socket
import struct
import threading

from tiercast_core.support import dns_names

_LOOKUP_S = 0.5  # the coordinator waits for this lookup, and its store member must stay responsive
_SIOCGIFCONF = 0x8912  # netdevice(7)
_LIST = struct.Struct("iP")  # struct ifconf: the size of the buffer, and the buffer
_ENTRY_BYTES = 16 + struct.calcsize("LLHBBB0L")  # struct ifreq: a name, and a union as large as struct ifmap
_ADDRESS = slice(20, 24)  # within an entry: the name, then the family and the port of a sockaddr_in
_UNSTABLE = 0x01 | 0x20 | 0x40  # IFA_F_TEMPORARY, IFA_F_DEPRECATED and IFA_F_TENTATIVE


def ipv4() -> tuple[str, ...]:
    """Return the IPv4 addresses of all interfaces, without loopback and link-local addresses."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        size_bytes = _LIST.unpack(fcntl.ioctl(probe, _SIOCGIFCONF, _LIST.pack(0, 0)))[0]
        buffer = array.array("B", bytes(size_bytes))
        size_bytes = _LIST.unpack(fcntl.ioctl(probe, _SIOCGIFCONF, _LIST.pack(size_bytes, buffer.buffer_info()[0])))[0]
    entries = (buffer[start : start + _ENTRY_BYTES] for start in range(0, size_bytes, _ENTRY_BYTES))
    addresses = dict.fromkeys(ipaddress.IPv4Address(entry[_ADDRESS].tobytes()) for entry in entries)
    return tuple(str(one) for one in addresses if not (one.is_loopback or one.is_link_local))


def ipv6() -> tuple[str, ...]:
    """Return the IPv6 addresses of all interfaces that have global scope and are not temporary."""
    try:
        rows = [
            line.split()
            for line in pathlib.Path("/proc/net/if_inet6").read_text(encoding="utf-8", errors="replace").splitlines()
        ]
    except FileNotFoundError:  # IPv6 is disabled
        return ()
    stable = (
        text
        for text, _index, _prefix, scope, flags, _name in rows
        if not int(scope, 16) and not int(flags, 16) & _UNSTABLE
    )
    return tuple(dict.fromkeys(str(ipaddress.IPv6Address(int(text, 16))) for text in stable))


def reaching(listening: str) -> tuple[str, ...]:
    """Return the addresses at which clients reach a listener now. They differ only for the wildcard address."""
    return (*ipv4(), "127.0.0.1") if listening == "0.0.0.0" else (listening,)  # noqa: S104 nothing listens here


def find_name_problem(name: str, timeout_s: float | None = None) -> str:
    """Return why a DNS name does not lead to this machine, or an empty string if it does."""
    answer: concurrent.futures.Future[list[str]] = concurrent.futures.Future()

    def look_up() -> None:
        found = []
        with contextlib.suppress(OSError):
            found = [str(one[4][0]) for one in socket.getaddrinfo(name, None, socket.AF_INET, socket.SOCK_STREAM)]
        answer.set_result(found)

    threading.Thread(target=look_up, daemon=True).start()
    try:
        addresses = answer.result(timeout_s)
    except TimeoutError:
        return f"DNS did not answer for {name} in time"
    if not addresses:
        return f"{name} does not resolve to an IPv4 address"
    return "" if any(map(can_listen_on, addresses)) else f"{name} resolves to {addresses[0]}, which is another machine"


def can_listen_on(address: str) -> bool:
    """Return whether an IP address or a DNS name leads to this machine, so that a process can listen there."""
    if dns_names.is_name(address):
        return not find_name_problem(address, _LOOKUP_S)
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_STREAM) as probe:
            probe.bind((address, 0))
    except OSError as problem:
        return problem.errno not in {errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT}
    return True
