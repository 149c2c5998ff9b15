"""Restart a server's worker processes one after the other, so that they run the same version as the agent. The
module is pure.

Worker processes keep running while the agent restarts, and therefore during an upgrade. A refresh stops at most
one of them at a time, and stops the next one only when the previous one is ready again. It ends if a process does
not become ready. Processes that run a coordinator are restarted last.
"""

from collections.abc import Iterable, Mapping

from coordinator import names, program
from coordinator.config import model
from coordinator.propagation.protocol import messages
from nodeagent.servershell import node
from nodeagent.supervision import machine


def is_outdated(item: node.Node) -> bool:
    """Return whether the worker process runs another version. A process that reports no version runs an older
    one.
    """
    return item.ack is not None and item.ack.program != program.VERSION


def is_ours(item: node.Node) -> bool:
    """Return whether the worker process runs only Tiercast's own roles. Users' roles are restarted only on
    request.
    """
    return item.planned is not None and all(role.type in model.CORE_TYPES for role in item.planned.roles)


def _leads(item: node.Node) -> bool:
    return item.planned is not None and any(role.type == "mic" for role in item.planned.roles)


class Refresh:
    """The state of one refresh. It does nothing until `begin` is called."""

    def __init__(self) -> None:
        self._waiting: list[names.NodeName] = []
        self._now: names.NodeName | None = None
        self._stopping = False

    def begin(self, nodes: Mapping[names.NodeName, node.Node], *, everything: bool) -> None:
        """Begin a refresh. With `everything`, it includes the worker processes that run users' roles."""
        result = [item for item in nodes.values() if is_outdated(item) and (everything or is_ours(item))]
        self._waiting = [item.name for item in sorted(result, key=lambda item: (_leads(item), item.name))]

    def add(self, node_names: Iterable[names.NodeName]) -> None:
        """Restart these worker processes too, whichever version they run."""
        self._waiting += [name for name in node_names if name not in self._waiting]

    def held(self, nodes: Mapping[names.NodeName, node.Node]) -> names.NodeName | None:
        """Return the worker process that must be stopped now, if there is one."""
        if self._now is None and self._waiting:
            self._now, self._stopping = self._waiting.pop(0), True
        item = None if self._now is None else nodes.get(self._now)
        if item is None or item.planned is None:
            self._now = None
        elif not self._stopping:
            self._look(item)
        elif item.process.state is machine.State.STOPPED:
            self._stopping = False
        else:
            return self._now
        return None

    def _look(self, item: node.Node) -> None:
        """Check a worker process that is restarting."""
        if item.ack is not None and item.ack.level is messages.Level.READY:
            self._now = None
        elif item.given_up or (item.ack is not None and item.ack.outcome is not messages.Outcome.OK):
            self._now = None
            self._waiting.clear()
