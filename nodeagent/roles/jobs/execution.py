"""Performs one run of a job, with the same files, user, limits and hooks as the role type `process`.

Invariant: when `perform` returns, no process of the run is left.
"""

import contextlib
import pathlib

import anyio
import msgspec

from coordinator import effects, role
from coordinator.host import logs
from coordinator.support import job_messages, redaction, units
from nodeagent.roles import process, process_params
from nodeagent.roles.programs import process_tree, program, server_order, startup
from nodeagent.supervision import machine, orphans, output

_LOG = logs.Log("job")


class Execution:
    """Performs one run of a job's program."""

    def __init__(self, target: program.Program, timeout: str) -> None:
        self.program = target
        self._context = target.context
        self._timeout = timeout
        self._tree = process_tree.ProcessTree(target.context, target.params.stop)
        self._scope = anyio.CancelScope()
        self._process: effects.ProcessId | None = None

    def interrupt(self) -> None:
        """Stop the job's current run before it has finished."""
        self._scope.cancel()

    async def perform(self, run: job_messages.Run) -> tuple[job_messages.Run, bytes]:
        """Run the job's program once. Return `run` updated with the result, and the last part of the program's
        output.
        """
        began, log = self._context.clock.monotonic(), self._context.log_path
        output.begin(log)
        result, status, detail = job_messages.INTERRUPTED, None, "the role was stopped during the run"
        try:
            with self._scope, anyio.move_on_after(units.seconds(self._timeout)) as timer:
                status = await self._run()
                result = job_messages.SUCCEEDED if status == 0 else job_messages.FAILED
                detail = "" if status == 0 else machine.describe(status)
            if timer.cancelled_caught:
                result, detail = job_messages.TIMED_OUT, f"stopped after the timeout of {self._timeout}"
        except role.RoleRefusedError as refusal:
            result, detail = job_messages.FAILED, refusal.detail
        except OSError as error:
            result, detail = job_messages.FAILED, redaction.reason(error)
        finally:
            with anyio.CancelScope(shield=True):
                await self._clean_up()
        output.catch_up(log)
        printed, printed_bytes = output.of_latest_run(log, job_messages.OUTPUT_BYTES)
        finished = msgspec.structs.replace(
            run,
            result=result,
            duration_s=round(self._context.clock.monotonic() - began, 3),
            exit_code=None if status is None or status < 0 else status,
            detail=detail[: job_messages.DETAIL_CHARACTERS],
            output_bytes=printed_bytes,
        )
        return finished, printed

    async def _run(self) -> int | None:
        target, params = self.program, self.program.params
        start_timeout_s = units.seconds(params.start_timeout)
        await server_order.wait_for_dependencies(target, start_timeout_s)
        await startup.install(target)
        target.enforce_limits()
        if params.pre_start is not None:
            await startup.run_hook(target, params.pre_start, "pre_start", start_timeout_s)
        self._process = self._context.launcher.spawn(target.command(params.command))
        with contextlib.suppress(OSError):  # on a full disk, the process is found by its other traces
            orphans.record(pathlib.Path(self._context.node_directory), self._context.role, self._process)
        ended = await self._context.launcher.wait(self._process)
        self._process = None
        return ended.status

    async def _clean_up(self) -> None:
        """Stop the processes that remain from the job's run, first with the stop signal and after `stop.timeout`
        with SIGKILL. Then run `post_stop`.
        """
        launcher, params = self._context.launcher, self.program.params
        if self._process is not None:
            self._tree.begin_stop(self._process)
            launcher.kill(self._process, process_params.signal_number(params.stop.signal), group=False)
            with anyio.move_on_after(units.seconds(params.stop.timeout)) as timer:
                await launcher.wait(self._process)
            if timer.cancelled_caught:
                launcher.kill(self._process, machine.SIGKILL, group=True)
                await launcher.wait(self._process)
        await self._tree.clean_up()
        if params.post_stop is not None:
            try:
                await startup.run_hook(self.program, params.post_stop, "post_stop", process.HOOK_TIMEOUT_S)
            except OSError as error:
                _LOG.warning("post_stop failed", role=self._context.role, reason=redaction.reason(error))
