"""Decides when an outdated worker process is replaced because all of its programs restart anyway, or because a
revision asks for that. The module is pure.

The outdated process cannot hand a restart over to the agent, so the agent must know the effect of a change in advance.
It keeps the change from the process until `checks.restart_check` has assessed it. A change that a program would apply
in place or reject then reaches the process as usual.
"""

import enum
from collections.abc import Container, Mapping

from nodeagent.servershell import events
from tiercast_core.document import artifact_references, long_stops, model, references, secret_references, topology
from tiercast_core.propagation import needs
from tiercast_core.propagation.protocol import messages

_RESTARTING = "restarting"  # the code of a program that has crashed or has failed its probe


class State(enum.Enum):
    """The progress of one replacement."""

    IDLE = enum.auto()
    REQUESTED = enum.auto()
    """The server has started a revision that asks for the replacement (`tiercast upgrade refresh`)."""
    CHANGED = enum.auto()
    """The roles have changed, and the change has not been assessed yet."""
    ASSESSING = enum.auto()
    DOWNLOADING = enum.auto()
    """The change restarts all programs as soon as its artifacts and secrets have arrived."""
    DUE = enum.auto()
    """The process must stop, and then start again."""


class Replacement:
    """Tracks the replacement of one worker process that has outlived its server agent."""

    def __init__(self) -> None:
        self.state = State.IDLE
        self._running: topology.Node | None = None
        """The roles from before the change."""

    def reset(self) -> None:
        self.state, self._running = State.IDLE, None

    def mark_due(self) -> None:
        self.state = State.DUE

    def note_change(self, earlier: topology.Node, planned: topology.Node, ack: messages.AckState | None) -> None:
        """Note a change of the roles. Its effect cannot be assessed while a role runs with fallback parameters."""
        if self.state in {State.DUE, State.REQUESTED}:
            return
        is_as_planned = ack is None or all(role.health for role in ack.roles)
        if {role.refresh for role in planned.roles} - {"", *(role.refresh for role in earlier.roles)}:
            self.state, self._running = State.REQUESTED, self._running or earlier
        elif is_as_planned or self.state is not State.IDLE:
            self.state, self._running = State.CHANGED, self._running or earlier

    def note_assessment(self, *, restarts: bool) -> None:
        """Handle the assessment of the latest change."""
        if self.state is State.ASSESSING and restarts:
            self.state = State.DOWNLOADING
        elif self.state is State.ASSESSING:
            self.reset()

    def advance(
        self, planned: topology.Node, ack: messages.AckState, stock: Container[str]
    ) -> tuple[events.AssessChange, ...]:
        """Take the next step for an outdated process. `stock` holds the stored artifacts and secrets."""
        if self.state is State.REQUESTED:
            self.mark_due()
        if self.state is State.DUE or not has_only_programs(planned):
            return ()
        have_crashed = bool(ack.roles) and all(role.code == _RESTARTING for role in ack.roles)
        if have_crashed or (self.state is State.DOWNLOADING and _has_all_downloads(planned, stock)):
            self.mark_due()
        elif self.state is State.CHANGED and (_has_all_downloads(planned, stock) or not _has_check_command(planned)):
            assert self._running is not None
            self.state = State.ASSESSING
            return (events.AssessChange(self._running, planned),)
        return ()

    def keeps_parameters(self, planned: topology.Node | None) -> bool:
        """Return whether the process should stop as for a pause, which saves the running parameters as the fallback. It
        then sends no more acknowledgements, so this does not suit a long stop.
        """
        if self.state is not State.DUE or self._running is None or planned is None:
            return False
        is_long = any(long_stops.drain_timeout_s(role.type, role.params) for role in self._running.roles)
        return has_only_programs(planned) and not is_long


def has_only_programs(planned: topology.Node) -> bool:
    """Return whether a worker process runs neither a job nor one of Tiercast's own roles."""
    return not any(role.type in model.CORE_TYPES or role.type in references.JOBS for role in planned.roles)


def can_substitute_for_restart(planned: topology.Node) -> bool:
    """Return whether a new worker process would have the same effect as the requested restart of a role. It would not
    run a finished program (`ready.done`) again.
    """
    only, *others = planned.roles
    ready = only.params.get("ready")
    is_one_shot = isinstance(ready, Mapping) and bool(ready.get("done"))
    return not others and has_only_programs(planned) and not is_one_shot


def _has_check_command(planned: topology.Node) -> bool:
    return any(role.params.get("check") for role in planned.roles)


def _has_all_downloads(planned: topology.Node, stock: Container[str]) -> bool:
    items = needs.ArtifactsAndSecrets(
        {role.name: artifact_references.from_params(role.type, role.params) for role in planned.roles},
        frozenset(secret for role in planned.roles for secret in secret_references.of_params(role.params)),
    )
    return not any(items.describe_missing(stock))
