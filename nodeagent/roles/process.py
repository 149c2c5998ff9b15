"""The role `process`: runs one program with its files, and reports its real health.

Law: nothing is written or started before the checks have passed; new files are checked beside the old ones, which
stay if there is a problem; when the role stops or the program exits, all its processes are asked to end, and killed
after the timeout. A program that crash-loops is reported as `failed` with the code `crash_loop`; the node's state
machine decides for all roles when to return to the last good parameters (R4).
"""

import contextlib
import math
import pathlib

import anyio
import anyio.to_thread

from coordinator import effects, limits, role
from coordinator.host import logs
from coordinator.support import redaction
from nodeagent.roles import durations, process_params
from nodeagent.roles.programs import (
    activity,
    captured,
    finished,
    judging,
    notify_socket,
    program,
    run_record,
    server_order,
    watching,
)
from nodeagent.supervision import exits, machine, machine_errors, orphans, output, supervisor

LOOK_AFTER_S = 10.0
TAIL_BYTES = 200
RELOAD_PAUSE_S = 0.1
RELOAD_TAKEN_S = 30.0  # a program that has not read its files by then never will
REST_ASKED_S = 1.0  # after the program itself, for processes that it does not end
HOOK_TIMEOUT_S = 4.0  # of `post_stop`: with the longest stop it must fit into limits.NODE_STOP_TIMEOUT_S
BACKGROUND = "; it goes into the background: let it run in the foreground"
_LOG = logs.Log("process")
STARTED = (machine.State.RUNNING, machine.State.BACKOFF, machine.State.DONE)


