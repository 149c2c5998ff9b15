"""Tests members whose disks disagree: disks restored from old copies, and committed entries that a group has lost."""

import msgspec
import pytest

from coordinator.store import mvcc, port
from coordinator.store.backends.raft import commit_notes, core, log, lost_commits, messages
from coordinator.store.backends.raft.disk import journal, recovery, snapshot
from tests.support import store_disk
from tests.unit.coordinator.store.raft_scenario import ONE, THREE, TWO, append, entries, leader, member, receive, sent
from tiercast_core import names


def test_committed_entry_is_not_truncated_for_a_leader_that_lacks_it() -> None:
    kept = member(1, 1, 1)
    kept.persisted_commit = 2
    assert sent(receive(kept, TWO, append(2, (1, 1), 2))) == []
    assert kept.log.last == log.Position(3, 1)
    assert kept.conflicting_members == {TWO: log.Position(2, 2)}


def test_entry_not_known_to_be_committed_is_truncated_as_usual() -> None:
    kept = member(1, 1, 1)
    kept.persisted_commit = 2
    receive(kept, TWO, append(2, (2, 1), 2))
    assert kept.log.last == log.Position(3, 2)
    assert kept.conflicting_members == {}


@pytest.mark.parametrize(
    ("committed", "lost"),
    [((2, 1), False), ((2, 3), True), ((9, 1), True)],
    ids=["held", "another entry is there", "beyond the end"],
)
def test_member_has_every_committed_entry_after_a_read_barrier(committed: tuple[int, int], lost: bool) -> None:
    leads = leader(1, 1, 1)
    receive(leads, TWO, messages.AppendResponse(leads.term, success=True, index=4, round=0), 9.0)
    claims = {THREE: messages.LogSummary(1, committed[0], log.Position(*committed))}
    assert bool(lost_commits.find_missing(leads, claims, ())) is lost
    assert bool(lost_commits.find_missing(leads, {}, [port.CommitPoint("", *committed)])) is lost


def test_members_with_a_diverged_log_are_ignored_until_they_discard_it() -> None:
    kept = member(1, 1, 1)
    kept.persisted_commit = 3
    kept.handle(messages.LogSummaryReceived(TWO, messages.LogSummary(5, 2, log.Position(2, 4))), 0.1)
    assert kept.is_isolated, "nobody leads it"
    assert receive(kept, TWO, append(5, (2, 4), 4)) == ()
    receive(kept, THREE, append(6, (3, 1)))
    assert not kept.is_isolated, "a majority shares its history"
    kept.handle(messages.LogSummaryReceived(TWO, messages.LogSummary(5, 40, log.Position(40, 5))), 0.2)
    assert TWO in kept.conflicting_members, "it went on with the other history"
    kept.handle(messages.LogSummaryReceived(TWO, messages.LogSummary(5, 0, log.NOTHING)), 0.2)
    assert kept.conflicting_members == {}


def test_a_member_that_lost_entries_is_notified_and_cannot_vote_until_it_has_caught_up() -> None:
    leads = leader(1, 1)
    receive(leads, TWO, messages.AppendResponse(leads.term, success=True, index=3, round=0), 9.0)
    greeting = messages.LogSummaryReceived(TWO, messages.LogSummary(1, 1, log.Position(1, 1)))
    reported = [message for to, message in sent(leads.handle(greeting, 9.1)) if to == TWO]
    assert messages.LostEntriesNotice(leads.term, 3, leads.log.last.term) in reported

    returned = member(1)
    outputs = receive(returned, TWO, messages.LostEntriesNotice(2, 3))
    assert messages.CatchUp() in outputs
    holds_all = messages.VoteRequest(4, log.Position(3, 2))
    assert any(one.granted for _to, one in sent(receive(returned, THREE, holds_all, 50.0)))
    ask = messages.VoteRequest(5, log.Position(2, 2))
    assert not any(one.granted for _to, one in sent(receive(returned, THREE, ask, 99.0)))
    returned.handle(messages.Tick(), 199.0)
    assert returned.raft_state is core.RaftState.FOLLOWER
    returned.handle(messages.CaughtUp(), 199.0)
    assert any(one.granted for _to, one in sent(receive(returned, THREE, msgspec.structs.replace(ask, term=6), 299.0)))


def denied(leads: core.Core, round_: int) -> list[tuple[str, messages.Frame]]:
    answer = messages.AppendResponse(leads.term, success=False, index=1, round=round_)
    return [(to, one) for to, one in sent(receive(leads, TWO, answer, 9.2)) if to == TWO]


def test_a_member_that_returns_with_other_entries_is_probed_again_and_then_notified() -> None:
    """The member's log is at least as long as what it acknowledged, so its log summary reveals no loss."""
    leads = leader(1, 1)
    receive(leads, TWO, messages.AppendResponse(leads.term, success=True, index=3, round=0), 9.0)
    leads.handle(messages.LogSummaryReceived(TWO, messages.LogSummary(1, 9, log.Position(1, 1))), 9.1)
    leads.handle(messages.Reconnected(TWO), 9.1)
    ((_to, probe),) = denied(leads, 0)
    assert denied(leads, 0) == [], "an answer to an older message says nothing, and nothing is sent at once for it"
    reported = [one for _to, one in denied(leads, probe.round)]
    assert messages.LostEntriesNotice(leads.term, 3, leads.term) in reported

    returned = member(1, 1, 1, 1)
    assert messages.CatchUp() in receive(returned, TWO, messages.LostEntriesNotice(2, 3, 2))
    assert messages.CatchUp() not in receive(member(1, 1, 2), TWO, messages.LostEntriesNotice(2, 3, 2)), (
        "it has the entry"
    )


