"""The facts about machines: how a server measures them, and how the coordinator keeps and shows them."""

import os

import msgspec
import pytest

from coordinator.state import machine_table
from coordinator.status import machines
from nodeagent.servershell.monitoring import machine_probe
from nodeagent.supervision import active_state, orphans
from tests.unit.coordinator.programs import job_world
from tiercast.api import base, machine_facts, views
from tiercast.common import clock
from tiercast_cli.console.output import machine_text
from tiercast_core.host import procfs
from tiercast_core.propagation import operations

GIB = 1024**3


@pytest.mark.anyio
async def test_an_offline_server_keeps_its_last_facts_and_its_disk_warning_under_a_new_leader():
    system = await job_world.System().begin()
    system.connect()
    disks = (machine_facts.Disk("/", 20 * GIB, 10 * GIB), machine_facts.Disk("/srv", 20 * GIB, GIB))
    facts = machine_facts.Facts(system.world.clock.wall() + 90, "Debian", disks=disks)
    system.tree.answers[operations.MACHINE.name] = ("", msgspec.msgpack.encode(facts))
    for _ in range(2):
        await machines.reconcile(system.mic.ctx)
    system.tree.leave(system.n1)
    await machines.reconcile(system.mic.ctx)
    await system.change_leader()
    await machines.reconcile(system.mic.ctx)

    described = msgspec.convert(await system.ask(base.Verb.DESCRIBE, base.Describe("n1")), base.Described)
    assert (described.server.machine.age_s, described.server.machine.clock_offset_s) == (60, 90)
    assert machine_text.cells(described.server)[-3:] == ("1.0 GiB (5%) low", "+90.0 s", "1 m ago")
    status = await system.ask(base.Verb.STATUS)
    assert [(low["server"], low["disk"]["mount"], low["online"]) for low in status["low_disks"]] == [
        ("n1", "/srv", False)
    ]
    assert (await system.ask(base.Verb.STATUS, base.Status(site="central")))["low_disks"] == []
    for request, name, value in (
        (views.Metrics(), "tiercast_low_disk_free_bytes", GIB),
        (views.Metrics(machines=True), "tiercast_machine_facts_age_seconds", 60),
    ):
        families = {one["name"]: one for one in (await system.ask(base.Verb.METRICS, request))["families"]}
        assert [(one["labels"]["server"], one["value"]) for one in families[name]["samples"]] == [("n1", value)]


@pytest.mark.parametrize(
    ("size_gib", "free_gib", "inodes", "is_low"),
    [(20, 3, 90, False), (20, 1, 90, True), (4000, 100, 90, False), (20, 10, 2, True)],
)
def test_a_disk_is_low_by_its_share_its_size_and_its_inodes(size_gib, free_gib, inodes, is_low):
    assert machine_facts.Disk("/", size_gib * GIB, free_gib * GIB, inodes).is_low is is_low


def test_a_metered_or_large_site_is_polled_less_often():
    facts = machine_facts.Facts(0.0)
    small, large, metered = (machine_table.interval_s(facts, *site) for site in ((2, 2.0), (20, 2.0), (2, 30.0)))
    assert (large / small, metered / small) == pytest.approx((10, 15))


def test_a_server_measures_its_machine_and_its_running_programs(tmp_path):
    own = active_state.own_process()
    orphans.record_main_process(tmp_path, "ended", msgspec.structs.replace(own, start_ticks=own.start_ticks - 1))
    orphans.record_main_process(tmp_path, "shop", own)
    facts = machine_probe.measure(tmp_path, {"shop": tmp_path, "ended": tmp_path}, clock.SystemClock())
    assert operations.MACHINE.decode_response(operations.MACHINE.encode_response(facts)) == facts
    disk = os.statvfs(tmp_path)
    assert facts.disks[0].size_bytes == disk.f_blocks * disk.f_frsize
    assert 0 < facts.memory_available_bytes <= facts.memory_bytes
    assert list(facts.programs) == ["shop"]
    assert min(facts.programs["shop"].cpu_s, facts.programs["shop"].memory_bytes) > 0


@pytest.mark.parametrize(
    ("mount_options", "disk_options", "fstab_options", "state"),
    [
        ("rw", "rw", "defaults", "ok"),
        ("ro", "rw", "defaults", "ok"),  # a sandbox of systemd
        ("rw", "ro", None, "read_only"),
        ("rw", "rw,emergency_ro", None, "read_only"),
        ("ro", "ro", "defaults,errors=remount-ro", "read_only"),
        ("ro", "ro", None, "mounted_read_only"),
        ("ro", "ro", "noatime,ro", None),
    ],
)
def test_a_read_only_disk_is_a_fault_if_it_should_be_writable(
    tmp_path, monkeypatch, mount_options, disk_options, fstab_options, state
):
    for folder in ("self", "shop data"):
        (tmp_path / folder).mkdir()
    mount = f"{tmp_path}/shop\\040data"
    (tmp_path / "filesystems").write_text("\text4\n")
    (tmp_path / "self/mountinfo").write_text(f"1 1 8:1 / {mount} {mount_options} - ext4 /dev/x {disk_options}\n")
    (tmp_path / "fstab").write_text(f"# disks\n/dev/x {mount}/ ext4 {fstab_options}\n" if fstab_options else "")
    monkeypatch.setattr(procfs, "PROC", tmp_path)
    monkeypatch.setattr(machine_probe, "FSTAB", tmp_path / "fstab")
    states = [disk.state for disk in machine_probe.measure(tmp_path, {}, clock.SystemClock()).disks]
    assert [one.replace("nearly_full", "ok") for one in states] == ([state] if state else [])


def test_a_disk_that_was_writable_stays_a_fault_until_it_is_writable_again():
    table, states = machine_table.MachineFactsTable(), []
    for reported in ("mounted_read_only", "ok", "mounted_read_only", "mounted_read_only", "ok"):
        table.record_response(
            "n1", machine_facts.Facts(0.0, disks=(machine_facts.Disk("/srv", 9, 9, 9, reported),)), 0, 0
        )
        states.append(table.readings["n1"].disks[0].state)
    assert states == ["mounted_read_only", "ok", "read_only", "read_only", "ok"]


def test_the_cpu_time_of_a_program_does_not_fall_when_a_process_exits_or_the_program_restarts():
    times = machine_probe.CpuTimes()
    measured = [times.add("shop", leader, ticks) for leader, ticks in ((1, 50), (1, 20), (1, 30), (2, 5))]
    assert measured == [(50, 0), (50, 0), (60, 0), (5, 60)]
