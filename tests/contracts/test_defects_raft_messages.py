"""Tests that an extra, duplicated or late message never makes a member lose acknowledged state."""

import pytest

from coordinator.store.backends.raft import log
from tests.contracts import defects, machines

pytestmark = pytest.mark.filterwarnings("ignore:unclosed file:ResourceWarning")  # pysyncobj leaves files open


def test_a_duplicate_append_does_not_truncate_committed_entries(member: machines.MemberFactory) -> None:
    follower = member()
    follower.receive_append("m2", 1, log.NOTHING, (1,), 0)
    follower.receive_append("m2", 1, log.Position(1, 1), (1, 1), 1)
    follower.receive_append("m2", 1, log.Position(3, 1), (), 3)
    assert follower.committed == 3
    follower.receive_append("m2", 1, log.NOTHING, (1,), 0)
    with defects.fails_on_pysyncobj():
        assert not follower.grants_vote("m3", 2, log.Position(1, 1))


def test_a_duplicate_vote_is_counted_once(member: machines.MemberFactory) -> None:
    candidate = member(machines.FIVE)
    candidate.start_election()
    candidate.receive_vote("m2")
    assert not candidate.is_leader, "two of five votes are not a majority"
    candidate.receive_vote("m2")
    with defects.fails_on_pysyncobj():
        assert not candidate.is_leader
    candidate.receive_vote("m3")
    assert candidate.is_leader


def test_an_append_response_from_an_earlier_term_commits_nothing(member: machines.MemberFactory) -> None:
    leader = member()
    leader.start_election()
    leader.receive_vote("m2")
    index = leader.propose()
    before = leader.committed
    leader.receive_append_response("m2", leader.term - 1, index)
    with defects.fails_on_pysyncobj():
        assert leader.committed == before
    leader.receive_append_response("m2", leader.term, index)
    assert leader.committed == index
