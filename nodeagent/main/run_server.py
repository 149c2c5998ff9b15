"""Implements `server run`, which runs this machine's server agent in the foreground."""

import contextlib
import functools
import os
import pathlib
import signal
import sys
import threading
from collections.abc import Callable, Sequence

import anyio
import anyio.abc
import anyio.to_thread
import msgspec

from nodeagent.installer import launcher as installer_launcher
from nodeagent.main import disk_space, join_client, leave_system, repair_identity, reserve, service_manager, worker_logs
from nodeagent.servershell import shell
from nodeagent.servershell.local import restart_notice
from nodeagent.servershell.old_data import program_data
from nodeagent.servershell.upgrades import installation
from nodeagent.supervision import child_setup, default_user, fork_client, launcher
from tiercast import errors
from tiercast.common import clock, redaction, settings, wording
from tiercast_core import effects, names
from tiercast_core.hop import credentials, driver, resolver, restore_guard
from tiercast_core.host import disk, event_loop, file_status, lock, logs, proxy_setting, ticks
from tiercast_core.propagation.protocol import events, server_status
from tiercast_core.support import syscalls
from tiercast_core.trust import authority, certificates, signing

ROOM_S = 5.0  # between two checks whether a full disk has space again
REFILL_S = 600.0  # between two attempts to complete the reserve of disk space

_LOG = logs.Log("servershell")


def create_from_identity_file(layout: settings.ServerDirectoryLayout, file: pathlib.Path) -> None:
    """Create the directory of an enrolled server from its identity file. Repeating the call with the same file
    has no effect.

    Raises `InUseError` if the directory holds another identity, `DamagedError` if the file is invalid, or
    `OSError`.
    """
    adopt(layout, authority.decode_bundle(file.read_bytes()))


def adopt(layout: settings.ServerDirectoryLayout, bundle: authority.EnrollmentBundle) -> None:
    """Create a server's directory from the identity that the server received when it enrolled or joined. Raises
    `SignatureError` and the same errors as `create_from_identity_file`.
    """
    layout.check()
    root = disk.DirectoryDisk(layout.root)
    existing_cert = root.read(authority.DIRECTORY + "server.pem")
    if existing_cert is not None:
        if existing_cert == bundle.identity.cert_pem:
            return
        hint = "choose another directory with --dir"
        raise errors.InUseError(f"{layout.root} already belongs to another server", hint=hint)
    signing.Keyring.from_trusted_bundle(bundle.trust, bundle.identity.cluster)
    root.write(authority.TRUST_FILE, bundle.trust)
    root.write(authority.ADMISSION_FILE, bundle.admission)
    root.write(authority.JOINED_FILE, msgspec.json.encode(bundle.parents))
    bundle.identity.save(root)


def load_agent_env(layout: settings.ServerDirectoryLayout, local_address: str | None) -> shell.AgentEnv:
    """Load what a server agent needs to start from the server's directory, such as its identity and its parents'
    addresses. Raises `NotFoundError` if the directory contains no server, and `DamagedError` if the identity is
    corrupt.
    """
    root = disk.DirectoryDisk(layout.root)
    identity = authority.Identity.load(root)
    trust = repair_identity.repair(layout, identity, shell.open_cache(layout))
    joined = repair_identity.JOINED.decode(root.read(authority.JOINED_FILE) or b"[]")
    system = clock.SystemClock()
    env = driver.DriverEnv(system, clock.SystemRandom(), credentials.Credentials(identity, system), local_address)
    parents = tuple(events.Parent(names.ServerName(""), address, port) for address, port in joined)
    processes = launcher.LinuxLauncher()
    return shell.AgentEnv(
        layout,
        identity,
        trust,
        parents,
        env,
        processes,
        fork_client.ForkClient(processes, layout.root),
        installation.find(),
    )


def save_parent_addresses(layout: settings.ServerDirectoryLayout, places: tuple[str, ...]) -> None:
    """Store additional parent addresses for this server (`server run --at`). The server tries parents in this
    order:

    - the parents in the document and in the membership record,
    - the new addresses,
    - the addresses that were stored earlier.

    Raises `UsageError` for an invalid address, and `NotFoundError` if the directory has no server.
    """
    addresses = [join_client.parse_address(text) for text in places]
    if not file_status.is_dir(layout.identity):
        raise errors.NotFoundError(
            f"no server found in {layout.root}", hint="create a server with `tiercast server join`"
        )
    root = disk.DirectoryDisk(layout.root)
    try:
        before = repair_identity.JOINED.decode(root.read(authority.JOINED_FILE) or b"[]")
    except msgspec.DecodeError:  # the start writes it again
        before = ()
    wanted = dict.fromkeys((*((one.address, one.port) for one in addresses), *before))
    root.write(authority.JOINED_FILE, msgspec.json.encode(tuple(wanted)))


