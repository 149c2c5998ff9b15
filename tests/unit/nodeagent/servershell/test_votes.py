"""A server's stored votes: what survives a restart, whom it listens to, older coordinators, and `server promote`."""

import errno
import pathlib
import subprocess
import sys

import pytest
from msgspec.structs import replace

from nodeagent.servershell.standbys import active_roles, promotion, votes
from nodeagent.supervision import active_state
from tiercast.common import atomic_file, settings
from tiercast_core.document import standby
from tiercast_core.propagation.failover import records
from tiercast_core.propagation.protocol import activity

pytestmark = pytest.mark.anyio
R1, R2 = standby.Instance("n1", "r1"), standby.Instance("n2", "r2")
SETTINGS = records.Settings(
    (records.Member(R1, "10.2.0.11"), records.Member(R2, "10.2.0.12")),
    (records.Contact("n1", "id1", "10.2.0.11"), records.Contact("n2", "id2", "10.2.0.12")),
    (records.COORDINATOR, "n1", "n2"),
    15.0,
)
RECORD = records.Record("group:g", serial=3, settings=SETTINGS, holder=R1, fence=1, alone=True, started=True)


def server(root: pathlib.Path, server_id: str = "id2", run: int = 1) -> votes.Votes:
    """The agent of n2."""
    layout = settings.ServerDirectoryLayout(root)
    layout.nodes.mkdir(exist_ok=True)
    return votes.Votes(layout, server_id, run, lambda: [active_roles.WorkerSummary("node", ("r2",), stopped=True)])


def report(record: records.Record = RECORD, **vote) -> records.Report:
    return records.Report(records.Vote(record, **vote), (1, active_state.now_s()))


def mode(root: pathlib.Path) -> str | None:
    grant = active_state.read_grant(root / "nodes" / "node", "r2")
    return None if grant is None else grant.mode


async def test_a_promise_is_on_disk_before_it_is_reported(tmp_path: pathlib.Path) -> None:
    own = server(tmp_path)
    own.on_coordinator_reports("n2", [report(promised=(5, ""))])
    (sent,) = records.decode(await own.reports(["group:g", "unknown"]))
    assert sent.vote == server(tmp_path).participants["group:g"].vote == records.Vote(RECORD, (5, ""))
    assert server(tmp_path, "after joining again").participants == {}


async def test_a_server_that_cannot_store_its_vote_stays_silent(tmp_path: pathlib.Path) -> None:
    own = server(tmp_path)
    (tmp_path / votes.FILE).mkdir()
    own.on_coordinator_reports("n2", [report()])
    await own.advance()
    assert (records.decode(await own.reports(["group:g"])), mode(tmp_path)) == ((), None)


async def test_a_damaged_file_leaves_the_server_waiting_for_the_coordinator(tmp_path: pathlib.Path) -> None:
    (tmp_path / votes.FILE).write_bytes(b"\x93damaged")
    assert server(tmp_path).participants == {}


async def test_only_the_contacts_of_a_known_group_are_accepted(tmp_path: pathlib.Path) -> None:
    own, newer = server(tmp_path), report(replace(RECORD, serial=4))
    assert not own.on_server_reports("id1", [newer])
    own.on_coordinator_reports("n2", [report()])
    assert not own.on_server_reports("id9", [newer])
    assert own.on_server_reports("id1", [newer])


async def test_a_promotion_needs_a_confirmation_and_an_unreachable_holder(tmp_path: pathlib.Path) -> None:
    own, now = server(tmp_path), active_state.now_s()
    own.on_coordinator_reports("n2", [report()])
    assert promotion.respond(own, promotion.Request("r9"), now).refusal
    assert promotion.respond(own, promotion.Request("r2"), now).warning
    own.on_server_reports("id1", [replace(report(), instances=(activity.InstanceReport("r1", activity.ACTIVE),))])
    assert promotion.respond(own, promotion.Request("r2", 1), now).refusal
    assert not own.intents
    promotion.respond(own, promotion.Request("r2", 1), now + 60.0)
    participant = own.participants["group:g"]
    participant.tick(now + 60.0, own.intents["group:g"])
    assert (participant.record.holder, participant.record.settings.voters) == (R2, ("n2",))


HOST = """
import os, signal, sys, time
from nodeagent.supervision import lease_timer
timer = lease_timer.LeaseTimer()
timer.set(time.clock_gettime(time.CLOCK_BOOTTIME) + 0.2, int(sys.argv[1]))
if sys.argv[2] == "cancelled":
    timer.cancel()
else:
    os.kill(os.getpid(), signal.SIGSTOP)
"""


@pytest.mark.parametrize("lease", ["expires", "cancelled"])
def test_the_kernel_kills_the_program_of_a_stopped_role_host(lease: str) -> None:
    with subprocess.Popen(["sleep", "100"], start_new_session=True) as program:
        subprocess.run([sys.executable, "-c", HOST, str(program.pid), lease], check=False, timeout=30)
        program.terminate()
        assert program.wait() == (-9 if lease == "expires" else -15)


async def test_a_holder_with_a_full_disk_stays_silent_after_its_lease_has_expired(tmp_path, monkeypatch):
    own, record = server(tmp_path), replace(RECORD, holder=R2, cause=records.FIRST, started=False)
    clock = [active_state.now_s()]
    monkeypatch.setattr(active_state, "now_s", lambda: clock[0])

    async def exchange():
        backs = (1, clock[0])
        own.on_coordinator_reports("n2", [records.Report(records.Vote(record), backs, backs=backs)])
        await own.advance()
        return records.decode(await own.reports(["group:g"]))

    def full(*_arguments, **_options):
        raise OSError(errno.ENOSPC, "no space left on device")

    assert await exchange()
    assert await exchange()
    assert mode(tmp_path) == "active"
    with monkeypatch.context() as disk:
        disk.setattr(atomic_file, "replace", full)
        clock[0] += 1
        assert not await exchange()
        clock[0] += 60
        await own.advance()
        assert not records.decode(await own.reports(["group:g"]))
    assert await exchange()
