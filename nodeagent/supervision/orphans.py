"""Finds and stops the processes that a worker process or one of its programs has left behind.

No single method finds every process, so several methods are combined:

- A record on disk (pid, start time and boot id) identifies a program's whole session, even if the program
  overwrites its environment.
- A marker variable in the environment identifies every process that inherited the variable, even a daemon that has
  left its session. The worker process has the variable too, so it is found even if it was not recorded in time.
- Any other process is found through its cgroup, through its parent, or because the worker process has adopted it as
  a subreaper.

The server agent calls `kill_all` before it starts a worker process and after that process has exited. A worker process
calls `kill_all` before it starts a program. Only processes that belong to the worker process in the given directory are
signalled. A command that was started with `spared` is not a leftover of its role while it runs.
"""

import contextlib
import os
import pathlib
import threading
from collections.abc import Callable, Iterable, Iterator

import anyio
import anyio.lowlevel
import anyio.to_thread
import msgspec

from nodeagent.supervision import control_group, launcher, reaping, spec
from tiercast.common import atomic_file, backoff, redaction
from tiercast_core import effects
from tiercast_core.host import logs, process_tree, procfs, safe_files

MARK = "TIERCAST_NODE_DIRECTORY"
ROLE_MARK = "TIERCAST_ROLE"
_OF_ROLE = f"{ROLE_MARK}=".encode()
_ANY_MARK = f"{MARK}=".encode()
RECORDS = "processes"
ASK_FIRST_S, ASK_SLOWEST_S = 0.02, 0.5  # between two searches, each of which reads all of /proc
GONE_WITHIN_S = 0.5  # per round; the longest time that the caller waits
_PRIVATE_TMP = ".private-tmp"
_LOG = logs.Log("process")
_spared_sessions: set[int] = set()
_spared_lock = threading.Lock()  # a search in another thread may see a command before `spawn` has returned


def marker_variables(directory: pathlib.Path, role: str = "") -> dict[str, str]:
    """Return the environment variables by which the processes of a role can be found later. Without `role`, return
    the variables for the worker process itself.
    """
    variables = {MARK: str(directory.resolve())}
    return {**variables, ROLE_MARK: role} if role else variables


@contextlib.contextmanager
def spared(spawn: Callable[[], effects.ProcessId]) -> Iterator[effects.ProcessId]:
    """Start a command, and hide its processes from this process's searches for a role until the context ends."""
    with _spared_lock:
        process = spawn()
        _spared_sessions.add(process.pid)
    try:
        yield process
    finally:
        with _spared_lock:
            _spared_sessions.discard(process.pid)


def _spared_processes(processes: list[procfs.Stat]) -> set[effects.ProcessId]:
    with _spared_lock:
        sessions = frozenset(_spared_sessions)
    members = [stat for stat in processes if stat.pid in sessions or stat.session in sessions]
    return process_tree.descendants([stat.pid for stat in members], processes).union(
        map(process_tree.identify, members)
    )


def record_main_process(directory: pathlib.Path, role: str, process: effects.ProcessId) -> None:
    """Store the identity of a role's main process in the worker process's `directory`, so that leftover processes
    of its session can be found later.
    """
    path = _record_path(directory, role)
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    atomic_file.replace(path.parent, path.name, msgspec.json.encode(process), durable=False)


def recorded_processes(directory: pathlib.Path, role: str | None = None) -> tuple[effects.ProcessId, ...]:
    """Return the main processes that `record_main_process` has stored for one role, or for all roles if `role` is None.
    Unreadable files are ignored, and so are the records in a copied directory.
    """
    result = []
    for path in () if spec.is_copied(directory) else sorted((directory / RECORDS).glob("*.json")):
        if role is None or path == _record_path(directory, role):
            with contextlib.suppress(OSError, msgspec.DecodeError):
                result.append(msgspec.json.decode(path.read_bytes(), type=effects.ProcessId))
    return tuple(result)


def find_processes(directory: pathlib.Path, role: str | None = None) -> tuple[effects.ProcessId, ...]:
    """Return all running processes that belong to the worker process in `directory`, or only those of `role` if a
    role is given.

    The worker process itself comes first, so that the caller stops it before it can start more programs.
    """
    return _find_among(procfs.processes(), directory, role)


def find_for_measurement(directory: pathlib.Path, role: str) -> tuple[effects.ProcessId, ...]:
    """Like `find_processes`, but the cost hardly depends on the machine's other processes, and a process may be missed.
    All processes of a role descend from its worker process, which adopts their orphans.
    """
    descendants = process_tree.own_descendants() if reaping.is_subreaper_of(directory) else []
    return _find_among(descendants or procfs.processes(), directory, role)


