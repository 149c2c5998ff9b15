"""Stops every process that a program has started: first with the stop signal, then with SIGKILL.

Each process receives the stop signal once per run, and all of them share one `stop.timeout`. With
`stop.scope: main`, the other processes receive no signal before the main process has exited.
"""

import math
import pathlib

import anyio
import anyio.to_thread

from nodeagent.roles import durations, process_params
from nodeagent.roles.programs import probe_starter
from nodeagent.supervision import orphans, output, reaping
from tiercast.common import limits
from tiercast_core import effects, role

CHILDREN_DELAY_S = 1.0  # lets the main process stop its children in its own way first
CHILDREN_NOTE = (
    "the main process is still shutting down, and its child processes now get the stop signal too; "
    "to let them finish their work, set `stop: {scope: main}`"
)


class ProcessTree:
    """Tracks and stops all processes that a role's program has started. One instance serves all runs of the
    program.
    """

    def __init__(self, context: role.Context, stop: process_params.Stop) -> None:
        self.probes = probe_starter.ProbeRunner()
        self._context = context
        self._directory = pathlib.Path(context.node_directory)
        self._signal = process_params.signal_number(stop.signal)
        self._timeout_s = durations.seconds(stop.timeout)
        self._signals_children = stop.scope != "main"
        self._signalled: set[effects.ProcessId] = set()
        self._stop_began_at: float | None = None
        self._signalling = anyio.CancelScope()

    @property
    def stop_requested(self) -> bool:
        """Whether Tiercast has begun to stop the program's current run."""
        return self._stop_began_at is not None

    def begin_stop(self, main: effects.ProcessId) -> None:
        """Begin to stop the program. The caller signals the `main` process.

        By default, this method signals the program's other processes shortly afterwards, because a shell that waits
        for its child does not forward signals.
        """
        self._stop_began_at = self._context.clock.monotonic()
        self._signalled.add(main)
        self._signalling.cancel()
        scope = self._signalling = anyio.CancelScope()

        async def signal_children() -> None:
            with scope:
                await anyio.sleep(CHILDREN_DELAY_S)
                with anyio.CancelScope(shield=True):
                    await self.probes.close()  # a starter is no child of the program
                present = await anyio.to_thread.run_sync(orphans.find_processes, self._directory, self._context.role)
                if main in present and not self._signalled.issuperset(present):
                    output.add_note(self._context.log_path, CHILDREN_NOTE)
                await self._signal_all(self._timeout_s)

        if self._signals_children:
            self._context.background(signal_children)

    def set_timeout(self, timeout_s: float) -> None:
        """Change how long the processes have to exit after the stop signal."""
        self._timeout_s = timeout_s

    def expire(self) -> None:
        """Treat the stop timeout as expired, so that the next call to `clean_up` kills the program's processes
        without waiting.
        """
        self._stop_began_at = -math.inf

    def reset(self) -> None:
        """Clear the record of which processes have been signalled. Call this method before the program starts
        again.
        """
        self._signalling.cancel()
        self._signalled, self._stop_began_at = set(), None

    async def clean_up(self) -> bool:
        """Stop all remaining processes of the program. Return whether the program appears to have daemonized,
        meaning that its main process exited on its own and left other processes running.
        """
        self._signalling.cancel()
        await self.probes.close()
        began_at = self._stop_began_at
        elapsed_s = 0.0 if began_at is None else self._context.clock.monotonic() - began_at
        remaining_s = max(0.0, self._timeout_s - elapsed_s)
        may_drain = began_at is not None and self._signals_children  # otherwise, they are mere leftovers
        await self._signal_all(remaining_s if may_drain else min(remaining_s, limits.SHORT_STOP_S))
        await anyio.to_thread.run_sync(orphans.kill_all, self._directory, self._context.role)
        reaping.reap_adopted()
        daemonized = began_at is None and bool(self._signalled)
        self.reset()
        return daemonized

    async def _signal_all(self, timeout_s: float) -> None:
        await orphans.signal_all(self._directory, self._context.role, self._signal, timeout_s, self._signalled)