def test_member_that_reconnects_with_all_acknowledged_entries_is_not_suspected_of_loss() -> None:
    leads = leader(1, 1)
    receive(leads, TWO, messages.AppendResponse(leads.term, success=True, index=3, round=0), 9.0)
    assert leads.handle(messages.LogSummaryReceived(TWO, messages.LogSummary(2, 3, log.Position(3, 2))), 9.1) == ()


def test_commit_note_survives_reopening_and_is_a_no_op_for_older_versions() -> None:
    disk = store_disk.FakeFiles()
    recovery.create_member(disk, journal.Identity("c", ONE, (ONE, TWO, THREE)), store_disk.SeededRandom(1))  # type: ignore[arg-type]
    writer, _found = journal.open_journal(disk, store_disk.SeededRandom(2))
    writer.append(1, None, None, entries(1, 1, 1, 1))
    writer.write_commit_index(2)
    writer.append(1, None, None, entries(4, 1))
    writer.sync()
    found = journal.check(disk)
    assert (found.committed, found.raft_log.last.index) == (2, 4)


def test_idle_store_writes_no_commit_note() -> None:
    notes = commit_notes.CommitIndexSchedule(0, alone=False)
    notes.schedule(7, 3, 10.0)
    assert notes.at == 10.0 + commit_notes.NOTE_S
    assert notes.take_index(7, 3) == 7
    notes.schedule(8, 3, 11.0)  # a lease was renewed, and nothing else happened
    assert notes.at == commit_notes.NEVER


def compacted(*terms: int, at: int) -> core.Core:
    """Return a member that has committed entries of these terms, and has compacted its log up to `at`."""
    made = member(*terms)
    last = made.log.last
    receive(made, TWO, append(last.term, (last.index, last.term), commit=last.index))
    made.handle(messages.Snapshotted(at), 0.1)
    assert made.log.term_at(at - 1) is None
    return made


@pytest.mark.parametrize(("claimed", "differs"), [((2, 1), False), ((2, 7), True), ((4, 3), False)])
def test_conflict_with_a_compacted_entry_is_still_detected(claimed: tuple[int, int], differs: bool) -> None:
    kept = compacted(1, 1, 3, 3, 4, at=5)
    claim = messages.LogSummary(7, 9, log.Position(*claimed))
    kept.handle(messages.LogSummaryReceived(THREE, claim), 0.1)
    assert (THREE in kept.conflicting_members) is differs
    assert bool(lost_commits.find_missing(kept, {THREE: claim}, ())) is differs


def test_leader_reveals_where_logs_diverge_even_after_compaction() -> None:
    leads = leader(1, 1, 3, 3)
    receive(leads, TWO, messages.AppendResponse(leads.term, success=True, index=5, round=0), 9.0)
    leads.handle(messages.Snapshotted(5), 9.0)
    leads.handle(messages.LogSummaryReceived(THREE, messages.LogSummary(2, 2, log.Position(2, 2))), 9.0)
    shown = [
        one.prev
        for beat in range(2 * 20 + 2)  # also after a long time without a response
        for to, one in sent(leads.handle(messages.Tick(), 9.2 + beat * core.HEARTBEAT_S))
        if to == THREE and isinstance(one, messages.AppendEntries)
    ]
    assert set(shown) == {log.Position(2, 1)}
    kept = member(1, 2)
    kept.persisted_commit = 2
    receive(kept, TWO, messages.AppendEntries(leads.term, shown[0], (), 5, 0))
    assert kept.is_isolated


@pytest.mark.parametrize(
    ("terms", "installed"),
    [
        ((log.NOTHING, log.Position(1, 1)), True),
        ((log.NOTHING, log.Position(1, 1), log.Position(3, 4)), False),
        ((log.Position(8, 9),), True),
        ((), True),
    ],
    ids=["the same", "another from the third on", "too long ago to know", "an older program"],
)
def test_snapshot_from_a_diverged_log_replaces_no_committed_entry(
    terms: tuple[log.Position, ...], installed: bool
) -> None:
    kept = member(1, 1, 1)
    kept.persisted_commit = 3
    receive(kept, TWO, append(9, (9, 9)))
    assert kept.would_discard_committed(TWO, log.Position(9, 9), terms) is not installed
    assert kept.is_isolated is not installed


def test_log_remembers_the_terms_of_compacted_entries() -> None:
    of = (1, 1, 2, 5, 5, 5, 6, 9, 9, 12)
    held = log.Log(log.NOTHING, entries(1, *of))
    for at in (2, 3, 7, 9):
        held.compact(at)
        assert [held.past_term(index) for index in range(11)] == [0, *of]
        reported = log.Log(held.prev)
        reported.restore_term_starts(held.term_starts(at))
        assert [reported.past_term(index) for index in range(at + 1)] == [0, *of[:at]]


def test_terms_in_a_snapshot_header_fit_into_the_bytes_that_older_versions_read() -> None:
    """Older versions read only the start of the file to find the snapshot's last position, and skip the rest."""
    held = log.Log(log.Position(2**40, 2**40))
    held.append(log.Entry(2**40 + at, 2**40 + at, log.NOOP, b"") for at in range(1, 2 * log.TERMS))
    terms = held.term_starts(held.last.index)
    assert len(terms) == log.TERMS
    members = tuple("m" * 64 for _ in range(5))
    header = snapshot.Header(snapshot.FORMAT, names.ClusterId("c" * 64), held.last, members, terms)
    file = b"".join(snapshot.encode(header, mvcc.State()))
    assert snapshot.last_position("snapshot", file[: snapshot.HEADER_BYTES]) == held.last
