"""Runs the operations of one role (start, change and stop), one after the other.

An exception that a role raises never escapes this module. Every operation has a timeout and produces exactly one
result. When a role instance stops, its background tasks end too.
"""

from collections import deque
from collections.abc import Awaitable, Callable

import anyio
import anyio.abc
import anyio.to_thread
import msgspec

from nodeagent.basedrole import events
from nodeagent.supervision import machine_errors, role_errors
from tiercast.common import limits, redaction
from tiercast_core import effects, names, role
from tiercast_core.document import long_stops, secret_references
from tiercast_core.host import logs, own_packages
from tiercast_core.support import masking

log = logs.Log("basedrole.lane")
START_TIMEOUT_S = limits.READY_TIMEOUT_S
CLEAN_UP_S = 1.0
REMEMBERED = "last-good"
Queued = events.Start | events.Apply | events.Stop | events.NotifyConfigured | events.SaveLastGood


class Hooks(msgspec.Struct, frozen=True):
    """The callbacks that the role host provides to a role through its `role.Context`."""

    view: Callable[[], role.View]
    changed: Callable[[], None]
    background: Callable[[Callable[[], Awaitable[None]]], None]
    stopping: Callable[[], str]
    follows_failover: Callable[[], bool] = lambda: False


class SharedServices(msgspec.Struct, frozen=True):
    """The services that all roles of a worker process share."""

    catalogue: role.Catalogue
    contexts: Callable[[events.DesiredRole, Hooks], role.Context]
    view: Callable[[], role.View]
    memory: effects.Disk | None
    tasks: anyio.abc.TaskGroup
    answer: Callable[[events.RoleInput], None]
    changed: Callable[[names.RoleName], None]


class RoleInstance:
    """One instance of a role and its background tasks."""

    def __init__(self, instance: role.Role, long_stop_s: float = 0.0) -> None:
        self.instance = instance
        self.long_stop_s = long_stop_s
        """The longest stop timeout among the parameters that the instance has had."""
        self.over = False
        self.stopping = ""
        self.follows_failover = False
        self.scopes: set[anyio.CancelScope] = set()
        self.idle = anyio.Event()
        """An event that is set when all background tasks of the role have ended."""

    @property
    def stop_limit_s(self) -> float:
        """How long the instance may take to stop, including its clean-up."""
        return limits.NODE_STOP_TIMEOUT_S + max(0.0, self.long_stop_s - limits.SHORT_STOP_S)


