"""Records on which machine a server's directory is, so that a copy of the disk can be distinguished from the original.

A directory that finds itself on another machine cannot know whether it was moved or copied. It is therefore *on
probation*: it works as usual, but yields to the machine from which it came (see `propagation.parent.seniority`).

Only the server agent writes the record. Every process derives the same claim from it, even if a full disk has
prevented the write.
"""

import contextlib
import hashlib
import pathlib
import socket

import msgspec

from tiercast_core import names
from tiercast_core.host import disk, machine_addresses, procfs

FILE = "machine.json"
PROBATION_S = 24 * 3600.0
"""Only connected time counts. The original is rarely switched off for this long to have its disk copied."""
_LABEL_CHARACTERS = 64


class Facts(msgspec.Struct, frozen=True):
    """What distinguishes one machine from another. A fact that cannot be read is empty."""

    directory: str = ""
    machine_id: str = ""
    product_uuid: str = ""
    interfaces: tuple[str, ...] = ()
    """The hardware addresses of the network interfaces."""

    def is_different_machine(self, other: Facts) -> bool:
        """Return whether the facts belong to different machines. An added or removed interface is no difference."""
        pairs = (
            (self.directory, other.directory),
            (self.machine_id, other.machine_id),
            (self.product_uuid, other.product_uuid),
        )
        has_other_interfaces = set(self.interfaces).isdisjoint(other.interfaces)
        return any(own and theirs and own != theirs for own, theirs in pairs) or bool(
            self.interfaces and other.interfaces and has_other_interfaces
        )


class Record(msgspec.Struct, frozen=True):
    """The machine on which a server last ran."""

    server_id: names.ServerId
    facts: Facts
    machine: str
    """An identifier that changes when the directory arrives on another machine."""
    moves: int = 0
    probation_s: float = 0.0
    """For how much longer the server must be connected before the machine counts as the successor."""


def current(root: pathlib.Path, server_id: names.ServerId) -> Record:
    """Return the record for this machine. Nothing is written."""
    before, facts = load(root), read_facts(root)
    if before is None or before.server_id != server_id:
        return Record(server_id, facts, _digest(facts))
    if not facts.is_different_machine(before.facts):
        return before
    return Record(server_id, facts, _digest((before.machine, facts)), before.moves + 1, PROBATION_S)


def load(root: pathlib.Path) -> Record | None:
    """Return the record in the server's directory, or None if it is missing or damaged."""
    try:
        return msgspec.json.decode((root / FILE).read_bytes(), type=Record)
    except OSError, msgspec.DecodeError:
        return None


def store(root: pathlib.Path, record: Record) -> None:
    """Write the record. Raises `OSError`."""
    disk.DirectoryDisk(root).write(FILE, msgspec.json.encode(record))


def short_boot_id() -> str:
    """Return a short identifier of the current boot."""
    return _digest(procfs.boot_id())


def label() -> str:
    """Return the host name and an address, by which an operator can find this machine."""
    address = ""
    with contextlib.suppress(OSError):
        address = "".join(f" ({one})" for one in machine_addresses.ipv4()[:1])
    return host_name()[: _LABEL_CHARACTERS - len(address)] + address


def host_name() -> str:
    """Return the machine's host name in ASCII."""
    return socket.gethostname().encode("ascii", "replace").decode()


def read_facts(root: pathlib.Path, system: pathlib.Path = pathlib.Path("/")) -> Facts:
    """Read the facts of this machine. Virtual interfaces count only on a machine that has no others, because a copy
    may create them with the same addresses.
    """
    interfaces = [one.parent for one in system.glob("sys/class/net/*/address")]
    physical = [one for one in interfaces if (one / "device").exists()]
    addresses = {_text(one / "address") for one in physical or interfaces}
    return Facts(
        str(root.resolve()).encode("utf-8", "replace").decode(),
        _text(system / "etc/machine-id"),
        _text(system / "sys/class/dmi/id/product_uuid"),
        tuple(sorted(address for address in addresses if address.strip("0:"))),
    )


def _text(path: pathlib.Path) -> str:
    try:
        return path.read_text(encoding="ascii", errors="replace").strip()
    except OSError:
        return ""


def _digest(value: object) -> str:
    return hashlib.sha256(msgspec.msgpack.encode(value)).hexdigest()[:16]
