"""A server evaluates a new version against what the old version could do, and reports the result."""

import pytest

from nodeagent.servershell.upgrades import upgrade
from nodeagent.servershell.upgrades.upgrade import Failure, ProbationBaseline, Reachability, State
from tests.support import builders
from tiercast_core import names
from tiercast_core.artifacts import release
from tiercast_core.document import artifact_references, expansion, release_labels
from tiercast_core.propagation import role_states
from tiercast_core.propagation.protocol import messages

Level, Outcome = messages.Level, messages.Outcome


@pytest.mark.parametrize(
    ("needs", "workers", "reach", "result"),
    [
        (Reachability.NOTHING, "", Reachability.NOTHING, "2"),
        (Reachability.PARENT, "", Reachability.PARENT, "2"),
        (Reachability.PARENT, "", Reachability.NOTHING, "1"),
        (Reachability.COORDINATOR, "", Reachability.PARENT, "1"),
        (Reachability.NOTHING, "the relay is not ready", Reachability.COORDINATOR, "1"),
    ],
)
def test_a_new_version_must_achieve_what_the_old_one_did(needs, workers, reach, result):
    state = State("2", "1", ProbationBaseline(needs))
    assert upgrade.evaluate_probation(state, workers, reach, 0.0)[0].trial.started
    ended, _ = upgrade.evaluate_probation(state, workers, reach, upgrade.PROBATION_S)
    assert (ended.current, ended.trial, ended.failure is None) == (result, None, result == "2")


@pytest.mark.parametrize(("named", "expected"), [("0.9.0", "2"), ("0.12.0", "2"), ("0.13.0", "0.13.0"), ("3", "3")])
def test_a_server_does_not_return_to_a_release_that_is_too_old_to_connect(named, expected):
    document = builders.document()
    reference = artifact_references.Reference(f"{release.FAMILY}/{named}", "a" * 64)
    labelled = release_labels.with_releases(document, release_labels.of_document(document)._replace(current=reference))
    assert upgrade.Progress("", State("2"), "2").desired_version(expansion.expand(labelled)) == expected


def test_a_line_that_fails_during_probation_is_not_held_against_the_version():
    doubtful = State("1", failure=Failure("2", "cannot reach", Reachability.COORDINATOR))
    assert upgrade.clear_outdated_failure(doubtful, "2", Reachability.PARENT, 1e6) == doubtful
    assert upgrade.clear_outdated_failure(doubtful, "2", Reachability.COORDINATOR, upgrade.LINE_S).failure is None
    confirmed = upgrade.clear_outdated_failure(doubtful, "2", Reachability.COORDINATOR, 5.0)
    assert confirmed.failure == Failure("2", "cannot reach")
    assert upgrade.clear_outdated_failure(confirmed, "2", Reachability.COORDINATOR, 1e6) == confirmed
    assert upgrade.clear_outdated_failure(confirmed, "1", Reachability.NOTHING, 1e6).failure is None


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        (State("2", "1"), (Level.READY, Outcome.OK, "")),
        (State("1"), (Level.APPLIED, Outcome.OK, messages.UPGRADE_PENDING)),
        (State("2", "1", ProbationBaseline()), (Level.APPLIED, Outcome.OK, messages.UPGRADE_PENDING)),
        (State("1", failure=Failure("2", "x")), (Level.APPLIED, Outcome.FAILED, messages.UPGRADE_FAILED)),
    ],
)
def test_a_server_is_ready_only_with_a_proven_version_but_its_roles_count_as_ready(state, expected):
    ready = messages.AckState(names.Version(1, 2), "digest", Level.READY, Outcome.OK, messages.NO_EPOCH)
    shop = messages.RoleAck("shop", Level.READY, Outcome.OK)
    verdict = upgrade.adjust_ack(ready, upgrade.Progress("x86_64-3.11", state), "2", [shop])
    assert (verdict.level, verdict.outcome, verdict.code) == expected
    assert role_states.unready_roles(verdict) == frozenset()
