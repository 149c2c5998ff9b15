"""Replaces the few parts of Tiercast that talk to the real kernel about processes, or that start threads.

Nothing that makes a decision may be replaced here.
"""

import asyncio
import contextlib
import logging
import os
import pathlib
import signal
import time
import types
from concurrent import futures

from cryptography.hazmat.primitives.asymmetric import ec, ed25519

from coordinator.releases.revisions import compiling
from coordinator.runtime.store import next_group
from coordinator.store.backends.raft.disk import files, journal, snapshot
from nodeagent.supervision import (
    accounts,
    child_setup,
    control_group,
    fork_client,
    lease_timer,
    memory_directory,
)
from nodeagent.supervision import launcher as real_launcher
from tests.simulation.linux import launcher, loop, sockets, versions
from tests.simulation.linux.kernel import KERNEL
from tiercast import direct
from tiercast.connection.portable import runtimes
from tiercast.settings import callbacks, reports
from tiercast_core.artifacts import worker
from tiercast_core.hop import link, tls_transport
from tiercast_core.hop.artifacts import artifact_cache
from tiercast_core.host import event_loop, lock, logs, machine_addresses, machine_record, process_tree, procfs
from tiercast_core.support import disk_thread, syscalls


def install():
    _install_processes()
    _install_keys()
    _omit_tls_of_clients()
    event_loop.factory, event_loop.tune_garbage_collection = (lambda: loop.Loop), (lambda: None)
    runtimes.Blocking.wait = sockets.wait
    # The connection that threads share polls real descriptors, so the threads that renew leases use HTTPS.
    direct.Channel.using = lambda _channel, runtime: contextlib.nullcontext(not runtimes.is_blocking(runtime))
    reports.threading = types.SimpleNamespace(Lock=_WakingLock)
    callbacks.Caller.call = lambda _caller, work: work()
    disk_thread.Worker = _DiskWorker
    snapshot.futures = types.SimpleNamespace(ThreadPoolExecutor=lambda _threads: _InlineExecutor())
    worker.run = _run_artifact_task
    artifact_cache.ArtifactCache.__init__.__defaults__ = (_run_artifact_task,)
    compiling.validate_with_limits = _compile_without_process
    link.Link.__hash__ = lambda self: hash(self.id)
    logs.configure = lambda *_given, **_named: None
    logging.disable()
    machine_addresses.ipv4 = lambda: tuple(KERNEL.current.machine.addresses[:1])
    machine_record.read_facts = lambda _root: machine_record.Facts(machine_id=KERNEL.current.machine.serial)
    machine_record.host_name = lambda: KERNEL.current.machine.name
    memory_directory._file_system = lambda _directory: "tmpfs"
    next_group._query_running_member_id = _read_open_member
    _stamp_artifacts()
    versions.install()


class _WakingLock:
    """The lock on which the thread for reports sleeps, and which other threads release to wake it."""

    def __init__(self):
        self._is_held, self._waiting = False, []

    def acquire(self, blocking=True, timeout=None):
        if self._is_held and blocking:
            KERNEL.block(self._waiting.append, timeout)
            self._waiting.clear()
        was_free, self._is_held = not self._is_held, True
        return was_free

    def release(self):
        self._is_held = False
        for resume in self._waiting:
            resume()


def _read_open_member(layout):
    """Read the ID past the directory's lock, because a query of the coordinator would block in a thread."""
    unlocked = object.__new__(files.DiskFiles)
    unlocked._directory = layout.store
    return journal.read_identity(unlocked).member


def _omit_tls_of_clients():
    """Leave TLS out of the clients' connections, whose handshakes would take a quarter of a run's time."""
    start = tls_transport.start

    async def start_unless_omitted(connected, context, protocol, **options):
        if not connected.end.peer.omits_tls:
            return await start(connected, context, protocol, **options)
        running = asyncio.get_running_loop()
        await running.sock_recv(connected, len(sockets.TLS_MARK))
        return await running.connect_accepted_socket(lambda: protocol, connected)

    tls_transport.start = start_unless_omitted