class ProcessRole:
    """One program of the document."""

    def __init__(self) -> None:
        self._program: program.Program | None = None
        self._keeper: supervisor.Keeper | None = None
        self._watch: watching.Watch | None = None
        self._notified: notify_socket.Listener | None = None
        self._report = role.Report(role.Health.STOPPED)
        self._looping = ""
        self._ended = ""
        self._drifted: tuple[str, ...] = ()
        self._preparing: anyio.CancelScope | None = None
        self._signalled: set[effects.ProcessId] = set()
        """The processes of the current run that were asked to end."""
        self._signalled_at: float | None = None
        self._why = exits.STOP
        """The reason of the requested end."""
        self._record: run_record.Record | None = None
        self._asking: anyio.CancelScope | None = None
        self._went_away = False
        """Its last exit left a process running: it has daemonized."""
        self._activity: activity.Activity | None = None
        """Whether it is active or a standby; None for a program without one."""

    async def start(self, params: process_params.ProcessParams, context: role.Context) -> None:
        """Raises RoleRefusedError: see `program.Program.check`, `check_failed`, `cannot_start`, `waits_for`, or a
        code of `machine_errors`.
        """
        if params.ready.notify is not None:
            self._notified = notify_socket.Listener(context.random)
        address = "" if self._notified is None else self._notified.address
        now = self._program = program.Program(params, context, address)
        if finished.is_done(now):
            self._report = role.Report(role.Health.HEALTHY, "done", "has ended with status 0")
            return
        await self._sweep()
        try:
            now.prepare()
            now.check()
            await now.check_ports()
            await judging.judge(now)
            now.files.stage(now.texts())
            now.files.swap(now.texts())
        except OSError as problem:
            raise _refused(problem) from problem
        await server_order.wait(now, durations.seconds(params.start_timeout))
        self._report = role.Report(role.Health.PROGRESSING, "starting")
        self._record = run_record.Record(context.log_path, context.clock)
        content = watching.Told(self._works, self._set_report, self._restart)
        self._watch = watching.Watch(content, self._notified)
        self._keeper = self._keep(params, context)
        context.background(self._keeper.run)
        context.background(self._look_after)
        if params.standby is not None and not self._take_part(activity.STOPPED).first():
            return  # the program starts once MIC has decided
        self._keeper.want(machine.Wanted.RUNNING)
        if await self._keeper.until(*STARTED) is machine.State.BACKOFF:
            raise role.RoleRefusedError("cannot_start", self._ended)

    async def apply(
        self, old: process_params.ProcessParams, new: process_params.ProcessParams
    ) -> role.Applied:
        """Changed files are applied with the reload signal, everything else with a restart. Equal parameters restore
        modified files.
        """
        now = self._now()
        wanted = program.Program(new, now.context, "" if self._notified is None else self._notified.address)
        running = self._keeper is not None and self._keeper.state is machine.State.RUNNING
        try:
            wanted.check()
            await wanted.check_ports(taken=frozenset(process_params.ports(old)))
            await judging.judge(wanted)
            wanted.files.stage(wanted.texts())
            if not running or not process_params.hot(old, new) or self._plays_otherwise(old, new):
                return role.RestartNeeded(", ".join(process_params.changed(old, new)))
            if old.files != new.files or wanted.files.changed(wanted.texts()):
                await self._reload(wanted, now)
        except OSError as problem:
            refused = _refused(problem)
            return role.Refused(refused.code, refused.detail)
        except role.RoleRefusedError as refused:
            return role.Refused(refused.code, refused.detail)
        self._program, self._drifted = wanted, ()
        if new.standby is not None and self._activity is None:
            self._take_part(activity.ACTIVE)
        elif new.standby is None and self._activity is not None:
            self._activity.end()  # its lease, which no one renews, would end the program
            self._activity = None
        assert self._watch is not None
        self._watch.begin(wanted, ready=old.files == new.files and self._report.health is role.Health.HEALTHY)
        return role.AppliedHot()

    async def configured(self, view: role.View) -> None:
        """No action needed: a program can watch `TIERCAST_SOCKET` itself."""

    async def stop(self) -> None:
        """Ask the program to end, wait, and kill it; all its processes have ended then."""
        if self._activity is not None:
            self._activity.end()
        if self._watch is not None:
            self._watch.end()
        if self._keeper is not None:
            if self._preparing is not None:
                self._preparing.cancel()
            self._ask_to_end(self._now().context.stopping() or exits.STOP)
            await self._keeper.until(machine.State.STOPPED)
            if self._keeper.over:  # it broke, and left the program as it was
                await self._sweep()
        if self._notified is not None:
            self._notified.close()
        if self._program is not None and self._program.context.stopping() == exits.REQUEST:
            finished.forget(self._program)
        if self._activity is not None:
            self._activity.ended()
        self._report = role.Report(role.Health.STOPPED)

    def report(self) -> role.Report:
        report = self._report_program()
        return report if self._activity is None else self._activity.report(report)

    def _report_program(self) -> role.Report:
        if self._drifted and self._report.health is role.Health.HEALTHY:
            names = ", ".join(self._drifted)
            return role.Report(role.Health.HEALTHY, role.DRIFT, f"changed on this server: {names}")
        if self._report == role.Report(role.Health.HEALTHY) and self._stubborn():
            detail = "the run before did not end when it was asked to, and was killed (see `stop`)"
            return role.Report(role.Health.HEALTHY, role.STOP_IGNORED, detail)
        return self._report

    def _stubborn(self) -> bool:
        wanted = self._now().params.stop.signal
        return wanted != "SIGKILL" and self._record is not None and self._record.was_killed

    # --- active or standby -----------------------------------------------------------------------------------------

    def _take_part(self, present: activity.Part) -> activity.Activity:
        now = self._now()
        hands = activity.Hands(self._now, self._run_program, self._end_program, now.context.changed)
        self._activity = activity.Activity(hands, present)
        now.context.background(self._activity.run)
        return self._activity

    def _plays_otherwise(self, old: process_params.ProcessParams, new: process_params.ProcessParams) -> bool:
        """Whether its program runs with a command that has changed, though `command` has not."""
        return (
            self._activity is not None
            and self._activity.present != activity.ACTIVE
            and old.standby != new.standby
        )

    def _run_program(self) -> None:
        assert self._keeper is not None
        self._keeper.want(machine.Wanted.RUNNING)

    async def _end_program(self, within_s: float) -> None:
        assert self._keeper is not None
        if self._preparing is not None:
            self._preparing.cancel()
        if self._keeper.process is None:
            self._keeper.want(machine.Wanted.STOPPED)
        else:
            self._ask_to_end(exits.CHANGE)
        with anyio.move_on_after(None if math.isinf(within_s) else within_s) as late:
            await self._keeper.until(machine.State.STOPPED)
        if late.cancelled_caught:
            self._signalled_at = -math.inf  # the rest has no time left either
            self._keeper.signal(machine.SIGKILL)
            await self._keeper.until(machine.State.STOPPED)

    # --- new files ------------------------------------------------------------------------------------------------

    async def _reload(self, wanted: program.Program, before: program.Program) -> None:
        """Raises RoleRefusedError `reload_not_taken`; the old files are restored then."""
        assert wanted.params.reload is not None or wanted.texts() == before.texts()
        wanted.files.swap(wanted.texts())
        self._program = wanted  # it matches the files on disk
        if wanted.params.reload is None:
            return
        self._signal(wanted.params.reload)
        if wanted.params.applied is None:
            self._set_report(role.Report(role.Health.PROGRESSING, "reloading"))
            return
        outcome = captured.Outcome(None, "")
        with anyio.move_on_after(RELOAD_TAKEN_S):
            while not outcome.good:
                command = wanted.command(wanted.params.applied)
                outcome = await captured.run(wanted.context.launcher, command, RELOAD_TAKEN_S)
                await anyio.sleep(0 if outcome.good else RELOAD_PAUSE_S)
        if not outcome.good:
            before.files.stage(before.texts())
            before.files.swap(before.texts())
            self._program = before
            self._signal(wanted.params.reload)
            raise role.RoleRefusedError(
                "reload_not_taken", outcome.describe(wanted.params.applied[0], RELOAD_TAKEN_S)
            )

    def _signal(self, name: str) -> None:
        assert self._keeper is not None
        self._keeper.signal(process_params.signal_number(name))

    async def _look_after(self) -> None:
        """Restore the files if they were modified."""
        while True:
            await anyio.sleep(LOOK_AFTER_S)
            now = self._now()
            drifted = now.files.changed(now.texts())
            if drifted and now.params.drift == "repair":
                await self._repair(now, drifted)
            elif drifted != self._drifted:
                self._drifted = drifted
                now.context.changed()

    async def _repair(self, now: program.Program, drifted: tuple[str, ...]) -> None:
        _LOG.warning("files changed by hand are put right", role=now.context.role, files=", ".join(drifted))
        try:
            now.files.stage(now.texts())
        except OSError as problem:
            _LOG.warning("files not put right", role=now.context.role, reason=redaction.reason(problem))
            return
        now.files.swap(now.texts())
        if now.params.reload is not None:
            self._signal(now.params.reload)

    # --- process ---------------------------------------------------------------------------------------------------

    def _keep(self, params: process_params.ProcessParams, context: role.Context) -> supervisor.Keeper:
        policy = machine.Policy(
            stop_signal=process_params.signal_number(params.stop.signal),
            stop_timeout_s=durations.seconds(params.stop.timeout),
            restart=machine.Restart(params.restart),
        )
        return supervisor.Keeper(
            context.launcher,
            context.clock,
            self._command,
            self._notice,
            policy=policy,
            sweep=self._sweep,
            prepare=self._before,
            ended=self._has_ended,
        )

    def _now(self) -> program.Program:
        assert self._program is not None
        return self._program

    def _command(self) -> effects.Command:
        now = self._now()
        return now.command(
            now.params.command if self._activity is None else self._activity.command(now.params)
        )

    async def _before(self) -> None:
        """Run `pre_start`; its output goes to the program's log. Raises `OSError`."""
        now = self._now()
        assert self._record is not None
        self._record.begin()
        if now.params.pre_start is None:
            return
        self._set_report(role.Report(role.Health.PROGRESSING, "starting", "pre_start runs"))
        with anyio.CancelScope() as self._preparing:
            await _hook(now, now.params.pre_start, "pre_start", durations.seconds(now.params.start_timeout))
        if self._preparing.cancelled_caught:
            raise OSError("pre_start was stopped")

    async def _sweep(self) -> None:
        """End the processes that remain after the program's exit: ask first, kill after the stop timeout."""
        if self._asking is not None:
            self._asking.cancel()
        now = self._now()
        directory, name, stop = pathlib.Path(now.context.node_directory), now.context.role, now.params.stop
        passed_s = 0.0 if self._signalled_at is None else now.context.clock.monotonic() - self._signalled_at
        left_s = max(0.0, durations.seconds(stop.timeout) - passed_s)
        await orphans.ask(directory, name, process_params.signal_number(stop.signal), left_s, self._signalled)
        await anyio.to_thread.run_sync(orphans.end, directory, name)
        self._went_away = self._signalled_at is None and bool(self._signalled)
        self._signalled, self._signalled_at = set(), None
        if now.params.post_stop is not None and self._keeper is not None:
            try:
                await _hook(now, now.params.post_stop, "post_stop", HOOK_TIMEOUT_S)
            except OSError as problem:
                _LOG.warning("post_stop failed", role=name, reason=redaction.reason(problem))

    def _has_ended(self, ended: effects.Exit) -> None:
        """Called before anything of the program is cleaned up."""
        assert self._record is not None
        params = self._now().params
        request = self._signalled_at is not None
        self._record.end(self._why if request else run_record.unasked(params, ended.status), ended.status)

    def _ask_to_end(self, why: str) -> None:
        """Signal the program itself, and a little later the rest: a shell that waits for its child forwards no
        signal.
        """
        assert self._keeper is not None
        now, leader = self._now(), self._keeper.process
        self._signalled_at, self._why = now.context.clock.monotonic(), why
        if leader is not None:
            self._signalled.add(leader)
        self._keeper.want(machine.Wanted.STOPPED)
        scope = self._asking = anyio.CancelScope()

        async def ask_rest() -> None:
            with scope:
                await anyio.sleep(REST_ASKED_S)
                number = process_params.signal_number(now.params.stop.signal)
                within_s = durations.seconds(now.params.stop.timeout)
                directory = pathlib.Path(now.context.node_directory)
                await orphans.ask(directory, now.context.role, number, within_s, self._signalled)

        now.context.background(ask_rest)

    def _restart(self, problem: str) -> None:
        """Restart the program after a failed probe."""
        assert self._keeper is not None
        self._set_report(role.Report(role.Health.PROGRESSING, "restarting", f"is started again: {problem}"))
        self._ask_to_end(exits.PROBE)
        self._keeper.want(machine.Wanted.RUNNING)

    def _notice(self, notice: supervisor.Notice) -> None:
        now, watch = self._now(), self._watch
        assert watch is not None
        match notice:
            case machine.ReportUp(process=process):
                with contextlib.suppress(OSError):  # on a full disk; the process is found by its other traces
                    orphans.record(pathlib.Path(now.context.node_directory), now.context.role, process)
                watch.begin(now)
            case machine.ReportDown(wanted=wanted, detail=detail, retry_in_s=retry_in_s):
                watch.end()
                if not wanted:
                    assert self._record is not None
                    self._record.end(exits.CRASH, None, detail)  # it could not be started
                    self._down(detail, retry_in_s or 0.0)
            case machine.CrashLooping(crashes=crashes, detail=detail):
                self._looping = ended_often(crashes, detail, gone=self._went_away)
                self._looping += BACKGROUND if self._went_away else self._last_words()
                self._set_report(role.Report(role.Health.FAILED, "crash_loop", self._looping))
            case machine.Finished(status=status, detail=detail):
                watch.end()
                self._finish(status, detail)

    def _finish(self, status: int | None, detail: str) -> None:
        if status == 0 and not self._went_away:
            finished.keep(self._now())
            self._set_report(role.Report(role.Health.HEALTHY, "done", "has ended with status 0"))
        else:
            why = BACKGROUND if self._went_away else self._last_words()
            self._set_report(role.Report(role.Health.FAILED, "ended", detail + why))

    def _last_words(self) -> str:
        items = () if self._record is None else self._record.last_lines()
        return f"; its log ends with: {items[-1][-TAIL_BYTES:]}" if items else ""

    def _down(self, detail: str, retry_in_s: float) -> None:
        self._ended = detail
        if not self._looping:
            sentence = f"{detail}, started again in {retry_in_s:g} s"
            self._set_report(role.Report(role.Health.PROGRESSING, "restarting", sentence))

    def _set_report(self, report: role.Report) -> None:
        """A program that crash-loops is reported as failed until it has run long enough."""
        hidden = bool(self._looping) and report.health is role.Health.PROGRESSING
        if report != self._report and not hidden:
            self._report = report
            self._now().context.changed()

    async def _works(self) -> None:
        """After a crash loop, the program is healthy again only after the time in which crashes count."""
        if self._looping:
            await anyio.sleep(limits.CRASH_WINDOW_S)
            self._looping = ""
        self._set_report(role.Report(role.Health.HEALTHY))


