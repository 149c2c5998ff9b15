"""The time of an unconfirmed revision on one server, on clocks that jump and over restarts."""

import msgspec
import pytest

from nodeagent.servershell.restarts import owed_changes, revert_timer
from tests.security import cluster
from tests.simulation import disk
from tests.unit.nodeagent.servershell import application_server
from tiercast_core import names
from tiercast_core.hop import ledger
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import effective, id_ranges, objects, restarts

PREVIOUS = objects.RevisionPointer(4, names.Digest("a" * 64), 10)


def target(revision: int = 5, seconds: float | None = 60.0, seq: int = 1) -> objects.Target:
    unconfirmed = None if seconds is None else objects.Unconfirmed(PREVIOUS, seconds)
    pointer = objects.RevisionPointer(revision, names.Digest("b" * 64))
    return objects.Target(1, seq, pointer, None, names.RolloutId("r"), 1, None, unconfirmed)


def test_the_time_expires_once_and_a_confirmation_ends_it() -> None:
    one = revert_timer.RevertTimer(None)
    assert one.update(target(), 100.0)
    assert one.deadline == 160.0
    assert not one.poll_expired(159.9)
    assert one.poll_expired(160.0)
    assert not one.poll_expired(161.0)
    assert one.expired
    assert not one.update(target(seq=2), 162.0), "another target of the same revision gives no more time"
    assert one.expired
    assert not one.update(target(seconds=None, seq=3), 170.0)
    assert not one.expired


@pytest.mark.parametrize(("machine", "left"), [("boot 1", 20.0), ("boot 2", None)])
def test_it_goes_on_after_a_restart_of_servershell_and_ends_with_one_of_the_machine(
    machine: str, left: float | None
) -> None:
    signed = mirror.SignedTarget(b"", target())
    again = revert_timer.RevertTimer(signed)
    assert again.expired, "until it is known when it began"
    again.resume(signed.content, effective.ConfirmationStart(target().version, "boot 1", 100.0), machine)
    assert again.expired is (left is None)
    assert again.restarted is (left is None)
    assert again.deadline == (None if left is None else 140.0 + left)
    assert not again.update(target(), 140.0)


def test_the_begin_of_another_revision_counts_for_nothing() -> None:
    signed = mirror.SignedTarget(b"", target())
    again = revert_timer.RevertTimer(signed)
    again.resume(signed.content, effective.ConfirmationStart(target(4).version, "boot 1", 100.0), "boot 1")
    assert again.expired


def test_the_ledger_keeps_when_it_began_and_a_damaged_file_says_nothing() -> None:
    files = disk.MemoryDisk()
    began = effective.ConfirmationStart(names.Version(1, 5), "boot 1", 12.5)
    assert ledger.ConfigCache(files).unconfirmed_accepted_at() is None
    ledger.ConfigCache(files).record_unconfirmed(began)
    assert ledger.ConfigCache(files).unconfirmed_accepted_at() == began
    files.files[ledger.UNCONFIRMED] = files.files[ledger.UNCONFIRMED][:-1] + b"?"
    assert ledger.ConfigCache(files).unconfirmed_accepted_at() is None


def undo(revision: int) -> objects.Target:
    change = objects.PendingChange(revision, objects.RestartConditions(keep=1, kind=restarts.REVERT))
    policy = objects.RestartPolicy("", pending=(change,))
    return msgspec.structs.replace(target(revision, None, seq=revision), window=policy)


@pytest.mark.parametrize(("machine", "deadline"), [("boot 1", 160.0), ("boot 2", None)])
def test_the_deadline_of_an_undone_revision_survives_a_restart(machine: str, deadline: float | None) -> None:
    before, runs = revert_timer.RevertTimer(None), target().version
    before.update(target(), 100.0)
    again = revert_timer.RevertTimer(mirror.SignedTarget(b"", undo(6)))
    again.resume(undo(6), effective.ConfirmationStart(runs, "boot 1", 100.0), machine)
    again.restore(before.undone_deadlines(undo(6)))
    again.update(undo(6), 120.0)
    assert (again.deadline, bool(again.overdue_return(runs))) == (deadline, deadline is None)
    again.poll_expired(160.0)
    assert again.overdue_return(runs) == PREVIOUS.revision
    again.forget_before(undo(6).version)
    assert again.undone_deadlines(undo(6)) == ()


def test_a_second_undo_keeps_the_deadline_of_the_first() -> None:
    timer = revert_timer.RevertTimer(None)
    second = msgspec.structs.replace(target(7, seq=7), unconfirmed=objects.Unconfirmed(undo(6).active, 600.0))
    for now, one in enumerate((target(), undo(6), second, undo(8)), 100):
        timer.update(one, now)
    assert timer.poll_expired(160.0)
    assert timer.overdue_return(target().version) == PREVIOUS.revision


def test_an_overdue_undo_leaves_the_queue_of_a_later_change_at_any_size() -> None:
    timer, body = revert_timer.RevertTimer(None), application_server.document()
    later = objects.PendingChange(7, objects.RestartConditions(keep=1))
    changes = (restarts.with_servers(one, ["n1"], ["n1"]) for one in (*undo(6).restart_policy.pending, later))
    own = cluster.Cluster().own("n1").admissions[cluster.sid("n1")].content
    policy = objects.RestartPolicy("", pending=tuple(changes), queued_ranges=id_ranges.encode([own.server_id], ()))
    newest = msgspec.structs.replace(undo(7), window=policy)
    timer.update(target(), 100.0)
    timer.update(newest, 170.0)
    switch = owed_changes.RevisionSwitch(newest, body, target().version, newest.version, 0, timer)
    assert not switch.for_next_start(own, undo(6).version).target.restart_policy.is_queued(own.server_id)
