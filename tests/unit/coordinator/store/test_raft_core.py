"""Tests the Raft core with short message sequences, each of which has caused data loss in some Raft library.

The simulation covers long sequences.
"""

import pytest

from coordinator.store.backends.raft import core, leadership, log, messages
from tests.unit.coordinator.store.raft_scenario import (
    FIVE,
    FOUR,
    ONE,
    THREE,
    TWO,
    append,
    entries,
    leader,
    member,
    receive,
    sent,
)


@pytest.mark.parametrize("commit", [0, 1, 3])
def test_duplicate_old_append_does_not_truncate_later_entries(commit: int) -> None:
    follower = member()
    receive(follower, TWO, append(1, (0, 0), 1, 1, 1, commit=commit))
    outputs = receive(follower, TWO, append(1, (0, 0), 1))
    assert follower.log.last == log.Position(3, 1)
    assert not any(isinstance(o, messages.Persist) for o in outputs)
    assert sent(outputs) == [(TWO, messages.AppendResponse(1, success=True, index=1, round=0))]


def test_log_is_truncated_only_at_a_conflict_and_the_truncation_is_persisted() -> None:
    follower = member(1, 1, 1)
    outputs = receive(follower, TWO, append(2, (1, 1), 2))
    assert follower.log.last == log.Position(2, 2)
    (persist,) = (o for o in outputs if isinstance(o, messages.Persist) and o.entries)
    assert persist.cut == log.Position(1, 1)


def test_follower_does_not_commit_beyond_the_matched_index() -> None:
    follower = member(1, 1, 1)
    outputs = receive(follower, TWO, append(2, (1, 1), commit=3))
    assert [o.entries for o in outputs if isinstance(o, messages.Commit)] == [entries(1, 1)]


def test_vote_is_persisted_before_it_is_sent_and_granted_once_per_term() -> None:
    voter = member(1)
    outputs = receive(voter, TWO, messages.VoteRequest(2, log.Position(1, 1)))
    persist = next(o for o in outputs if isinstance(o, messages.Persist) and o.vote == TWO)
    assert outputs.index(persist) < len(outputs) - 1
    assert sent(outputs)[-1] == (TWO, messages.VoteResponse(2, granted=True))
    assert sent(receive(voter, THREE, messages.VoteRequest(2, log.Position(9, 1)))) == [
        (THREE, messages.VoteResponse(2, granted=False))
    ]
    again = member(1, term=2, vote=TWO)
    assert sent(receive(again, THREE, messages.VoteRequest(2, log.Position(9, 1)))) == [
        (THREE, messages.VoteResponse(2, granted=False))
    ]


@pytest.mark.parametrize(("last", "granted"), [((2, 1), False), ((3, 1), True), ((1, 2), True), ((9, 0), False)])
def test_candidate_whose_log_is_not_up_to_date_gets_no_vote(last: tuple[int, int], granted: bool) -> None:
    voter = member(1, 1, 1)
    assert sent(receive(voter, TWO, messages.VoteRequest(2, log.Position(*last))))[-1] == (
        TWO,
        messages.VoteResponse(2, granted=granted),
    )


def test_the_same_vote_twice_counts_once() -> None:
    candidate = member(members=(ONE, TWO, THREE, FOUR, FIVE))
    candidate.handle(messages.Tick(), 9.0)
    for _ in range(3):
        receive(candidate, TWO, messages.VoteResponse(1, granted=True, pre=True), 9.0)
    assert candidate.term == 0
    receive(candidate, THREE, messages.VoteResponse(1, granted=True, pre=True), 9.0)
    assert candidate.term == 1
    for _ in range(3):
        receive(candidate, TWO, messages.VoteResponse(1, granted=True), 9.0)
    assert candidate.leader_state is None
    receive(candidate, FOUR, messages.VoteResponse(1, granted=True), 9.0)
    assert candidate.leader_state is not None


def test_votes_of_another_term_or_of_a_non_member_are_ignored() -> None:
    candidate = member()
    candidate.handle(messages.Tick(), 9.0)
    assert receive(candidate, "non-member", messages.VoteResponse(1, granted=True, pre=True), 9.0) == ()
    receive(candidate, TWO, messages.VoteResponse(7, granted=True, pre=True), 9.0)
    receive(candidate, TWO, messages.VoteResponse(1, granted=True, pre=False), 9.0)
    assert candidate.term == 0


