"""Makes the kernel close connections whose peer has stopped acknowledging data.

TCP retransmits at intervals of up to two minutes, so after a one-minute outage a connection could stay silent for
another minute. A closed connection is replaced within seconds.
"""

import socket
from typing import Final

from tiercast.common import limits

_KEEPALIVES: Final = 3


def set_dead_peer_timeout(connected: socket.socket) -> None:
    """Make the socket fail after `limits.SILENT_S` without an acknowledgement, even while the connection is idle.
    Unix sockets are left unchanged.
    """
    if connected.family not in {socket.AF_INET, socket.AF_INET6}:
        return
    every_s = max(1, round(limits.SILENT_S / _KEEPALIVES))
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in (  # not every system supports all of these options
        ("TCP_KEEPIDLE", every_s),
        ("TCP_KEEPINTVL", every_s),
        ("TCP_KEEPCNT", _KEEPALIVES),
        ("TCP_USER_TIMEOUT", round(limits.SILENT_S * 1000)),
    ):
        if hasattr(socket, name):
            connected.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
