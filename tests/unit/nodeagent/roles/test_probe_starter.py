"""A periodic command behaves the same whether the starter process or the worker process runs it."""

import os
import signal
import sys

import anyio
import msgspec
import pytest

from nodeagent.roles.programs import captured, probe_starter
from nodeagent.supervision import launcher
from tests.support import conditions
from tiercast_core import effects
from tiercast_core.host import procfs, ticks

pytestmark = pytest.mark.anyio
PATIENCE_S = 60.0


class Role:
    def __init__(self, folder):
        self.launcher, self.probes = launcher.LinuxLauncher(bound=True), probe_starter.ProbeRunner()
        environment = {"PATH": "/usr/bin:/bin", "odd.name": "a=b\n\udcff", "EMPTY": ""}
        self.command = effects.Command((), environment, str(folder), str(folder / "log"))

    def with_words(self, *argv):
        return msgspec.structs.replace(self.command, argv=argv)

    async def run(self, *argv, within_s=PATIENCE_S):
        return await self.probes.run(self.launcher, self.with_words(*argv), within_s)

    async def starter(self):
        """Run a command until another process than this one starts it, and return that process's pid."""

        async def find_other_parent():
            pid = int((await self.run("sh", "-c", "echo $PPID")).output)
            return pid != os.getpid() and pid

        return await conditions.eventually(find_other_parent, pause_s=0.01)


@pytest.fixture
async def role(tmp_path):
    (tmp_path / "home").mkdir()
    made = Role(tmp_path / "home")
    yield made
    await made.probes.close()


async def has_exited(pid):
    with anyio.fail_after(PATIENCE_S):
        await ticks.poll_until(lambda: (stat := procfs.stat(pid)) is None or not stat.is_running, 0.01)
    return True


@pytest.mark.parametrize(
    "argv",
    [
        ("env",),
        ("printf", "[%s]", "", "a b", "$HOME", ",\n"),
        ("sh", "-c", "pwd; umask; cat; echo problem > /dev/stderr; exit 3"),
        ("sh", "-c", "kill 0"),
        ("grep", "-E", "^Sig(Blk|Ign):.*[1-9a-f].{0,6}$", "/proc/self/status"),
        ("ls", "/proc/self/fd"),
        ("seq", "2000"),
    ],
)
async def test_the_starter_gives_the_same_result_as_a_direct_run(role, argv):
    pid = await role.starter()
    assert await role.run(*argv) == await captured.run(role.launcher, role.with_words(*argv), PATIENCE_S)
    assert await role.starter() == pid


@pytest.mark.root
async def test_the_starter_and_its_commands_run_as_the_user_of_the_role(role):
    role.command = msgspec.structs.replace(role.command, bounds=effects.Bounds(65534, 65533, (65532,), nice=19))
    pid = await role.starter()
    for process in (pid, "self"):
        outcome = await role.run("grep", "-E", "^(Uid|Gid|Groups|CapPrm)", f"/proc/{process}/status")
        expected = f"Uid: {'65534 ' * 4}/ Gid: {'65533 ' * 4}/ Groups: 65532 / CapPrm: {0:016}"
        assert outcome.output.split() == expected.split()
    assert await role.run("sh", "-c", "nice > /dev/stderr") == captured.Outcome(0, "19")
    assert not any(variable.startswith(b"odd.name") for variable in procfs.environment(pid))


async def test_a_command_with_a_mount_namespace_of_its_own_always_runs_directly(role, tmp_path):
    role.command = msgspec.structs.replace(role.command, bounds=effects.Bounds(read_only=str(tmp_path)))
    spawn, started = role.launcher.spawn, []
    role.launcher.spawn = lambda command: started.append(command.argv) or spawn(command)
    for _ in range(5):
        assert (await role.run("true")).is_success
    assert started == [("true",)] * 5


async def test_a_command_that_prints_more_than_a_pipe_holds_finishes(role):
    await role.starter()
    outcome = await role.run("seq", "100000")
    assert outcome.is_success
    assert outcome.output.endswith("99999 / 100000")


async def test_a_command_that_times_out_is_killed(role):
    pid = await role.starter()
    assert (await role.run("sleep", "1000", within_s=0.05)).status is None
    assert await has_exited(pid)
    for member in procfs.processes(pid):
        assert await has_exited(member.pid)


async def test_what_a_command_leaves_behind_is_killed(role):
    await role.starter()
    outcome = await role.run("sh", "-c", "sleep 1000 & echo $!")
    assert outcome.is_success
    assert await has_exited(int(outcome.output))


async def test_a_leftover_in_another_process_group_is_killed_within_a_few_runs(role):
    await role.starter()
    outcome = await role.run("bash", "-c", "set -m; sleep 1000 & echo $!")
    for _ in range(probe_starter.SCAN_RUNS):
        assert (await role.run("true")).is_success
    assert await has_exited(int(outcome.output))


async def test_a_lost_starter_does_not_fail_the_probe_and_is_replaced(role):
    pid = await role.starter()
    os.kill(pid, signal.SIGKILL)
    assert await role.run("echo", "well") == captured.Outcome(0, "well")
    assert await role.starter() != pid


async def test_a_missing_command_raises_the_error_of_a_direct_run(role):
    await role.starter()
    with pytest.raises(FileNotFoundError):
        await role.run("no-such-command")


async def test_a_command_sees_a_working_directory_that_was_replaced(role, tmp_path):
    await role.starter()
    (tmp_path / "home").rename(tmp_path / "old")
    (tmp_path / "home" / "new").mkdir(parents=True)
    assert (await role.run("test", "-d", "new")).is_success


async def test_a_hanging_command_delays_no_other_and_ends_with_the_role(role, tmp_path):
    pid, outcomes = await role.starter(), []

    async def hang():
        outcomes.append(await role.run("sh", "-c", "touch began; exec sleep 1000"))

    with anyio.fail_after(PATIENCE_S):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(hang)
            await ticks.poll_until((tmp_path / "home" / "began").exists, 0.01)
            assert (await role.run("true")).is_success
            await role.probes.close()
    assert [one.status for one in outcomes] == [-signal.SIGKILL]
    assert procfs.stat(pid) is None


async def test_a_starter_that_cannot_work_is_tried_less_and_less_often(role, monkeypatch):
    monkeypatch.setattr(sys, "executable", "/no/such/python")
    spawn, attempts = role.launcher.spawn, []
    role.launcher.spawn = lambda command: attempts.append(command.argv[0]) or spawn(command)
    for _ in range(20):
        assert (await role.run("true")).is_success
    assert attempts.count("/no/such/python") == 3
