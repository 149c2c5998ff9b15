"""Lists the addresses of this machine."""

import fcntl
import ipaddress
import socket
import struct

_SIOCGIFADDR = 0x8915  # netdevice(7)
_REQUEST = struct.Struct("16s4x4s16x")  # struct ifreq: the interface's name, and a sockaddr_in


def ipv4() -> tuple[str, ...]:
    """Return the primary IPv4 address of each interface, without loopback and link-local addresses."""
    addresses = []
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        for _index, name in socket.if_nameindex():
            try:
                response = fcntl.ioctl(probe, _SIOCGIFADDR, _REQUEST.pack(name.encode(), b""))
            except OSError:  # the interface has no address
                continue
            addresses.append(ipaddress.IPv4Address(_REQUEST.unpack(response)[1]))
    return tuple(str(one) for one in addresses if not (one.is_loopback or one.is_link_local))