def test_partitioned_member_does_not_disrupt_a_healthy_leader() -> None:
    follower = member(1)
    receive(follower, TWO, append(1, (1, 1)), 5.0)
    assert receive(follower, THREE, messages.VoteRequest(9, log.Position(5, 1)), 5.1) == ()
    assert receive(follower, THREE, messages.VoteRequest(9, log.Position(5, 1), pre=True), 5.1) == ()
    assert follower.term == 1
    assert sent(receive(follower, THREE, messages.VoteRequest(9, log.Position(5, 1)), 5.1 + core.ELECTION_S)) != []


def test_pre_vote_changes_neither_term_nor_vote() -> None:
    voter = member(1)
    outputs = receive(voter, TWO, messages.VoteRequest(2, log.Position(1, 1), pre=True))
    assert sent(outputs) == [(TWO, messages.VoteResponse(2, granted=True, pre=True))]
    assert not any(isinstance(o, messages.Persist) for o in outputs)
    assert voter.term == 1


def test_response_from_another_term_is_not_an_acknowledgement() -> None:
    node = leader(1)
    outputs = receive(node, TWO, messages.AppendResponse(node.term - 1, success=True, index=2, round=9))
    assert outputs == ()
    outputs = receive(node, TWO, messages.AppendResponse(node.term, success=True, index=2, round=0))
    assert any(isinstance(o, messages.Commit) for o in outputs)


def test_entries_of_older_terms_are_not_committed_by_counting() -> None:
    node = leader(1, 1, members=(ONE, TWO, THREE, FOUR, FIVE))
    for other in (TWO, THREE, FOUR):
        outputs = receive(node, other, messages.AppendResponse(node.term, success=True, index=2, round=0))
        assert not any(isinstance(o, messages.Commit) for o in outputs)
    receive(node, TWO, messages.AppendResponse(node.term, success=True, index=3, round=0))
    outputs = receive(node, THREE, messages.AppendResponse(node.term, success=True, index=3, round=0))
    (commit,) = (o for o in outputs if isinstance(o, messages.Commit))
    assert [e.index for e in commit.entries] == [1, 2, 3]


def test_leader_counts_its_own_entry_only_after_it_is_durable() -> None:
    node = leader()
    receive(node, TWO, messages.AppendResponse(node.term, success=True, index=1, round=0))
    outputs = node.handle(messages.Propose(((1, b"x"),)), 9.1)
    assert [type(o) for o in outputs][:2] == [messages.Persist, messages.Accepted]
    lone = leader(members=(ONE, TWO, THREE, FOUR, FIVE))
    for other in (TWO, THREE):
        receive(lone, other, messages.AppendResponse(lone.term, success=True, index=1, round=0))
    lone.handle(messages.Propose(((1, b"x"),)), 9.1)
    for other in (TWO, THREE):
        outputs = receive(lone, other, messages.AppendResponse(lone.term, success=True, index=2, round=0))
    assert not any(isinstance(o, messages.Commit) for o in outputs)
    assert any(isinstance(o, messages.Commit) for o in lone.handle(messages.Persisted(lone.log.last), 9.1))


def test_a_read_waits_for_a_quorum_that_responded_after_the_request() -> None:
    node = leader()
    receive(node, TWO, messages.AppendResponse(node.term, success=True, index=1, round=0))
    outputs = node.handle(messages.Read(7), 9.1)
    (heartbeat, _other) = (m for _to, m in sent(outputs) if isinstance(m, messages.AppendEntries))
    assert not any(isinstance(o, messages.ReadReady) for o in outputs)
    outputs = receive(node, TWO, messages.AppendResponse(node.term, success=True, index=1, round=heartbeat.round - 1))
    assert not any(isinstance(o, messages.ReadReady) for o in outputs)
    outputs = receive(node, TWO, messages.AppendResponse(node.term, success=True, index=1, round=heartbeat.round))
    assert messages.ReadReady(7, 1) in outputs


def leader_after_a_read(members: tuple[str, ...], fastest: tuple[str, ...]) -> core.Core:
    """Return a leader whose first read has gone to every follower, and was confirmed by the `fastest` ones."""
    node = leader(members=members)
    for other in members[1:]:
        receive(node, other, messages.AppendResponse(node.term, success=True, index=1, round=0), 9.0)
    assert [to for to, _message in sent(node.handle(messages.Read(1), 9.0))] == list(members[1:])
    for other in (*fastest, *members[1:]):
        receive(node, other, messages.AppendResponse(node.term, success=True, index=1, round=1), 9.0)
    return node


