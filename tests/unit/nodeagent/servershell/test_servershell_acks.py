"""What a server says of its roles: who is not well is named with the reason, and whoever is not named is ready."""

import pytest

from nodeagent.servershell import acks, events
from nodeagent.servershell.workers import node_set
from nodeagent.supervision import machine
from tests.unit.nodeagent.servershell import running_workers
from tiercast_core import effects, names, role
from tiercast_core.propagation.protocol import messages

VERSION, DIGEST = names.Version(1, 1), names.Digest("d")
READY = (messages.Level.READY, messages.Outcome.OK, "", "", "healthy")


def verdict_after_acks(workers: node_set.WorkerSet, **problems: tuple[object, ...]) -> messages.AckState:
    """Every node has reported its roles as ready, except for these."""
    for one in workers.nodes.values():
        reported = tuple(messages.RoleAck(name, *problems.get(name, READY)) for name in one.roles)  # type: ignore[arg-type]
        level = min(ack.level for ack in reported)
        one.update_ack(
            messages.AckState(VERSION, DIGEST, level, messages.Outcome.OK, names.Epoch(1, 1), roles=reported)
        )
    return acks.roll_up(VERSION, DIGEST, workers.nodes, placed=True)


def roles(workers: node_set.WorkerSet) -> list[str]:
    return sorted(name for one in workers.nodes.values() for name in one.roles)


def test_a_role_that_is_not_well_is_named_with_those_that_are_not_ready_yet() -> None:
    workers = running_workers.running()
    first, second, *_ = roles(workers)
    assert verdict_after_acks(workers).roles == ()
    starting = (messages.Level.APPLIED, messages.Outcome.OK, "starting", "", "progressing")
    assert verdict_after_acks(workers, **{second: starting}).roles == (), "a rollout is no trouble"
    ill = (messages.Level.APPLIED, messages.Outcome.OK, "probe_failed", "no answer", "degraded")
    verdict = verdict_after_acks(workers, **{first: ill, second: starting})
    assert (verdict.outcome, verdict.code) == (messages.Outcome.OK, "probe_failed")
    assert verdict.detail == f"{first}: no answer"
    assert [one.role for one in verdict.roles] == [first, second]


def test_changed_files_are_remarked_of_a_server_that_is_ready() -> None:
    workers = running_workers.running()
    first = roles(workers)[0]
    drifted = (messages.Level.READY, messages.Outcome.OK, role.DRIFT, "changed: a.conf", "healthy")
    verdict = verdict_after_acks(workers, **{first: drifted})
    assert (verdict.level, verdict.outcome, verdict.code) == (
        messages.Level.READY,
        messages.Outcome.OK,
        role.DRIFT,
    )


@pytest.mark.parametrize("adopted", [True, False])
def test_an_adopted_node_that_cannot_read_its_parameters_is_replaced_once(adopted: bool) -> None:
    """It may run the release before; one of this release refuses them for what they are."""
    workers = running_workers.running()
    name = next(iter(workers.nodes))
    one = workers.nodes[name]
    one.adopted = adopted
    refused = (messages.Level.ACCEPTED, messages.Outcome.REFUSED, "params", "unknown field", "")
    verdict = verdict_after_acks(workers, **{one.roles[0]: refused})
    assert verdict.outcome is (messages.Outcome.OK if adopted else messages.Outcome.FAILED)
    assert verdict.level is messages.Level.ACCEPTED
    signalled = [act for act in workers.converge(2.0).outputs if isinstance(act, events.SignalNode)]
    assert [act.name for act in signalled] == ([name] if adopted else [])
    assert workers.converge(2.1).outputs == ()
    if adopted:
        spawned = workers.handle_event(events.NodeExited(name, effects.Exit(running_workers.RUNS, 0)), 3.0)
        assert isinstance(spawned[-1], events.SpawnNode)
        assert one.process.state is machine.State.STARTING


def test_postponed_settings_are_listed_but_change_nothing_else_about_the_server() -> None:
    workers = running_workers.running()
    first, second, *_ = roles(workers)
    postponing = (messages.Level.READY, messages.Outcome.OK, role.SETTINGS_POSTPONED, "a sale", "healthy")
    verdict = verdict_after_acks(workers, **{first: postponing})
    assert (verdict.level, verdict.code, verdict.detail) == (messages.Level.READY, "", "")
    assert [one.role for one in verdict.roles] == [first]
    starting = (messages.Level.APPLIED, messages.Outcome.OK, "starting", "", "progressing")
    during_release = verdict_after_acks(workers, **{second: starting})
    assert verdict_after_acks(workers, **{first: postponing, second: starting}) == during_release
    ill = (messages.Level.APPLIED, messages.Outcome.OK, "probe_failed", "no answer", "degraded")
    verdict = verdict_after_acks(workers, **{first: postponing, second: ill})
    assert (verdict.code, [one.role for one in verdict.roles]) == ("probe_failed", [second, first])