async def _compile_without_process(files, catalogues, basis, workspace):
    return compiling.validate_files(files, catalogues, basis, workspace.memo)


def _install_processes():
    real_launcher.LinuxLauncher, fork_client.ForkClient = launcher.Launcher, launcher.Forks
    lease_timer.LeaseTimer = launcher.LeaseTimer
    procfs.boot_id = lambda: KERNEL.current.machine.boot_id
    procfs.stat, procfs.environment = _stat, _environment
    procfs.processes = _processes
    procfs.memory_bytes = lambda _pid, _page_bytes: None
    procfs.PROC = pathlib.Path(os.devnull, "proc")
    process_tree.send = launcher.send
    process_tree.kill_and_wait = lambda found, _within_s: [launcher.send(one, signal.SIGKILL) for one in found]
    process_tree.set_subreaper = lambda **_named: False
    process_tree.exited_children = frozenset
    accounts.find = lambda _user, _group: accounts.Account()
    control_group.root = lambda: None
    child_setup.reset_ignored_signals, child_setup.can_set_limits = (lambda: None), (lambda _bounds: True)
    child_setup.find_sandbox_problem = lambda _bounds, _directory, _files=(): ""
    syscalls.inotify_init = _deny_inotify
    lock.holder_pid = _lock_holder


def _processes(session=None):
    return (_stat(pid) for pid in list(KERNEL.current.machine.processes) if session in {None, pid})


def _deny_inotify():
    raise OSError("the simulated kernel has no inotify")


def _stat(pid):
    own = KERNEL.current
    process = own if pid == "self" else own.machine.processes.get(int(pid))
    if process is None:
        return None
    parent = process.parent.pid if process.parent is not None and process.parent.is_alive else 1
    return procfs.Stat(process.pid, "S", parent, process.pid, process.pid)


def _environment(pid):
    process = KERNEL.current.machine.processes.get(pid)
    return () if process is None else tuple(f"{k}={v}".encode() for k, v in process.environment.items())


def _lock_holder(directory):
    try:
        pid = int((pathlib.Path(directory) / lock.FILE).read_text())
    except OSError, ValueError:
        return None
    return pid if pid in KERNEL.current.machine.processes else None


def _install_keys():
    """Derive all keys from the seed."""
    ec.generate_private_key = lambda curve: ec.derive_private_key(KERNEL.random.getrandbits(250) + 1, curve)
    ed25519.Ed25519PrivateKey.generate = lambda: ed25519.Ed25519PrivateKey.from_private_bytes(os.urandom(32))


def _stamp_artifacts():
    """Give the files of artifacts the simulated time when their age is first read. Retention goes by that age."""
    stat = pathlib.Path.stat

    def stamped(path, **options):
        result = stat(path, **options)
        if result.st_mtime > time.time() + 1e7 and "/artifacts/" in str(path) and not options:
            os.utime(path)
            return stat(path)
        return result

    pathlib.Path.stat = stamped


class _InlineExecutor(futures.Executor):
    def submit(self, act, /, *arguments):
        done = futures.Future()
        done.set_result(act(*arguments))
        return done


class _DiskWorker:
    def __init__(self, _name):
        self._loop = asyncio.get_running_loop()

    def submit(self, act):
        done = self._loop.create_future()

        def work():
            try:
                result = act()
            except Exception as problem:  # noqa: BLE001 the waiting task gets it
                disk_thread._fail(done, problem)
            else:
                disk_thread._finish(done, result)

        self._loop.call_soon(work)
        return done

    async def run(self, act):
        return await self.submit(act)

    async def close(self):
        await self.run(lambda: None)


async def _run_artifact_task(artifacts, task):
    await asyncio.sleep(0.05)
    try:
        return worker.run_in_process(artifacts, task)
    except OSError as problem:
        raise worker.translate_os_error(problem) from problem
