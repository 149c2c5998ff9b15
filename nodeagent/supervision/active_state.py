"""Which instance of a program is active, as files of a worker node: `nodes/<node>/active/<role>.grant` says what MIC
has decided for this server, `<role>.state` what the program does. `active.json` of the server names the active instances to
which its other programs refer.

ServerShell writes the first and reads the second, the role does the reverse, so neither needs the other to run. Times
are those of CLOCK_BOOTTIME, which goes on while the machine sleeps. Laws: a state counts only as long as the node that
wrote it runs; a grant with an end counts only in the boot in which it was written.
"""

import enum
import os
import pathlib
import time
from collections.abc import Iterator

import msgspec

from coordinator import effects
from coordinator.config import active_references, standby
from coordinator.host import procfs

FOLDER = "active"
FOLLOWED = "active.json"


class Mode(enum.StrEnum):
    """What an instance does."""

    ACTIVE = "active"
    STANDBY = "standby"
    STOPPED = "stopped"
    CHANGING = "changing"
    """Between two of them; it may still be active."""


class Grant(msgspec.Struct, frozen=True):
    """MIC's decision for one role of this server."""

    mode: Mode
    active: str = ""
    """Address of the active instance, which a standby follows."""
    until_s: float = 0.0
    """End of an active one's lease; 0 where it has none."""
    boot_id: str = ""


class State(msgspec.Struct, frozen=True):
    """What a role says of its program."""

    mode: Mode
    node: effects.ProcessId
    synced_s: float = 0.0
    """When a standby had everything for the last time; 0 for never."""
    detail: str = ""


def now_s() -> float:
    """Seconds since the machine started."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def own_process() -> effects.ProcessId:
    """The identity of this process."""
    stat = procfs.stat("self")
    assert stat is not None
    return effects.ProcessId(stat.pid, stat.start_ticks, procfs.boot_id())


def write_grant(node: pathlib.Path, role: str, grant: Grant) -> None:
    """Durable, because a server that starts again without MIC acts on it. Raises `OSError`."""
    _write(node, f"{role}.grant", msgspec.json.encode(grant), durable=True)


def read_grant(node: pathlib.Path, role: str) -> Grant | None:
    """None where MIC has not decided anything for this node. Raises `OSError`."""
    try:
        return msgspec.json.decode((node / FOLDER / f"{role}.grant").read_bytes(), type=Grant)
    except FileNotFoundError:
        return None
    except msgspec.DecodeError:
        return Grant(Mode.STOPPED)  # whatever it said, it may have been that


def write_state(node: pathlib.Path, role: str, state: State) -> None:
    """Raises `OSError`."""
    _write(node, f"{role}.state", msgspec.json.encode(state), durable=False)


def states(nodes: pathlib.Path, role: str) -> Iterator[State]:
    """What the running nodes below `nodes` say of the role."""
    for path in nodes.glob(f"*/{FOLDER}/{role}.state"):
        try:
            state = msgspec.json.decode(path.read_bytes(), type=State)
        except (OSError, msgspec.DecodeError):
            continue
        if _runs(state.node):
            yield state


def write_followed(server: pathlib.Path, active: active_references.Active) -> None:
    """Durable, because a server that starts again without MIC goes on with it. Raises `OSError`."""
    _replace(server, FOLLOWED, msgspec.json.encode(active), durable=True)


def read_followed(
    server: pathlib.Path, known: active_references.Active = active_references.NOT_KNOWN
) -> active_references.Active:
    """What is `known` where MIC has not said anything, and where the file is damaged or was removed: without anything known the
    document counts.
    """
    try:
        return msgspec.json.decode((server / FOLLOWED).read_bytes(), type=dict[str, standby.Instance])
    except (OSError, msgspec.DecodeError):
        return known


def _runs(process: effects.ProcessId) -> bool:
    stat = procfs.stat(process.pid) if process.boot_id == procfs.boot_id() else None
    return stat is not None and stat.running and stat.start_ticks == process.start_ticks


def _write(node: pathlib.Path, name: str, data: bytes, *, durable: bool) -> None:
    folder = node / FOLDER
    folder.mkdir(mode=0o700, exist_ok=True)
    _replace(folder, name, data, durable=durable)


def _replace(folder: pathlib.Path, name: str, data: bytes, *, durable: bool) -> None:
    fresh = folder / f"{name}.new"
    with fresh.open("wb") as file:
        file.write(data)
        if durable:
            file.flush()
            os.fsync(file.fileno())
    fresh.replace(folder / name)
    if durable:
        descriptor = os.open(folder, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
