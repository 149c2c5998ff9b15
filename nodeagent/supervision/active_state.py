"""Reads and writes the files through which the server agent tells a program instance to be active or a standby, and
through which the instance reports its mode.

- The server agent writes `nodes/<node>/active/<role>.grant`, which says what the instance must do.
- The role host writes `<role>.state`, which says what the instance is doing.
- `renewals` keeps the repetitions of these two files in memory.
- The server's `active.json` names the active instances that the server's other programs refer to.

The server agent and the role host each work while the other is not running. All times come from CLOCK_BOOTTIME,
which advances while the machine is suspended. A state is valid only while the process that wrote it is running. A
grant with a finite lease is valid only until the machine restarts.
"""

import enum
import functools
import os
import pathlib
import time
from collections.abc import Iterator, Mapping

import msgspec

from tiercast.common import atomic_file
from tiercast_core import effects, names
from tiercast_core.document import active_references, standby
from tiercast_core.host import process_tree, procfs, safe_files

FOLDER = "active"
FOLLOWED = "active.json"
FENCE = "files/.fence"
"""The file in a role's state directory that holds the instance's fencing number. The file exists only while the
role's data was last used by an active instance rather than a standby.
"""
RUNNING = "files/.active"
"""The file that holds the fencing number while the program runs as the active instance. If the program does not
stop cleanly, the file remains.
"""
INTERRUPTED = "the program's last run was interrupted"


class Mode(enum.StrEnum):
    """The mode of a program instance, such as active or standby."""

    ACTIVE = "active"
    STANDBY = "standby"
    STOPPED = "stopped"
    CHANGING = "changing"
    """The instance is changing its mode, and may be active."""


class ModeGrant(msgspec.Struct, frozen=True):
    """The server agent's instruction to one program instance: whether to be active, a standby or stopped, and until
    when its lease lasts.
    """

    mode: Mode
    active: str = ""
    """The address of the active instance, from which a standby replicates."""
    until_s: float = 0.0
    """The end of the lease, or 0 if the lease is indefinite."""
    boot_id: str = ""
    fence: int = 0
    handover: bool = False
    """Whether the instance takes part in a planned handover."""
    spare: bool = False
    """Whether a synced standby could take over if the active instance crashed."""
    marker: standby.Marker | None = None
    """If set, the program starts as the active instance only if its data has this marker."""
    lease_s: float = 0.0
    """The full length of a finite lease."""
    excuse: str = ""
    """For a standby, why it cannot be expected to be synced, such as `standby.STARTING`."""
    cleared: bool | None = None
    """Whether the instance may start although it has reported a data regression. """


class State(msgspec.Struct, frozen=True):
    """The failover state that a role reports to the server agent, such as whether its program is active and whether
    a standby is in sync.
    """

    mode: Mode
    node: effects.ProcessId
    synced_s: float = 0.0
    """When a standby was last synced, or 0 if it never was."""
    detail: str = ""
    follows: str = ""
    """The address of the active instance from which this standby replicates."""
    crashed: bool = False
    stop_problem: str = ""
    position: int | None = None
    """The instance's replication position, such as a PostgreSQL log position.

    Like `crashed` and `stop_problem`, the value is copied to the corresponding field of `activity.InstanceReport`.
    """
    directory: str | None = None
    """The `directory` with which the program runs."""
    planned: bool = False
    starting: bool = False
    failing: bool = False
    data_directory: str | None = None
    is_idle: bool = False
    """Whether the program has no process, for example between a crash and the next start."""
    setback_s: float = 0.0
    """How far the files of the stopped program have gone back in time."""
    is_outdated: bool = False
    """Whether the data is certainly older than it was when the program last ran."""
    blocked_s: float = 0.0
    """Since when the role host has been unable to start the program, or 0."""
    renewal_file: str = ""
    """The file in memory in which the role host looks for renewals of the lease."""


class ActiveEntry(msgspec.Struct, frozen=True):
    """An entry of `active.json`. Each entry names the active instance of one program with standbys. Role hosts read
    it as `active_references.ActiveInstance`, without the fencing number.
    """

    server: names.ServerName
    role: names.RoleName
    fence: int = 0
    address: str = ""
    roles: tuple[names.RoleName, ...] = ()


def now_s() -> float:
    """Return the seconds since the machine started."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def own_process() -> effects.ProcessId:
    """Return the identity of this process."""
    stat = procfs.stat("self")
    assert stat is not None
    return process_tree.identify(stat)


def write_grant(node: pathlib.Path, role: str, grant: ModeGrant, *, durable: bool = True) -> None:
    """Write a role's grant file, which tells the instance to be active, a standby or stopped. Raises `OSError` on
    failure.

    The instance also reads this file after a reboot. If `durable` is false, the file is not synced to disk.
    """
    _write(node, f"{role}.grant", msgspec.json.encode(grant), durable=durable)


@functools.lru_cache(maxsize=4096)
def cached_path(folder: pathlib.Path | str, name: str = "") -> pathlib.Path:
    """Return the path of a file that is used every second. Building a path costs more than reading a small file."""
    return pathlib.Path(folder, name)


def grant_path(node: pathlib.Path, role: str) -> pathlib.Path:
    """Return the path of a role's grant file."""
    return cached_path(node, f"{FOLDER}/{role}.grant")


