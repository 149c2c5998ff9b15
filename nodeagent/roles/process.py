"""The role type `process`, which runs one program with its files and reports the program's health.

This module connects the parts in `programs`. Two pure state machines make the decisions: `supervision.machine`
starts, stops and restarts the process, and `programs.readiness` determines its health. The role host decides when
to fall back to the last good parameters, and `programs.role_settings` when to restart for other settings.

Invariants:

- Nothing is written or started before the checks have passed.
- New files are checked next to the old files, which stay in place if the check fails.
- When the role stops or the program exits, all of the program's processes are stopped.
"""

import contextlib
import pathlib
from collections.abc import Callable

import anyio
import msgspec

from nodeagent.roles import durations, process_params
from nodeagent.roles.programs import (
    activity,
    captured,
    file_check,
    finished,
    mode_tracker,
    own_address,
    probes,
    process_tree,
    program,
    readiness,
    release_evidence,
    role_settings,
    run_record,
    sandbox,
    server_order,
    startup,
    watching,
)
from nodeagent.supervision import exits, machine, orphans, saved_settings, supervisor
from tiercast.common import limits, redaction, wording
from tiercast_core import effects, role
from tiercast_core.host import logs, ticks
from tiercast_core.propagation import role_states
from tiercast_core.settings import program_problems

DRIFT_INTERVAL_S = 10.0
PROBLEM_INTERVAL_S = 10.0  # a failure that the next few attempts overcome is no problem
RELOAD_PAUSE_S = 0.1
RELOAD_TAKEN_S = 30.0  # a program that has not read its files by then never will
HOOK_TIMEOUT_S = 4.0  # of `post_stop`, which must fit into limits.NODE_STOP_TIMEOUT_S after the longest stop
DAEMONIZED = "; the program moves itself to the background, so configure it to run in the foreground"
_LOG = logs.Log("process")
RESTART_CHECK_TIMEOUT = "10s"  # a program that does not respond by then counts as busy
PLANNED = frozenset({exits.STOP, exits.CHANGE, exits.REQUEST})
STARTED = (machine.State.RUNNING, machine.State.BACKOFF, machine.State.DONE)


