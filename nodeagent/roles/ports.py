"""Builds the messages that explain why a role cannot listen on a port or cannot be reached there, so that all role
types use the same wording.
"""

import errno
import socket
import struct

from tiercast.common import redaction
from tiercast_core import role
from tiercast_core.host import procfs

CODES = {errno.EADDRINUSE: "port_taken", errno.EADDRNOTAVAIL: "address_missing"}


def listen_error(error: OSError, address: str, port: int) -> role.RoleRefusedError:
    """Convert an error from listening on a port into a `RoleRefusedError` with the code `port_taken`,
    `address_missing` or `cannot_listen`.
    """
    code = CODES.get(error.errno or 0, "cannot_listen")
    return role.RoleRefusedError(code, f"cannot listen on {address}:{port}: {redaction.reason(error)}")


_LISTENS = "0A"  # the state of a listening socket (proc(5): /proc/net/tcp, fields 2 and 4)
_TABLE_BYTES = 2**16  # the kernel lists sockets that listen before all connections


def other_listening_address(address: str, port: int) -> str:
    """Return another local IPv4 address on which a program listens on this port, or an empty string if there is
    none.
    """
    try:
        with (procfs.PROC / "self/net/tcp").open("rb") as table:
            lines = table.read(_TABLE_BYTES).decode("ascii").splitlines()[1:]
    except OSError:
        return ""
    listening = (fields[1].partition(":") for line in lines if (fields := line.split())[3:4] == [_LISTENS])
    addresses = sorted(
        {
            socket.inet_ntoa(struct.pack("=I", int(hex_address, 16)))
            for hex_address, _, hex_port in listening
            if int(hex_port, 16) == port
        }
    )
    return addresses[0] if addresses and address not in addresses and "0.0.0.0" not in addresses else ""  # noqa: S104 nothing listens here
