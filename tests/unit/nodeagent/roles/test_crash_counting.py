"""Crashes count in a row, however far apart they are, until the program has had a long healthy run."""

import msgspec
import pytest

from nodeagent.roles import process_params
from nodeagent.roles.programs import readiness
from nodeagent.supervision import machine
from tiercast_core import effects, role


def crash_loops(run_s, status):
    """Return the crash loops that the supervisor reports for five runs of this length."""
    supervisor, now, found = machine.Machine(machine.Policy()), 0.0, []
    supervisor.handle(machine.SetDesired(machine.DesiredState.RUNNING), now)
    for pid in range(5):
        process = effects.ProcessId(pid, 0, "boot")
        supervisor.handle(machine.Started(process), now)
        outputs = supervisor.handle(machine.Exited(effects.Exit(process, status)), now + run_s)
        found += [one.crashes for one in outputs if isinstance(one, machine.CrashLooping)]
        now = supervisor.deadline
        supervisor.handle(machine.Tick(), now)
    return found


@pytest.mark.parametrize(
    ("run_s", "status", "loops"), [(35, 1, [3]), (59, -9, [3]), (60, 1, []), (5, 0, [3]), (35, 0, [])]
)
def test_three_short_runs_in_a_row_are_a_crash_loop(run_s, status, loops):
    assert crash_loops(run_s, status) == loops


def after_three_runs(run_s, end):
    """Return the state machine of a program that is ready again after three runs, and the time."""
    params = {"command": ["shop"], "ready": {"tcp": 80, "restart_after": 1}}
    program = readiness.Machine(msgspec.convert(params, process_params.ProcessParams))
    for number in range(4):
        now = number * run_s
        if number:
            program.handle(readiness.Tick(), now)
            program.handle(end or readiness.Probed(program.epoch, "no response"), now)
        program.handle(readiness.Spawned(effects.ProcessId(number, 0, "boot")), now)
        program.handle(readiness.Probed(program.epoch, None), now)
    return program, now


@pytest.mark.parametrize(
    ("run_s", "end"),
    [
        (590, readiness.Crashed("exited with status 1")),
        (35, readiness.Crashed("", is_clean=True)),
        (20, None),
    ],
)
def test_slower_crashes_and_restarts_by_the_probe_are_reported_until_a_long_healthy_run(run_s, end):
    program, now = after_three_runs(run_s, end)
    assert (program.report.health, program.report.code) == (role.Health.HEALTHY, role.UNSTABLE)
    assert program.deadline == now + readiness.STABLE_S
    program.handle(readiness.Tick(), program.deadline)
    assert program.report == readiness.HEALTHY


@pytest.mark.parametrize(("run_s", "is_clean"), [(600, False), (60, True)])
def test_rare_crashes_and_intended_exits_are_not_reported(run_s, is_clean):
    assert after_three_runs(run_s, readiness.Crashed("", is_clean))[0].report == readiness.HEALTHY
