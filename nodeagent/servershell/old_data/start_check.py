"""Finds what must not change without notice when this version takes over a server from an earlier release.

During the probation of an upgrade, an obstacle returns the server to the previous version. A server that was upgraded
by hand cannot return. There, the programs that depend on the compatibility mode 0.1 wait for the user's review, and the
worker processes that this agent cannot talk to are replaced.
"""

import pathlib
from collections.abc import Callable, Collection

import anyio
import msgspec

from nodeagent.servershell import core, events
from nodeagent.servershell.workers import node, node_refresh
from nodeagent.supervision import unreviewed_roles
from tiercast.common import atomic_file, limits, redaction, wording
from tiercast_core import features, names, program
from tiercast_core.document import changed_behaviour, topology
from tiercast_core.host import logs
from tiercast_core.propagation.protocol import messages, versions

POLL_S = 0.25
MODE_FILE = "compatibility"
"""The file in which earlier releases record the server's mode. Without it, the target implies a mode."""
_OFF = "off"
_COMMANDS_FILE = "mode-0.6-commands"
_LOG = logs.Log("servershell")


def _recorded_mode(root: pathlib.Path) -> str | None:
    try:
        return (root / MODE_FILE).read_text(errors="replace")
    except FileNotFoundError:
        return None


def find_obstacle(previous: str, old_workers: Collection[str]) -> str:
    """Return why an upgrade from the version `previous` must stop and what the user must do first, or an empty
    string.
    """
    oldest = features.release(versions.OLDEST)
    if program.sort_key(previous) < program.sort_key(oldest):
        step = f"upgrade to {oldest} first, because the server runs {previous}"
    elif old_workers:
        listed = wording.listing(sorted(old_workers), 3)
        step = f"run `tiercast upgrade refresh` first, because a release before {oldest} runs {listed}"
    else:
        return ""
    return f"{step}; begin with `tiercast upgrade rollback`"


def _has_settled(worker: node.Node | None) -> bool:
    if worker is None or worker.planned is None:
        return True
    ack = worker.ack
    return ack is not None and (ack.level is messages.Level.READY or ack.outcome is not messages.Outcome.OK)


class StartCheck:
    """Runs the check for one start of the server agent."""

    def __init__(self, root: pathlib.Path, shell: core.Shell, feed: Callable[[events.ReplaceNode], None]) -> None:
        self._root, self._shell, self._feed = root, shell, feed
        recorded, target = _recorded_mode(root), shell.content.target
        is_implied = recorded is None and target is not None and target.has_first_release_rules
        self._is_marked = not (recorded == "0.1" or is_implied)
        self._affected: set[names.NodeName] = set()
        """The worker processes with unreviewed roles."""

    @property
    def _is_on_probation(self) -> bool:
        """Whether the server can still return to its previous version."""
        progress = self._shell.upgrade
        return progress is not None and progress.state.trial is not None

    @property
    def _unheard_workers(self) -> list[names.NodeName]:
        """The adopted worker processes whose release is not known yet."""
        adopted = (worker for worker in self._shell.nodes.values() if worker.adopted and not worker.is_too_old)
        return [worker.name for worker in adopted if worker.link is None and not worker.has_lost_connection]

    def describe_wait(self) -> str:
        """Return what the probation must wait for before the check is complete, or an empty string."""
        unheard = self._unheard_workers if self._is_on_probation else ()
        return f"the worker process {unheard[0]} has not connected" if unheard else ""

    def obstacle(self) -> str:
        """Return why the probation fails, or an empty string."""
        if (progress := self._shell.upgrade) is None or not self._is_on_probation:
            return ""
        old_workers = [name for name, worker in self._shell.nodes.items() if worker.is_too_old]
        return find_obstacle(progress.state.previous, old_workers)

    def mark_unreviewed_roles(self) -> None:
        """Keep the roles that depend on the mode 0.1 from starting. Raises `OSError` on failure."""
        if self._is_marked or (expanded := self._shell.expanded) is None or (own := self._shell.admission) is None:
            return
        for worker in topology.nodes(expanded, own.name):
            changes = changed_behaviour.programs_of_first_release(worker.roles)
            for role in (role for role in worker.roles if role.name in changes):
                reason = (
                    f"the compatibility mode 0.1 has ended, so {changes[role.name]}; change the role, or accept "
                    f"that with `tiercast restart {role.name}`"
                )
                params = msgspec.structs.replace(role, references={}).running_params
                unreviewed_roles.add(self._root, role.name, params, reason)
                self._affected.add(worker.name)
        self._is_marked = True

    async def run(self) -> None:
        """Replace the adopted worker processes that cannot go on, one at a time and Tiercast's own first. Record that
        the server is in no mode as soon as no process reads the mode any more.
        """
        is_recorded = False
        while True:
            adopted = [worker for worker in self._shell.nodes.values() if worker.adopted]
            is_recorded = is_recorded or self._end_mode(adopted)
            stale = [worker for worker in adopted if worker.is_too_old or worker.name in self._affected]
            if is_recorded and not stale and not self._unheard_workers:
                return
            if stale and not self._is_on_probation:
                await self._replace(max(stale, key=node_refresh.has_only_builtin_roles))
            await anyio.sleep(POLL_S)

    def _end_mode(self, adopted: list[node.Node]) -> bool:
        """Return whether nothing is left to do. After a failure, the next agent tries again."""
        try:
            self.mark_unreviewed_roles()
            if not self._is_marked or any(worker.name in self._affected for worker in adopted):
                return False
            (self._root / _COMMANDS_FILE).unlink(missing_ok=True)
            if _recorded_mode(self._root) != _OFF:
                atomic_file.replace(self._root, MODE_FILE, _OFF.encode(), durable=True, mode=0o600)
        except OSError as problem:
            _LOG.error("could not end the compatibility mode", reason=redaction.reason(problem))
        return True

    async def _replace(self, worker: node.Node) -> None:
        _LOG.info("replacing a worker process of an earlier release", node=worker.name)
        self._feed(events.ReplaceNode(worker.name))
        while worker.adopted:  # noqa: ASYNC110 the state machine has no event to wait for
            await anyio.sleep(POLL_S)
        with anyio.move_on_after(limits.READY_TIMEOUT_S):
            while not _has_settled(self._shell.nodes.get(worker.name)):  # noqa: ASYNC110 as above
                await anyio.sleep(POLL_S)