def save_proxy_setting(layout: settings.ServerDirectoryLayout, url: str) -> None:
    """Store or remove the server's proxy (`server run --proxy`). Raises `UsageError` for an invalid URL."""
    proxy = proxy_setting.parse(url)
    if file_status.is_dir(layout.identity):  # otherwise, `run` reports that there is no server
        proxy_setting.store(layout.root, proxy)


def clock_behind_s(identity: authority.Identity, wall_s: float) -> float:
    """Check whether this machine's clock is behind. If the current time `wall_s` is earlier than the creation of
    the server's identity, return the difference in seconds. Otherwise return 0. A wrong clock causes only a
    warning.
    """
    return max(0.0, certificates.earliest_issue_time(identity.cert_pem) - wall_s)


FIRST_PROCESS = 1
"""The pid of a container's first process. When that process exits, all other processes of the container are
killed.
"""


def start(  # noqa: PLR0913 one parameter per option
    directory: str | None,
    *,
    identity: str | None = None,
    places: Sequence[str] = (),
    local_address: str | None = None,
    proxy: str | None = None,
    stop_nodes: bool = False,
    for_development: bool = False,
) -> int:
    """Store what the options of `server run` change in the server's directory, and then continue with `run`.

    The agent of `tiercast dev` first waits for a byte on standard input, which says that the directory is ready. It
    does not open its fixed port, so that several such servers can run on one address.
    """
    if for_development and not os.read(0, 1):
        return 0
    given = settings.read(os.environ, {"dir": directory})
    layout = settings.ServerDirectoryLayout(given.dir)
    if identity is not None:
        create_from_identity_file(layout, pathlib.Path(identity))
    if places:
        save_parent_addresses(layout, tuple(places))
    if proxy is not None:
        save_proxy_setting(layout, proxy)
    return run(
        layout, local_address, given.log_level, stop_nodes=stop_nodes or for_development, listens=not for_development
    )


def run(
    layout: settings.ServerDirectoryLayout,
    local_address: str | None,
    log_level: str,
    *,
    stop_nodes: bool = False,
    listens: bool = True,
) -> int:
    """Run the server agent until it is stopped, and return the exit code.

    SIGTERM leaves the worker processes running, unless `stop_nodes` is set. `tiercast server stop` stops the worker
    processes before the agent.

    Raises `NotFoundError` if the directory has no server, or `InUseError` if its server has left the system.
    Nothing is created in either case. Raises `RefusedError` if the server was restored beside a working coordinator.
    """
    if not file_status.is_dir(layout.identity):
        hint = (
            "create a server with `tiercast server init` or `tiercast server join`, or pass the identity file of an "
            "enrolled server with --identity"
        )
        raise errors.NotFoundError(f"no server found in {layout.root}", hint=hint)
    leave_system.check_no_unfinished_leave(layout)
    os.umask(0o077)  # all files created here are private to this user
    child_setup.reset_ignored_signals()
    if installation.is_started_by_launcher():
        syscalls.signal_on_parent_exit(signal.SIGKILL)  # the service manager knows only the launcher
    # During probation, the log passes through a pipe, and the launcher copies it to its own standard error.
    is_journal = logs.is_journal(f"/proc/{os.getppid()}/fd/2" if installation.is_started_by_launcher() else 2)
    logs.configure(form=settings.read(os.environ).log_form, level=log_level, journal=is_journal)
    if reserve.release(layout.root):
        _LOG.error("the disk is full, so the server starts with its reserve", directory=str(layout.root))
    with disk_space.translate_full_disk(layout.root, f"run `tiercast server run --dir {layout.quoted_root}` again"):
        for folder in (layout.run, layout.logs, layout.nodes, layout.state):
            folder.mkdir(mode=0o700, exist_ok=True)
        is_copied = os.environ.get(worker_logs.VARIABLE) == "1"
        copying = worker_logs.copying(layout.logs, sys.stderr) if is_copied else contextlib.nullcontext()
        with lock.DirectoryLock(layout.root), restart_notice.announcing_start(layout), copying:
            program_data.remove_program_links(layout.nodes)
            default_user.publish(layout)
            return _run_retrying_on_shortage(
                layout, local_address, stop_nodes=stop_nodes or os.getpid() == FIRST_PROCESS, listens=listens
            )


