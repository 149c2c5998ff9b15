"""`server run`: run this machine's ServerShell in the foreground, from its directory or from an enrolled identity
file.
"""

import functools
import os
import pathlib
import signal
import sys
import threading
from collections.abc import Callable

import anyio
import anyio.abc
import msgspec

from coordinator import effects, errors, names
from coordinator.hop import credentials, driver
from coordinator.host import clock, disk, event_loop, lock, logs, settings
from coordinator.propagation.protocol import events as hop
from coordinator.support import redaction
from coordinator.trust import authority, certificates, signing
from nodeagent.main import disk_space, join_client, leave_system, mend_identity, service_manager
from nodeagent.servershell import shell, status
from nodeagent.supervision import child_setup, launcher

ROOM_S = 5.0  # between two checks whether a full disk has space again

_LOG = logs.Log("servershell")


def adopt_identity(layout: settings.Layout, file: pathlib.Path) -> None:
    """Create the directory of an enrolled server from its identity file; no effect if that was done with the same
    file.

    Raises `InUseError` if another identity is there, `DamagedError` for an invalid file, `OSError`.
    """
    adopt(layout, authority.unbundle(file.read_bytes()))


def adopt(layout: settings.Layout, bundle: authority.Bundle) -> None:
    """Create the directory of a server from its first identity. Raises like `adopt_identity`, and `SignatureError`."""
    layout.check()
    root = disk.DirectoryDisk(layout.root)
    present = root.read(authority.DIRECTORY + "server.pem")
    if present is not None:
        if present == bundle.identity.cert_pem:
            return
        hint = "name another directory with --dir"
        raise errors.InUseError(f"{layout.root} belongs to another server's identity", hint=hint)
    signing.Keyring.trusting(bundle.trust, bundle.identity.cluster)
    root.write(authority.TRUST_FILE, bundle.trust)
    root.write(authority.ADMISSION_FILE, bundle.admission)
    root.write(authority.JOINED_FILE, msgspec.json.encode(bundle.parents))
    bundle.identity.save(root)


def place(layout: settings.Layout, local_address: str | None) -> shell.Place:
    """Read the directory. Raises `NotFoundError`, `DamagedError`."""
    root = disk.DirectoryDisk(layout.root)
    identity = authority.Identity.load(root)
    trust = mend_identity.mend(layout, identity, shell.open_book(layout))
    joined = mend_identity.JOINED.decode(root.read(authority.JOINED_FILE) or b"[]")
    system = clock.SystemClock()
    ground = driver.DriverEnv(
        system, clock.SystemRandom(), credentials.Credentials(identity, system), local_address
    )
    parents = tuple(hop.Parent(names.ServerName(""), address, port) for address, port in joined)
    return shell.Place(layout, identity, trust, parents, ground, launcher.LinuxLauncher())


def look_at(layout: settings.Layout, places: tuple[str, ...]) -> None:
    """Keep further addresses at which this server looks for the system, first of those that no document names.

    Raises `UsageError`, `NotFoundError`.
    """
    found = [join_client.place(text) for text in places]
    if not layout.identity.is_dir():
        raise errors.NotFoundError(f"no server lives in {layout.root}", hint="tiercast server join")
    root = disk.DirectoryDisk(layout.root)
    try:
        before = mend_identity.JOINED.decode(root.read(authority.JOINED_FILE) or b"[]")
    except (msgspec.DecodeError, UnicodeDecodeError):  # the start writes it again
        before = ()
    wanted = dict.fromkeys((*((one.address, one.port) for one in found), *before))
    root.write(authority.JOINED_FILE, msgspec.json.encode(tuple(wanted)))


def clock_behind_s(identity: authority.Identity, wall_s: float) -> float:
    """By how much the wall clock is certainly wrong; 0 if it may be right. The value is only shown."""
    return max(0.0, certificates.issued_after(identity.cert_pem) - wall_s)


FIRST_PROCESS = 1
"""The pid of the first process of a container, whose end stops all others."""


