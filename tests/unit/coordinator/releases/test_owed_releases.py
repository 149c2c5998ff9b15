"""The pure parts of owed releases: what `decide_owed` does next, and which releases a full list keeps."""

import pytest

from coordinator.releases.rollout.planning import owed_releases
from coordinator.releases.rollout.rules import decide
from coordinator.releases.rollout.rules.decide import Finish, ObservedOwed, Revert, Stop, Wait
from coordinator.state.rollout_record import Policy, Record, State
from tiercast_core import names

OWN_FAILURE = decide.OwedFailure("a1 failed", is_sole_cause=True)
SHARED_FAILURE = decide.OwedFailure("a2 failed", is_sole_cause=False)


def release(number=1, *, auto_revert=False, **fields):
    return Record(f"r{number}", "ann", "", 0.0, names.Version(1, number), Policy(auto_revert=auto_revert), **fields)


def failing(*failures, **fields):
    return ObservedOwed(unstarted=("b1",), unproven=("a1", "a2"), failures=failures, **fields)


@pytest.mark.parametrize(
    ("record", "observed", "expected"),
    [
        (release(), failing(), Wait("servers")),
        (release(), failing(OWN_FAILURE), Stop("a1 failed")),
        (release(auto_revert=True), failing(OWN_FAILURE, SHARED_FAILURE), Revert("a1 failed")),
        (release(auto_revert=True), failing(SHARED_FAILURE, OWN_FAILURE), Stop("a2 failed")),
        (release(auto_revert=True, state=State.PAUSED), failing(OWN_FAILURE), Wait("operator")),
        (release(is_replaced=True), failing(OWN_FAILURE, has_rollout_in_progress=True), Wait("servers")),
    ],
)
def test_a_failure_reverts_only_a_running_release_that_alone_explains_it(record, observed, expected):
    assert decide.decide_owed(record, observed) == expected


@pytest.mark.parametrize(
    ("record", "observed", "expected"),
    [
        (release(auto_revert=True), ObservedOwed(), Finish()),
        (release(), ObservedOwed(unproven=("a1",), failures=(OWN_FAILURE,)), Finish()),
        (release(auto_revert=True), ObservedOwed(unproven=("a1",)), Wait("servers")),
        (release(auto_revert=True, state=State.STOPPED), ObservedOwed(unproven=("a1",)), Finish()),
        (release(is_replaced=True), failing(), Finish()),
    ],
)
def test_a_release_ends_when_no_server_can_start_it_or_cause_its_revert(record, observed, expected):
    assert decide.decide_owed(record, observed) == expected


@pytest.mark.parametrize("state", [State.PAUSED, State.STOPPED])
def test_a_full_list_drops_its_oldest_running_release_and_keeps_a_halted_one(state):
    full = (release(0, state=state), *map(release, range(1, owed_releases.KEPT)))
    assert owed_releases.append_release(full, release(99)) == (full[0], *full[2:], release(99))
    assert owed_releases.append_release(full[:-1], release(99)) == (*full[:-1], release(99))


def test_the_list_grows_beyond_its_limit_if_every_release_is_halted():
    full = tuple(release(number, state=State.PAUSED) for number in range(owed_releases.KEPT))
    assert owed_releases.append_release(full, release(99)) == (*full, release(99))