def _refused(problem: OSError) -> role.RoleRefusedError:
    """Every error of the machine while files are written refuses the change, and ends nothing."""
    code, detail = machine_errors.refusal(problem) or ("cannot_write", redaction.reason(problem))
    return role.RoleRefusedError(code, f"its files cannot be written: {detail}")


async def _hook(now: program.Program, argv: tuple[str, ...], name: str, within_s: float) -> None:
    """Raises `OSError` if the command does not exit with status 0 in time."""
    running = now.context.launcher
    process = running.spawn(now.command(argv))
    ended: effects.Exit | None = None
    try:
        with anyio.move_on_after(within_s):
            ended = await running.wait(process)
    finally:
        running.kill(process, machine.SIGKILL, group=True)
        with anyio.CancelScope(shield=True):
            await running.wait(process)
    if ended is None:
        raise OSError(f"{name} took longer than {within_s:g} s")
    if ended.status != 0:
        text = output.last_line(pathlib.Path(now.context.log_path), TAIL_BYTES)
        raise OSError(f"{name} {machine.describe(ended.status)}" + (f": {text}" if text else ""))


def ended_often(crashes: int, detail: str, *, gone: bool) -> str:
    """Why a program is not started again; a job that did its work is told how to say so."""
    text = f"ended {crashes} times within {limits.CRASH_WINDOW_S:g} s, last: {detail}"
    is_job = detail == "exited with status 0" and not gone
    return f"{text}, which counts as done with `restart: on-failure`" if is_job else text
