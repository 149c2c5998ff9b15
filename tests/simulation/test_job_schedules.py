"""Runs the planner of a job through simulated weeks with power cuts, clock steps, long runs and repeated requests.

The simulated server keeps only what the role stores, and observes every start of the program.
"""

import datetime as dt
import random
import zoneinfo

import msgspec
import pytest

from nodeagent.roles.jobs import planner, schedule
from nodeagent.supervision import job_folder
from tiercast.api import job_messages

BERLIN = zoneinfo.ZoneInfo("Europe/Berlin")
HOUR, DAY = 3600.0, 86400.0


def at(text):
    return dt.datetime.fromisoformat(text).timestamp()


class Server:
    """One job on a machine whose clock is `error` seconds wrong."""

    def __init__(self, expression, now, *, catch_up=False, offset_s=0):
        self.schedule, self.catch_up = schedule.Schedule(expression, BERLIN, offset_s), catch_up
        self.time, self.error, self.run_s = now, 0.0, 1.0
        self.disk, self.requests, self.starts = msgspec.json.encode(job_folder.Record()), [], []
        self.boot()

    @property
    def wall(self):
        return self.time + self.error

    def boot(self):
        self.running = None
        self.planner = planner.Planner(msgspec.json.decode(self.disk, type=job_folder.Record))
        self.planner.configure(self.schedule, self.wall, catch_up=self.catch_up)
        self.step()

    def power_off(self, for_s):
        self.time += for_s
        self.boot()

    def step(self):
        if self.running is not None and self.time >= self.running[1]:
            self.planner.finish(msgspec.structs.replace(self.running[0], result=job_messages.SUCCEEDED), self.wall)
            self.running = None
        run = self.planner.start_next(self.wall, self.requests, f"{len(self.starts):016x}")
        self.disk = msgspec.json.encode(self.planner.record)
        if run is not None:
            assert self.running is None, "runs overlap"
            self.running = (run, self.time + self.run_s)
            self.starts.append(run)

    def advance(self, seconds):
        end = self.time + seconds
        self.step()
        while self.time < end:
            due = self.planner.record.status.next_run - self.error
            self.time = min(end, max(due, self.time + 1), end if self.running is None else self.running[1])
            self.step()

    def local_times(self):
        return [f"{dt.datetime.fromtimestamp(run.started, BERLIN):%d %H:%M%z}" for run in self.starts]


@pytest.mark.parametrize(
    ("expression", "start", "hours", "expected"),
    [
        ("30 2 * * *", "2026-03-28T12:00+01:00", 48, ["29 03:00+0200", "30 02:30+0200"]),
        ("30 2 * * *", "2026-10-24T12:00+02:00", 48, ["25 02:30+0200", "26 02:30+0100"]),
        ("30 2 * * *", "2026-10-25T02:15+01:00", 25, ["26 02:30+0100"]),
        ("30 * * * *", "2026-03-29T01:00+01:00", 2, ["29 01:30+0100", "29 03:30+0200"]),
        ("30 * * * *", "2026-10-25T02:00+02:00", 2, ["25 02:30+0200", "25 02:30+0100"]),
    ],
)
def test_a_daylight_saving_change_neither_drops_nor_repeats_a_run(expression, start, hours, expected):
    server = Server(expression, at(start))
    server.advance(hours * HOUR)
    assert server.local_times() == expected


@pytest.mark.parametrize(("catch_up", "triggers"), [(True, ["catch-up"]), (False, [])])
def test_runs_missed_while_the_machine_was_off_happen_once_only_with_catch_up(catch_up, triggers):
    server = Server("0 2 * * *", at("2026-06-01T12:00+02:00"), catch_up=catch_up)
    server.power_off(3 * DAY - 9.9 * HOUR)
    server.advance(HOUR)
    server.power_off(60)
    assert [run.trigger for run in server.starts] == triggers
    assert bool(server.planner.record.status.skipped) is not catch_up


@pytest.mark.parametrize(
    ("boot_id", "late_s", "runs"), [("same", 60, True), ("same", HOUR, False), ("next", 60, False)]
)
def test_a_dormant_job_runs_late_only_after_a_short_restart_of_the_agent(boot_id, late_s, runs):
    server = Server("0 2 * * *", at("2026-06-01T01:00+02:00"))
    server.planner.become_dormant("same")
    again, now = planner.Planner(server.planner.record, boot_id=boot_id), server.wall + HOUR + late_s
    again.configure(server.schedule, now, catch_up=False)
    assert (again.start_next(now, (), "0" * 16) is not None) is runs


def test_a_machine_that_boots_in_1970_does_not_repeat_the_last_run_when_its_clock_is_set():
    server = Server("0 2 * * *", at("2026-06-01T01:00+02:00"), catch_up=True)
    server.advance(5 * HOUR)
    server.error = 2 * HOUR - server.time
    server.power_off(60)
    server.error = 0.0
    server.advance(DAY)
    assert server.local_times() == ["01 02:00+0200", "02 02:00+0200"]


def test_a_clock_that_was_years_ahead_does_not_suspend_the_schedule():
    server = Server("0 2 * * *", at("2026-06-01T12:00+02:00"))
    server.error = 3650 * DAY
    server.advance(DAY)
    server.error = 0.0
    server.advance(DAY)
    assert server.local_times()[-1] == "03 02:00+0200"


def test_the_spread_gives_each_server_its_own_fixed_delay():
    offsets = [schedule.offset_s(f"b{number:03}", "backup", 1800) for number in range(100)]
    assert len({offset // 180 for offset in offsets}) == 10
    assert max(offsets) < 1800
    server = Server("0 2 * * *", at("2026-06-01T02:05+02:00"), offset_s=600)
    server.advance(DAY + HOUR)
    assert server.local_times() == ["01 02:10+0200", "02 02:10+0200"]


@pytest.mark.parametrize("number", range(6))
def test_no_time_and_no_request_runs_twice_under_random_faults(number):
    rng = random.Random(number)
    expression = rng.choice(["0 2 * * *", "*/30 * * * *", "15 1-3 * * *"])
    server = Server(expression, at("2026-10-22T00:00Z"), catch_up=rng.random() < 0.5)
    for step in range(80):
        server.run_s = rng.choice([1.0, 600.0, 2 * HOUR])
        match rng.choice(["wait", "wait", "power", "clock", "request"]):
            case "power":
                server.power_off(rng.uniform(1, 6 * HOUR))
            case "clock":
                server.error = rng.uniform(-1.4 * HOUR, 1.4 * HOUR)
            case "request":  # it is never withdrawn, as if the coordinator kept repeating it
                server.requests.append(job_folder.Request(server.wall, f"a{step:015x}", job_messages.REQUEST))
        server.advance(rng.uniform(1, 2 * HOUR))
    server.run_s = 1.0
    server.advance(DAY)
    settled = len(server.starts)
    server.advance(DAY)
    assert len(server.starts) - settled == {"0 2 * * *": 1, "*/30 * * * *": 48, "15 1-3 * * *": 3}[expression]
    requested = [run.id for run in server.starts if run.trigger == job_messages.REQUEST]
    assert sorted(requested) == [request.id for request in server.requests]
    following = [server.schedule.next_after(run.started) for run in server.starts if run.id not in requested]
    assert following == sorted(set(following))
