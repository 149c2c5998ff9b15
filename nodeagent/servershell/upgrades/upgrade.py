"""Decides the next step by which a server reaches the release of its revision. The module is pure.

A server downloads and installs a release as soon as a revision names it, and switches when it runs that revision. The
new agent is then on probation: it restarts Tiercast's own worker processes, and must reach whatever the old agent
reached.

Invariants:

- A server does not report its revision as ready before its version is the right one and has passed its probation.
- A version that has failed its probation is not tried again until the desired version changes or an operator asks for
  it.
"""

import enum
from collections.abc import Iterable, Mapping

import msgspec

from nodeagent.servershell.workers import node, node_refresh
from tiercast.common import limits
from tiercast_core import features, names, program
from tiercast_core.document import expansion, model, release_labels, topology
from tiercast_core.propagation.protocol import messages, versions

PROBATION_S = 180.0  # three restarts of a worker process, and two heartbeats of a metered site
PROOF_S = 3.0  # for a server without a line, which nothing else delays
LINE_S = 90.0  # a previous version that needs longer to reach its parent shows that the line was at fault
TURN_S = 15.0  # an agent and its relay restart within this time
TURNS = 8  # more servers with core roles or standbys at one site share their turns


class Reachability(enum.IntEnum):
    """The furthest component that a server agent is in contact with."""

    NOTHING = 0
    PARENT = 1
    COORDINATOR = 2


class ProbationBaseline(msgspec.Struct, frozen=True):
    """What the old agent had achieved, and the new agent must achieve again."""

    needs: Reachability = Reachability.NOTHING
    ready: tuple[names.NodeName, ...] = ()
    """The worker processes of Tiercast's own roles that were ready."""
    starts: int = 0
    started: bool = False


class Failure(msgspec.Struct, frozen=True):
    version: str
    cause: str
    needs: Reachability = Reachability.NOTHING
    """What the failed version could not reach, until the previous version has shown that the line works."""


class State(msgspec.Struct, frozen=True, omit_defaults=True):
    """The launcher's state file."""

    current: str
    previous: str = ""
    trial: ProbationBaseline | None = None
    failure: Failure | None = None


class Progress(msgspec.Struct, frozen=True):
    """What a server that was installed from a release reports about its version."""

    platform: str
    state: State
    installed: str = ""
    """The version that the server runs if its revision names no release."""
    detail: str = ""
    obstacle: str = ""
    """Why the wanted version cannot be downloaded or installed."""

    def desired_version(self, expanded: expansion.Expanded | None) -> str:
        """Return the version for the revision that the server runs. A server that was upgraded by hand may still run a
        revision whose release is too old to connect, and ignores that release.
        """
        if expanded is None:
            return self.state.current
        labelled = release_labels.version(release_labels.current(expanded.document))
        is_usable = program.sort_key(labelled) >= program.sort_key(features.release(versions.OLDEST))
        return labelled if is_usable else self.installed or self.state.current


def adjust_ack(
    verdict: messages.AckState, progress: Progress, wanted: str, roles: Iterable[messages.RoleAck]
) -> messages.AckState:
    """Return the server's ack, held back or failed if the server does not run the `wanted` version yet."""
    state, failure = progress.state, progress.state.failure
    if (wanted == state.current and state.trial is None) or verdict.outcome is messages.Outcome.REFUSED:
        return verdict
    outcome, code = verdict.outcome, messages.UPGRADE_PENDING
    detail = progress.detail or f"changing to Tiercast {wanted}"
    if failure is not None and failure.version == wanted and not failure.needs:
        outcome, code = messages.Outcome.FAILED, messages.UPGRADE_FAILED
        detail = f"returned from Tiercast {wanted} to {state.current}: {failure.cause}"
    elif progress.obstacle:
        outcome, code, detail = messages.Outcome.FAILED, messages.UPGRADE_FAILED, progress.obstacle
    # If an ack lists one role, the roles that it does not list count as ready.
    listed = verdict.roles or (tuple(roles)[:1] if verdict.level is messages.Level.READY else ())
    level, detail = min(verdict.level, messages.Level.APPLIED), detail[: limits.DETAIL_CHARACTERS]
    return msgspec.structs.replace(verdict, level=level, outcome=outcome, code=code, detail=detail, roles=listed)


