"""A server agent marks the data of its instances, and notices when that data is gone."""

import os
import pathlib
import shutil

import pytest
from msgspec.structs import replace

from nodeagent.servershell.standbys import active_roles
from nodeagent.supervision import active_state, data_files, instance_data
from nodeagent.supervision.active_state import Mode
from tiercast.common import settings
from tiercast_core.document import standby
from tiercast_core.propagation.failover import copies, records

R1, R2 = standby.Instance("n1", "r1"), standby.Instance("n2", "r2")
UNMARKED = records.Record("group:g", holder=R1, fence=1, started=True)


class Instance:
    """r1, whose role host is too old to report its `directory`."""

    def __init__(self, root: pathlib.Path, *, is_named: bool = False) -> None:
        self.expects_files = False
        self.is_named = is_named
        """Whether `directory` is also the role's `data_directory`."""
        self.layout, self.directory, self.marking = (
            settings.ServerDirectoryLayout(root),
            root / "data",
            copies.MarkerScheduler(),
        )
        self.state = self.layout.state / "r1"
        for folder in (self.state / "files", self.layout.nodes / "node", self.directory):
            folder.mkdir(parents=True)
        for folder in (self.state, self.directory):
            (folder / "dump").write_text("sales")

    def marker(self, record: records.Record, mode: Mode, now: float = 0.0, **more) -> standby.Marker:
        state = active_state.State(mode, active_state.own_process(), synced_s=active_state.now_s(), **more)
        active_state.write_state(self.layout.nodes / "node", "r1", state)
        storage = active_roles.DataSettings(
            str(self.directory),
            str(self.directory) if self.is_named else "",
            expects_files=self.expects_files,
        )
        reported = active_roles.instance_state(
            self.layout, (), "r1", storage, lambda reported: self.marking.due(record, R1, reported, now)
        )
        return reported.marker


def recorded(marker: standby.Marker, holder: standby.Instance = R1) -> records.Record:
    return replace(UNMARKED, holder=holder, copies=(records.DataCopy(R1, "id1", marker),))


def test_a_running_instance_gets_a_marker_that_advances_with_time(tmp_path: pathlib.Path) -> None:
    instance = Instance(tmp_path)
    assert instance.marker(UNMARKED, Mode.STOPPED) == standby.Marker()
    first = instance.marker(UNMARKED, Mode.ACTIVE)
    steady = instance.marker(recorded(first), Mode.ACTIVE)
    assert first.id
    assert instance.marker(recorded(first), Mode.ACTIVE, copies.ADVANCE_S - 1) == steady
    later = instance.marker(recorded(first), Mode.ACTIVE, copies.ADVANCE_S)
    assert later.continues(steady)
    assert not steady.continues(later)


def other_directory(instance: Instance) -> None:
    instance.directory = pathlib.Path(f"{instance.directory}2")
    instance.directory.mkdir()


@pytest.mark.parametrize(
    "lose",
    [
        lambda one: shutil.rmtree(one.state),
        lambda one: (one.state / instance_data.MARKER).write_bytes(b"\xff{"),
        lambda one: (one.state / instance_data.MARKER).unlink() or os.mkfifo(one.state / instance_data.MARKER),
        lambda one: shutil.rmtree(one.directory),
        lambda one: (one.directory / data_files.MARKER_COPY).write_text('{"marker": ["another", 9]}'),
    ],
    ids=["deleted state", "damaged marker", "pipe", "deleted data", "marker of another instance"],
)
def test_a_holder_that_has_lost_its_data_gets_no_new_marker(tmp_path: pathlib.Path, lose) -> None:
    instance = Instance(tmp_path, is_named=True)
    record = recorded(instance.marker(UNMARKED, Mode.ACTIVE))
    lose(instance)
    assert instance.marker(record, Mode.ACTIVE) == instance.marker(record, Mode.STOPPED) == standby.Marker()


EMPTYING = pytest.mark.parametrize(
    ("is_named", "empty"),
    [
        (False, lambda one: (one.state / "dump").unlink()),
        (False, lambda one: (one.directory / "dump").rename(one.directory / "left.pid")),
        (True, lambda one: (one.directory / "dump").unlink()),
    ],
    ids=["state", "directory", "data_directory"],
)


@EMPTYING
def test_a_folder_that_was_emptied_while_the_program_was_down_has_lost_its_data(tmp_path, is_named, empty):
    instance = Instance(tmp_path, is_named=is_named)
    record = recorded(instance.marker(UNMARKED, Mode.ACTIVE))
    empty(instance)
    assert instance.marker(record, Mode.STOPPED) == standby.Marker()
    assert instance.marker(record, Mode.ACTIVE, is_idle=True) == standby.Marker()


@EMPTYING
def test_an_empty_folder_counts_as_lost_after_a_crash_if_a_standby_has_files(tmp_path, is_named, empty):
    instance = Instance(tmp_path, is_named=is_named)
    record, instance.expects_files = recorded(instance.marker(UNMARKED, Mode.ACTIVE)), True
    empty(instance)
    assert instance.marker(record, Mode.ACTIVE).id
    assert instance.marker(record, Mode.STOPPED) == standby.Marker()