@pytest.mark.parametrize(
    ("members", "fastest"), [((ONE, TWO, THREE), (THREE,)), ((ONE, TWO, THREE, FOUR, FIVE), (THREE, FIVE))]
)
def test_further_reads_go_only_to_the_fastest_majority_until_the_next_heartbeat(members, fastest) -> None:
    node = leader_after_a_read(members, fastest)
    for number in (2, 3):
        assert tuple(to for to, _message in sent(node.handle(messages.Read(number), 9.0))) == fastest
        response = messages.AppendResponse(node.term, success=True, index=1, round=number)
        ready = [messages.ReadReady(number, 1) in receive(node, other, response, 9.0) for other in fastest]
        assert ready == [False] * (len(fastest) - 1) + [True]
    node.handle(messages.Tick(), node.deadline)
    assert len(sent(node.handle(messages.Read(4), 9.2))) == len(members) - 1


def test_the_next_heartbeat_confirms_a_read_whose_follower_has_failed() -> None:
    node = leader_after_a_read((ONE, TWO, THREE), (THREE,))
    node.handle(messages.Read(2), 9.0)
    heartbeat = dict(sent(node.handle(messages.Tick(), node.deadline)))[TWO]
    response = messages.AppendResponse(node.term, success=True, index=1, round=heartbeat.round)
    assert messages.ReadReady(2, 1) in receive(node, TWO, response, 9.2)
    assert TWO in dict(sent(node.handle(messages.Read(3), 9.2)))


def test_a_read_goes_to_every_follower_while_the_fastest_one_is_writing() -> None:
    node = leader_after_a_read((ONE, TWO, THREE), (THREE,))
    node.handle(messages.Propose(((2, b"x"),)), 9.0)
    assert [to for to, _message in sent(node.handle(messages.Read(3), 9.0))] == [TWO, THREE]


def test_leader_serves_no_read_before_it_commits_an_entry_of_its_term() -> None:
    node = leader(1)
    node.handle(messages.Read(7), 9.1)
    outputs = receive(node, TWO, messages.AppendResponse(node.term, success=True, index=1, round=5))
    assert not any(isinstance(o, messages.ReadReady) for o in outputs)


def test_leader_without_a_quorum_steps_down_and_rejects_pending_reads() -> None:
    node = leader()
    receive(node, TWO, messages.AppendResponse(node.term, success=True, index=1, round=0))
    node.handle(messages.Read(7), 9.1)
    outputs = node.handle(messages.Tick(), 9.1 + core.QUORUM_S)
    assert messages.Declined(7) in outputs
    assert messages.LeaderChanged(node.term, None, leading=False) in outputs
    assert node.handle(messages.Propose(((8, b"x"),)), 11.0) == (messages.Declined(8),)
    assert node.handle(messages.Read(9), 11.0) == (messages.Declined(9),)


def test_a_slow_follower_has_a_bounded_amount_in_flight() -> None:
    node = leader()
    receive(node, TWO, messages.AppendResponse(node.term, success=True, index=1, round=0))
    big = bytes(leadership.APPEND_BYTES)
    outputs = node.handle(messages.Propose(tuple((at, big) for at in range(100))), 9.1)
    count = sum(len(m.entries) for to, m in sent(outputs) if to == TWO and isinstance(m, messages.AppendEntries))
    assert 0 < count <= leadership.MAX_IN_FLIGHT


def test_resigning_leader_transfers_leadership_to_the_most_up_to_date_member() -> None:
    node = leader(1)
    receive(node, TWO, messages.AppendResponse(node.term, success=True, index=1, round=0))
    receive(node, THREE, messages.AppendResponse(node.term, success=True, index=2, round=0))
    assert sent(node.handle(messages.TransferLeadership(), 9.2)) == [(THREE, messages.TimeoutNow(node.term))]
    assert node.leader_state is not None, "it remains the leader until another member is elected"
    assert member(1).handle(messages.TransferLeadership(), 9.2) == ()
    assert node.handle(messages.TransferLeadership(TWO), 9.2) == (), "it lacks an entry, and would not be elected"
    assert sent(node.handle(messages.TransferLeadership(THREE), 9.2)) == [(THREE, messages.TimeoutNow(node.term))]


