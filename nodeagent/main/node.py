"""The main function of a worker process, which runs the role host and connects it to the server agent.

The process keeps running while the server agent restarts. On SIGTERM, it stops its roles and exits.
"""

import contextlib
import functools
import importlib.metadata
import os
import pathlib
import signal

import anyio
import anyio.abc

from nodeagent.basedrole import acks, events, follower, host, role_runner
from nodeagent.supervision import (
    active_state,
    child_setup,
    file_watch,
    job_folder,
    launcher,
    output,
    ready_marks,
    reaping,
    secret_cache,
    server_time,
    spec,
    state_links,
    unreviewed_roles,
)
from tiercast import errors
from tiercast.common import clock, limits, settings
from tiercast_core import role
from tiercast_core.document import active_references
from tiercast_core.hop import driver, resolver
from tiercast_core.host import disk, event_loop, logs, role_types, ticks
from tiercast_core.propagation.protocol import messages

_LOG = logs.Log("node")
LOG_LOOKED_AT_S = 10.0
ACTIVE_LOOKED_AT_S = 0.5  # without inotify
ACTIVE_READ_AGAIN_S = 10.0  # in case a read has failed
IDLE_LOOKED_AT_S, IDLE_AHEAD_S = 1.0, 10.0


@functools.cache
def role_entry_points() -> importlib.metadata.EntryPoints:
    """Return the entry points of the installed role types. The fork server looks them up once for all workers."""
    return importlib.metadata.entry_points(group=role.RoleType.ENTRY_POINTS)