class RoleRunner:
    """Queues the operations of one role (start, change and stop), and runs them one at a time."""

    def __init__(self, name: names.RoleName, around: SharedServices) -> None:
        self.name = name
        self._around = around
        self._is_on_trial: Callable[[], bool] = bool
        self._life: RoleInstance | None = None
        self._queue: deque[Queued] = deque()
        self._operation = anyio.CancelScope()
        """The cancel scope of the latest `Start` or `Apply` operation, which may still be queued."""
        self._wake = anyio.Event()
        self._last_report: role.Report | None = None
        self._masker = masking.Masker()

    def put(self, operation: events.RoleOutput) -> None:
        """Queue an operation, or cancel the current operation. If several configurations are queued in a row, the
        role receives only the newest.
        """
        if isinstance(operation, events.Cancel):
            self._operation.cancel()
            return
        if isinstance(operation, events.Start | events.Apply):
            self._operation = anyio.CancelScope()
        if (
            self._queue
            and isinstance(operation, events.NotifyConfigured)
            and isinstance(self._queue[-1], events.NotifyConfigured)
        ):
            self._queue.pop()
        self._queue.append(operation)
        self._wake.set()

    @property
    def announces_health(self) -> bool:
        """Whether the role is one of Tiercast's own that call `Context.changed`, so that polling is only a
        safety net.
        """
        return self._life is not None and getattr(self._life.instance, "announces_health", False) is True

    def poll_health(self) -> None:
        """Ask the role for its health, and notify the role host if the health has changed."""
        if self._life is None or self._life.over:
            return
        try:
            report = self._life.instance.report()
        except Exception as error:  # noqa: BLE001 a role may raise anything; its neighbours live on
            report = role.Report(role.Health.FAILED, "exception", _describe_exception(error))
            if report != self._last_report:
                log.crashed("a role failed to report its health", role=self.name)
        if report != self._last_report:
            self._last_report = report
            masked = msgspec.structs.replace(report, detail=self._masker.mask_text(str(report.detail)))
            self._around.answer(events.HealthReported(self.name, masked))

    async def postpones_restart(self) -> str:
        """Return why the running role postpones a planned restart, or an empty string. Only programs can do that."""
        life = self._life
        check = None if life is None or life.over else getattr(life.instance, "postpones_restart", None)
        try:
            return "" if check is None else self._masker.mask_text(await check())
        except Exception:  # noqa: BLE001 a role may raise anything; its neighbours live on
            log.crashed("a role failed to check whether it may restart", role=self.name)
            return ""

    async def run(self) -> None:
        """Perform the role's queued operations one after the other until the task is cancelled."""
        while True:
            while self._queue:
                await self._perform(self._queue.popleft())
            self._wake = anyio.Event()
            await self._wake.wait()

    async def _perform(self, operation: Queued) -> None:
        match operation:
            case events.Start(wanted=wanted):
                self._report_result(await self._attempt(lambda: self._start(wanted), wanted))
            case events.Apply(old=old, new=new):
                self._report_result(await self._attempt(lambda: self._apply(old, new), new))
            case events.Stop(why=reason, follows_failover=follows_failover):
                self._around.answer(await self._stop(reason, follows_failover=follows_failover))
            case events.NotifyConfigured(view=view):
                await self._notify_configured(view)
            case events.SaveLastGood(good=good, latest=latest):
                await self._save_last_good(events.StoredRole(**msgspec.structs.asdict(good), latest=latest))

    def _report_result(self, answer: events.RoleInput) -> None:
        if isinstance(answer, events.RoleRefused | events.RoleFailed):
            answer = msgspec.structs.replace(answer, detail=self._masker.mask_text(str(answer.detail)))
        self._around.answer(answer)
        if isinstance(answer, events.RoleStarted | events.RoleAppliedHot):
            self._last_report = None
            self.poll_health()

    def _operation_timeout_s(self, wanted: events.DesiredRole) -> float:
        """Return how many seconds starting or reconfiguring the role may take before the operation times out."""
        return max(START_TIMEOUT_S, self._healthy_timeout_s(wanted))

    def _healthy_timeout_s(self, wanted: events.DesiredRole) -> float:
        """Return how many seconds the role may take to become healthy. If the parameters are invalid, return the
        default, and leave it to the start or change to report the error.
        """
        role_type = self._around.catalogue.get(wanted.type)
        if role_type is None:
            return limits.READY_TIMEOUT_S
        try:
            return role_type.patience_s(role_type.read(wanted.params))
        except msgspec.ValidationError:
            return limits.READY_TIMEOUT_S

    async def _attempt(
        self, operation: Callable[[], Awaitable[events.RoleInput]], wanted: events.DesiredRole
    ) -> events.RoleInput:
        """Start or reconfigure the role, and return the result. If the role's type is cancellable, a `Cancel`
        output interrupts the operation. A start that only waits for the long stop of another program begins again.
        """
        role_type = self._around.catalogue.get(wanted.type)
        with self._operation if role_type is not None and role_type.cancellable else anyio.CancelScope():
            while True:
                answer = await self._run_with_timeout(operation(), self._operation_timeout_s(wanted))
                if not (isinstance(answer, events.RoleRefused) and answer.code == long_stops.DRAINING):
                    break
            if isinstance(answer, events.RoleRestartNeeded):
                await self._wait_for_dependents()
            return answer
        return events.RoleCancelled(self.name)

    async def _wait_for_dependents(self) -> None:
        """Let a program delay its restart for the programs that depend on it. They may drain for longer than an
        operation may take, so the wait has its own limit.
        """
        if self._life is not None and (wait := getattr(self._life.instance, "wait_for_dependents", None)):
            await wait()

    async def _run_with_timeout(self, operation: Awaitable[events.RoleInput], within_s: float) -> events.RoleInput:
        try:
            with anyio.fail_after(within_s):
                return await operation
        except TimeoutError:
            return events.RoleFailed(
                self.name, "timed_out", f"starting or reconfiguring the role timed out after {within_s:g} s"
            )
        except role.RoleRefusedError as error:
            is_temporary = error.code in machine_errors.TRIED_AGAIN
            return events.RoleRefused(self.name, error.code, error.detail, is_temporary)
        except Exception as error:  # noqa: BLE001 a role may raise anything; its neighbours live on
            if (refusal := machine_errors.classify(error)) is not None:
                return events.RoleRefused(self.name, *refusal, passes=True)
            log.crashed("a role raised an exception", role=self.name)
            return events.RoleFailed(self.name, "exception", _describe_exception(error))

    async def _start(self, wanted: events.DesiredRole) -> events.RoleInput:
        params = self._params(wanted)
        kind = self._around.catalogue[wanted.type]
        own_packages.prepare_for(kind.load.__module__, kind.params.__module__)
        instance = kind.load()()
        life = RoleInstance(instance, wanted.drain_timeout_s)
        hooks = Hooks(
            view=self._around.view,
            changed=lambda: self._around.changed(self.name),
            background=lambda function: self._start_background_task(life, function),
            stopping=lambda: life.stopping,
            follows_failover=lambda: life.follows_failover,
        )
        context = self._around.contexts(wanted, hooks)
        if secret_references.of_params(wanted.params):
            self._masker = masking.masker_for_log(context.log_path)
        try:
            await instance.start(params, context)
        except BaseException:
            cancelled = self._operation.cancel_called
            life.stopping = "change" if cancelled else ""
            with anyio.move_on_after(life.stop_limit_s if cancelled else CLEAN_UP_S, shield=True):
                await self._end_instance(life)
            raise
        self._life, self._is_on_trial = life, context.is_on_trial
        return events.RoleStarted(
            self.name, self._healthy_timeout_s(wanted), kind.steady_s(params), self._is_on_trial()
        )

    async def _apply(self, old: events.DesiredRole, new: events.DesiredRole) -> events.RoleInput:
        if self._life is None:
            return events.RoleRestartNeeded(self.name)
        params = self._params(new)
        match await self._life.instance.apply(self._params(old), params):
            case role.AppliedHot():
                self._life.long_stop_s = max(self._life.long_stop_s, new.drain_timeout_s)
                return events.RoleAppliedHot(self.name, self._healthy_timeout_s(new), self._is_on_trial())
            case role.RestartNeeded():
                return events.RoleRestartNeeded(self.name)
            case role.Refused(code=code, detail=detail):
                return events.RoleRefused(self.name, code, detail, code in machine_errors.TRIED_AGAIN)

    async def _stop(self, reason: str, *, follows_failover: bool = False) -> events.RoleInput:
        life, self._life, self._last_report = self._life, None, None
        if life is not None:
            life.stopping, life.follows_failover = reason, follows_failover
            with anyio.move_on_after(life.stop_limit_s) as scope:
                await self._end_instance(life)
            if scope.cancelled_caught:
                detail = f"the role did not stop within {life.stop_limit_s:g} s"
                return events.RoleFailed(self.name, "stop_timeout", detail)
        return events.RoleStopped(self.name)

    async def _end_instance(self, life: RoleInstance) -> None:
        life.over = True
        try:
            await life.instance.stop()
        except Exception:  # noqa: BLE001 a role may raise anything; its neighbours live on
            log.crashed("a role raised an exception while stopping", role=self.name)
        finally:
            for scope in tuple(life.scopes):
                scope.cancel()
        if life.scopes:
            await life.idle.wait()

    async def _notify_configured(self, view: role.View) -> None:
        if self._life is None:
            return
        try:
            with anyio.fail_after(START_TIMEOUT_S):
                await self._life.instance.configured(view)
        except Exception as error:  # noqa: BLE001 a role may raise anything; its neighbours live on
            log.crashed("a role raised an exception on a new configuration", role=self.name)
            self._report_result(events.RoleFailed(self.name, "exception", _describe_exception(error)))

    async def _save_last_good(self, good: events.StoredRole) -> None:
        memory = self._around.memory
        if memory is None:
            return
        name, data = f"{REMEMBERED}/{good.name}.json", msgspec.json.encode(good)
        try:
            await anyio.to_thread.run_sync(memory.write, name, data)
        except OSError as problem:
            log.warning("cannot store the last good parameters", role=self.name, reason=redaction.reason(problem))

    def _start_background_task(self, life: RoleInstance, function: Callable[[], Awaitable[None]]) -> None:
        scope = anyio.CancelScope()
        life.scopes.add(scope)
        self._around.tasks.start_soon(self._run_background, life, scope, function)

    async def _run_background(
        self, life: RoleInstance, scope: anyio.CancelScope, function: Callable[[], Awaitable[None]]
    ) -> None:
        try:
            with scope:
                await function()
        except role.RoleRefusedError as error:
            if not life.over:
                self._report_result(events.RoleFailed(self.name, error.code, error.detail))
        except Exception as error:  # noqa: BLE001 a role may raise anything; its neighbours live on
            log.crashed("a background task of a role raised an exception", role=self.name)
            if not life.over:
                self._report_result(events.RoleFailed(self.name, "exception", _describe_exception(error)))
        finally:
            life.scopes.discard(scope)
            if life.over and not life.scopes:
                life.idle.set()

    def _params(self, wanted: events.DesiredRole) -> role.Params:
        """Return the parsed parameters. Raises `RoleRefusedError` if the type is unknown or the parameters are
        invalid.
        """
        role_type = self._around.catalogue.get(wanted.type)
        if role_type is None:
            raise role.RoleRefusedError(
                "unknown_type", f"the role type {wanted.type!r} is not installed on this server"
            )
        try:
            return role_type.read(wanted.params)
        except msgspec.ValidationError as error:
            raise role.RoleRefusedError("params", redaction.reason(error)) from error


def _describe_exception(error: Exception) -> str:
    return f"the role {role_errors.describe_unexpected(error)} (the log of its worker process has the details)"
