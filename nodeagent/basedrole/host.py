"""The role host, which starts, changes and stops the roles of a worker process as the state machine `lifecycle`
directs.

The host runs in one event loop and uses no sockets. Its owner calls `configure` with each configuration and receives
acknowledgements through `on_ack`. All inputs pass through one queue, so the state machine is never entered
concurrently.
"""

import pathlib
from collections import deque
from collections.abc import Callable, Iterable

import anyio
import anyio.abc
import msgspec

from nodeagent.basedrole import acks, events, lifecycle, role_runner, role_state, start_gate
from nodeagent.supervision import secret_cache
from tiercast_core import effects, names, role
from tiercast_core.host import logs, ticks

log = logs.Log("basedrole.host")
HEALTH_POLL_S = 1.0  # changes of health that a role does not announce are detected within this time
NO_VIEW = role.View(names.NO_VERSION, names.Digest(""), b"")


class Host:
    """Hosts the roles of one worker process."""

    def __init__(
        self,
        catalogue: role.Catalogue,
        contexts: Callable[[events.DesiredRole, role_runner.Hooks], role.Context],
        on_ack: Callable[[acks.NodeAck], None],
        clock: effects.Clock,
        memory: effects.Disk | None = None,
        secrets: secret_cache.Cache | None = None,
    ) -> None:
        """Create the role host.

        `contexts` creates the `role.Context` of a role, and `on_ack` receives each new acknowledgement. `memory` is
        the directory that stores the roles' last good parameters across restarts of the worker process.
        """
        self._catalogue = catalogue
        self._contexts = contexts
        self._on_ack = on_ack
        self._clock = clock
        self._memory = memory
        self._secrets = secrets
        self._machine = lifecycle.Machine()
        self._view = NO_VIEW
        self.releases: pathlib.Path | None = None
        """The folder of the server's artifacts."""
        self._awaiting: tuple[events.DesiredRole, ...] = ()
        self._awaiting_since = 0.0
        self._lacking: dict[names.RoleName, str] = {}
        self._inbox: deque[events.Input] = deque()
        self._dirty: set[names.RoleName] = set()
        self._lanes: dict[names.RoleName, role_runner.RoleRunner] = {}
        self._wake = anyio.Event()
        self._stopped = anyio.Event()

    def configure(
        self,
        view: role.View,
        roles: Iterable[events.DesiredRole],
        given_up: events.CrashLoop | None = None,
        addresses: dict[str, str] | None = None,
    ) -> None:
        """Queue a configuration that the server has accepted. `roles` lists all roles of this worker process."""
        self._view = view
        wanted = tuple(map(_json_round_trip, roles))
        awaiting = start_gate.blocked_roles(self.releases, self._secrets, wanted)
        self._awaiting, self._lacking = tuple(item for item in wanted if item.name in awaiting), awaiting
        self._awaiting_since = self._clock.monotonic()
        self._put(events.Configured(view, wanted, given_up, awaiting, addresses or {}))

    def retry(self, name: str = "") -> None:
        """Retry the parameters that were rejected or have failed, for one role or for all roles."""
        self._put(events.Retry(name))

    def restart(self, name: names.RoleName, on_acknowledged: Callable[[], None] = lambda: None) -> None:
        """Restart a role, whatever its state. `on_acknowledged` is called as soon as the worker process has
        reported that the role is no longer ready.
        """
        self._put(events.Restart(name, on_acknowledged))

    async def postpones_restart(self, name: names.RoleName) -> str:
        """Return why a role postpones a planned restart (`restart_when`), or an empty string."""
        return await self._lanes[name].postpones_restart() if name in self._lanes else ""

    def start_order_dependencies(self) -> tuple[dict[str, tuple[str, ...]], tuple[str, ...]]:
        """Describe the running roles that have a `start_after` list. Other worker processes use this information to
        restart their own roles in the right order.

        Return a pair: the `start_after` list of each such role, and the names of those roles that are currently
        being changed.
        """
        slots = self._machine.slots.values()
        start_after: dict[str, tuple[str, ...]] = {
            slot.name: slot.running.start_after for slot in slots if slot.running and slot.running.start_after
        }
        return start_after, tuple(
            slot.name for slot in slots if slot.name in start_after and slot.phase is not role_state.Phase.UP
        )

    @property
    def draining_roles(self) -> tuple[str, ...]:
        """The roles that are in a long stop."""
        return tuple(slot.name for slot in self._machine.slots.values() if slot.drain_timeout_s)

    async def stop(self, *, is_pause: bool = False) -> None:
        """Stop every role, and return when all roles have stopped. `run` then returns too."""
        self._put(events.StopAll(is_pause))
        await self._stopped.wait()

    async def run(self) -> None:
        """Process inputs and run the roles until the host is stopped or cancelled."""
        self._load_last_good()
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._poll_health)
                while not self._stopped.is_set():
                    self._process_queued_inputs(tasks)
                    await self._wait_for_input()
                tasks.cancel_scope.cancel()
        finally:
            self._stopped.set()

    def _process_queued_inputs(self, tasks: anyio.abc.TaskGroup) -> None:
        self._wake = anyio.Event()
        while self._inbox or self._dirty:
            while self._dirty:
                self._runner_for(self._dirty.pop(), tasks).poll_health()
            if self._inbox:
                self._handle_input(self._inbox.popleft(), tasks)

    async def _poll_health(self) -> None:
        """Poll the health of the roles periodically. A poll that finds no change wakes no other task, so that even
        a server with a hundred worker processes stays idle.
        """
        is_announced = False

        def poll() -> bool:
            for lane in tuple(self._lanes.values()):
                lane.poll_health()
            return is_announced != all(lane.announces_health for lane in self._lanes.values())

        while True:
            await ticks.poll_until(poll, 2 * HEALTH_POLL_S if is_announced else HEALTH_POLL_S)
            is_announced = not is_announced

    async def _wait_for_input(self) -> None:
        """Sleep until an input arrives or the state machine's deadline is reached."""
        if self._stopped.is_set():
            return
        if self._awaiting:
            await self._await_downloads()
            return
        deadline = self._machine.deadline
        if deadline is None:
            await self._wake.wait()
            return
        with anyio.move_on_after(max(0.0, deadline - self._clock.monotonic())) as timer:
            await self._wake.wait()
        if timer.cancelled_caught:
            self._inbox.append(events.Tick())

    async def _await_downloads(self) -> None:
        now, deadline = self._clock.monotonic(), self._machine.deadline
        delay_s = start_gate.poll_interval_s(now - self._awaiting_since)
        with anyio.move_on_after(delay_s if deadline is None else min(delay_s, max(0.0, deadline - now))):
            await self._wake.wait()
        awaiting = start_gate.blocked_roles(self.releases, self._secrets, self._awaiting)
        if awaiting != self._lacking:
            self._lacking = awaiting
            self._awaiting = tuple(item for item in self._awaiting if item.name in awaiting)
            self._inbox.append(events.MissingDownloadsChanged(awaiting))
        if self._inbox or (deadline is not None and self._clock.monotonic() >= deadline):
            self._inbox.append(events.Tick())

    def _handle_input(self, event: events.Input, tasks: anyio.abc.TaskGroup) -> None:
        for output in self._machine.handle(event, self._clock.monotonic()):
            match output:
                case events.AckReady(ack=ack):
                    self._on_ack(ack)
                case events.AllStopped():
                    self._stopped.set()
                case _:
                    self._runner_for(output.name, tasks).put(output)
        if isinstance(event, events.Restart):
            event.on_acknowledged()

    def _runner_for(self, name: names.RoleName, tasks: anyio.abc.TaskGroup) -> role_runner.RoleRunner:
        if name not in self._lanes:
            surroundings = role_runner.SharedServices(
                catalogue=self._catalogue,
                contexts=self._contexts,
                view=lambda: self._view,
                memory=self._memory,
                tasks=tasks,
                answer=self._put,
                changed=self._on_role_changed,
            )
            self._lanes[name] = role_runner.RoleRunner(name, surroundings)
            tasks.start_soon(self._lanes[name].run)
        return self._lanes[name]

    def _put(self, event: events.Input) -> None:
        self._inbox.append(event)
        self._wake.set()

    def _on_role_changed(self, name: names.RoleName) -> None:
        self._dirty.add(name)
        self._wake.set()

    def _load_last_good(self) -> None:
        if self._memory is None:
            return
        recalled, latest = [], []
        for name in self._memory.names(f"{role_runner.REMEMBERED}/"):
            try:
                if data := self._memory.read(name):
                    recalled.append(msgspec.json.decode(data, type=events.DesiredRole))
                    latest.append(msgspec.json.decode(data, type=events.StoredRole).latest)
            except OSError, msgspec.DecodeError:
                log.crashed("cannot read the last good parameters", file=name)
        self._inbox.appendleft(events.LastGoodLoaded(tuple(recalled), tuple(filter(None, latest))))


def _json_round_trip(wanted: events.DesiredRole) -> events.DesiredRole:
    """Return a copy of the role after a round trip through JSON, so that its parameters compare equal to the same
    parameters read from disk.
    """
    return msgspec.json.decode(msgspec.json.encode(wanted), type=events.DesiredRole)
