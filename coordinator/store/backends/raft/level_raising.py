"""Raises the feature level of a running Raft group. The `feature_levels` module decides when the level may be
raised.

Older versions of Tiercast may be unable to read the store afterwards. To allow a downgrade, each member therefore
saves a snapshot of the earlier state. This snapshot is needed only if some released version does not support the
new level.

Invariant: the proposing member makes its snapshot durable before it proposes such a level. Every other member saves
its snapshot when it applies the upgrade command.
"""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine

from coordinator.store import commands, mvcc
from coordinator.store.backends.raft import machine
from coordinator.store.backends.raft.disk import compaction, snapshot
from tiercast import errors


class LevelUpgrader:
    """Carries out one Raft member's part in upgrading the store's feature level: saving a snapshot for downgrades
    and, on the leader, proposing the upgrade.
    """

    def __init__(
        self,
        state_machine: machine.StateMachine,
        compactor: compaction.Compactor,
        header_at: Callable[[int], snapshot.Header],
        propose: Callable[[bytes], object],
    ) -> None:
        self._machine = state_machine
        self._compactor = compactor
        self._header_at = header_at
        self._propose = propose
        self._proposed = 0
        """The feature level that this member last proposed, or 0 if the leader or a connection has changed since."""
        self._tasks: set[asyncio.Task[None]] = set()

    def allow_retry(self) -> None:
        """Allow the feature-level upgrade to be proposed again. Call this method when the leader or a connection
        has changed, because the earlier proposal may have been lost.
        """
        self._proposed = 0

    def advance(self, *, is_leader: bool) -> None:
        """Do any pending work for a feature-level upgrade. If the level has just been raised beyond
        `commands.RELEASED`, save a snapshot of the earlier state. If this member is the leader and an upgrade is due,
        propose the upgrade.

        Call this method periodically and after applying entries.
        """
        if self._machine.before_upgrade is not None:
            before, self._machine.before_upgrade = self._machine.before_upgrade, None
            self._spawn(self._save_for_downgrade(*before))
        if not is_leader or max(self._machine.replica.state.level, self._proposed) >= commands.LEVEL:
            return
        command = self._machine.due_upgrade()
        if command is None or command.level <= self._proposed:
            return
        self._proposed = command.level
        if command.level <= commands.RELEASED:
            self._propose(commands.encode(command))
        else:
            self._spawn(self._try_raise_level())

    async def prepare_upgrade(self) -> commands.RaiseLevel:
        """Save a snapshot that older versions can read, and return the command that raises the store's feature
        level. Raises `RefusedError` if the level cannot be raised now, and `OSError` if the snapshot cannot be
        written.
        """
        common, state = self._machine.levels.common_level, self._machine.replica.state
        if state.level >= commands.LEVEL:
            raise commands.already_highest_error(state.level)
        if common <= state.level:
            raise errors.RefusedError(
                f"cannot upgrade the store from feature level {state.level} to {commands.LEVEL} now: "
                f"the level that all members support is {common or 'unknown'}",
                hint="make sure that all members are online and run the new version, then try again",
            )
        await self._compactor.save_for_downgrade(common, self._header_at(self._machine.applied), state)
        return commands.RaiseLevel(common)

    async def close(self) -> None:
        if self._tasks:
            await asyncio.wait(self._tasks)

    def _spawn(self, act: Coroutine[object, object, None]) -> None:
        task = asyncio.get_running_loop().create_task(act)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _try_raise_level(self) -> None:
        """Try to raise the store's feature level, and ignore a failure that is caused by a full disk or a
        disconnected member. The attempt is repeated when the leader or a connection next changes.
        """
        with contextlib.suppress(OSError, errors.RefusedError):
            self._propose(commands.encode(await self.prepare_upgrade()))

    async def _save_for_downgrade(self, level: int, index: int, state: mvcc.State) -> None:
        """Save a snapshot of the state from before the feature level was raised, unless this member already has
        such a snapshot.
        """
        with contextlib.suppress(OSError):
            await self._compactor.save_for_downgrade(level, self._header_at(index), state)