def _run_retrying_on_shortage(
    layout: settings.ServerDirectoryLayout, local_address: str | None, *, stop_nodes: bool, listens: bool
) -> int:
    """Run the server agent. If a resource such as disk space runs out, restart the agent after a pause instead of
    exiting, because the worker processes still need supervision.
    """
    resolver.use_server_directory(layout.root)
    restore_guard.check_first_start(disk.DirectoryDisk(layout.root), clock.SystemClock())
    begun, is_waiting, pause = threading.Event(), False, threading.Event()
    switching = threading.Event()
    manager = service_manager.Manager(os.environ, stop_nodes=stop_nodes)
    while True:
        try:
            agent_setup = msgspec.structs.replace(load_agent_env(layout, local_address), listens=listens)
            _warn_if_clock_behind(agent_setup)
            event_loop.run(functools.partial(_serve, layout, agent_setup, begun.set, manager, switching.set))
        except (OSError, BaseExceptionGroup) as problem:
            resource_error = disk_space.exhaustion_cause(problem)
            if resource_error is None or not (is_waiting or begun.is_set()):
                raise
            shortage = _describe_shortage(resource_error)
        else:
            return installer_launcher.SWITCH if switching.is_set() else 0
        if begun.is_set() or not is_waiting:
            remedy = "free some disk space" if disk_space.is_disk_full_error(resource_error) else "fix the cause"
            hint = f"{remedy}; the server agent will resume automatically, and its worker processes keep running"
            _LOG.error(shortage, directory=str(layout.root), hint=hint)
        begun.clear()
        is_waiting = True
        manager.notify_alive(f"{shortage} ({layout.root}); the worker processes keep running")
        pause.wait(min(ROOM_S, manager.watchdog_interval_s))


def _describe_shortage(problem: OSError) -> str:
    """Describe the exhausted resource, for the log and the service manager."""
    return "the disk is full" if disk_space.is_disk_full_error(problem) else redaction.reason(problem)


def _warn_if_clock_behind(place: shell.AgentEnv) -> None:
    behind = clock_behind_s(place.identity, place.ground.clock.wall())
    if behind > 0:
        _LOG.warning(
            "this machine's clock is wrong: it shows a time before the server's identity was created",
            seconds=behind,
        )


async def _serve(
    layout: settings.ServerDirectoryLayout,
    place: shell.AgentEnv,
    begun: Callable[[], None],
    manager: service_manager.Manager,
    switches: Callable[[], None],
) -> None:
    cache = shell.open_cache(layout)
    agent = shell.ServerShell(place, cache)
    agent.machine.requires_user = default_user.is_missing()
    agent.machine.default_user = default_user.of_agent() or ""

    def ready() -> None:
        membership = agent.machine.admission
        name = "" if membership is None else membership.name
        begun()
        manager.notify_ready()
        _LOG.info("server runs", server=name, accepted=str(agent.machine.content.version))
        sys.stderr.flush()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(_end_on_signal, layout, agent, tasks.cancel_scope, manager)
        tasks.start_soon(_keep_disk_reserve_filled, layout)
        if manager.is_present:
            tasks.start_soon(_feed_watchdog, agent, place.ground.clock, manager)
        await agent.run(ready)
        if agent.is_switching:
            switches()
        else:
            restart_notice.withdraw(layout)
            manager.notify_stopping("all worker processes have exited")
        tasks.cancel_scope.cancel()


async def _keep_disk_reserve_filled(layout: settings.ServerDirectoryLayout) -> None:
    while True:
        await anyio.to_thread.run_sync(reserve.refill_if_space, layout.root)
        await anyio.sleep(REFILL_S)


async def _end_on_signal(
    layout: settings.ServerDirectoryLayout,
    agent: shell.ServerShell,
    scope: anyio.CancelScope,
    manager: service_manager.Manager,
) -> None:
    with anyio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as received:
        async for _ in received:
            if manager.stop_nodes:
                _LOG.info("stopping the worker processes, then the server agent")
                manager.notify_stopping("stopping the worker processes")
                agent.stop()
                continue
            _LOG.info("stopping the server agent; the worker processes keep running")
            manager.notify_stopping("the worker processes keep running")
            restart_notice.announce_exit(layout)
            scope.cancel()
            return


async def _feed_watchdog(agent: shell.ServerShell, clock_: effects.Clock, manager: service_manager.Manager) -> None:
    """Send watchdog notifications from the server's event loop, so that the service manager notices if the loop
    hangs.
    """
    while True:
        manager.notify_alive(_status_line(agent.machine.status(clock_.monotonic())))
        await ticks.sleep_until_tick(manager.watchdog_interval_s)


def _status_line(result: server_status.Status) -> str:
    """Return the server's state as one line, for `systemctl status`."""
    name = result.server or "this server has no name yet"
    place = f"site {result.site}" if result.site else result.state
    workers = wording.count(len(result.nodes), "worker process", "worker processes")
    line = f"{name} ({place}): revision {result.accepted.removeprefix('r')} {result.level}, {workers}"
    return f"{line}; {result.detail}" if result.detail else line