class Node:
    """One worker process. It passes configurations from the server agent (received by `Follower`) to the role host,
    and passes the role host's acknowledgements back.
    """

    def __init__(self, given: spec.Spec) -> None:
        """Set up the worker process inside the running event loop. Raises `SignatureError` if the trust bundle
        that it was given is invalid.
        """
        self._spec = given
        self._given_up = given.given_up
        self._started: set[str] = set()
        self._is_leaving = False
        self._layout = settings.ServerDirectoryLayout(given.server_directory)
        self._clock = clock.SystemClock()
        self._random = clock.SystemRandom()
        self._launcher = launcher.LinuxLauncher(bound=True)
        catalogue = role_types.with_builtin_job(role_types.load_from(role_entry_points()))
        self._memories: dict[str, dict[str, object]] = {}
        self._follower = follower.Follower(
            follower.NodeIdentity(given.cluster, given.server, given.node, given.boot, given.trust, given.socket),
            lambda kind: kind in catalogue and catalogue[kind].reads_document,
        )
        env = driver.DriverEnv(self._clock, self._random, None)
        self._driver = driver.Driver(self._follower, env, self._perform)
        memory = disk.DirectoryDisk(given.node_directory)
        self._marks = ready_marks.ReadyMarkWriter(pathlib.Path(given.node_directory))
        self._referring = anyio.Event()
        """An event that is set while any role of this worker process refers to a program, which may have standbys."""
        self._secrets = secret_cache.Cache(given.server_directory)
        self._host = host.Host(
            catalogue,
            self._context,
            self._on_ack,
            self._clock,
            memory,
            self._secrets,
        )
        self._host.releases = self._layout.releases

    async def run(self) -> None:
        """Run the worker process until it has received SIGTERM and stopped its roles. If the driver of the
        connection to the server agent fails, raise the driver's error.
        """
        async with anyio.create_task_group() as tasks:
            self._tasks = tasks
            tasks.start_soon(self._end_on_signal)
            tasks.start_soon(self._exit_when_jobs_idle)
            tasks.start_soon(self._raise_on_driver_failure)
            tasks.start_soon(reaping.run)
            tasks.start_soon(self._rotate_log)
            self._follower.set_active_instances(active_state.read_followed(self._layout.root))
            tasks.start_soon(self._watch_active_instances)
            self._driver.act(self._follower.begin(self._clock.monotonic()))
            self._driver.start()
            await self._host.run()
            tasks.cancel_scope.cancel()
        await self._driver.close("the worker process is stopping")

    async def _end_on_signal(self) -> None:
        with anyio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as received:
            async for _ in received:
                _LOG.info("node stops")
                await self._host.stop()
                return

    async def _exit_when_jobs_idle(self) -> None:
        """After SIGUSR1, exit as soon as no job has a run to start or to finish; see `servershell.idle_jobs`."""
        with anyio.open_signal_receiver(signal.SIGUSR1) as received:
            await anext(received)
            while not self._are_jobs_idle():  # noqa: ASYNC110 other processes write the requests
                await anyio.sleep(IDLE_LOOKED_AT_S)
            self._is_leaving = True
            _LOG.info("the worker process exits until a job is due")
            await self._host.stop(is_pause=True)

    def _are_jobs_idle(self) -> bool:
        until = server_time.ServerClock(self._layout.root, self._clock).wall() + IDLE_AHEAD_S
        return all(job_folder.Folder(self._layout.root, name).is_idle_until(until) for name in self._started)

    async def _rotate_log(self) -> None:
        """Rotate the worker process's own log, to which its roles write directly, whenever the log reaches its
        size limit.
        """
        path = self._layout.logs / f"{self._spec.node}.log"
        while True:
            output.rotate(path, limits.LOG_ROTATE_BYTES)
            await ticks.poll_until(
                lambda: output.has_reached_size_limit(path, limits.LOG_ROTATE_BYTES), LOG_LOOKED_AT_S
            )

    async def _watch_active_instances(self) -> None:
        """Watch which instances are active, so that a role that refers to a program with standbys gets the address
        of the active instance.
        """
        watch = file_watch.FileWatch(self._layout.root / active_state.FOLLOWED, ACTIVE_LOOKED_AT_S)
        with contextlib.closing(watch):
            while True:
                await self._referring.wait()
                await watch.wait(ticks.delay_s(ACTIVE_READ_AGAIN_S))
                self._poll_active_instances()

    def _poll_active_instances(self) -> bool:
        """Check which instance of each program with standbys is active. If that has changed, reconfigure the roles
        and return True.
        """
        active = active_state.read_followed(self._layout.root, self._follower.active)
        if active == self._follower.active:
            return False
        self._given_up = ""  # crashes with other parameters do not count against these
        self._driver.act(self._follower.set_active_instances(active))
        return True

    async def _raise_on_driver_failure(self) -> None:
        problem = await self._driver.failed
        raise problem

    def _perform(self, output: object) -> None:
        match output:
            case follower.Configure(view, roles):
                self._configure(view, roles)
            case follower.Retry(name):
                self._host.retry(name)
            case follower.RestartQuery():
                self._tasks.start_soon(self._answer_restart_query, output)
            case follower.Restart(name, link, number):
                unreviewed_roles.release(self._layout.root, name)
                self._host.restart(name, lambda: self._driver.act(self._follower.answer(link, number, "")))
            case _:
                raise AssertionError(
                    f"the worker process received an unknown output from its state machine: {output!r}"
                )

    async def _answer_restart_query(self, request: follower.RestartQuery) -> None:
        reason = await self._host.postpones_restart(request.role)
        self._driver.act(self._follower.answer(request.link, request.id, "", reason.encode(errors="replace")))

    def _configure(self, view: role.View, roles: tuple[events.DesiredRole, ...]) -> None:
        if self._follower.refers:
            self._referring.set()
            if self._poll_active_instances():
                return  # they are configured with the instances that are active by now, and with no others before
        elif self._referring.is_set():
            self._referring = anyio.Event()
        for wanted in roles:
            unreviewed_roles.release_if_changed(self._layout.root, wanted.name, wanted.written or wanted.params)
        falls_back = self._given_up and view.version == self._spec.version
        given_up = events.CrashLoop("node_crash", self._given_up) if falls_back else None
        self._host.configure(view, roles, given_up, active_references.addresses(self._follower.active))

    def _on_ack(self, ack: acks.NodeAck) -> None:
        if self._is_leaving:
            return  # the last acknowledgement stands in for the dormant process
        facts = {"revision": str(ack.version), "reached": ack.level.label, "outcome": ack.outcome.value}
        _LOG.info("node acks", **facts)
        self._marks.publish(
            (role_ack.role for role_ack in ack.roles if role_ack.level is messages.Level.READY),
            ready_marks.Progress(ack.version, *self._host.start_order_dependencies(), self._host.draining_roles),
        )
        self._driver.act(self._follower.report(ack, self._clock.monotonic()))

    def _context(self, wanted: events.DesiredRole, hooks: role_runner.Hooks) -> role.Context:
        unreviewed_roles.check(self._layout.root, wanted.name)
        state = state_links.create_directory(self._layout.state, wanted.state_name)
        log_path = str(self._layout.logs / f"{wanted.name}.log")
        is_unchanged = wanted.state_name not in self._started and hooks.view().version == self._spec.version
        self._started.add(wanted.state_name)
        return role.Context(
            role=wanted.name,
            server=wanted.server,
            site=wanted.site,
            address=wanted.address,
            node_directory=self._spec.node_directory,
            state_directory=str(state),
            server_directory=self._spec.server_directory,
            log_path=log_path,
            socket=self._spec.window,
            clock=self._clock,
            random=self._random,
            launcher=self._launcher,
            view=hooks.view,
            changed=hooks.changed,
            background=hooks.background,
            stopping=hooks.stopping,
            follows_failover=hooks.follows_failover,
            secret=functools.partial(self._secrets.reveal, log_path),
            is_resumed=self._spec.resumes and is_unchanged,
            is_leaving=lambda: self._is_leaving,
            is_on_trial=self._follower.is_on_trial,
            memory=self._memories.setdefault(wanted.state_name, {}),
        )


def main(path: str) -> int:
    """Run the worker process. Returns 0 after a requested stop, 1 after a crash, or 10 if the spec file or its
    trust record is damaged.
    """
    os.umask(0o077)  # all files created here are private to this user
    child_setup.reset_ignored_signals()
    worker_spec = spec.read(path)
    reaping.become_subreaper(pathlib.Path(worker_spec.node_directory))
    logs.configure(form="json", facts={"server": worker_spec.server, "node": worker_spec.node})
    pathlib.Path(worker_spec.server_directory, "logs").mkdir(mode=0o700, exist_ok=True)
    resolver.use_server_directory(pathlib.Path(worker_spec.server_directory))

    async def run() -> None:
        await Node(worker_spec).run()

    try:
        event_loop.run(run)
    except errors.SignatureError as problem:
        _LOG.error("the worker process cannot start", reason=problem.message)
        return 10
    return 0
