"""A node looks at the health of its roles every second, and does nothing else where it finds no change."""

import types
from typing import Any, cast

import anyio
import pytest

from nodeagent.basedrole import acks, events, host
from tests.support import conditions
from tiercast.common import clock
from tiercast_core import names, role
from tiercast_core.propagation.protocol import messages

pytestmark = pytest.mark.anyio
PATIENCE_S = 20.0
KIND = names.RoleTypeName("quiet")


class Quiet:
    """A role that announces nothing."""

    def __init__(self) -> None:
        self.health, self.checks = role.Health.HEALTHY, 0

    async def start(self, params: role.Params, context: role.Context) -> None: ...

    async def apply(self, old: role.Params, new: role.Params) -> role.Applied:
        return role.AppliedHot()

    async def configured(self, view: role.View) -> None: ...

    async def stop(self) -> None: ...

    def report(self) -> role.Report:
        self.checks += 1
        return role.Report(self.health)


async def test_an_unannounced_change_is_seen_and_a_poll_without_one_costs_no_step(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(host, "HEALTH_POLL_S", 0.001)
    quiet, received = Quiet(), list[acks.NodeAck]()
    catalogue = {KIND: role.RoleType(name=KIND, params=role.Params, load=lambda: lambda: quiet)}
    one = host.Host(
        catalogue,
        lambda *_: cast("Any", types.SimpleNamespace(is_on_trial=bool)),
        received.append,
        clock.SystemClock(),
    )
    handle, steps = one._machine.handle, list[events.Input]()

    def counted(event: events.Input, now: float) -> tuple[events.Output, ...]:
        steps.append(event)
        return handle(event, now)

    monkeypatch.setattr(one._machine, "handle", counted)
    where = (names.ServerName("c1"), names.SiteName("central"), "127.0.0.1")
    wanted = events.DesiredRole(names.RoleName("quiet1"), KIND, {}, *where)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(one.run)
        one.configure(role.View(names.Version(1, 1), names.Digest("0" * 64), b"{}"), [wanted])
        with anyio.fail_after(PATIENCE_S):
            await conditions.eventually(lambda: received and received[-1].level is messages.Level.READY)
            before, checks = len(steps), quiet.checks
            await conditions.eventually(lambda: quiet.checks >= checks + 5)
            assert len(steps) == before
            quiet.health = role.Health.FAILED
            await conditions.eventually(lambda: received[-1].outcome is messages.Outcome.FAILED)
        await one.stop()