def test_a_transferee_campaigns_immediately_and_gets_votes_despite_a_live_leader() -> None:
    transferee = member(1)
    receive(transferee, TWO, append(1, (1, 1)), 5.0)
    outputs = receive(transferee, TWO, messages.TimeoutNow(1), 5.1)
    request = messages.VoteRequest(2, log.Position(1, 1), is_transfer=True)
    assert sent(outputs) == [(TWO, request), (THREE, request)]
    voter = member(1)
    receive(voter, TWO, append(1, (1, 1)), 5.0)
    assert sent(receive(voter, ONE, request, 5.1)) == []  # a member ignores its own messages
    assert sent(receive(voter, THREE, request, 5.1)) == [(THREE, messages.VoteResponse(2, granted=True))]
    assert receive(transferee, TWO, messages.TimeoutNow(1), 5.2) == (), "a TimeoutNow from an earlier term is ignored"


def test_single_member_elects_itself_and_commits_its_durable_entries() -> None:
    lone = core.Core(ONE, (ONE,), log.Log(log.NOTHING), (0, None), lambda: 0.0)
    outputs = lone.handle(messages.Tick(), 0.0)
    assert [type(o) for o in outputs] == [messages.Persist, messages.LeaderChanged, messages.Persist]
    assert lone.handle(messages.Read(1), 0.0) == ()
    outputs = lone.handle(messages.Persisted(log.Position(1, 1)), 0.0)
    assert [type(o) for o in outputs] == [messages.Commit, messages.ReadReady]
    assert lone.handle(messages.Read(2), 0.0) == (messages.ReadReady(2, 1),)


def test_every_input_and_message_has_a_handler() -> None:
    assert set(core._HANDLERS) == set(messages.Input.__args__)
    assert set(core._MESSAGES) == set(messages.Message.__args__)


def acknowledge_log(machine: core.Core, other: str, now: float, *, full: bool = False) -> None:
    """Make a follower acknowledge the whole log and report whether its disk is full."""
    assert machine.leader_state is not None
    response = messages.AppendResponse(machine.term, success=True, index=machine.log.last.index, round=0, full=full)
    receive(machine, other, response, now)


def transferees(outputs: tuple[messages.Output, ...]) -> list[str]:
    return [to for to, message in sent(outputs) if isinstance(message, messages.TimeoutNow)]


def test_a_leader_with_a_full_disk_transfers_to_an_up_to_date_member_with_free_space() -> None:
    node = leader(1)
    acknowledge_log(node, THREE, 9.1)
    acknowledge_log(node, TWO, 9.1, full=True)
    assert transferees(node.handle(messages.DiskSpaceChanged(full=True), 9.1)) == [], (
        "one member with free space is no majority"
    )
    acknowledge_log(node, TWO, 9.3)
    assert transferees(node.handle(messages.Tick(), 9.4)) == [THREE]
    assert transferees(node.handle(messages.DiskSpaceChanged(full=False), 9.5)) == []


def test_leadership_is_not_transferred_to_a_member_that_lacks_entries_or_disk_space() -> None:
    node = leader(1, members=(ONE, TWO, THREE, FOUR, FIVE))
    for other, full in ((TWO, False), (THREE, False), (FOUR, True), (FIVE, False)):
        acknowledge_log(node, other, 9.1, full=full)
    node.handle(messages.Propose(((1, b"x"),)), 9.1)
    assert transferees(node.handle(messages.DiskSpaceChanged(full=True), 9.1)) == []
    acknowledge_log(node, TWO, 9.1)
    acknowledge_log(node, FOUR, 9.1, full=True)
    assert transferees(node.handle(messages.Tick(), 9.2)) == [TWO]
    assert transferees(node.handle(messages.TransferLeadership(FOUR), 9.2)) == [], "also not on behalf of its callers"


def test_member_with_a_full_disk_delays_its_campaign() -> None:
    follower = member(1)
    follower.handle(messages.DiskSpaceChanged(full=True), 0.1)
    receive(follower, TWO, append(1, (1, 1)), 5.0)
    assert follower.deadline > 5.0 + 2 * core.ELECTION_S, "the others campaign within two election timeouts"
    assert sent(follower.handle(messages.Tick(), follower.deadline)), "without them it leads all the same"


def test_proposals_are_rejected_while_no_majority_has_disk_space() -> None:
    node = leader(1)
    for other in (TWO, THREE):
        acknowledge_log(node, other, 9.1)
    assert not node.is_quorum_disk_full(9.1)
    acknowledge_log(node, TWO, 9.1, full=True)
    assert not node.is_quorum_disk_full(9.1), "this member and the third have free space"
    acknowledge_log(node, THREE, 9.1, full=True)
    assert node.is_quorum_disk_full(9.1)
    acknowledge_log(node, THREE, 9.1)
    assert not node.is_quorum_disk_full(9.1)
    node.handle(messages.DiskSpaceChanged(full=True), 9.1)
    assert node.is_quorum_disk_full(9.1)


