"""Implements `server stop`. If the server agent is not running, the command stops the worker processes itself."""

import contextlib
import pathlib
import signal
from collections.abc import Callable, Mapping

import anyio
import anyio.to_thread
import msgspec

from nodeagent.main import control_client
from nodeagent.servershell import shell
from nodeagent.servershell.local import restart_notice
from nodeagent.supervision import launcher, orphans, spec, stop_deadline, stop_order
from tiercast import errors
from tiercast.common import limits, settings, wording
from tiercast_core.document import topology
from tiercast_core.hop import ledger
from tiercast_core.host import disk, event_loop, file_status, lock, process_tree
from tiercast_core.propagation import site_reader

POLL_INTERVAL_S = 0.05


def stop(layout: settings.ServerDirectoryLayout, report: Callable[[str], None], *, wait: bool = True) -> bool:
    """Stop the worker processes and the server agent, and return whether any of them was running. Raises
    `UnreachableError` if an agent runs but does not respond, and `TimedOutError` if a process does not stop.
    """
    if lock.holder_pid(layout.root) is None and not _agent_responds(layout):
        return _stop_without_agent(layout, report)
    control_client.request(layout, "stop")
    if not wait:
        report("stopping: first the worker processes, then the server agent")
        return True
    report(
        f"stopping: waiting up to {control_client.STOP_S:.0f} s for the worker processes, then "
        "stopping the server agent"
    )
    control_client.wait_for_exit(
        layout,
        control_client.STOP_S,
        lambda role: report(f"waiting for {role} as long as its stop.timeout allows"),
    )
    return True


def _agent_responds(layout: settings.ServerDirectoryLayout) -> bool:
    """Return whether an agent responds. `lock.holder_pid` does not see an agent in another PID namespace."""
    try:
        control_client.request(layout, "status")
    except errors.UnreachableError, errors.NotFoundError, errors.DamagedError:
        return False
    return True


def _running(layout: settings.ServerDirectoryLayout) -> dict[str, pathlib.Path]:
    return {folder.name: folder for folder in sorted(layout.nodes.glob("*")) if orphans.find_processes(folder)}


def _stop_without_agent(layout: settings.ServerDirectoryLayout, report: Callable[[str], None]) -> bool:
    if file_status.is_dir(layout.run):
        with contextlib.suppress(OSError, errors.TiercastError), lock.DirectoryLock(layout.root):
            restart_notice.withdraw(layout)
    if not _running(layout):
        return False
    with contextlib.ExitStack() as held:
        with contextlib.suppress(OSError):  # the disk may be full or read-only
            held.enter_context(lock.DirectoryLock(layout.root))  # a new agent would restart the programs
        folders = _running(layout)
        workers = wording.count(len(folders), "worker process", "worker processes")
        report(f"stopping: the server agent is not running, so this command stops {workers} and waits")
        needs = _worker_dependencies(layout, folders)
        event_loop.run(lambda: _stop_in_order(folders, needs))
    if left := _running(layout):
        raise errors.TimedOutError(f"these worker processes did not stop: {wording.listing(left)}")
    return True


def _worker_dependencies(
    layout: settings.ServerDirectoryLayout, folders: Mapping[str, pathlib.Path]
) -> dict[str, set[str]]:
    """Return the worker processes that each one depends on. Every cached document counts, because the workers may run
    any of them. A damaged cache costs only the order.
    """
    needs: dict[str, set[str]] = {name: set() for name in folders}
    with contextlib.suppress(OSError, msgspec.DecodeError, errors.TiercastError):
        cache = ledger.ConfigCache(disk.DirectoryDisk(layout.ledger))  # not as its owner, who would repair it
        servers = {spec.read(str(folder / spec.FILE)).server for folder in folders.values()}
        for body in filter(None, map(cache.body, cache.load().bodies)):
            nodes = [node for one in servers for node in topology.nodes(site_reader.read(body, one), one)]
            hosts: dict[str, str] = {role.name: node.name for node in nodes for role in node.roles}
            for role in (role for node in nodes if node.name in needs for role in node.roles):
                others = stop_order.start_after(role.type, role.params)
                needs[hosts[role.name]].update(hosts.get(other, "") for other in others)
    return needs


async def _stop_in_order(folders: Mapping[str, pathlib.Path], needs: dict[str, set[str]]) -> None:
    """Stop each worker process after those that depend on it, with the time limits of the server agent."""

    async def stop_one(name: str) -> None:
        await _wait_until(lambda: name in stop_order.first_to_stop(needs), folders[name])
        await _stop_worker(folders[name])
        del needs[name]

    async with anyio.create_task_group() as tasks:
        for name in folders:
            tasks.start_soon(stop_one, name)


async def _wait_until(condition: Callable[[], bool], folder: pathlib.Path) -> None:
    """Wait for a condition, for as long as the server agent would wait for the worker process in `folder`."""
    deadline = stop_deadline.DrainAwareDeadline(folder.parent, limits.NODE_STOP_TIMEOUT_S, anyio.current_time)
    while not (condition() or deadline.has_passed()):  # noqa: ASYNC110 the worker processes are not children
        await anyio.sleep(POLL_INTERVAL_S)


async def _stop_worker(folder: pathlib.Path) -> None:
    """Let a worker process stop its programs with their own settings, and then end whatever is left."""
    process, processes = shell.read_process(folder), launcher.LinuxLauncher()
    if process is not None and processes.alive(process):
        process_tree.send(process, signal.SIGTERM)
        await _wait_until(lambda: not processes.alive(process), folder)
    if process is None or not processes.alive(process):
        await orphans.signal_all(folder, None, signal.SIGTERM, limits.STOP_TIMEOUT_S)
    with contextlib.suppress(OSError):  # the records cannot be deleted from a read-only disk
        await anyio.to_thread.run_sync(orphans.kill_all, folder)
