"""Lets the worker processes of idle jobs exit, and starts them again when a run is due or requested.

While such a process is dormant, the server agent holds the named pipes of its jobs open. The jobs therefore still
accept requests, and a request wakes the agent instead of the worker process.
"""

import contextlib
import math
import os
import pathlib
from collections.abc import Callable, Sequence

import anyio
import anyio.to_thread

from nodeagent.servershell import core, events
from nodeagent.servershell.workers import node
from nodeagent.supervision import job_folder
from tiercast.common import limits, redaction
from tiercast_core import effects, names
from tiercast_core.host import logs, ticks
from tiercast_core.propagation.protocol import messages

_LOG = logs.Log("servershell")
POLL_INTERVAL_S = 4.0  # a process exits if it was idle at two checks in a row, so a series of requests needs one start
PAUSE_S = 90.0  # for a shorter time until the next run, a new start would cost more than it saves
LEAD_S = 3.0  # the process starts this long before a scheduled run
CHECK_S = 2.0  # a step of the clock is noticed within this time
POLL_S = 0.1


class IdleJobs:
    """Watches the job folders of one server."""

    def __init__(
        self,
        directory: pathlib.Path,
        shell: core.Shell,
        clock: effects.Clock,
        feed: Callable[[events.NodeInput], None],
    ) -> None:
        self._directory, self._shell, self._clock, self._feed = directory, shell, clock, feed
        self._attended: set[names.NodeName] = set()

    async def run(self) -> None:
        """Look for idle worker processes until the task is cancelled."""
        before: dict[names.NodeName, object] = {}

        def has_work() -> bool:
            return bool(before) or any(map(self._may_go_dormant, self._shell.nodes.values()))

        async with anyio.create_task_group() as tasks:
            while True:
                await ticks.poll_until(has_work, POLL_INTERVAL_S)
                idle = {}
                for item in tuple(filter(self._may_go_dormant, self._shell.nodes.values())):
                    activity = await anyio.to_thread.run_sync(self._idle_run_fingerprint, self._folders(item))
                    if activity is None:
                        continue
                    idle[item.name] = state = (item.process.process, item.planned, activity)
                    if before.get(item.name) == state:
                        self._attended.add(item.name)
                        tasks.start_soon(self._cover_for_dormant_worker, item)
                before = dict(idle)

    def _may_go_dormant(self, item: node.Node) -> bool:
        """A process stays while its revision is unconfirmed, because it stores its parameters at the confirmation."""
        target = self._shell.content_of(item.name).target
        is_confirmed = target is not None and target.content.unconfirmed is None
        return is_confirmed and item.name not in self._attended and self._shell.workers.may_become_dormant(item)

    def _folders(self, item: node.Node) -> list[job_folder.Folder]:
        roles = () if item.planned is None else item.planned.roles
        return [job_folder.Folder(self._directory, placed.identity) for placed in roles]

    def _idle_run_fingerprint(self, folders: Sequence[job_folder.Folder]) -> object | None:
        """Return a value that changes with every run, or None if one of the jobs is not idle."""
        until = self._clock.wall() + PAUSE_S
        if not all(folder.is_idle_until(until) for folder in folders):
            return None
        return [folder.record().status.runs[-1:] for folder in folders]

    async def _cover_for_dormant_worker(self, item: node.Node) -> None:
        """Take the place of a worker process, from before its exit until its successor has started the roles."""
        folders, state = self._folders(item), item.dormancy
        try:
            with contextlib.ExitStack() as stack:
                pipes = [stack.enter_context(folder.listen()) for folder in folders]
                if self._shell.nodes.get(item.name) is item:
                    self._feed(events.JobsIdle(item.name))
                while state.is_leaving:  # noqa: ASYNC110 the state machine has no way to signal
                    await anyio.sleep(POLL_S)
                await self._wait_until_run_due(item, folders, pipes)
                self._feed(events.JobDue(item.name))
                with anyio.move_on_after(limits.READY_TIMEOUT_S):
                    while item.planned is not None and _is_starting(item):  # noqa: ASYNC110 as above
                        await anyio.sleep(POLL_S)
        except OSError as error:
            _LOG.warning("cannot watch an idle job", node=item.name, reason=redaction.reason(error))
            self._feed(events.JobDue(item.name))
        finally:
            self._attended.discard(item.name)

    async def _wait_until_run_due(
        self, item: node.Node, folders: Sequence[job_folder.Folder], pipes: Sequence[int]
    ) -> None:
        """Return when a run is requested or almost due, when the clock was set back, or when the dormancy has ended."""
        for pipe in pipes if item.dormancy.is_dormant else ():
            with contextlib.suppress(BlockingIOError):
                os.read(pipe, 4096)
        due = await anyio.to_thread.run_sync(_next_start, folders)

        async def wake_on_request(pipe: int) -> None:
            await anyio.wait_readable(pipe)
            tasks.cancel_scope.cancel()

        async with anyio.create_task_group() as tasks:
            for pipe in pipes:
                tasks.start_soon(wake_on_request, pipe)
            latest = self._clock.wall()
            while item.dormancy.is_dormant and latest - PAUSE_S < (wall := self._clock.wall()) < due - LEAD_S:
                latest = max(latest, wall)
                await anyio.sleep(min(ticks.delay_s(CHECK_S), due - wall))
            tasks.cancel_scope.cancel()


def _next_start(folders: Sequence[job_folder.Folder]) -> float:
    """Return when the first of the jobs needs its worker process, as Unix time."""
    if not all(folder.is_idle_until(0.0) for folder in folders):
        return 0.0
    return min(folder.record().status.next_run or math.inf for folder in folders)


def _is_starting(item: node.Node) -> bool:
    ack = item.ack
    if ack is None or item.dormancy.stand_in is not None:
        return not item.exit_problem
    return ack.level is not messages.Level.READY and ack.outcome is messages.Outcome.OK