def read_grant(node: pathlib.Path, role: str) -> ModeGrant | None:
    """Read a role's grant file, in which the server agent tells the instance to be active, a standby or stopped.
    `node` is the directory of the role's worker process.

    Return None if the file does not exist. A damaged file counts as an instruction to stop. Raises `OSError` if the
    file cannot be read.
    """
    try:
        with grant_path(node, role).open("rb", buffering=0) as file:
            return msgspec.json.decode(file.read(), type=ModeGrant)
    except FileNotFoundError:
        return None
    except msgspec.DecodeError:
        return ModeGrant(Mode.STOPPED)  # the only mode that is always safe


def write_state(node: pathlib.Path, role: str, state: State) -> None:
    """Write the file in which a role's instance reports its failover state to the server agent. The file is not
    synced to disk. Raises `OSError` on failure.
    """
    _write(node, f"{role}.state", msgspec.json.encode(state), durable=False)


def state_path(node: pathlib.Path | str, role: str) -> pathlib.Path:
    """Return the path of a role's state file, which may be a link to a file in memory."""
    return cached_path(node, f"{FOLDER}/{role}.state")


def read_state(node: pathlib.Path | str, role: str) -> State | None:
    """Return the state that one worker process has reported for the role, or None unless that process is running."""
    path = state_path(node, role)
    try:
        state = msgspec.json.decode(read_owned(path, path.lstat().st_uid), type=State)
    except OSError, msgspec.DecodeError:
        return None
    return state if process_tree.is_running(state.node) else None


def read_owned(path: pathlib.Path, owner: int) -> bytes:
    """Read a small file that may be below /dev/shm, where any user can create files. Raises `OSError` on failure, and
    if the file does not belong to the user `owner`.
    """
    with safe_files.open_target(path, path.parent.parent, safe_files.SymlinkPolicy.OWNED) as file:
        status = os.fstat(file.fileno())
        if status.st_uid != owner:
            raise PermissionError(f"{path} belongs to another user")
        return file.read(status.st_size)


def states(nodes: pathlib.Path, role: str) -> Iterator[State]:
    """Yield the failover states that running worker processes have reported for the role. Files of processes that
    have exited are ignored.
    """
    try:
        workers = os.listdir(nodes)  # noqa: PTH208 this runs every second, and a glob is slow
    except FileNotFoundError, NotADirectoryError, PermissionError:
        return
    for worker in workers:
        if (state := read_state(f"{nodes}/{worker}", role)) is not None:
            yield state


def write_active_instances(server: pathlib.Path, active: Mapping[str, standby.Instance | ActiveEntry]) -> None:
    """Replace `active.json`, the server's list of active instances. The write is durable, because a server that
    restarts while offline relies on the file. Raises `OSError` on failure.
    """
    atomic_file.replace(server, FOLLOWED, msgspec.json.encode(active), durable=True)


def merge_active_instances(server: pathlib.Path, active: Mapping[str, ActiveEntry], *, complete: bool) -> None:
    """Merge `active` into `active.json`, the server's list of active instances. If `complete` is set, all other
    sets have been dissolved, and their entries apply only to a revision that still defines those sets. The write is
    durable. Raises `OSError` on failure.

    A new entry is ignored as outdated if its fencing number is lower than the stored one. The fencing number 0
    is always accepted.
    """
    try:
        old = msgspec.json.decode((server / FOLLOWED).read_bytes(), type=dict[str, ActiveEntry])
    except FileNotFoundError, msgspec.DecodeError:
        old = {}
    new = {name: ActiveEntry(one.server, one.role, one.fence) for name, one in old.items()} if complete else dict(old)
    for name, entry in active.items():
        new[name] = old[name] if name in old and 0 < entry.fence < old[name].fence else entry
    if new != old:
        write_active_instances(server, new)


def read_followed(
    server: pathlib.Path, known: active_references.Active = active_references.NOT_KNOWN
) -> active_references.Active:
    """Return the active instances from `active.json`, or `known` if the file is missing or damaged."""
    try:
        entries = msgspec.json.decode(
            (server / FOLLOWED).read_bytes(), type=dict[str, active_references.ActiveInstance]
        )
    except OSError, msgspec.DecodeError:
        return known
    return {name: one if one.roles else standby.Instance(one.server, one.role) for name, one in entries.items()}


def _write(node: pathlib.Path, name: str, data: bytes, *, durable: bool) -> None:
    folder = cached_path(node, FOLDER)
    try:
        atomic_file.replace(folder, name, data, durable=durable)
    except FileNotFoundError:
        folder.mkdir(mode=0o700, exist_ok=True)
        atomic_file.replace(folder, name, data, durable=durable)