class ProcessRole:
    """The implementation of the role type `process`, which supervises one program."""

    _program: program.Program
    _tree: process_tree.ProcessTree
    _record: run_record.RunRecorder
    _watch: watching.Watch
    _evidence: release_evidence.ReleaseEvidence

    def __init__(self) -> None:
        self._supervisor: supervisor.ProcessSupervisor | None = None
        """The supervisor of the program's process. It is None until the checks have passed, and for a one-off
        program that had already succeeded when the role started.
        """
        self._activity: activity.ModeController | None = None
        """Switches the program between active and standby. None for a program without `standby`."""
        self._settings: role_settings.RoleSettings | None = None
        self._already_done = False
        self._start_failure = ""
        self._drifted: tuple[str, ...] = ()
        self._problem = ""
        """What the program has kept reporting through `program_problems`."""
        self._pre_start: anyio.CancelScope | None = None
        self._desired = machine.DesiredState.STOPPED
        self._stop_reason = exits.STOP
        self._daemonized = False
        """Whether the last run exited and left other processes running."""

    async def start(self, params: process_params.ProcessParams, context: role.Context) -> None:
        """Start the program. Raises `RoleRefusedError` with one of the status codes in docs/reference/programs.md."""
        self._program = program.Program(params, context)
        self._evidence = release_evidence.ReleaseEvidence(self._current)
        try:
            await self._start(params, context)
        except role.RoleRefusedError:
            if params.standby is not None and self._activity is None:
                activity.report_start_failure(self._program)
            raise

    async def _start(self, params: process_params.ProcessParams, context: role.Context) -> None:
        if finished.is_done(self._program):
            self._already_done = True
            return
        self._tree = process_tree.ProcessTree(context, params.stop)
        await self._tree.clean_up()
        await sandbox.remove_private_tmp(context)
        await own_address.wait_before_port_check(self._program)
        await startup.install(self._program)
        await server_order.wait_for_dependencies(self._program, durations.seconds(params.start_limit), may_repeat=True)
        self._record = run_record.RunRecorder(context.log_path, context.clock)
        self._watch = watching.Watch(self._current, self._restart, self._probe_runner())
        self._watch.on_change = self._on_health
        self._program.notify_address = self._watch.notify_address
        self._supervisor = self._create_supervisor(params, context)
        context.background(self._supervisor.run)
        context.background(self._watch_file_drift)
        context.background(self._watch_problems)
        if params.standby is not None:
            instance = self._create_mode_controller(mode_tracker.STOPPED)
            await instance.detect_data_regression()
            context.background(instance.run)
            if not instance.enter_initial_mode():
                return  # the program starts once the voters have chosen the active instance
        if params.settings is not None and not await self._begin_settings():
            return  # the program starts once the folder has arrived
        self._run_program()
        if await self._supervisor.wait_for_state(*STARTED) is machine.State.BACKOFF:
            raise role.RoleRefusedError("cannot_start", self._start_failure)

    async def apply(self, old: process_params.ProcessParams, new: process_params.ProcessParams) -> role.Applied:
        """Apply new parameters to the running program. If only its files have changed and the program has a
        `reload` signal, write the files and send the signal. If any other change affects the program, ask for a
        restart.

        If `old` and `new` are equal, restore the files that were modified on the server.
        """
        current = self._program
        wanted = program.Program(new, current.context, current.notify_address)
        try:
            wanted.check()
            await self._check_settings(old, wanted)
            await wanted.check_ports(taken=frozenset(process_params.ports(old)))
            await file_check.validate_files(wanted)
            wanted.files.stage(wanted.file_specs())
            if (
                not self._is_running()
                or self._watch.machine.report.health is role.Health.FAILED  # a reload would inherit the crash loop
                or not process_params.can_reload(old, new)
                or self._standby_command_changed(old, new)
                or not wanted.has_same_user_as(current)
            ):
                return role.RestartNeeded(", ".join(process_params.changed_names(old, new)) or "user")
            if old.files != new.files or wanted.files.changed_names(wanted.file_specs()):
                with anyio.CancelScope(shield=True):  # a reload must be completed or reverted
                    await self._reload(wanted, current)
        except OSError as error:
            refusal = startup.write_failure_error(error)
            return role.Refused(refusal.code, refusal.detail)
        except role.RoleRefusedError as refusal:
            return role.Refused(refusal.code, refusal.detail)
        self._program, self._drifted = wanted, ()
        if self._settings is not None and old.secrets != new.secrets:
            self._settings.on_secrets()
        if new.standby is not None and self._activity is None:
            instance = self._create_mode_controller(mode_tracker.ACTIVE)
            current.context.background(instance.run)
            if self._watch.machine.process is not None:
                instance.on_spawned(self._watch.machine.process)
        elif new.standby is None and self._activity is not None:
            self._activity.detach()  # its lease is no longer renewed and would stop the program
            self._activity = None
        self._watch.handle(readiness.Reconfigured(new))
        if self._settings is not None:
            self._settings.on_reconfigured()
        self._evidence.on_reconfigured()
        return role.AppliedHot()

    async def wait_for_dependents(self) -> None:
        """Delay a restart until the programs that depend on this one, and that also restart, have stopped."""
        if self._is_running():
            await server_order.wait_for_dependents(self._program.context)

    async def configured(self, view: role.View) -> None:
        """Ignore a new configuration. A program that needs the document watches the socket `TIERCAST_SOCKET`
        instead.
        """

    async def stop(self) -> None:
        """Stop the program, and return once all of its processes have exited."""
        context, began_s = self._program.context, anyio.current_time()
        if self._settings is not None:
            self._settings.stop_restarting()
        await self._evidence.before_stop()
        if context.stopping() in PLANNED and not context.follows_failover():
            await self._wait_for_stop_delay()
        if self._activity is not None:
            self._activity.stop_following_grants()
        if self._supervisor is not None:
            had_process = self._supervisor.process is not None
            self._request_stop(context.stopping() or exits.STOP)
            await self._supervisor.wait_for_state(machine.State.STOPPED)
            if self._supervisor.over:  # the supervisor has failed and left the program as it was
                await self._clean_up()
            elif not had_process and self._program.params.pre_start is not None:
                await self._tree.clean_up()  # an interrupted `pre_start` may have left processes behind
            await self._tree.probes.close()
        if self._settings is not None:
            await self._settings.close()
        if context.stopping() == exits.REQUEST:
            finished.clear_done(self._program)
        if self._activity is not None:
            await self._activity.on_stopped(anyio.current_time() - began_s)
        self._program.files.discard()
        await sandbox.remove_private_tmp(context)

    async def _wait_for_stop_delay(self) -> None:
        """Let a program that has left the list of services keep serving for `stop.delay`. The wait ends as soon as the
        program exits or is stopped for another reason, such as the loss of its lease.
        """
        delay_s = durations.seconds(self._program.params.stop.delay)
        is_standby = self._activity is not None and self._activity.current_mode != mode_tracker.ACTIVE
        if delay_s and self._supervisor is not None and self._watch.machine.has_been_ready and not is_standby:
            with anyio.move_on_after(delay_s):
                await self._supervisor.wait_for_state(*set(machine.State) - {machine.State.RUNNING})

    async def postpones_restart(self) -> str:
        """Run the program's `restart_when` check. Return why a planned restart must wait, or an empty string."""
        check = self._program.params.restart_when
        if check is None or not self._is_running():
            return ""
        return (
            await probes.run(self._program, process_params.Ready(exec=check.exec, timeout=RESTART_CHECK_TIMEOUT)) or ""
        )

    @property
    def announces_health(self) -> bool:
        """Whether the role reports every change of its health at once. A standby's health also depends on the time."""
        return self._activity is None

    def report(self) -> role.Report:
        report = self._evidence.adjust(self._report_program())
        if self._settings is not None:
            return self._settings.adjust(report)
        return report if self._activity is None else self._activity.report(report)

    def _report_program(self) -> role.Report:
        if self._supervisor is None:
            return readiness.DONE if self._already_done else role.Report(role.Health.STOPPED)
        report = self._watch.machine.report
        if self._drifted and report.health is role.Health.HEALTHY:
            detail = f"files were modified on this server: {', '.join(self._drifted)}"
            return role.Report(role.Health.HEALTHY, role.DRIFT, detail)
        if self._problem and report == readiness.HEALTHY:
            detail = wording.shorten(f"the program is running; it reports: {self._problem}", limits.DETAIL_CHARACTERS)
            old_settings = role_states.REJECTED if program_problems.REJECTION_LINE.match(self._problem) else ""
            return role.Report(role.Health.HEALTHY, role.PROGRAM_PROBLEM, detail, old_settings)
        ignored_stop = self._record.was_killed and self._program.params.stop.signal != "SIGKILL"
        if report == readiness.HEALTHY and ignored_stop:
            detail = "the previous run did not exit within stop.timeout and was killed"
            return role.Report(role.Health.HEALTHY, role.STOP_IGNORED, detail)
        wanted = self._program.params.limits.open_files or 0
        if report == readiness.HEALTHY and self._program.open_files < wanted:
            detail = (
                f"limits.open_files was lowered from {wanted} to this server's hard limit of {self._program.open_files}"
            )
            return role.Report(role.Health.HEALTHY, role.LIMIT_LOWERED, detail)
        return report

    def _current(self) -> program.Program:
        return self._program

    def _probe_runner(self) -> captured.Runner:
        """Return how periodic commands are run. A starter process must not take memory from a limited program."""
        return captured.run if self._program.params.limits.memory else self._tree.probes.run

    def _is_running(self) -> bool:
        return self._supervisor is not None and self._watch.machine.process is not None

    # --- active or standby -----------------------------------------------------------------------------------------

    def _create_mode_controller(self, present: mode_tracker.InstanceMode) -> activity.ModeController:
        context = self._program.context
        control = activity.ProgramControl(
            self._current, self._run_program, self._end_program, self._kill_program, context.changed,
            lambda: self._watch.machine.report.health is role.Health.HEALTHY, self._probe_runner(), self._withdraw,
        )  # fmt: skip
        self._activity = activity.ModeController(control, present)
        return self._activity

    def _standby_command_changed(self, old: process_params.ProcessParams, new: process_params.ProcessParams) -> bool:
        """Return whether this instance must restart because its `standby` command has changed. The active instance
        does not run that command and is not affected.
        """
        return (
            self._activity is not None
            and self._activity.current_mode != mode_tracker.ACTIVE
            and old.standby != new.standby
        )

    def _run_program(self) -> None:
        assert self._supervisor is not None
        self._desired = machine.DesiredState.RUNNING
        self._supervisor.set_desired(self._desired)

    def _withdraw(self) -> bool:
        had_been_ready = self._watch.machine.has_been_ready
        self._watch.handle(readiness.Stopping())
        return had_been_ready

    async def _end_program(self, timeout_s: float) -> None:
        assert self._supervisor is not None
        self._set_stop_timeout(timeout_s)
        try:
            self._request_stop(exits.FAILOVER)
            await self._supervisor.wait_for_state(machine.State.STOPPED)
        finally:
            self._set_stop_timeout(durations.seconds(self._program.params.stop.timeout))

    def _set_stop_timeout(self, timeout_s: float) -> None:
        assert self._supervisor is not None
        self._supervisor.set_stop_timeout(timeout_s)
        self._tree.set_timeout(timeout_s)

    def _kill_program(self) -> None:
        assert self._supervisor is not None
        self._request_stop(exits.FAILOVER)
        self._tree.expire()
        self._supervisor.signal(machine.SIGKILL)

    # --- settings --------------------------------------------------------------------------------------------------

    async def _check_settings(self, old: process_params.ProcessParams, wanted: program.Program) -> None:
        """Raise `RoleRefusedError` if a running program would be stopped for one that cannot get its settings."""
        new = wanted.params
        if new.settings is None or not self._is_running():
            return
        if len({(one.settings, one.settings_json, one.settings_keep_names) for one in (old, new)}) > 1:
            await role_settings.check_folder(wanted)
        elif self._settings is not None:
            self._settings.check_secrets(wanted)

    async def _begin_settings(self) -> bool:
        control = role_settings.Control(
            self._current, self._start_now, self._restart_as_planned, self._restart_unhealthy,
            self.postpones_restart, self._evidence.on_shared_reading,
        )  # fmt: skip
        self._settings = role_settings.RoleSettings(control)
        return await self._settings.begin()

    def _on_health(self, health: readiness.Machine) -> None:
        self._evidence.on_health(health)
        if self._settings is not None:
            self._settings.on_health(health)
        elif health.phase is readiness.Phase.READY:  # until now, the role could have returned to `settings`
            saved_settings.discard(pathlib.Path(self._program.context.server_directory), self._program.identity)

    def _start_now(self) -> None:
        assert self._supervisor is not None
        if self._supervisor.state is machine.State.BACKOFF:
            self._request_stop(exits.CHANGE)
        self._run_program()

    async def _restart_as_planned(self, on_stop: Callable[[], None]) -> None:
        process = self._watch.machine.process
        await self._wait_for_stop_delay()
        if process == self._watch.machine.process:  # otherwise, it has exited and starts with the new values anyway
            on_stop()
            self._request_stop(exits.CHANGE)
            self._run_program()

    def _blame_settings(self, problem: str, *, is_clean: bool = False) -> bool:
        """Report a failure to the role's settings, and return whether the program starts again with other values."""
        if self._settings is None:
            return False
        return self._settings.on_failure(f"the program {problem}{self._record.quote_error()}", is_clean=is_clean)

    # --- files -----------------------------------------------------------------------------------------------------

    async def _reload(self, wanted: program.Program, previous: program.Program) -> None:
        """Install the program's new files and send the program its reload signal.

        If the `applied` command does not confirm the reload in time, restore the previous files and raise
        `RoleRefusedError` with the code `reload_not_taken`.
        """
        assert wanted.params.reload is not None or wanted.file_specs() == previous.file_specs()
        wanted.make_files_reachable()
        wanted.files.swap(wanted.file_specs())
        self._program = wanted  # it matches the files on disk
        if wanted.params.reload is None:
            return
        self._watch.flush_notifications()
        self._watch.handle(readiness.Reloading())
        self._signal(wanted.params.reload)
        if wanted.params.applied is None or wanted.params.applied == process_params.SKIPPED_CHECK:
            return
        outcome = captured.Outcome(None, "")
        with anyio.move_on_after(RELOAD_TAKEN_S):
            while not outcome.is_success:
                command = wanted.command(wanted.params.applied)
                outcome = await captured.run(wanted.context.launcher, command, RELOAD_TAKEN_S)
                await anyio.sleep(0 if outcome.is_success else RELOAD_PAUSE_S)
        if not outcome.is_success:
            previous.files.stage(previous.file_specs())
            previous.files.swap(previous.file_specs())
            self._program = previous
            self._signal(wanted.params.reload)
            self._watch.handle(readiness.ReloadReverted())
            detail = outcome.describe("`applied`", RELOAD_TAKEN_S)
            raise role.RoleRefusedError("reload_not_taken", f"the reload was not confirmed and was undone: {detail}")

    def _signal(self, name: str) -> None:
        assert self._supervisor is not None
        self._supervisor.signal(process_params.signal_number(name))

    async def _watch_file_drift(self) -> None:
        """Report or repair files that were modified on the server."""
        while True:
            await ticks.sleep_until_tick(DRIFT_INTERVAL_S)
            current = self._program
            drifted = current.files.changed_names(current.file_specs())
            if drifted and current.params.drift == "repair":
                self._restore_modified_files(current, drifted)
            elif drifted != self._drifted:
                self._drifted = drifted
                current.context.changed()

    def _restore_modified_files(self, current: program.Program, drifted: tuple[str, ...]) -> None:
        name = current.context.role
        _LOG.warning("restoring files that were modified on the server", role=name, files=", ".join(drifted))
        try:
            current.files.stage(current.file_specs())
            current.files.swap(current.file_specs())
        except OSError as error:
            _LOG.warning("cannot restore the modified files", role=name, reason=redaction.reason(error))
            return
        if current.params.reload is not None:
            self._signal(current.params.reload)

    # --- process ---------------------------------------------------------------------------------------------------

    async def _watch_problems(self) -> None:
        """Report a problem of the program once two checks in a row have found one."""
        previous = ""
        while True:
            await ticks.sleep_until_tick(PROBLEM_INTERVAL_S)
            current = program_problems.read(self._program.state)
            if (lasting := previous and current) != self._problem:
                self._problem = lasting
                self._program.context.changed()
            previous = current

    def _create_supervisor(
        self, params: process_params.ProcessParams, context: role.Context
    ) -> supervisor.ProcessSupervisor:
        policy = machine.Policy(
            stop_signal=process_params.signal_number(params.stop.signal),
            stop_timeout_s=durations.seconds(params.stop.timeout),
            restart=machine.Restart(params.restart_policy),
        )
        return supervisor.ProcessSupervisor(
            context.launcher,
            context.clock,
            self._command,
            self._on_notice,
            policy=policy,
            sweep=self._clean_up,
            prepare=self._before_start,
            ended=self._on_exit,
        )

    def _command(self) -> effects.Command:
        params = self._program.params
        command = self._program.command(params.command) if self._activity is None else self._activity.command(params)
        variables = {} if self._settings is None else dict(self._settings.start_run())
        if not params.ready.done:  # like a job, such a program should fail if its settings are invalid
            variables[saved_settings.CACHE_VARIABLE] = str(self._program.state / saved_settings.CACHE_FOLDER)
        return msgspec.structs.replace(command, environment={**variables, **command.environment})

    async def _before_start(self) -> None:
        """Prepare a start of the program: set its resource limits, run `pre_start` and wait for the server's address.
        Raises `OSError` on failure.
        """
        await self._tree.probes.close()  # a starter from between two runs is outside the program's cgroup
        current = self._program
        if self._desired is machine.DesiredState.STOPPED:
            raise OSError("the start of the program was cancelled")
        if self._activity is not None:
            self._activity.check_data_before_start()
        self._tree.reset()
        program_problems.clear(current.state)
        self._record.begin()
        try:
            current.enforce_limits()  # the cgroup was removed together with the previous run
        except role.RoleRefusedError as refusal:
            raise OSError(refusal.detail) from refusal
        began_s, step = anyio.current_time(), "pre_start"
        with anyio.CancelScope() as self._pre_start:
            if current.params.pre_start is not None:
                report = role.Report(role.Health.PROGRESSING, "starting", "pre_start is running")
                self._watch.handle(readiness.Idle(report))
                timeout_s = durations.seconds(current.params.start_limit)
                await startup.run_hook(current, current.params.pre_start, "pre_start", timeout_s)
            step = "the start"
            await own_address.wait_before_command(current, anyio.current_time() - began_s)
        if self._pre_start.cancel_called:
            self._record.end(self._stop_reason, None, f"{step} was cancelled")
            raise OSError(f"{step} was cancelled")
        self._watch.flush_notifications()

    def _on_exit(self, ended: effects.Exit) -> None:
        """Record that the program has exited. This callback runs immediately, before the remaining processes are
        stopped.
        """
        self._watch.handle(readiness.Exited(ended.process))
        unrequested = run_record.classify_unrequested(self._program.params, ended.status)
        self._record.end(self._stop_reason if self._tree.stop_requested else unrequested, ended.status)
        if not self._tree.stop_requested:
            detail, is_clean = machine.describe(ended.status), ended.status == 0
            if self._blame_settings(detail, is_clean=is_clean):
                self._request_stop(exits.CRASH)  # so that the supervisor neither counts the crash nor waits
                self._run_program()
            else:
                self._watch.handle(readiness.Crashed(detail, is_clean=is_clean))
        if self._activity is not None and self._activity.on_exited(
            ended.status, requested=self._tree.stop_requested, is_hung=self._stop_reason == exits.PROBE
        ):
            self._request_stop(exits.CRASH)  # a restart could give the standby an empty copy of the data

    async def _clean_up(self) -> None:
        """Stop the processes that remain after the program's exit, then run `post_stop`."""
        self._daemonized = await self._tree.clean_up()
        current = self._program
        if current.params.post_stop is not None:
            try:
                await startup.run_hook(current, current.params.post_stop, "post_stop", HOOK_TIMEOUT_S)
            except OSError as error:
                _LOG.warning("post_stop failed", role=current.context.role, reason=redaction.reason(error))

    def _request_stop(self, reason: str) -> None:
        assert self._supervisor is not None
        self._desired, self._stop_reason = machine.DesiredState.STOPPED, reason
        if self._pre_start is not None:
            self._pre_start.cancel()
        running = self._watch.machine.process or self._supervisor.process
        self._watch.handle(readiness.Stopping())
        if running is not None and self._program.context.launcher.alive(running):
            self._tree.begin_stop(running)
        self._supervisor.set_desired(self._desired)

    def _restart(self) -> None:
        """Restart the program because its probe has failed."""
        if self._activity is not None:
            self._activity.on_hung()
        self._blame_settings("has failed its probe")
        self._restart_unhealthy()

    def _restart_unhealthy(self) -> None:
        self._request_stop(exits.PROBE)
        self._run_program()

    def _on_notice(self, notice: supervisor.Notice) -> None:
        context = self._program.context
        match notice:
            case machine.ReportUp(process=process):
                if self._activity is not None:
                    self._activity.on_spawned(process)
                with contextlib.suppress(OSError):  # on a full disk, the process is found by its other traces
                    orphans.record_main_process(pathlib.Path(context.node_directory), context.role, process)
                if self._desired is machine.DesiredState.STOPPED:
                    self._tree.begin_stop(process)
                    return
                standby = self._activity is not None and self._activity.current_mode != mode_tracker.ACTIVE
                self._watch.handle(readiness.Spawned(process, standby))
            case machine.ReportDown(wanted=False, detail=detail, retry_in_s=retry_in_s):
                self._record.end(exits.CRASH, None, detail)  # only has an effect if it could not be started
                self._blame_settings(detail)  # as above
                self._start_failure = detail
                if self._activity is not None:
                    self._activity.on_start_failed()
                sentence = f"{detail}; restarting in {retry_in_s or 0.0:g} s"
                self._watch.handle(readiness.Idle(role.Report(role.Health.PROGRESSING, "restarting", sentence)))
            case machine.ReportDown():
                pass
            case machine.CrashLooping(crashes=crashes, detail=detail):
                sentence = describe_crash_loop(crashes, detail, self._record.quote_error(), daemonized=self._daemonized)
                self._watch.handle(readiness.CrashLooping(sentence))
            case machine.Finished(status=status, detail=detail):
                self._on_finished(status, detail)

    def _on_finished(self, status: int | None, detail: str) -> None:
        if self._settings is not None:
            self._settings.on_finished(is_clean=status == 0)
        if status == 0 and not self._daemonized:
            finished.mark_done(self._program)
            self._watch.handle(readiness.Finished(None))
        else:
            guess = DAEMONIZED if status == 0 else ""
            self._watch.handle(readiness.Finished(detail + self._record.quote_error() + guess))


def describe_crash_loop(crashes: int, detail: str, quote: str = "", *, daemonized: bool) -> str:
    """Return the status message for a program that crashes repeatedly, with the `quote` from its log. A cause is
    suggested only after the quote, and only if the program exited with status 0.
    """
    text = f"crashed {crashes} times in a row (last time: {detail}){quote}"
    if detail != machine.describe(0):
        return text
    return text + (DAEMONIZED if daemonized else "; if the program is meant to exit, set `ready: {done: true}`")
