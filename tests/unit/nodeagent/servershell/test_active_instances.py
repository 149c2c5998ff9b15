"""What a server writes down of MIC's decisions, and what it says of its instances."""

import pathlib
from typing import Any

import msgspec
import pytest

from nodeagent.roles import process_params
from nodeagent.roles.programs import mode_tracker
from nodeagent.servershell.standbys import active_roles
from nodeagent.supervision import active_state
from nodeagent.supervision.active_state import Mode, ModeGrant, State
from tiercast import errors
from tiercast.common import settings
from tiercast_core import effects, names
from tiercast_core.host import procfs
from tiercast_core.propagation.failover import voting
from tiercast_core.propagation.protocol import activity, orders

REDIS, NODE, ID = names.RoleName("redis1"), names.NodeName("redis1@10.2.0.11"), names.ServerId("id")
WORKER = active_roles.WorkerSummary(NODE, (REDIS,), stopped=False)
CONTENDS = process_params.ProcessParams(command=("a",), standby=("b",), lease="30s")


@pytest.fixture
def nodes(tmp_path: pathlib.Path) -> pathlib.Path:
    """The folder of the worker nodes of a server."""
    made = settings.ServerDirectoryLayout(tmp_path).nodes
    made.mkdir()
    return made


def wanted(
    grant: ModeGrant | None,
    params: process_params.ProcessParams,
    present: mode_tracker.InstanceMode,
    now_s: float,
) -> mode_tracker.InstanceMode:
    machine = mode_tracker.ModeTracker(present, procfs.boot_id())
    machine.set_grant(grant)
    return machine.desired_mode(now_s, 10.0, has_rivals=params.lease is not None)


def carry_out_decision(
    nodes: pathlib.Path, *workers: active_roles.WorkerSummary, mode: str = "", until_s: float = 0.0
) -> activity.InstanceReport:
    layout = settings.ServerDirectoryLayout(nodes.parent)
    assert not mode or active_roles.write_grant(layout, workers, voting.Order(REDIS, mode, "10.2.0.12", until_s))
    return active_roles.instance_state(layout, workers, REDIS)


def test_a_decision_is_written_and_the_state_of_a_running_worker_is_reported(nodes: pathlib.Path) -> None:
    assert carry_out_decision(nodes, WORKER, mode="standby").mode == activity.UNKNOWN, "it runs, and has said nothing"
    assert active_state.read_grant(nodes / NODE, REDIS) == ModeGrant(Mode.STANDBY, "10.2.0.12", 0.0, procfs.boot_id())
    own = active_state.own_process()
    for mode, word in (("active", "active"), ("changing", "unknown"), ("stopped", "stopped")):
        active_state.write_state(nodes / NODE, REDIS, State(Mode(mode), own))
        assert carry_out_decision(nodes, WORKER).mode == word
    gone = effects.ProcessId(own.pid, own.start_ticks + 1, own.boot_id)
    active_state.write_state(nodes / NODE, REDIS, State(Mode.STOPPED, gone))
    assert carry_out_decision(nodes, WORKER).mode == activity.UNKNOWN, "another process wrote that"


def test_a_role_is_stopped_only_where_no_node_can_run_it(nodes: pathlib.Path) -> None:
    other = active_roles.WorkerSummary(names.NodeName("web1@10.2.0.11"), (names.RoleName("web1"),), stopped=False)
    leaving = active_roles.WorkerSummary(NODE, (), stopped=False)
    assert carry_out_decision(nodes).mode == activity.STOPPED
    assert carry_out_decision(nodes, other).mode == activity.STOPPED
    assert carry_out_decision(nodes, other, leaving).mode == activity.UNKNOWN
    assert carry_out_decision(nodes, msgspec.structs.replace(WORKER, stopped=True)).mode == activity.STOPPED


def test_an_instance_stops_in_time_for_the_end_of_its_lease(nodes: pathlib.Path) -> None:
    carry_out_decision(nodes, WORKER, mode="active", until_s=130.0)
    grant = active_state.read_grant(nodes / NODE, REDIS)
    assert grant is not None
    assert grant.until_s == 130.0
    assert wanted(grant, CONTENDS, mode_tracker.ACTIVE, 118.9) == mode_tracker.ACTIVE
    assert wanted(grant, CONTENDS, mode_tracker.ACTIVE, 119.0) == mode_tracker.STOPPED, "it takes 10 s to end"
    earlier = msgspec.structs.replace(grant, boot_id="before")
    assert wanted(earlier, CONTENDS, mode_tracker.ACTIVE, 101.0) == mode_tracker.STOPPED


def test_a_grant_that_cannot_be_written_is_reported(nodes: pathlib.Path) -> None:
    (nodes / NODE).write_text("in the way", encoding="utf-8")
    layout, stopped = settings.ServerDirectoryLayout(nodes.parent), msgspec.structs.replace(WORKER, stopped=True)
    assert not active_roles.write_grant(layout, (stopped,), voting.Order(REDIS, "stopped", "10.2.0.12", 0.0))


@pytest.mark.parametrize(
    ("lease", "present", "part"),
    [
        ("30s", mode_tracker.STOPPED, mode_tracker.STOPPED),
        ("30s", mode_tracker.ACTIVE, mode_tracker.ACTIVE),
        (None, mode_tracker.STOPPED, mode_tracker.ACTIVE),
    ],
)
def test_without_a_decision_one_with_rivals_does_not_start(
    lease: str | None, present: mode_tracker.InstanceMode, part: mode_tracker.InstanceMode
) -> None:
    params = msgspec.structs.replace(CONTENDS, lease=lease)
    assert wanted(None, params, present, 5.0) == part


def test_a_damaged_decision_stops_the_program(nodes: pathlib.Path) -> None:
    active_state.write_grant(nodes, REDIS, ModeGrant(Mode.ACTIVE))
    (nodes / active_state.FOLDER / f"{REDIS}.grant").write_bytes(b"{")
    assert active_state.read_grant(nodes, REDIS) == ModeGrant(Mode.STOPPED)


def test_decisions_count_once_in_order_for_one_run_of_one_server() -> None:
    class Keyring:
        def verify(self, raw: bytes, kind: str) -> bytes:
            assert kind == activity.KIND
            return raw

    keyring: Any = Keyring()

    def raw(count: int, boot: int = 7) -> bytes:
        number = orders.CommandSequenceNumber(1, 1, count)
        return msgspec.msgpack.encode(activity.Decisions(ID, boot, number, 0.0, ()))

    taken = orders.OrderVerifier(ID)
    assert taken.accept(raw(2), activity.KIND, activity.Decisions, keyring, 7).number.count == 2
    for late in (raw(2), raw(1), raw(3, boot=6)):
        with pytest.raises(errors.ConflictError):
            taken.accept(late, activity.KIND, activity.Decisions, keyring, 7)
    with pytest.raises(errors.SignatureError):
        taken.accept(b"\xc1", activity.KIND, activity.Decisions, keyring, 7)
