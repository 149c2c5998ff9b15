"""What the coordinator has dated with a wrong clock does no harm once the clock is right again."""

import pytest

from coordinator.releases.backup import export
from coordinator.state import kept_events, records
from coordinator.status import past_events
from coordinator.status.problems import of_system, register
from tests.support import mic_world
from tiercast.api import backups, problems, views
from tiercast.api.base import Verb

pytestmark = pytest.mark.anyio
JUMP_S = 60 * 86400.0


async def test_an_event_from_a_slow_clock_does_not_hide_the_events_before_it():
    world = mic_world.World()
    served, _ = await world.open()
    now, version = world.clock.wall(), served.ctx.state.version
    events = tuple(records.Event(wall, "site", version, "hq") for wall in (now, now - JUMP_S, now + 1))
    served.ctx.component(kept_events.Cache).log = kept_events.Log([(1, events)])
    found = await past_events.list_events(served.ctx, None, views.PastEvents(since=now - 60))
    assert [event.wall for event in found.events] == [now, now + 1]


async def test_a_backup_that_is_dated_in_the_future_is_a_problem_until_the_next_one(tmp_path):
    async def snapshot(path):
        path.write_bytes(b"")

    def list_problems():
        return [one.severity for one in of_system.find_problems(served.ctx, None) if one.kind == problems.BACKUP]

    async def back_up():
        _, begun = await world.ask(served, Verb.BACKUP_BEGIN, backups.Begin())
        return (await world.ask(served, Verb.BACKUP_FINISH, backups.Finish(begun["id"])))[1]["created"]

    world = mic_world.World()
    served, _ = await world.open()
    await export.enable_backups(served.ctx, export.Source(world.disk, tmp_path / "backups", snapshot))
    served.ctx.component(export.Backups).last = backups.LastBackup(
        world.clock.wall() + JUMP_S, "ann", served.ctx.state.version
    )
    assert list_problems() == [problems.WARNING]
    assert (await back_up(), list_problems()) == (world.clock.wall(), [])


@pytest.mark.parametrize("is_observable", [True, False])
def test_a_problem_that_a_fast_clock_has_noticed_is_due_for_notification_from_the_correction(is_observable):
    problem, known = (
        problems.OpenProblem("disk/a", "disk", problems.WARNING, "full", "", ""),
        register.OpenProblemRegistry(),
    )
    known.observe([problem], lambda _problem: False, 1000.0 + JUMP_S)
    known.observe([problem] if is_observable else [], lambda _problem: not is_observable, 1000.0)
    assert known.entries["disk/a"].noticed == 1000.0
    known.observe([problem], lambda _problem: False, 1000.0)
    assert known.entries["disk/a"].problem.since == 1000.0
