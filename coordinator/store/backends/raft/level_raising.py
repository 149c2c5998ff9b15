"""Raises the feature level of a running Raft group, and saves a snapshot that older versions can read. The
`feature_levels` module decides when the level may be raised.

Invariant: before a member proposes a level that some released version does not support, a copy of the state is
durable on that member's disk. Every other member saves a copy when it applies the command that raises the level.
"""

import asyncio
import contextlib
from collections.abc import Callable

from coordinator import errors
from coordinator.store import commands, mvcc
from coordinator.store.backends.raft import machine
from coordinator.store.backends.raft.disk import compaction, snapshot


class Raising:
    """Raises the feature level on behalf of one member."""

    def __init__(
        self,
        of: machine.Machine,
        keeper: compaction.Keeper,
        header_at: Callable[[int], snapshot.Header],
        propose: Callable[[bytes], object],
    ) -> None:
        self._machine = of
        self._keeper = keeper
        self._header_at = header_at
        self._propose = propose
        self._proposed = 0
        """The feature level that this member last proposed, or 0 if the leader or a connection has changed since."""
        self._tasks: set[asyncio.Task[None]] = set()

    def changed(self) -> None:
        """Allow the feature-level upgrade to be proposed again. Call this method when the leader or a connection
        has changed, because the earlier proposal may have been lost.
        """
        self._proposed = 0

    def consider(self, *, leads: bool) -> None:
        """Do any pending work for a feature-level upgrade. If the level has just been raised, save a snapshot of
        the earlier state. If this member is the leader and an upgrade is due, propose the upgrade.

        Call this method periodically and after applying entries.
        """
        if self._machine.before_rise is not None:
            before, self._machine.before_rise = self._machine.before_rise, None
            self._begin(self._keep(*before))
        if not leads or max(self._machine.replica.state.level, self._proposed) >= commands.LEVEL:
            return
        raising = self._machine.rise()
        if raising is None or raising.level <= self._proposed:
            return
        self._proposed = raising.level
        if raising.level <= commands.RELEASED:
            self._propose(commands.encode(raising))
        else:
            self._begin(self._rise_quietly())

    async def now(self) -> commands.RaiseLevel:
        """Save a snapshot that older versions can read, and return the command that raises the store's feature
        level. Raises `RefusedError` if the level cannot be raised now, and `OSError` if the snapshot cannot be
        written.
        """
        common, present = self._machine.levels.common, self._machine.replica.state
        if present.level >= commands.LEVEL:
            raise commands.risen(present.level)
        if common <= present.level:
            raise errors.RefusedError(
                f"cannot upgrade the store now: it is at feature level {present.level} and this version "
                f"supports {commands.LEVEL}, but the level that all members support is "
                f"{common or 'unknown'}",
                hint="make sure that all members are online and run the new version, then try again",
            )
        await self._keeper.keep_before(common, self._header_at(self._machine.applied), present)
        return commands.RaiseLevel(common)

    async def close(self) -> None:
        if self._tasks:
            await asyncio.wait(self._tasks)

    def _begin(self, act: "asyncio._CoroutineLike[None]") -> None:
        task = asyncio.get_running_loop().create_task(act)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _rise_quietly(self) -> None:
        """Try to raise the store's feature level, and ignore a failure that is caused by a full disk or a
        disconnected member. The attempt is repeated when the leader or a connection next changes.
        """
        with contextlib.suppress(OSError, errors.RefusedError):
            self._propose(commands.encode(await self.now()))

    async def _keep(self, level: int, index: int, state: mvcc.State) -> None:
        """Save a snapshot of the state from before the feature level was raised, unless this member already has
        such a snapshot.
        """
        with contextlib.suppress(OSError):
            await self._keeper.keep_before(level, self._header_at(index), state)