def test_a_read_after_the_check_of_a_suspected_loss_does_not_wait_for_the_next_heartbeat() -> None:
    node = leader(1)
    last = node.log.last.index
    for other in (TWO, THREE):
        receive(node, other, messages.AppendResponse(node.term, success=True, index=last, round=0), 9.0)
    for _ in range(2):
        receive(node, TWO, messages.AppendResponse(node.term, success=False, index=0, round=0), 9.0)
    assert node.leader_state is not None
    assert node.leader_state.others[TWO].loss_check_round == 1
    receive(node, TWO, messages.AppendResponse(node.term, success=True, index=last, round=1), 9.0)
    requests = sent(node.handle(messages.Read(7), 9.0))
    assert [(to, message.round) for to, message in requests] == [(TWO, 2), (THREE, 2)]
    confirmation = messages.AppendResponse(node.term, success=True, index=last, round=2)
    assert messages.ReadReady(7, last) in receive(node, THREE, confirmation, 9.0)


@pytest.mark.parametrize(
    ("match", "silent_s", "catch_up_bytes", "compacted"),
    [
        pytest.param(4, 0, 10_000, 4, id="installed"),
        pytest.param(6, 10, 10_000, 6, id="catching up"),
        pytest.param(None, 300, 10_000, 4, id="loading"),
        pytest.param(None, 0, 100, 4, id="receiving"),
        pytest.param(10, 0, 10_000, 9, id="caught up"),
        pytest.param(4, 300, 10_000, 9, id="down"),
        pytest.param(4, 0, 100, 9, id="too far behind"),
        pytest.param(None, 300, 100, 9, id="down during the transfer"),
    ],
)
def test_leader_keeps_the_entries_that_a_follower_needs_after_a_snapshot(
    match: int | None, silent_s: float, catch_up_bytes: int, compacted: int
) -> None:
    node = leader(*[1] * 9)
    receive(node, TWO, messages.AppendResponse(node.term, success=True, index=10, round=0), 9.0)
    node.handle(messages.Snapshotted(4), 9.0)
    receive(node, THREE, messages.AppendResponse(node.term, success=False, index=0, round=0), 9.0)
    receive(node, THREE, messages.InstallResponse(node.term, log.Position(4, 1), 100), 9.0)
    if match is not None:
        receive(node, THREE, messages.AppendResponse(node.term, success=True, index=match, round=0), 9.0)
    node.handle(messages.Snapshotted(9, catch_up_bytes), 9.0 + silent_s)
    assert node.log.prev.index == compacted


@pytest.mark.parametrize("members", [(ONE, TWO, THREE), (ONE, TWO, THREE, FOUR, FIVE)])
def test_appends_may_wait_for_the_slower_followers_until_the_next_heartbeat(members: tuple[str, ...]) -> None:
    node, order = leader(members=members), members[:0:-1]

    def propose(data: bytes = b"small") -> set[str]:
        outputs = node.handle(messages.Propose(((1, data),)), 9.0)
        for other in order:
            receive(node, other, messages.AppendResponse(node.term, True, node.log.last_index, 0), 9.0)
        return {one.to for one in outputs if isinstance(one, messages.Send) and one.may_wait}

    propose()
    assert propose() == set(order[len(members) // 2 :])
    assert not propose(bytes(leadership.WAITING_BYTES + 1))
    node.handle(messages.Tick(), 9.0 + 2 * core.HEARTBEAT_S)
    order = members[1:]
    assert not propose()
    assert propose() == set(order[len(members) // 2 :])


@pytest.mark.parametrize(("last", "now", "is_due"), [(1, 1.0, True), (2, 1.0, False), (1, 0.5, False)])
def test_a_follower_stands_at_once_if_a_member_with_a_shorter_log_has_also_lost_the_leader(
    last: int, now: float, is_due: bool
) -> None:
    follower = member()
    receive(follower, TWO, append(1, (0, 0), 1, 1))
    receive(follower, THREE, messages.VoteRequest(2, log.Position(last, 1), pre=True), now)
    assert bool(sent(follower.handle(messages.Tick(), now))) == is_due
