"""A server agent marks the data of its instances, and notices when that data is gone."""

import os
import pathlib
import shutil

import pytest
from msgspec.structs import replace

from coordinator.config import standby
from coordinator.host import settings
from coordinator.propagation.failover import copies, records
from nodeagent.servershell.standbys import active_roles
from nodeagent.supervision import active_state, instance_data
from nodeagent.supervision.active_state import Mode

R1, R2 = standby.Instance("n1", "r1"), standby.Instance("n2", "r2")
UNMARKED = records.Record("group:g", holder=R1, fence=1, started=True)


class Instance:
    """r1, whose role host is too old to report its `directory`."""

    def __init__(self, root: pathlib.Path) -> None:
        self.layout, self.directory, self.marking = settings.Layout(root), root / "data", copies.Marking()
        self.state = self.layout.state / "r1"
        for folder in (self.state / "files", self.layout.nodes / "node", self.directory):
            folder.mkdir(parents=True)
        for folder in (self.state, self.directory):
            (folder / "dump").write_text("sales")

    def marker(self, record: records.Record, mode: Mode, now: float = 0.0) -> standby.Marker:
        state = active_state.State(mode, active_state.own_process(), synced_s=active_state.now_s())
        active_state.write_state(self.layout.nodes / "node", "r1", state)
        told = active_roles.state(
            self.layout, (), "r1", str(self.directory), lambda told: self.marking.due(record, R1, told, now)
        )
        return told.marker


def recorded(marker: standby.Marker, holder: standby.Instance = R1) -> records.Record:
    return replace(UNMARKED, holder=holder, copies=(records.Copy(R1, "id1", marker),))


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
    instance.directory = pathlib.Path(shutil.copytree(instance.directory, f"{instance.directory}2"))


@pytest.mark.parametrize(
    "lose",
    [
        lambda one: shutil.rmtree(one.state),
        lambda one: (one.state / "dump").unlink(),
        lambda one: (one.directory / "dump").rename(one.directory / "left.pid"),
        lambda one: (one.state / instance_data.MARKER).write_bytes(b"\xff{"),
        lambda one: (
            (one.state / instance_data.MARKER).unlink() or os.mkfifo(one.state / instance_data.MARKER)
        ),
        other_directory,
    ],
    ids=["deleted state", "emptied state", "emptied directory", "damaged marker", "pipe", "other directory"],
)
def test_a_holder_that_has_lost_its_data_gets_no_new_marker(tmp_path: pathlib.Path, lose) -> None:
    instance = Instance(tmp_path)
    record = recorded(instance.marker(UNMARKED, Mode.ACTIVE))
    lose(instance)
    assert instance.marker(record, Mode.ACTIVE) == instance.marker(record, Mode.STOPPED) == standby.Marker()


def test_a_standby_from_an_old_image_gets_a_new_marker_instead_of_catching_up(tmp_path: pathlib.Path) -> None:
    instance = Instance(tmp_path)
    old = instance.marker(UNMARKED, Mode.ACTIVE)
    assert instance.marker(recorded(standby.Marker(old.id, old.count + 1), R2), Mode.STANDBY).id != old.id


def test_a_standby_that_refills_an_emptied_folder_does_not_get_its_marker_back(
    tmp_path: pathlib.Path,
) -> None:
    instance = Instance(tmp_path)
    instance.marker(UNMARKED, Mode.ACTIVE)
    data = instance_data.Data(instance.state, str(instance.directory))
    (instance.state / "dump").unlink()
    data.unmark_if_emptied()
    (instance.state / "dump").write_text("nothing")
    assert data.marker() == standby.Marker()
