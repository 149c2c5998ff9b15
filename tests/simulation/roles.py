"""Roles as their host would run them: how each takes its parameters stands in the parameters themselves.

`mode`: hot (the default), restart, slow, refuse, fail (starts, then says that it has failed), crash (takes the whole
node with it). Everything takes time, drawn from the world's random generator.
"""

import enum
from collections.abc import Callable
from typing import Protocol

from nodeagent.basedrole import events
from tests.simulation import checkers, process
from tiercast_core import names, role

HEALTHY = role.Report(role.Health.HEALTHY)


class Mode(enum.StrEnum):
    """How a role takes its parameters."""

    HOT = "hot"
    RESTART = "restart"
    SLOW = "slow"
    REFUSE = "refuse"
    FAIL = "fail"
    CRASH = "crash"


class Service(Protocol):
    """A tier that runs as a role."""

    def configured(self, view: role.View) -> None: ...

    def stop(self, done: Callable[[], None]) -> None: ...

    def die(self, *, silently: bool = False) -> None: ...


class RoleHost(Protocol):
    """The node that hosts roles."""

    alive: bool
    server: names.ServerName
    view: role.View

    def answer(self, event: events.RoleInput) -> None: ...

    def crash(self, status: int) -> None: ...

    def service(self, wanted: events.DesiredRole) -> Service | None: ...


class Hosted:
    """One role of one node."""

    def __init__(self, env: process.ProcessEnv, host: RoleHost, name: names.RoleName) -> None:
        self._env = env
        self._host = host
        self._name = name
        self._life = 0
        self._mood = 0
        """Rises with the parameters: what they would have led to does not happen under others."""
        self.running = False
        self.starts = 0
        self._cancelled = False
        self._service: Service | None = None

    def perform(self, act: events.RoleOutput) -> None:
        match act:
            case events.Start(_, wanted):
                self._cancelled = False
                self._soon(0.02, 0.4, lambda: self._unless_cancelled(self._start, wanted))
            case events.Apply(_, _, new):
                self._cancelled = False
                self._soon(0.005, 0.2, lambda: self._unless_cancelled(self._apply, new))
            case events.Cancel():
                self._cancelled = True
            case events.Stop():
                self._soon(0.01, 0.3, self._stop)
            case events.NotifyConfigured(_, view):
                if self._service is not None:
                    self._service.configured(view)
            case events.SaveLastGood():
                pass

    def die(self, *, silently: bool) -> None:
        """With its node."""
        self._life += 1
        if self._service is not None:
            self._service.die(silently=silently)
        if self.running:
            self.running = False
            self._env.checks.ends(self._host.server, self._name, self._env.engine.now)

    def _soon(self, low: float, high: float, act: Callable[[], None]) -> None:
        life = self._life
        wait = self._env.engine.rng.uniform(low, high)
        self._env.engine.after(wait, lambda: act() if self._host.alive and life == self._life else None)

    def _unless_cancelled(self, act: Callable[[events.DesiredRole], None], wanted: events.DesiredRole) -> None:
        """Slow roles stand for the role types that can be cancelled."""
        if self._cancelled and _mode(wanted) is Mode.SLOW:
            self._host.answer(events.RoleCancelled(self._name))
        else:
            act(wanted)

    def _start(self, wanted: events.DesiredRole) -> None:
        if _mode(wanted) is Mode.REFUSE:
            self._host.answer(events.RoleRefused(self._name, "refused", "not these parameters"))
            return
        self.running = True
        self.starts += 1
        self._env.checks.starts(self._host.server, self._name, _print(wanted))
        self._service = self._host.service(wanted)
        self._host.answer(events.RoleStarted(self._name))
        self._settle(wanted)

    def _apply(self, new: events.DesiredRole) -> None:
        mode = _mode(new)
        if mode is Mode.REFUSE:
            self._host.answer(events.RoleRefused(self._name, "refused", "not these parameters"))
        elif mode in (Mode.RESTART, Mode.CRASH):
            self._host.answer(events.RoleRestartNeeded(self._name))
        else:
            self._env.checks.ends(self._host.server, self._name, self._env.engine.now)
            self._env.checks.runs(self._host.server, self._name, _print(new))
            self._host.answer(events.RoleAppliedHot(self._name))
            self._settle(new)

    def _settle(self, wanted: events.DesiredRole) -> None:
        """It says how it is, a little later."""
        self._mood += 1
        mood, mode = self._mood, _mode(wanted)
        if mode is Mode.CRASH:
            self._soon(0.1, 2.0, lambda: self._host.crash(1))
        elif mode is Mode.FAIL:
            report = role.Report(role.Health.FAILED, "failed", "does not work " + "x" * 300)
            self._soon(0.1, 1.0, lambda: self._report(report, mood))
        elif mode is Mode.SLOW:
            self._soon(1.0, 8.0, lambda: self._report(HEALTHY, mood))
        else:
            self._soon(0.0, 0.3, lambda: self._report(HEALTHY, mood))

    def _report(self, report: role.Report, mood: int) -> None:
        if self.running and mood == self._mood:
            self._host.answer(events.HealthReported(self._name, report))

    def flap(self) -> None:
        """Unwell for a while, without a reason."""
        if self.running and self._service is None:
            mood = self._mood
            self._report(role.Report(role.Health.DEGRADED, "flap", "unwell"), mood)
            self._soon(0.5, 5.0, lambda: self._report(HEALTHY, mood))

    def _stop(self) -> None:
        service, self._service = self._service, None
        if service is None:
            self._stopped()
        else:
            service.stop(self._stopped)

    def _stopped(self) -> None:
        if not self._host.alive:
            return
        self._life += 1
        self.running = False
        self._env.checks.ends(self._host.server, self._name, self._env.engine.now)
        self._host.answer(events.RoleStopped(self._name))


def _mode(wanted: events.DesiredRole) -> Mode:
    return Mode(str(wanted.params.get("mode", Mode.HOT)))


def _print(wanted: events.DesiredRole) -> checkers.Print:
    return checkers.print_of(wanted.type, wanted.address, wanted.params)
