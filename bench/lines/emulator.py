"""Emulates the slow network links of all sites at the level of IP packets, in a separate process.

Each site has an address that is routed to a TUN device. The emulator reads a packet, delays it as the site's link
would, swaps its source and destination addresses, and writes it back. A connection to a site's address therefore
reaches the same port on 127.0.0.1. Both ends use the kernel's own TCP, so the handshake, slow start and
retransmissions are real. Swapping the addresses changes no checksum.

The process must run in a private network namespace. It reads JSON requests from standard input, responds to each,
and exits when the input ends.
"""

import contextlib
import fcntl
import heapq
import itertools
import os
import pathlib
import random
import select
import struct
import subprocess
import sys
import time
from typing import Any

import msgspec

from bench.lines import model

TUN = pathlib.Path("/dev/net/tun")
_DEVICE = "lines"
_TUNSETIFF, _IFF_TUN, _IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
_PACKET_BYTES = 2048
_IPV4_WITHOUT_OPTIONS, _TCP = 0x45, 6
_SYN, _ACK = 0x02, 0x10


class _Site:
    """The state of one site's emulated network link."""

    def __init__(self, number: int) -> None:
        self.up = model.Direction(random.Random(f"up/{number}"))
        self.down = model.Direction(random.Random(f"down/{number}"))
        self.is_cut = False
        self.dialled_at = 0.0
        """The time at which the site last sent a TCP SYN packet to open a connection."""


class Emulator:
    """Emulates the network links of all sites, and holds the packets that are in transit."""

    def __init__(self, sites: int) -> None:
        self._sites = [_Site(number) for number in range(sites)]
        self._line = model.Line()
        self._listening: set[bytes] = set()
        """The ports to which connections have been opened. A packet to such a port travels to the coordinator."""
        self._order = itertools.count()
        self.in_flight: list[tuple[float, int, bytes]] = []
        """The packets in transit, as a heap that is ordered by arrival time."""

    def take(self, packet: bytes, now: float) -> None:
        """Queue an IP packet on the emulated link of the site that it is addressed to. The packet is dropped if
        that link is cut.
        """
        if packet[0] != _IPV4_WITHOUT_OPTIONS or packet[9] != _TCP or not 0 < packet[19] <= len(self._sites):
            return
        site, port = self._sites[packet[19] - 1], packet[22:24]
        if site.is_cut:
            return
        if packet[33] & (_SYN | _ACK) == _SYN:
            self._listening.add(port)
            site.dialled_at = now
        arrival = (site.up if port in self._listening else site.down).send(self._line, len(packet), now)
        if arrival is not None:
            swapped = packet[:12] + packet[16:20] + packet[12:16] + packet[20:]
            heapq.heappush(self.in_flight, (arrival, next(self._order), swapped))

    def respond(self, request: dict[str, Any]) -> dict[str, object]:
        """Handle a control request, and return the traffic counters of all sites. The request may set `line`, the
        properties of all links, and `cut`, the list of sites to disconnect.
        """
        if "line" in request:
            self._line = msgspec.convert(request["line"], model.Line)
        if "cut" in request:
            for number, site in enumerate(self._sites):
                site.is_cut = number in request["cut"]
        return {
            "up": [site.up.bytes for site in self._sites],
            "down": [site.down.bytes for site in self._sites],
            "dialled_at": [site.dialled_at for site in self._sites],
        }


def _open_device() -> int:
    device = os.open(TUN, os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", _DEVICE.encode(), _IFF_TUN | _IFF_NO_PI))
    settings = pathlib.Path("/proc/sys/net/ipv4")
    (settings / "conf" / _DEVICE / "route_localnet").write_text("1")
    (settings / "tcp_no_metrics_save").write_text("1")  # no connection learns from those of an earlier line
    for command in (
        "link set lo up",
        f"link set {_DEVICE} txqueuelen 10000 up",
        f"route add {model.NETWORK} dev {_DEVICE} src 127.0.0.1",
    ):
        subprocess.run(["ip", *command.split()], check=True)
    return device


def main() -> None:
    """Run the emulator for the number of sites in the first argument."""
    emulator, device = Emulator(int(sys.argv[1])), _open_device()
    in_flight = emulator.in_flight
    while True:
        wait_s = max(0.0, in_flight[0][0] - time.monotonic()) if in_flight else None
        readable = select.select([device, sys.stdin.fileno()], [], [], wait_s)[0]
        with contextlib.suppress(BlockingIOError):
            while True:
                emulator.take(os.read(device, _PACKET_BYTES), time.monotonic())
        while in_flight and in_flight[0][0] <= time.monotonic():
            os.write(device, heapq.heappop(in_flight)[2])
        if sys.stdin.fileno() in readable:
            if not (request := sys.stdin.readline()):
                return
            sys.stdout.write(msgspec.json.encode(emulator.respond(msgspec.json.decode(request))).decode() + "\n")
            sys.stdout.flush()


if __name__ == "__main__":
    main()
