"""The role type `job`: runs a program on a schedule and on request, by this server's clock.

The role is healthy as soon as the program is able to run. The results of the runs do not affect its health, so a
failed run never fails a rollout. New parameters apply to the next run.
"""

import contextlib
import datetime as dt
import functools
import os
import pathlib

import anyio
import anyio.to_thread
import msgspec

from nodeagent.roles.jobs import execution, planner, schedule
from nodeagent.roles.jobs import params as job_params
from nodeagent.roles.programs import file_check, process_tree, program, sandbox, startup
from nodeagent.supervision import job_folder, server_time
from tiercast.api import job_messages
from tiercast.common import redaction, units
from tiercast_core import names, role
from tiercast_core.document import model, rollout_settings
from tiercast_core.host import logs, procfs

CLOCK_CHECK_S = 10.0  # a step of the clock is noticed within this time
_LOG = logs.Log("job")


class JobRole:
    """The implementation of the role type `job`, which runs one program on a schedule or on request."""

    _context: role.Context
    _params: job_params.JobParams
    _program: program.Program
    _folder: job_folder.Folder
    _planner: planner.Planner

    def __init__(self) -> None:
        self._resources = contextlib.ExitStack()
        self._execution: execution.Execution | None = None
        self._busy = anyio.Lock()
        """A lock that is held while the program's files are in use or being replaced."""
        self._wake = anyio.CancelScope()
        self._stopping = False
        self._saved: job_folder.Record | None = None
        self._cannot_save = ""
        self._unknown_zone = ""

    async def start(self, params: job_params.JobParams, context: role.Context) -> None:
        """Check and install the job's program, and start waiting for scheduled times and run requests. Raises
        `RoleRefusedError` if the program cannot run on this server.
        """
        self._context, self._params, self._program = context, params, program.Program(params, context)
        self._folder = job_folder.Folder(pathlib.Path(context.server_directory), self._program.identity)
        self._planner = planner.Planner(self._folder.record(), is_resumed=context.is_resumed, boot_id=procfs.boot_id())
        await process_tree.ProcessTree(context, params.stop).clean_up()
        await sandbox.remove_private_tmp(context)
        if not context.is_resumed:  # each run installs the program again, and reports a problem as its own failure
            await startup.install(self._program)
        await anyio.Path(context.log_path).touch(0o600)  # so that `logs` works before the first run
        self._plan(self._schedule(params, context.view()))
        await self._save()
        pipe = self._resources.enter_context(self._folder.listen())
        context.background(lambda: self._loop(pipe))

    async def apply(self, _old: job_params.JobParams, new: job_params.JobParams) -> role.Applied:
        """Check the new parameters, and use them from the next run on."""
        wanted = program.Program(new, self._context)
        try:
            times = self._schedule(new, self._context.view())
            if self._execution is None:
                async with self._busy:
                    await startup.install(wanted)
            else:
                wanted.check()
                await file_check.validate_files(wanted)
        except OSError as error:
            refusal = startup.write_failure_error(error)
            return role.Refused(refusal.code, refusal.detail)
        except role.RoleRefusedError as refusal:
            return role.Refused(refusal.code, refusal.detail)
        self._params, self._program = new, wanted
        self._plan(times)
        return role.AppliedHot()

    async def configured(self, view: role.View) -> None:
        """Update the job's schedule if the site's time zone has changed."""
        unknown_before = self._unknown_zone
        self._plan(self._schedule(self._params, view))
        if self._unknown_zone != unknown_before:
            self._context.changed()

    async def stop(self) -> None:
        """Interrupt the current run, and return once all of its processes have exited."""
        self._stopping = True
        self._wake.cancel()
        if self._execution is not None:
            self._execution.interrupt()
        async with self._busy:
            if self._context.is_leaving():
                self._planner.become_dormant(procfs.boot_id())
                await self._save()
            self._resources.close()
            self._program.files.discard()
            await sandbox.remove_private_tmp(self._context)

    def report(self) -> role.Report:
        is_earlier_run = self._execution is not None and self._execution.program is not self._program
        if self._cannot_save:
            code = role.EARLIER_RUN if is_earlier_run else "cannot_write"
            return role.Report(role.Health.DEGRADED, code, self._cannot_save)
        if is_earlier_run:
            detail = "the run in progress still uses the parameters with which it began"
            return role.Report(role.Health.HEALTHY, role.EARLIER_RUN, detail)
        if self._unknown_zone:
            detail = (
                f"this server does not know the time zone {self._unknown_zone}, so the schedule uses "
                "UTC; upgrade the package tzdata"
            )
            return role.Report(role.Health.DEGRADED, "time_zone_unknown", detail)
        return role.Report(role.Health.HEALTHY)

    @functools.cached_property
    def _clock(self) -> server_time.ServerClock:
        return server_time.ServerClock(pathlib.Path(self._context.server_directory), self._context.clock)

    def _schedule(self, params: job_params.JobParams, view: role.View) -> schedule.Schedule | None:
        if params.schedule is None:
            self._unknown_zone = ""
            return None
        context = self._context
        # The copies of a job that follows a standby group must be due together, or a failover could skip or repeat a
        # run.
        place, job = (context.server, context.role) if params.follows is None else (context.site, params.schedule)
        offset_s = schedule.offset_s(place, job, units.parse_duration_s(params.spread))
        name = _zone_name(view.body, context.site)
        zone = rollout_settings.find_zone(name)
        self._unknown_zone = name[:64] if zone is None else ""
        return schedule.Schedule(params.schedule, zone or dt.UTC, offset_s)

    def _plan(self, times: schedule.Schedule | None) -> None:
        self._planner.configure(times, self._clock.wall(), catch_up=self._params.catch_up)
        self._wake.cancel()

    async def _loop(self, pipe: int) -> None:
        while not self._stopping:
            self._wake = anyio.CancelScope()
            with contextlib.suppress(BlockingIOError):
                os.read(pipe, 4096)
            async with self._busy:
                if await self._run_next():
                    continue
            due = self._planner.record.status.next_run
            pause_s = min(due - self._clock.wall(), CLOCK_CHECK_S) if due else CLOCK_CHECK_S
            with self._wake, anyio.move_on_after(max(pause_s, 0.0)):
                await anyio.wait_readable(pipe)

    async def _run_next(self) -> bool:
        """Run the job if a scheduled or requested run is due, and return whether one was due."""
        if self._stopping or self._context.is_leaving():
            return False
        clock = self._clock
        requests = self._folder.requests()
        run = self._planner.start_next(clock.wall(), requests, self._context.random.token(8))
        if run is None:
            await self._save()
            return False
        self._execution = execution.Execution(self._program, self._params)
        await self._save()
        if self._cannot_save and run.trigger in {job_messages.REQUEST, job_messages.LOCAL}:
            # Without a record, the request could run again after a restart. A scheduled clean-up may free the disk.
            run = msgspec.structs.replace(run, result=job_messages.FAILED, detail=self._cannot_save)
        else:
            values = next((request.parameters for request in requests if request.id == run.id), {})
            run, printed = await self._execution.perform(run, values, self._note_retry)
            with contextlib.suppress(OSError):  # the log has the output too
                await anyio.to_thread.run_sync(self._folder.save_output, run.id, printed)
        self._execution = None
        _LOG.info("job finished", role=self._context.role, trigger=run.trigger, result=run.result)
        self._planner.finish(run, clock.wall())
        await self._save()
        await sandbox.remove_private_tmp(self._context)  # `apply` now waits, so no `check` begins meanwhile
        return True

    async def _note_retry(self, run: job_messages.Run) -> None:
        self._planner.update_run(run)
        with anyio.CancelScope(shield=True):
            await self._save()

    async def _save(self) -> None:
        record = self._planner.record
        if record == self._saved:
            return
        try:
            await anyio.to_thread.run_sync(self._folder.save, record)
            self._saved, self._cannot_save = record, ""
        except OSError as error:
            self._cannot_save = f"cannot record the job's runs: {redaction.reason(error)}"
        self._context.changed()


class _Sites(msgspec.Struct):
    general: model.General | None = None
    sites: dict[names.SiteName, model.Site] = {}


def _zone_name(body: bytes, site: names.SiteName) -> str:
    """Return the name of the site's time zone without decoding the rest of the document, which may be large."""
    decoded = msgspec.json.decode(body, type=_Sites)
    if decoded.general is None:
        return rollout_settings.UTC
    document = model.Document(schema=model.SCHEMA, general=decoded.general, sites=decoded.sites)
    return rollout_settings.zone_name(document, site)
