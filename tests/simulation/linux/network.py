"""The lines between the machines: addresses, NAT, names, delays and cuts.

As with TCP, a cut line loses nothing. It holds the segments back until it is repaired.
"""

import collections
import zlib

import msgspec

from tests.simulation.linux.kernel import KERNEL

LOCAL_S = 0.0001
LAN_S = 0.001
RETRANSMIT_S = 0.3
SEGMENT_BYTES = 4096  # only whole segments take time, because the length of a signature varies between runs


class Fault(msgspec.Struct, eq=False):
    """A fault of the lines between a group of machines and all other machines."""

    inside: object
    """A function that says whether a machine belongs to the group."""
    blocks_out: bool = False
    blocks_in: bool = False
    delay_s: float = 0.0
    bytes_per_s: float = 0.0
    spares: object = None
    """A function that says whether a machine still reaches the group, although the fault blocks its lines."""


class Network:
    def __init__(self):
        self.machines = []
        self.listeners = {}
        """The listening sockets, by machine and then by address and port, or by path."""
        self.names = {}
        """The DNS: an address for each name."""
        self.forwards = {}
        """Port forwarding: for a public address, the machine and its own address."""
        self.faults = []
        self.rejected = set()
        """Firewall rules: the names of an origin and a target, and the port to which the origin cannot connect."""
        self.ends = []
        self.salt = 0
        self.carried_bytes = collections.Counter()
        """The bytes that have been sent, by the origin and the target."""

    def find(self, origin, address):
        """Return the machine that `origin` reaches at an address, and the address that the machine sees."""
        if address.startswith("127."):
            return origin, address
        for lan in (origin.lan, ""):
            for machine in self.machines:
                if machine.lan == lan and address in machine.addresses:
                    return machine, address
        return self.forwards.get(address, (None, ""))

    def is_blocked(self, origin, target):
        for fault in self.faults:
            leaves = fault.inside(origin)
            if fault.spares is not None and fault.spares(target if leaves else origin):
                continue
            if leaves != fault.inside(target) and (fault.blocks_out if leaves else fault.blocks_in):
                return True
        return False

    def delay_s(self, origin, target):
        if origin is target:
            return LOCAL_S
        pair = "".join(sorted((origin.name, target.name)))
        own_s = LAN_S * (1 + zlib.crc32(pair.encode(), self.salt) % 20)
        return own_s + sum(one.delay_s for one in self._between(origin, target))

    def sending_s(self, origin, target, size_bytes):
        whole_bytes = size_bytes - size_bytes % SEGMENT_BYTES
        return sum(whole_bytes / one.bytes_per_s for one in self._between(origin, target) if one.bytes_per_s)

    def _between(self, origin, target):
        return (one for one in self.faults if one.inside(origin) != one.inside(target))

    def repair(self, fault):
        self.faults.remove(fault)
        self.retransmit()

    def retransmit(self):
        self.ends = [end for end in self.ends if end.users or end.unsent]
        for end in self.ends:
            if end.unsent:
                KERNEL.after(RETRANSMIT_S, end.flush)
            elif end.keepalive_s and end.peer.machine.boot_id != end.peer.process.boot_id:
                KERNEL.after(end.keepalive_s, end.transmit, b"")  # the rebooted peer responds with a reset

    def forget_connections(self, inside):
        """Make a router lose its table: the open connections stay silent for ever, and new connections work."""
        for end in self.ends:
            if inside(end.machine) != inside(end.peer.machine):
                end.is_forgotten = True


NETWORK = Network()
