"""An idle standby group leaves the disk alone, and stays safe after power cuts, on failed disks and with other
releases.
"""

import os
import shutil

import msgspec
import pytest
from msgspec.structs import replace

from nodeagent.roles.programs import mode_tracker
from nodeagent.servershell.standbys import active_roles
from nodeagent.supervision import active_state, memory_directory, renewals
from nodeagent.supervision.active_state import Mode, State
from tiercast.common import settings
from tiercast_core.host import procfs
from tiercast_core.propagation.failover import voting


class Server:
    """The agent and the role host of one instance."""

    def __init__(self, root):
        self.layout = settings.ServerDirectoryLayout(root)
        self.node = self.layout.nodes / "node"
        self.node.mkdir(parents=True)
        self.host = renewals.Channel(root, self.node)

    def grant(self, until_s, mode="active"):
        workers = [active_roles.WorkerSummary("node", ("db",), stopped=False)]
        assert active_roles.write_grant(self.layout, workers, voting.Order("db", mode, "", until_s, 7))

    def report(self, mode, synced_s=0.0):
        self.host.write_state("db", State(mode, active_state.own_process(), synced_s))

    def hold_lease(self):
        self.report(Mode.ACTIVE)
        self.grant(100.0)
        self.grant(101.0)
        assert self.leases() == (100.0, 101.0)

    def leases(self):
        """Return the end of the lease on disk, and as the role host sees it."""
        return active_state.read_grant(self.node, "db").until_s, self.host.read_grant("db").until_s

    def synced_s(self):
        return [state.synced_s for state in active_state.states(self.layout.nodes, "db")]

    def is_state_in_memory(self):
        return active_state.state_path(self.node, "db").is_symlink()


@pytest.fixture
def memory(tmp_path, monkeypatch):
    folder = tmp_path / "memory"
    folder.mkdir()
    monkeypatch.setattr(memory_directory, "BASES", (str(folder),))
    monkeypatch.setattr(memory_directory, "_file_system", lambda _directory: "tmpfs")
    return folder


@pytest.fixture
def server(tmp_path, memory):
    assert memory.is_dir()
    return Server(tmp_path / "server")


def files_on_disk(server):
    return {path: (path.lstat().st_ino, path.lstat().st_mtime_ns) for path in server.node.rglob("*")}


def test_renewals_and_the_states_of_a_standby_do_not_touch_the_disk(server):
    server.hold_lease()
    server.report(Mode.STANDBY, 1.0)
    server.report(Mode.STANDBY, 2.0)
    before = files_on_disk(server)
    for second in range(102, 110):
        server.grant(float(second))
        server.report(Mode.STANDBY, float(second))
        assert (server.leases(), server.synced_s()) == ((100.0, second), [second])
    assert files_on_disk(server) == before


def test_any_other_instruction_goes_to_the_disk_and_ends_the_renewal(server):
    server.hold_lease()
    server.grant(100.0, "stopped")
    assert (server.host.read_grant("db").mode, server.leases()) == (Mode.STOPPED, (100.0, 100.0))


def test_any_other_mode_is_reported_on_the_disk(server):
    for mode in (Mode.STANDBY, Mode.STANDBY, Mode.CHANGING):
        server.report(mode)
    assert not server.is_state_in_memory()
    assert active_state.read_state(server.node, "db").mode is Mode.CHANGING


@pytest.mark.parametrize("is_memory_lost", [True, False])
def test_no_lease_and_no_state_is_valid_after_a_power_cut(server, monkeypatch, is_memory_lost):
    server.hold_lease()
    server.report(Mode.STANDBY, 1.0)
    server.report(Mode.STANDBY, 2.0)
    if is_memory_lost:
        memory_directory.remove_all(server.layout.root)
    monkeypatch.setattr(procfs, "boot_id", lambda: "the next boot")
    instance = mode_tracker.ModeTracker(mode_tracker.STOPPED, procfs.boot_id())
    instance.set_grant(renewals.Channel(server.layout.root, server.node).read_grant("db"))
    assert [instance.desired_mode(now_s, 5.0, has_rivals=False) for now_s in (1.0, 60.0)] == [mode_tracker.STOPPED] * 2
    assert server.synced_s() == []


def test_deleting_the_files_in_memory_does_not_shorten_the_lease(server):
    server.hold_lease()
    memory_directory.remove_all(server.layout.root)
    assert server.leases() == (100.0, 101.0)
    server.grant(102.0)
    assert server.leases() == (100.0, 102.0)


def test_a_role_host_of_an_earlier_release_gets_its_renewals_on_disk(server):
    server.hold_lease()
    active_state.write_state(server.node, "db", State(Mode.ACTIVE, active_state.own_process()))
    server.grant(102.0)
    assert server.leases() == (102.0, 102.0)


def test_an_agent_of_an_earlier_release_overrides_the_renewal_and_reads_the_state(server):
    server.hold_lease()
    active_state.write_grant(server.node, "db", replace(active_state.read_grant(server.node, "db"), until_s=90.0))
    assert server.leases() == (90.0, 90.0)
    server.report(Mode.STANDBY, 1.0)
    server.report(Mode.STANDBY, 2.0)
    assert server.is_state_in_memory()
    assert msgspec.json.decode((server.node / "active" / "db.state").read_bytes())["synced_s"] == 2.0


@pytest.mark.parametrize("fault", [{4: 0}, {6: 0, 7: 0, 5: 100}, {8: os.ST_RDONLY}], ids=["full", "inodes", "ro"])
def test_a_disk_that_may_reject_a_write_is_put_to_the_test(server, monkeypatch, fault):
    server.hold_lease()
    server.report(Mode.STANDBY, 1.0)
    server.report(Mode.STANDBY, 2.0)
    status = [fault.get(index, value) for index, value in enumerate(os.statvfs(server.node))]
    monkeypatch.setattr(os, "statvfs", lambda _path: os.statvfs_result(status))
    server.grant(102.0)
    server.report(Mode.STANDBY, 3.0)
    assert (server.leases(), server.is_state_in_memory()) == ((102.0, 102.0), False)


def test_the_disk_is_tested_at_intervals(server, monkeypatch):
    server.hold_lease()
    server.report(Mode.STANDBY, 1.0)
    later_s = active_state.now_s() + renewals.DISK_EVERY_S
    monkeypatch.setattr(active_state, "now_s", lambda: later_s)
    server.grant(100.0 + renewals.DISK_EVERY_S)
    server.report(Mode.STANDBY, 2.0)
    assert (len(set(server.leases())), server.is_state_in_memory()) == (1, False)


def test_without_usable_memory_everything_goes_to_the_disk(server, memory):
    server.hold_lease()
    shutil.rmtree(memory)
    server.grant(102.0)
    server.report(Mode.STANDBY, 1.0)
    server.report(Mode.STANDBY, 2.0)
    assert (server.leases(), server.synced_s()) == ((102.0, 102.0), [2.0])


def test_a_renewal_that_belongs_to_another_user_is_ignored(server, monkeypatch):
    server.hold_lease()
    server.grant(102.0)
    other_user = os.geteuid() + 1
    monkeypatch.setattr(os, "geteuid", lambda: other_user)
    assert server.leases() == (100.0, 101.0)
