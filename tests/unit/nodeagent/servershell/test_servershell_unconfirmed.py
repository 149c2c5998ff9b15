"""The time of an unconfirmed revision on one server, on clocks that jump and over restarts."""

import pytest

from coordinator import names
from coordinator.hop import ledger
from coordinator.propagation import mirror
from coordinator.propagation.protocol import effective, objects
from nodeagent.servershell.restarts import revert_timer
from tests.simulation import disk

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
