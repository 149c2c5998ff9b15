"""How one instance follows its grants while its program crashes, its commands fail or hang, and its process
is held up.
"""

import errno
import functools
import math
import os
import pathlib
import types
from collections.abc import Callable
from typing import Any

import anyio
import pytest
from msgspec.structs import replace

from nodeagent.roles import process_params
from nodeagent.roles.programs import activity, captured, data_watch, mode_tracker
from nodeagent.supervision import active_state, data_files, instance_data, memory_directory
from nodeagent.supervision.active_state import Mode, ModeGrant
from tests.support import conditions
from tiercast_core import effects, role
from tiercast_core.document import standby
from tiercast_core.host import procfs

pytestmark = pytest.mark.anyio
PARAMS = process_params.ProcessParams(
    command=("run",),
    standby=("follow",),
    synced=("synced",),
    promote=("promote",),
    position=("position",),
    lease="30s",
)
ACTIVE = ModeGrant(Mode.ACTIVE, boot_id=procfs.boot_id(), fence=7)
STANDBY = ModeGrant(Mode.STANDBY, "10.2.0.12")


class World:
    """One instance with a program that does nothing, and commands that answer as a test says."""

    def __init__(self, node: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.node = node
        self.acts: list[Any] = []
        self.deadlines: list[float] = []
        self.exit_status = 0
        (node / "files").mkdir()
        self.outcomes: dict[str, list[captured.Outcome | None]] = {"synced": [], "promote": []}
        """Of each command, in turn; the last one stays. None: it hangs."""
        monkeypatch.setattr(captured, "run", self._run)
        monkeypatch.setattr(memory_directory, "BASES", (str(node.parent),))
        monkeypatch.setattr(memory_directory, "_file_system", lambda _directory: "tmpfs")
        monkeypatch.setattr(activity, "POLL_INTERVAL_S", 0.001)
        monkeypatch.setattr(activity, "SYNCED_EVERY_S", 0.002)

    @functools.cached_property
    def activity(self) -> activity.ModeController:
        """Created in the event loop."""
        return self.create()

    def create(self) -> Any:
        folder = str(self.node)
        context = types.SimpleNamespace(
            node_directory=folder,
            state_directory=folder,
            server_directory=folder,
            role="redis1",
            launcher=None,
        )
        now: Any = types.SimpleNamespace(
            params=PARAMS,
            context=context,
            data_directory="",
            command=lambda words: effects.Command(words, {}, folder, ""),
        )
        timer: Any = types.SimpleNamespace(
            set=lambda until_s, _group: self.deadlines.append(until_s), cancel=lambda: None
        )
        control = activity.ProgramControl(
            lambda: now, self._start, self._stop, lambda: self.acts.append("kill"), lambda: None
        )
        return activity.ModeController(control, mode_tracker.STOPPED, timer)

    def _start(self) -> None:
        self.acts.append(" ".join(self.activity.command(PARAMS).argv))
        self.activity.on_spawned(effects.ProcessId(4711, 1, ""))

    async def _stop(self, timeout_s: float) -> None:
        self.acts.append(("stop", timeout_s))
        await anyio.sleep(0.01)
        self.activity.on_exited(self.exit_status, requested=True)

    async def _run(self, _launcher: Any, command: effects.Command, _within_s: float) -> captured.Outcome:
        answers = self.outcomes[command.argv[0]]
        answer = answers.pop(0) if len(answers) > 1 else answers[0]
        if answer is None:
            await anyio.sleep_forever()
        assert answer is not None
        if command.argv[0] == "promote":
            assert command.environment["TIERCAST_FENCE"] == "7"
            assert pathlib.Path(command.environment["TIERCAST_FENCE_FILE"]).read_bytes() == b"7\n"  # noqa: ASYNC240 a tiny file
            self.acts.append("promote")
        return answer

    def decide(self, grant: ModeGrant) -> None:
        active_state.write_grant(self.node, "redis1", grant)

    async def reaches(
        self, mode: Mode, holds: Callable[[active_state.State], object] = lambda _state: True
    ) -> active_state.State:
        def find() -> active_state.State | None:
            file = self.node / active_state.FOLDER / "redis1.state"
            state = next(active_state.states(self.node.parent, "redis1"), None) if file.exists() else None
            return state if state is not None and state.mode is mode and holds(state) else None

        return await conditions.eventually(find, f"the instance is {mode}", pause_s=0.001)


@pytest.fixture
def world(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> World:
    (tmp_path / "node").mkdir()
    return World(tmp_path / "node", monkeypatch)


GOOD, BAD = captured.Outcome(0, ""), captured.Outcome(1, "MASTER aborted")


@pytest.mark.parametrize(
    ("answer", "detail"),
    [
        (captured.Outcome(255, "\ufffd\x1b[31m" + "x" * 2000), "synced exited with status 255: "),
        (captured.Outcome(-11, ""), "synced was killed by signal 11"),
        (captured.Outcome(None, ""), "synced did not finish within 10 s"),
    ],
)
async def test_a_standby_whose_synced_does_not_say_yes_does_not_count_as_synced(
    world: World, answer: captured.Outcome, detail: str
) -> None:
    world.outcomes["synced"] = [answer]
    world.decide(STANDBY)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(world.activity.run)
        await world.reaches(Mode.STANDBY)
        state = await world.reaches(Mode.STANDBY, lambda state: state.detail)
        tasks.cancel_scope.cancel()
    assert state.detail.startswith(detail)
    assert len(state.detail) <= 200
    assert (state.synced_s, world.activity.is_synced) == (0.0, False)


async def test_a_synced_command_that_hangs_delays_no_decision(world: World) -> None:
    world.outcomes |= {"synced": [None], "promote": [GOOD]}
    world.decide(STANDBY)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(world.activity.run)
        await world.reaches(Mode.STANDBY)
        world.decide(ACTIVE)
        await world.reaches(Mode.ACTIVE)
        tasks.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("answers", "acts"),
    [
        ([BAD, GOOD], ["promote", "promote"]),
        ([BAD], ["promote"] * activity.PROMOTE_TRIES + [("stop", 10.0), "run"]),
    ],
    ids=["once", "always"],
)
async def test_promote_is_tried_again_and_in_the_end_the_program_starts_as_the_active_one(
    world: World, answers: list[captured.Outcome], acts: list[Any]
) -> None:
    world.outcomes |= {"synced": [GOOD], "promote": [*answers]}
    world.decide(STANDBY)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(world.activity.run)
        await world.reaches(Mode.STANDBY)
        world.acts.clear()
        world.decide(ACTIVE)
        await world.reaches(Mode.ACTIVE)
        tasks.cancel_scope.cancel()
    assert world.acts == acts
    assert world.activity.problem == ""


@pytest.mark.parametrize(("late_s", "is_killed"), [(0.0, False), (4.0, False), (10.0, True), (60.0, True)])
async def test_an_active_program_has_no_more_time_to_end_than_its_lease_has_left(
    world: World, monkeypatch: pytest.MonkeyPatch, late_s: float, is_killed: bool
) -> None:
    """As after a pause of the machine, during which the lease keeps running."""
    began = active_state.now_s()
    world.decide(ModeGrant(Mode.ACTIVE, "", began + 30.0, procfs.boot_id()))
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(world.activity.run)
        await world.reaches(Mode.ACTIVE)
        assert world.deadlines[-1] == began + 30.0
        monkeypatch.setattr(active_state, "now_s", lambda: began + 19.0 + late_s)
        await world.reaches(Mode.STOPPED)
        tasks.cancel_scope.cancel()
    assert ("kill" in world.acts) == is_killed


@pytest.mark.parametrize(
    ("status", "output", "problem", "position"),
    [
        (0, "42", "", 42),
        (-15, "1/A", "", 2**32 + 10),
        (-9, "42", "the program was killed by signal 9", 42),
        (0, "(error)", "", -1),
    ],
)
async def test_a_handover_reports_how_the_program_stopped_and_its_position(
    world: World, status: int, output: str, problem: str, position: int
) -> None:
    world.exit_status, world.outcomes["position"] = status, [captured.Outcome(0, output)]
    world.decide(ACTIVE)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(world.activity.run)
        await world.reaches(Mode.ACTIVE)
        world.decide(ModeGrant(Mode.STOPPED, fence=7, handover=True))
        state = await world.reaches(Mode.STOPPED, lambda state: state.position != -1 or state.detail)
        tasks.cancel_scope.cancel()
    assert (state.stop_problem, state.position) == (problem, position)
    assert ("stop", 10.0 + mode_tracker.HANDOVER_GRACE_S) in world.acts


@pytest.mark.parametrize("has_spare", [True, False])
async def test_a_crashed_program_waits_for_a_synced_standby_even_after_its_host_has_restarted(
    world: World, has_spare: bool
) -> None:
    world.decide(ModeGrant(Mode.ACTIVE, boot_id=procfs.boot_id(), fence=7, spare=has_spare))
    assert world.activity.enter_initial_mode()
    assert world.activity.on_exited(-9, requested=False) == has_spare
    assert world.create().enter_initial_mode() != has_spare


async def test_a_standby_that_never_gets_synced_is_degraded(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    world.decide(STANDBY)
    assert world.activity.enter_initial_mode()
    assert world.activity.report(role.Report(role.Health.HEALTHY)).health is role.Health.PROGRESSING
    monkeypatch.setattr(activity, "FIRST_SYNC_S", 0.0)
    report = world.activity.report(role.Report(role.Health.HEALTHY))
    assert (report.health, report.code) == (role.Health.DEGRADED, "not_synced")


async def test_a_decision_that_cannot_be_read_for_a_moment_ends_nothing(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.decide(ACTIVE)
    tries: list[str] = []

    def unreadable(_node: pathlib.Path, role: str) -> ModeGrant:
        tries.append(role)
        raise OSError(errno.EMFILE, "too many open files")

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(world.activity.run)
        await world.reaches(Mode.ACTIVE)
        monkeypatch.setattr(active_state, "read_grant", unreadable)
        await conditions.eventually(lambda: len(tries) >= 5)
        tasks.cancel_scope.cancel()
    assert world.activity.current_mode == mode_tracker.ACTIVE
    assert world.acts[-1] == "run"


@pytest.mark.parametrize(
    ("mode", "synced", "health"),
    [
        (Mode.STANDBY, True, role.Health.HEALTHY),
        (Mode.STANDBY, False, role.Health.PROGRESSING),
        (Mode.ACTIVE, True, role.Health.PROGRESSING),
    ],
    ids=["has everything", "does not", "is active"],
)
async def test_a_standby_that_has_everything_is_ready_though_it_serves_no_one(
    world: World, monkeypatch: pytest.MonkeyPatch, mode: Mode, synced: bool, health: role.Health
) -> None:
    monkeypatch.setattr(activity, "SYNCED_EVERY_S", 60.0)
    world.activity._tracker.present = (
        mode_tracker.ACTIVE if mode is Mode.ACTIVE else mode_tracker.InstanceMode(mode, "10.2.0.12")
    )
    world.activity._replication.synced_s = active_state.now_s() if synced else 0.0
    silent = role.Report(role.Health.PROGRESSING, "not_ready", "connection refused")
    assert world.activity.report(silent).health is health


def last_state(world: World) -> active_state.State:
    return next(active_state.states(world.node.parent, "redis1"))


async def test_a_killed_stop_is_no_crash_and_is_remembered_with_its_position(world: World) -> None:
    world.outcomes["position"] = [captured.Outcome(0, "42")]
    world.decide(ModeGrant(Mode.ACTIVE, boot_id=procfs.boot_id(), fence=7, spare=True))
    assert world.activity.enter_initial_mode()
    assert not world.activity.on_exited(-9, requested=True)
    await world.activity.on_stopped()
    assert world.create().enter_initial_mode()
    state = last_state(world)
    assert (state.planned, state.position, state.stop_problem) == (
        True,
        42,
        "the program was killed by signal 9",
    )


async def test_a_program_that_is_killed_for_its_probe_has_crashed(world: World) -> None:
    world.decide(ModeGrant(Mode.ACTIVE, boot_id=procfs.boot_id(), fence=7, spare=True))
    assert world.activity.enter_initial_mode()
    assert world.activity.on_exited(-9, requested=True, is_hung=True)
    await world.activity.on_stopped()
    assert not last_state(world).planned


async def test_the_standbys_of_a_hanging_program_are_exempt_while_it_is_stopped(world: World) -> None:
    world.decide(ACTIVE)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(world.activity.run)
        for is_exempt in (False, True):
            await world.reaches(Mode.ACTIVE, lambda state, expected=is_exempt: state.starting == expected)
            world.activity.on_hung()
        tasks.cancel_scope.cancel()
    assert last_state(world).starting


async def test_the_role_host_does_not_start_an_instance_without_its_marker(world: World) -> None:
    world.decide(ModeGrant(Mode.ACTIVE, boot_id=procfs.boot_id(), fence=7, marker=standby.Marker("a", 2)))
    data = instance_data.InstanceData(world.node, "")
    data.mark(standby.Marker("a", 1))
    assert not world.activity.enter_initial_mode()
    assert world.activity.report(role.Report(role.Health.STOPPED)).code == "data_missing"
    data.mark(standby.Marker("a", 3))
    assert world.activity.enter_initial_mode()
    (world.node / instance_data.MARKER).unlink()
    with pytest.raises(OSError, match="missing"):
        world.activity.check_data_before_start()


def test_a_standby_is_synced_only_after_several_checks_in_a_row() -> None:
    replication, seen = mode_tracker.SyncCheckTracker(0.0), []
    for now_s, succeeded in enumerate((True, True, False, True, True, True, False, True), 1):
        replication.record_check(now_s, succeeded=succeeded)
        seen.append(replication.synced_s)
    assert seen == [0, 0, 0, 0, 0, 6, 6, 6]


@pytest.mark.parametrize(("excuse", "health"), [("", role.Health.DEGRADED), (standby.NEW_SECRET, role.Health.HEALTHY)])
@pytest.mark.parametrize("was_synced", [True, False])
async def test_a_standby_that_stays_out_of_sync_is_degraded_unless_a_secret_is_being_rotated(
    world: World, monkeypatch: pytest.MonkeyPatch, excuse: str, health: role.Health, was_synced: bool
) -> None:
    world.decide(ModeGrant(Mode.STANDBY, "10.2.0.12", excuse=excuse))
    assert world.activity.enter_initial_mode()
    began_s = active_state.now_s()
    world.activity._replication.synced_s = began_s if was_synced else 0.0
    monkeypatch.setattr(active_state, "now_s", lambda: began_s + activity.OUT_OF_SYNC_S + 1)
    assert world.activity.report(role.Report(role.Health.HEALTHY)).health is health


MARKED = ModeGrant(Mode.ACTIVE, boot_id=procfs.boot_id(), fence=7, marker=standby.Marker("a", 1), cleared=False)


def run_with_data(world: World) -> pathlib.Path:
    """Start the marked, active instance with one file, which is returned."""
    (world.node / "dump").write_text("sales")
    instance_data.InstanceData(world.node, "").mark(MARKED.marker)
    world.decide(MARKED)
    assert world.activity.enter_initial_mode()
    world.activity.on_spawned(effects.ProcessId(4711, 1, ""))
    return world.node / "dump"


@pytest.fixture
def apart(world: World, monkeypatch: pytest.MonkeyPatch) -> World:
    """The files of the worker process are not taken for data, although the tests keep both in one folder."""
    monkeypatch.setattr(data_files, "_NOT_DATA", data_files._NOT_DATA | {active_state.FOLDER})
    return world


async def starts_again(world: World) -> bool:
    instance = world.create()
    await instance.detect_data_regression()
    return instance.enter_initial_mode()


async def test_older_files_keep_the_program_waiting_until_the_agent_has_compared_it(apart: World) -> None:
    apart.outcomes["position"] = [captured.Outcome(0, "42")]
    os.utime(run_with_data(apart), (1, 1))
    assert not await starts_again(apart)
    apart.decide(replace(MARKED, cleared=True))
    assert await starts_again(apart)


@pytest.mark.parametrize(
    "grant", [replace(MARKED, cleared=None), replace(MARKED, marker=None)], ids=["older agent", "forced"]
)
async def test_older_files_start_if_nobody_will_compare_them(apart: World, grant: ModeGrant) -> None:
    apart.outcomes["position"] = [captured.Outcome(0, "42")]
    os.utime(run_with_data(apart), (1, 1))
    apart.decide(grant)
    assert await starts_again(apart)


@pytest.mark.parametrize(
    ("position", "is_older", "starts"),
    [("42", True, True), ("41", False, False), ("", True, False), ("", False, True)],
    ids=["older code", "older data in new files", "older files without a position", "only the command fails"],
)
async def test_after_a_planned_stop_the_position_decides(apart: World, position, is_older, starts) -> None:
    apart.outcomes["position"] = [captured.Outcome(0, "42"), captured.Outcome(0, position)]
    file = run_with_data(apart)
    apart.activity.on_exited(0, requested=True)
    await apart.activity.on_stopped()
    if is_older:
        os.utime(file, (1, 1))
    assert await starts_again(apart) == starts


@pytest.mark.parametrize("is_drained_by_the_stop", [True, False])
async def test_a_program_that_empties_its_folder_when_it_stops_starts_again_at_once(
    apart: World, is_drained_by_the_stop
) -> None:
    apart.outcomes["position"] = [captured.Outcome(0, "42")]
    file = run_with_data(apart)
    if not is_drained_by_the_stop:
        file.unlink()
    apart.activity.stop_following_grants()
    file.unlink(missing_ok=True)
    apart.activity.on_exited(0, requested=True)
    await apart.activity.on_stopped()
    assert await starts_again(apart) == is_drained_by_the_stop
    apart.decide(replace(MARKED, cleared=True))
    assert await starts_again(apart)


@pytest.mark.parametrize(
    ("is_copied", "is_data_only", "expected_s"), [(False, True, 0), (True, False, 9), (True, True, math.inf)]
)
def test_a_power_cut_may_undo_the_latest_write_but_copies_no_file(
    apart, monkeypatch, is_copied, is_data_only, expected_s
):
    file, data = apart.node / "dump", instance_data.InstanceData(apart.node, "")
    file.write_text("sales")
    noted_s = int(file.stat().st_mtime) + (-3600 if is_copied else 3600)  # before or after the file's ctime
    os.utime(file, (noted_s, noted_s))
    watch = data_watch.DataRegressionDetector(apart.node, "redis1")
    watch.reset_baseline(data)
    os.utime(file, (noted_s - 9, noted_s - 9))
    monkeypatch.setattr(procfs, "boot_id", lambda: "the next boot")
    assert watch.regression_s(data, is_data_only=is_data_only) == expected_s


@pytest.mark.parametrize(
    ("copied_ns", "expected_s"),
    [
        (1001_123456738, 0),
        (1001_123456000, 0),
        (1001_000000000, 0),
        (1000_000000000, 0),
        (1001_100000000, math.inf),
    ],
    ids=["floating point", "microseconds", "tar", "zip", "older file"],
)
def test_a_copy_that_cuts_the_times_of_files_is_not_an_old_image(apart, copied_ns, expected_s):
    file, data = apart.node / "dump", instance_data.InstanceData(apart.node, "")
    file.write_text("sales")
    os.utime(file, ns=(0, 1001_123456789))
    watch = data_watch.DataRegressionDetector(apart.node, "redis1")
    watch.reset_baseline(data)
    os.utime(file, ns=(0, copied_ns))
    assert watch.regression_s(data, is_data_only=True) == expected_s


@pytest.mark.parametrize(
    ("writer", "reader"),
    [
        (("db@a", "db"), ("sales@a", "sales", "db")),
        (("db@a", "db"), ("db@b", "db")),
        (("sales@a", "sales"), ("sales@a", "sales", "db")),
    ],
    ids=["rename", "new address", "note of 0.6.0 after a rename"],
)
def test_the_note_of_the_newest_file_follows_the_program(tmp_path, writer, reader):
    nodes, state = tmp_path / "nodes", tmp_path / "state"
    abandoned = nodes / "db@former" / active_state.FOLDER / "db.newest"
    for folder in (state, nodes / writer[0] / active_state.FOLDER, nodes / reader[0], abandoned.parent):
        folder.mkdir(parents=True, exist_ok=True)
    file, data = state / "dump", instance_data.InstanceData(state, "")
    file.write_text("sales")
    os.utime(file, (1009, 1009))
    data_watch.DataRegressionDetector(nodes / writer[0], *writer[1:]).reset_baseline(data)
    abandoned.write_text("{}")
    os.utime(abandoned, (1, 1))
    os.utime(file, (1000, 1000))
    assert data_watch.DataRegressionDetector(nodes / reader[0], *reader[1:]).regression_s(data) == 9
    assert list(nodes.glob("*/*/*.newest")) == [nodes / reader[0] / active_state.FOLDER / "db.newest"]


async def test_a_standby_with_older_files_loses_its_marker(apart: World) -> None:
    os.utime(run_with_data(apart), (1, 1))
    apart.decide(STANDBY)
    instance = apart.create()
    assert instance.enter_initial_mode()
    instance.check_data_before_start()
    assert instance_data.InstanceData(apart.node, "").marker() == standby.Marker()


@pytest.mark.parametrize("cause", ["fence file", "pre_start"])
async def test_an_instance_that_cannot_start_reports_that_it_is_blocked(world: World, cause: str) -> None:
    world.decide(ACTIVE)
    if cause == "fence file":
        (world.node / active_state.FENCE).mkdir()
    else:
        assert world.activity.enter_initial_mode()
        world.activity.check_data_before_start()
        world.activity.on_start_failed()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(world.activity.run)
        state = await world.reaches(Mode.STOPPED if cause == "fence file" else Mode.ACTIVE)
        tasks.cancel_scope.cancel()
    assert state.blocked_s > 0


async def test_a_forced_instance_stays_accepted_once_its_marker_is_recorded_again(apart: World) -> None:
    apart.outcomes["position"] = [captured.Outcome(0, "42"), captured.Outcome(0, "7")]
    run_with_data(apart)
    apart.activity.on_exited(0, requested=True)
    await apart.activity.on_stopped()
    apart.decide(replace(MARKED, marker=None))
    assert await starts_again(apart)
    apart.decide(MARKED)
    assert await starts_again(apart)