@EMPTYING
@pytest.mark.parametrize("when", ["running", "stopping"])
def test_a_folder_that_the_program_has_emptied_has_lost_nothing(tmp_path, is_named, empty, when):
    instance = Instance(tmp_path, is_named=is_named)
    marker = instance.marker(UNMARKED, Mode.ACTIVE)
    empty(instance)
    if when == "running":
        instance.marker(recorded(marker), Mode.ACTIVE)
    else:
        instance_data.InstanceData(instance.state, None, None).note_stop()
    assert instance.marker(recorded(marker), Mode.STOPPED).continues(marker)


@pytest.mark.parametrize(("is_named", "has_files"), [(False, True), (False, False), (True, True)])
def test_another_directory_may_hold_code_but_another_data_directory_needs_the_marker(tmp_path, is_named, has_files):
    instance = Instance(tmp_path, is_named=is_named)
    marker = instance.marker(UNMARKED, Mode.ACTIVE)
    other_directory(instance)
    if has_files:
        (instance.directory / "app.py").write_text("version 2")
    assert instance.marker(recorded(marker), Mode.STOPPED).continues(marker) == (has_files and not is_named)


def test_an_old_image_of_the_data_directory_alone_is_recognised(tmp_path):
    instance = Instance(tmp_path, is_named=True)
    first = instance.marker(UNMARKED, Mode.ACTIVE)
    image = shutil.copytree(instance.directory, tmp_path / "image")
    record = recorded(later := instance.marker(recorded(first), Mode.ACTIVE))
    shutil.copytree(image, instance.directory, dirs_exist_ok=True)
    assert not instance.marker(record, Mode.STOPPED).continues(later)


def test_data_directory_can_be_added_and_corrected_while_the_program_runs(tmp_path):
    instance = Instance(tmp_path)
    marker = instance.marker(UNMARKED, Mode.ACTIVE)
    instance.is_named = True
    instance.marker(recorded(marker), Mode.ACTIVE)
    other_directory(instance)
    instance.marker(recorded(marker), Mode.ACTIVE)
    assert instance.marker(recorded(marker), Mode.STOPPED).continues(marker)
    assert (instance.directory / data_files.MARKER_COPY).exists()


def test_a_new_data_directory_stays_empty_until_the_program_is_ready(tmp_path):
    instance = Instance(tmp_path, is_named=True)
    (instance.directory / "dump").unlink()
    assert instance.marker(UNMARKED, Mode.ACTIVE, starting=True) == standby.Marker()
    assert not list(instance.directory.iterdir())
    assert instance.marker(UNMARKED, Mode.ACTIVE).id


def test_a_standby_from_an_old_image_gets_a_new_marker_instead_of_catching_up(tmp_path: pathlib.Path) -> None:
    instance = Instance(tmp_path)
    old = instance.marker(UNMARKED, Mode.ACTIVE)
    assert instance.marker(recorded(standby.Marker(old.id, old.count + 1), R2), Mode.STANDBY).id != old.id


def test_a_standby_that_refills_an_emptied_folder_does_not_get_its_marker_back(
    tmp_path: pathlib.Path,
) -> None:
    instance = Instance(tmp_path)
    instance.marker(UNMARKED, Mode.ACTIVE)
    data = instance_data.InstanceData(instance.state, str(instance.directory))
    (instance.state / "dump").unlink()
    data.unmark_if_emptied()
    (instance.state / "dump").write_text("nothing")
    assert data.marker() == standby.Marker()


@pytest.mark.parametrize(("is_plain", "mode"), [(False, "stopped"), (True, "unknown")])
def test_the_last_report_of_an_instance_does_not_describe_the_same_role_without_standby(tmp_path, is_plain, mode):
    layout = Instance(tmp_path).layout
    stopped = active_state.State(Mode.STOPPED, active_state.own_process())
    active_state.write_state(layout.nodes / "node", "r1", stopped)
    running = [active_roles.WorkerSummary("node", ("r1",), stopped=False)]
    assert active_roles.instance_state(layout, running, "r1", active_roles.DataSettings(is_plain=is_plain)).mode == mode


@pytest.mark.parametrize(
    ("files", "is_same"),
    [({"dump": "sales"}, True), ({"dump": "stale"}, False), ({"dump": "sales", "index": "1"}, False)],
)
def test_data_that_was_copied_without_its_marker_is_recognised_by_its_content(tmp_path, files, is_same):
    instance = Instance(tmp_path, is_named=True)
    record = recorded(marker := instance.marker(UNMARKED, Mode.ACTIVE))
    data = instance_data.InstanceData(instance.state, "", str(instance.directory))
    data.note_stop()
    shutil.rmtree(instance.directory)
    instance.directory.mkdir()
    for name, text in files.items():
        (instance.directory / name).write_text(text)
    assert (instance.marker(record, Mode.STOPPED) == marker) == is_same
    data.restore_marker_copy()
    (instance.directory / "dump").write_text("more sales")
    assert instance.marker(record, Mode.ACTIVE).continues(marker) == is_same


def test_a_data_directory_that_was_moved_keeps_its_marker_when_the_program_runs_again(tmp_path):
    instance = Instance(tmp_path, is_named=True)
    record = recorded(marker := instance.marker(UNMARKED, Mode.ACTIVE))
    instance.directory = instance.directory.rename(tmp_path / "disk")
    assert instance.marker(record, Mode.ACTIVE).continues(marker)