def _find_among(
    candidates: Iterable[procfs.Stat], directory: pathlib.Path, role: str | None
) -> tuple[effects.ProcessId, ...]:
    result: set[effects.ProcessId] = set()
    workers: set[effects.ProcessId] = set()
    for process in recorded_processes(directory, role):
        if process.boot_id == procfs.boot_id():
            result.update(launcher.session_of(process))
    marks = {f"{MARK}={directory.resolve()}".encode()}
    if role is not None:
        marks.add(f"{ROLE_MARK}={role}".encode())
    grouped = frozenset() if spec.is_copied(directory) else control_group.member_pids(directory, role)
    all_processes, unmarked = [], []
    for stat in candidates:
        if stat.pid == os.getpid():
            continue
        all_processes.append(stat)
        environment = procfs.environment(stat.pid)
        process = process_tree.identify(stat)
        if marks.issubset(environment):
            of_role = any(variable.startswith(_OF_ROLE) for variable in environment)
            (result if of_role else workers).add(process)
        elif stat.pid in grouped:
            result.add(process)
        elif stat.parent == os.getpid() and not any(variable.startswith(_ANY_MARK) for variable in environment):
            unmarked.append(stat)
    result.update(_unmarked_orphans(directory, role, unmarked))
    result.update(process_tree.descendants([process.pid for process in result], all_processes))
    if role is not None:
        result -= _spared_processes(all_processes)
    rest = sorted(result - workers, key=lambda process: process.pid)
    return (*sorted(workers, key=lambda process: process.pid), *rest)


def _unmarked_orphans(
    directory: pathlib.Path, role: str | None, unmarked: list[procfs.Stat]
) -> Iterator[effects.ProcessId]:
    """Yield the adopted orphans of this worker process whose role is unknown. These processes lack the environment
    variables that normally identify the role.

    Such an orphan could come from any program of the worker process. If the caller asks for a single `role`, the
    orphans are yielded only if no other role has a recorded program.
    """
    if not reaping.is_subreaper_of(directory) or not unmarked:
        return
    leaders = {process.pid for process in recorded_processes(directory)}
    programs = {path.stem for path in (directory / RECORDS).glob("*.json")}
    if role is None or programs <= {role}:
        yield from (process_tree.identify(stat) for stat in unmarked if stat.session not in leaders)


async def signal_all(
    directory: pathlib.Path,
    role: str | None,
    signal: int,
    within_s: float,
    request: set[effects.ProcessId] | None = None,
) -> None:
    """Send `signal` once to every process that belongs to the worker process in `directory`. If `role` is given,
    signal only that role's processes. Return when all of them have exited, or after `within_s` seconds.

    Processes that start during the call are signalled too. `request` is the set of processes that have already
    received the signal. The function skips those processes, and adds each newly signalled process to the set.
    """
    signalled = set() if request is None else request
    deadline, pauses = anyio.current_time() + within_s, backoff.delays_s(ASK_FIRST_S, ASK_SLOWEST_S)
    while present := await anyio.to_thread.run_sync(find_processes, directory, role):
        await anyio.lowlevel.checkpoint()  # a cancelled caller sends no further signals
        for process in present:
            if process not in signalled:
                signalled.add(process)
                process_tree.send(process, signal)
        remaining_s = deadline - anyio.current_time()
        if remaining_s <= 0:
            return
        await anyio.sleep(min(next(pauses), remaining_s))


def kill_all(directory: pathlib.Path, role: str | None = None) -> tuple[effects.ProcessId, ...]:
    """Kill all processes of the worker process or of one of its roles, and return the processes that were found.
    Without a `role`, the private temporary directories of all roles are deleted too.
    """
    ended: dict[effects.ProcessId, None] = {}
    for _ in range(launcher.SWEEPS):
        present = find_processes(directory, role)
        if not present:
            break
        process_tree.kill_and_wait(present, GONE_WITHIN_S)
        ended.update(dict.fromkeys(present))
    for path in (directory / RECORDS).glob("*.json"):
        if role is None or path == _record_path(directory, role):
            path.unlink(missing_ok=True)
    if spec.is_copied(directory):
        (directory / control_group.FILE).unlink(missing_ok=True)
    control_group.remove(directory, role)
    if role is None:
        remove_private_tmp(directory)
    return tuple(ended)


def private_tmp_path(directory: pathlib.Path, role: str) -> pathlib.Path:
    """Return the directory that holds the `/tmp` and `/var/tmp` of a role with `sandbox.private_tmp`."""
    return directory / RECORDS / f"{role}{_PRIVATE_TMP}"


def remove_private_tmp(directory: pathlib.Path, role: str | None = None) -> None:
    """Delete the private temporary directories of one role, or of all roles of the worker process. A
    failure is logged.
    """
    for path in (directory / RECORDS).glob(f"*{_PRIVATE_TMP}"):
        if role is None or path == private_tmp_path(directory, role):
            try:
                safe_files.remove_tree(path, path.parent)
            except OSError as error:
                _LOG.warning("cannot delete a private /tmp", path=str(path), reason=redaction.reason(error))


def _record_path(directory: pathlib.Path, role: str) -> pathlib.Path:
    return directory / RECORDS / f"{role}.json"
