"""Restarts a server's worker processes one at a time, so that they run the same version as the server agent. The
module is pure.

A refresh is needed after an upgrade, because worker processes keep running while the agent restarts. The next
worker process is stopped only when the previous one is ready again. If a process does not become ready, the refresh
ends. Processes that run a coordinator are restarted last.
"""

from collections.abc import Mapping

from nodeagent.servershell.workers import node
from nodeagent.supervision import machine
from tiercast_core import names, program
from tiercast_core.document import model
from tiercast_core.propagation.protocol import messages


def is_outdated(item: node.Node) -> bool:
    """Return whether a worker process runs a different version of Tiercast than the server agent. A process whose
    acknowledgement contains no version counts as outdated.
    """
    return item.ack is not None and item.ack.program != program.VERSION


def has_only_builtin_roles(item: node.Node) -> bool:
    """Return whether a worker process runs only Tiercast's own roles. A refresh skips worker processes with users'
    roles, unless the user passes `--all`.
    """
    return item.planned is not None and all(role.type in model.CORE_TYPES for role in item.planned.roles)


def _runs_coordinator(item: node.Node) -> bool:
    return item.planned is not None and any(role.type == "mic" for role in item.planned.roles)


class RollingRestart:
    """Tracks a rolling restart of a server's worker processes. Nothing is restarted until `begin` is called."""

    def __init__(self) -> None:
        self._waiting: list[names.NodeName] = []
        self._now: names.NodeName | None = None
        self._stopping = False

    @property
    def is_idle(self) -> bool:
        return self._now is None and not self._waiting

    def begin(self, nodes: Mapping[names.NodeName, node.Node], *, everything: bool) -> None:
        """Begin a rolling restart of the worker processes that run another version than the server agent. Processes
        that run users' roles are included only if `everything` is set.
        """
        result = [item for item in nodes.values() if is_outdated(item) and (everything or has_only_builtin_roles(item))]
        self._waiting = [item.name for item in sorted(result, key=lambda item: (_runs_coordinator(item), item.name))]

    def next_to_stop(self, nodes: Mapping[names.NodeName, node.Node]) -> names.NodeName | None:
        """Take the next step of the rolling restart. Return the name of the worker process that must stop now, or
        None if no process must stop.
        """
        if self._now is None and self._waiting:
            self._now, self._stopping = self._waiting.pop(0), True
        item = None if self._now is None else nodes.get(self._now)
        if item is None or item.planned is None:
            self._now = None
        elif not self._stopping:
            self._check_restarted(item)
        elif item.process.state is machine.State.STOPPED:
            self._stopping = False
        else:
            return self._now
        return None

    def _check_restarted(self, item: node.Node) -> None:
        """Check whether the restarted worker process is ready, so that the next process can be restarted. If the
        process has failed, cancel the remaining restarts.
        """
        if item.ack is not None and item.ack.level is messages.Level.READY:
            self._now = None
        elif item.given_up or (item.ack is not None and item.ack.outcome is not messages.Outcome.OK):
            self._now = None
            self._waiting.clear()