def stagger_s(expanded: expansion.Expanded, server: names.ServerName) -> float:
    """Return how long a server waits before it switches, so that the relays, coordinators and standbys of a site do not
    all restart together.
    """
    place = topology.placement_of(expanded.document, server)
    servers = () if place is None else topology.servers_of(expanded.document, place.site)
    in_turn = sorted(
        name
        for name in servers
        if any(role.type in model.CORE_TYPES or role.lease for role in expanded.by_server.get(name, ()))
    )
    return in_turn.index(server) % TURNS * TURN_S if server in in_turn else 0.0


def _is_ready(worker: node.Node) -> bool:
    return worker.ack is not None and worker.ack.level is messages.Level.READY


def begin_probation(
    state: State, version: str, nodes: Mapping[names.NodeName, node.Node], reach: Reachability
) -> State:
    """Return the state with which the launcher tries a version."""
    ready = tuple(
        sorted(name for name, one in nodes.items() if node_refresh.has_only_builtin_roles(one) and _is_ready(one))
    )
    return State(version, state.current, ProbationBaseline(reach, ready))


def should_restart_own_workers(trial: ProbationBaseline | None, nodes: Mapping[names.NodeName, node.Node]) -> bool:
    """Return whether Tiercast's own worker processes should be restarted now. During probation, a worker process that
    does not work with the new version protects the remaining ones.
    """
    expected = [nodes[name] for name in (() if trial is None else trial.ready) if name in nodes]
    return all(node_refresh.is_outdated(one) or _is_ready(one) for one in expected) and any(
        node_refresh.has_only_builtin_roles(one) and node_refresh.is_outdated(one) for one in nodes.values()
    )


def describe_unready(trial: ProbationBaseline, nodes: Mapping[names.NodeName, node.Node]) -> str:
    """Describe a worker process that was ready before the probation and is not ready with the new version."""
    waiting = [
        nodes[name] for name in trial.ready if name in nodes and node_refresh.has_only_builtin_roles(nodes[name])
    ]
    for worker in sorted(waiting, key=node_refresh.is_outdated):
        if node_refresh.is_outdated(worker) or not _is_ready(worker):
            details = [role.detail for role in (worker.ack.roles if worker.ack else ()) if role.detail]
            cause = worker.given_up or worker.exit_problem or next(iter(details), "")
            return f"the worker process {worker.name} is not ready{cause and f': {cause}'}"
    return ""


def evaluate_probation(state: State, workers: str, reach: Reachability, elapsed_s: float) -> tuple[State, str]:
    """Return the next state of a probation, and what the probation still waits for. `workers` is the result of
    `describe_unready`.
    """
    assert state.trial is not None
    needs = Reachability.NOTHING if workers or reach >= state.trial.needs else state.trial.needs
    lacking = workers or (
        f"no contact with {'its parent' if needs is Reachability.PARENT else 'the coordinator'}" if needs else ""
    )
    if not lacking and elapsed_s >= PROOF_S:
        return State(state.current, state.previous), ""
    if elapsed_s >= PROBATION_S:
        return State(state.previous, failure=Failure(state.current, lacking, needs)), ""
    started = msgspec.structs.replace(state.trial, started=True)
    return msgspec.structs.replace(state, trial=started), lacking


def clear_outdated_failure(state: State, wanted: str, reach: Reachability, elapsed_s: float) -> State:
    """Return the state without a failure that no longer counts. `elapsed_s` is the time since this agent started."""
    failure = state.failure
    if failure is None or (failure.version == wanted and not (failure.needs and reach >= failure.needs)):
        return state
    is_confirmed = failure.version == wanted and elapsed_s < LINE_S
    return msgspec.structs.replace(state, failure=Failure(wanted, failure.cause) if is_confirmed else None)