def run(
    layout: settings.Layout, local_address: str | None, log_level: str, *, stop_nodes: bool = False
) -> int:
    """Run until SIGTERM (the nodes continue, unless `stop_nodes`) or `server stop` (the nodes stop first). Returns
    the exit status.

    Raises `NotFoundError` if the directory has no server, `InUseError` if its server has left; nothing is created
    then.
    """
    if not layout.identity.is_dir():
        hint = "make one with `tiercast server init` or `server join`, or name an enrolled server's file with --identity"
        raise errors.NotFoundError(f"no server lives in {layout.root}", hint=hint)
    leave_system.check_not_begun(layout)
    os.umask(0o077)  # all files created here are private to this user
    child_setup.heed_signals()
    logs.configure(level=log_level)
    with disk_space.wanted(layout.root, f"`tiercast server run --dir {layout.word}`"):
        for folder in (layout.run, layout.logs, layout.nodes, layout.state):
            folder.mkdir(mode=0o700, exist_ok=True)
        with lock.DirectoryLock(layout.root):
            _run(layout, local_address, stop_nodes=stop_nodes or os.getpid() == FIRST_PROCESS)
    return 0


def _run(layout: settings.Layout, local_address: str | None, *, stop_nodes: bool) -> None:
    """Where the machine lacks something, as room on the disk, wait and restart: the nodes continue and need supervision."""
    begun, waits, pause = threading.Event(), False, threading.Event()
    manager = service_manager.Manager(os.environ, stop_nodes=stop_nodes)
    while True:
        try:
            position = place(layout, local_address)
            _look_at_clock(position)
            event_loop.run(functools.partial(_serve, layout, position, begun.set, manager))
        except (OSError, BaseExceptionGroup) as problem:
            found = disk_space.cause(problem)
            if found is None or not (waits or begun.is_set()):
                raise
            lacks = _lacks(found)
        else:
            return
        if begun.is_set() or not waits:
            mend = "make room there" if disk_space.full(found) else "mend that"
            hint = f"{mend}, and it goes on by itself; its nodes run meanwhile"
            _LOG.error(lacks, directory=str(layout.root), hint=hint)
        begun.clear()
        waits = True
        manager.alive(f"{lacks} ({layout.root}); the nodes run on")
        pause.wait(min(ROOM_S, manager.pause_s))


def _lacks(problem: OSError) -> str:
    """What the machine lacks, for the log and the service manager."""
    return "no room left on the disk" if disk_space.full(problem) else redaction.reason(problem)


def _look_at_clock(place: shell.Place) -> None:
    behind = clock_behind_s(place.identity, place.ground.clock.wall())
    if behind > 0:
        _LOG.warning("this machine's clock is wrong: behind the making of its own identity", seconds=behind)


async def _serve(
    layout: settings.Layout, place: shell.Place, begun: Callable[[], None], manager: service_manager.Manager
) -> None:
    book = shell.open_book(layout)
    running = shell.ServerShell(place, book)

    def ready() -> None:
        own = running.machine.admission
        name = "" if own is None else own.name
        begun()
        manager.ready()
        _LOG.info("server runs", server=name, accepted=str(running.machine.content.version))
        sys.stderr.flush()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(_end_on_signal, running, tasks.cancel_scope, manager)
        if manager.present:
            tasks.start_soon(_report, running, place.ground.clock, manager)
        await running.run(ready)
        manager.stopping("all nodes have ended")
        tasks.cancel_scope.cancel()


async def _end_on_signal(
    running: shell.ServerShell, scope: anyio.CancelScope, manager: service_manager.Manager
) -> None:
    with anyio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as received:
        async for _ in received:
            if manager.stop_nodes:
                _LOG.info("ServerShell stops its nodes, then itself")
                manager.stopping("its nodes end first")
                running.stop()
                continue
            _LOG.info("ServerShell stops, its nodes go on")
            manager.stopping("its nodes run on")
            scope.cancel()
            return


async def _report(
    running: shell.ServerShell, clock_: effects.Clock, manager: service_manager.Manager
) -> None:
    """Runs in the event loop of the server, so that the watchdog of the service manager notices when the loop hangs."""
    while True:
        manager.alive(_status_line(running.machine.status(clock_.monotonic())))
        await anyio.sleep(manager.pause_s)


def _status_line(result: status.Status) -> str:
    """The server's state in one line."""
    name = result.server or "a server without a name yet"
    place = f"site {result.site}" if result.site else result.state
    good = f"{name} ({place}): revision {result.accepted.removeprefix('r')} {result.level}, {len(result.nodes)} nodes"
    return f"{good}; {result.detail}" if result.detail else good
