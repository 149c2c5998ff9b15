"""Performs one run of a job, with the same files, user, limits and hooks as the role type `process`.

Invariant: when `perform` returns, no process of the run is left.
"""

import contextlib
import pathlib
from collections.abc import Awaitable, Callable, Mapping

import anyio
import anyio.lowlevel
import msgspec

from nodeagent.roles import process, process_params
from nodeagent.roles.jobs import following
from nodeagent.roles.jobs import params as job_params
from nodeagent.roles.programs import process_tree, program, server_order, startup
from nodeagent.supervision import machine, orphans, output
from tiercast import errors
from tiercast.api import job_messages
from tiercast.common import redaction, settings, units
from tiercast_core import effects, role
from tiercast_core.document import job_parameters
from tiercast_core.host import logs

_LOG = logs.Log("job")
_replace = msgspec.structs.replace


class Execution:
    """Performs one run of a job's program."""

    def __init__(self, target: program.Program, params: job_params.JobParams) -> None:
        self.program = target
        self._context = target.context
        self._params = params
        self._nodes = settings.ServerDirectoryLayout(target.context.server_directory).nodes
        self._tree = process_tree.ProcessTree(target.context, target.params.stop)
        self._scope = anyio.CancelScope()
        self._interruption = "the role was stopped during the run"
        self._process: effects.ProcessId | None = None
        self._printed, self._printed_bytes = b"", 0

    def interrupt(self) -> None:
        """Stop the job's current run before it has finished."""
        self._scope.cancel()

    async def perform(
        self,
        run: job_messages.Run,
        values: Mapping[str, str],
        on_retry: Callable[[job_messages.Run], Awaitable[None]],
    ) -> tuple[job_messages.Run, bytes]:
        """Run the job's program until it succeeds or has no retries left. Return `run` updated with the result, and
        the last part of the last attempt's output. `on_retry` receives the unfinished run after each failed attempt.
        """
        began, params = self._context.clock.monotonic(), self._params
        try:
            variables = job_parameters.environment(params.parameters, values)
        except errors.RefusedError as error:  # a local request, or the job has changed since the request
            detail = error.message[: job_messages.DETAIL_CHARACTERS]
            return _replace(run, result=job_messages.FAILED, detail=detail), b""
        async with anyio.create_task_group() as tasks:
            with self._scope:
                if obstacle := await following.reason_not_to_run(self._nodes, params.follows):
                    return _replace(run, result=obstacle[0], detail=obstacle[1]), b""
                self.program.run_variables = variables
                if params.follows:
                    tasks.start_soon(self._interrupt_when_demoted, params.follows)
                run = await self._attempt(run)
                while run.result != job_messages.SUCCEEDED and run.attempts <= params.retries:
                    await anyio.lowlevel.checkpoint()
                    detail = f"attempt {run.attempts} of {params.retries + 1} {run.result}: {run.detail}"
                    detail = detail[: job_messages.DETAIL_CHARACTERS]
                    run = _replace(run, result=job_messages.RUNNING, exit_code=None, detail=detail)
                    await on_retry(run)
                    await anyio.sleep(units.parse_duration_s(params.retry_delay))
                    run = _replace(run, attempts=run.attempts + 1)
                    run = await self._attempt(run)
            tasks.cancel_scope.cancel()
        self.program.run_variables = {}
        if self._scope.cancelled_caught:
            run = _replace(run, result=job_messages.INTERRUPTED, exit_code=None, detail=self._interruption)
        duration_s = round(self._context.clock.monotonic() - began, 3)
        return _replace(run, duration_s=duration_s, output_bytes=self._printed_bytes), self._printed

    async def _interrupt_when_demoted(self, instance: str) -> None:
        await following.wait_until_demoted(self._nodes, instance)
        self._interruption = f"{instance} stopped being the active instance during the run"
        self.interrupt()

    async def _attempt(self, run: job_messages.Run) -> job_messages.Run:
        """Run the job's program once, and return `run` updated with the result."""
        log, timeout = self._context.log_path, self._params.timeout
        output.begin_run(log)
        result, status, detail = job_messages.TIMED_OUT, None, f"stopped after the timeout of {timeout}"
        try:
            with anyio.move_on_after(units.parse_duration_s(timeout)):
                status = await self._run()
                result = job_messages.SUCCEEDED if status == 0 else job_messages.FAILED
                detail = "" if status == 0 else machine.describe(status)
        except role.RoleRefusedError as refusal:
            result, detail = job_messages.FAILED, refusal.detail
        except OSError as error:
            result, detail = job_messages.FAILED, redaction.reason(error)
        finally:
            with anyio.CancelScope(shield=True):
                await self._clean_up()
            output.flush(log)
            self._printed, self._printed_bytes = output.latest_run_tail(log, job_messages.OUTPUT_BYTES)
        exit_code = None if status is None or status < 0 else status
        return _replace(run, result=result, exit_code=exit_code, detail=detail[: job_messages.DETAIL_CHARACTERS])

    async def _run(self) -> int | None:
        target, params = self.program, self.program.params
        start_timeout_s = units.parse_duration_s(params.start_limit)
        await server_order.wait_for_dependencies(target, start_timeout_s)
        await startup.install(target)
        target.enforce_limits()
        if params.pre_start is not None:
            await startup.run_hook(target, params.pre_start, "pre_start", start_timeout_s)
        self._process = self._context.launcher.spawn(target.command(params.command))
        with contextlib.suppress(OSError):  # on a full disk, the process is found by its other traces
            orphans.record_main_process(pathlib.Path(self._context.node_directory), self._context.role, self._process)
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
            with anyio.move_on_after(units.parse_duration_s(params.stop.timeout)) as timer:
                await launcher.wait(self._process)
            if timer.cancelled_caught:
                launcher.kill(self._process, machine.SIGKILL, group=True)
                await launcher.wait(self._process)
            self._process = None
        await self._tree.clean_up()
        if params.post_stop is not None:
            try:
                await startup.run_hook(self.program, params.post_stop, "post_stop", process.HOOK_TIMEOUT_S)
            except OSError as error:
                _LOG.warning("post_stop failed", role=self._context.role, reason=redaction.reason(error))
