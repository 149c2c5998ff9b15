"""Runs a program as the active instance or as a standby, as the server agent instructs.

The agent's instruction is a file called the *grant*. The module `mode_tracker` decides what a grant requires, and this
module carries out the decision.

Invariants:

- If another instance could be active, this instance does not start without a grant.
- An active instance exits before its lease expires. If the worker process gets no CPU time to stop the program, the
  kernel kills the program.
- The program does not start as the active instance unless its data has the marker that the grant names. If its
  files have gone back in time, the grant must also confirm that no standby is ahead.
- A stop that Tiercast has requested never counts as a crash, however the program ends.
- If the program might be active, the state file never reports it as a standby or as stopped.
"""

import contextlib
import math
import pathlib
from collections.abc import Awaitable, Callable

import anyio
import msgspec

from nodeagent.roles import process_params
from nodeagent.roles.programs import captured, data_watch, mode_tracker, program, watching
from nodeagent.roles.programs.mode_tracker import ACTIVE, STOPPED, InstanceMode
from nodeagent.supervision import active_state, file_watch, instance_data, lease_timer, machine, renewals
from nodeagent.supervision.active_state import Mode
from tiercast.common import limits, redaction, units
from tiercast_core import effects, role
from tiercast_core.document import standby
from tiercast_core.host import logs, procfs, safe_files, ticks

POLL_INTERVAL_S = 0.2
SETTLED_POLL_FACTOR = 10
"""An instance whose mode is settled sleeps this many times as long, unless its grant or its program changes."""
RENEWAL_POLLS = 5
"""An instance with a finite lease checks for a renewal after this many polls, because renewals arrive without a
notification.
"""
SYNCED_EVERY_S = 1.0
COMMAND_S = 10.0
FIRST_SYNC_S = 15.0
"""How long a new standby may take to get in sync before it is reported as degraded."""
OUT_OF_SYNC_S = 20.0
"""How long a standby that has been synced may stay out of sync before it is reported as degraded."""
PROMOTE_TRIES = 5
"""The number of failed `promote` attempts after which the standby is stopped and started again with `command`."""
STANDBY_REGRESSION_S = 5.0
"""If the files of a standby have gone back in time by more than this, the standby must sync before it takes over."""
_LOG = logs.Log("process.activity")


class ProgramControl(msgspec.Struct, frozen=True):
    """The callbacks through which `ModeController` starts, stops and kills the role's program."""

    now: Callable[[], program.Program]
    start: Callable[[], None]
    stop: Callable[[float], Awaitable[None]]
    """Stops the program, kills it after the given number of seconds, and returns once all its processes have exited."""
    kill: Callable[[], None]
    changed: Callable[[], None]
    is_ready: Callable[[], bool] = lambda: True
    run_synced: captured.Runner | None = None
    """Runs the `synced` command in place of `captured.run`."""
    withdraw: Callable[[], bool] = lambda: False
    """Takes the program out of the list of services, and returns whether clients may be using it."""


class ModeController:
    """Keeps one instance of a program in the mode (active, standby or stopped) that the server agent has assigned
    to it.
    """

    def __init__(
        self, hands: ProgramControl, present: InstanceMode, timer: lease_timer.LeaseTimer | None = None
    ) -> None:
        """Create the controller of one instance. `hands` holds the callbacks that start and stop the program, and
        `present` is the program's current mode (active, standby or stopped).
        """
        self.problem = ""
        """Why the program could not be promoted."""
        self._control = hands
        self._directory = pathlib.Path(hands.now().context.state_directory)
        self._node = pathlib.Path(hands.now().context.node_directory)
        interrupted = None if present == ACTIVE else self._read_interrupted_fence()
        self._tracker = mode_tracker.ModeTracker(present, procfs.boot_id(), interrupted)
        self._timer = timer or lease_timer.LeaseTimer()
        self._may_be_active = present == ACTIVE
        self._group = 0
        """The process group of the running program."""
        self._marked: int | None = None
        self._replication = mode_tracker.SyncCheckTracker(active_state.now_s())
        self._spawned_s = self._ready_s = 0.0
        """When the running program was started, and when it first became ready."""
        self._is_interrupted = interrupted is not None
        """Whether the program's last run as the active instance ended without a request."""
        self._planned = None if present == ACTIVE else instance_data.read_planned_stop(self._directory)
        """The role's last planned stop, until the program has been ready again."""
        context = hands.now().context
        self._files = data_watch.DataRegressionDetector(self._node, context.role, self._identity)
        self._regression_s = 0.0
        """How far the files of the stopped program have gone back in time; infinite if the data is
        certainly outdated.
        """
        self._blocked_s = 0.0
        """Since when the program cannot be started as the active instance, or 0."""
        self._is_hanging = False
        self._is_starting = self._is_ending = False
        """Whether a start has begun but has no process yet, and whether a requested stop has yet to note the
        files that the program has left.
        """
        self._detail = ""
        self._stop_problem = "" if interrupted is None else active_state.INTERRUPTED
        self._position = mode_tracker.UNKNOWN_POSITION
        self._failed = 0
        self._reported: role.Report | None = None
        self._channel = renewals.Channel(pathlib.Path(context.server_directory), self._node)
        self._process = active_state.own_process()
        self._scope = anyio.CancelScope()
        self._wake = anyio.Event()

    @property
    def current_mode(self) -> InstanceMode:
        return self._tracker.present

    @property
    def is_synced(self) -> bool:
        """Whether the `synced` command has recently confirmed that this standby has all the data of the active
        instance.
        """
        synced_s = self._replication.synced_s
        return bool(synced_s) and active_state.now_s() - synced_s < 3 * SYNCED_EVERY_S

    def command(self, params: process_params.ProcessParams) -> effects.Command:
        """Return the command that starts the program: `standby` if the instance is a standby, and otherwise
        `command`.
        """
        if self.current_mode.mode is Mode.STANDBY and params.standby is not None:
            return self._command(params.standby)
        return self._with_fence_environment(self._control.now().command(params.command))

    def report(self, report: role.Report) -> role.Report:
        """Return the health of a role that has standbys, based on the program's own health in `report`. A standby
        that is in sync counts as healthy even if it fails its probe.
        """
        if self.problem:
            return role.Report(role.Health.DEGRADED, "not_promoted", self.problem)
        if self.current_mode == STOPPED and (self._lacks_data() or self._has_suspect_data()):
            detail = "the data of this instance is missing or outdated, so the instance does not become active"
            return role.Report(role.Health.DEGRADED, "data_missing", detail)
        if self.current_mode.mode is not Mode.STANDBY:
            waiting = role.Report(
                role.Health.PROGRESSING, "waits_for_mic", "waiting for the active instance to be chosen"
            )
            return report if self.current_mode == ACTIVE else waiting
        has_check = self._control.now().params.synced is not None
        follows = f"follows {self.current_mode.active}"
        unanswered = has_check and self.is_synced and report.code in watching.UNANSWERED
        if report.health is not role.Health.HEALTHY and not unanswered:
            return report
        if not has_check or self.is_synced:
            return role.Report(role.Health.HEALTHY, role.STANDBY, f"{follows}, synced" if has_check else follows)
        if self._sync_exemption_reason() == standby.NEW_SECRET:
            detail = f"{follows}, not synced until both instances have the new secret"
            return role.Report(role.Health.HEALTHY, role.STANDBY, detail)
        lag_s, cause = self._replication.lag_s(active_state.now_s()), self._detail and f": {self._detail}"
        if not self._replication.synced_s:
            health = role.Health.DEGRADED if lag_s >= FIRST_SYNC_S else role.Health.PROGRESSING
            return role.Report(health, "not_synced", f"{follows}, but has never been synced{cause}")
        if lag_s >= OUT_OF_SYNC_S:
            return role.Report(role.Health.DEGRADED, "not_synced", f"{follows}, but is out of sync{cause}")
        return role.Report(role.Health.HEALTHY, role.STANDBY, f"{follows}, not synced")

    def _sync_exemption_reason(self) -> str:
        return "" if self._tracker.grant is None else self._tracker.grant.excuse

    def _lacks_data(self) -> bool:
        """Return whether the instance has been chosen as the active one, but no longer has the data for which it was
        chosen.
        """
        grant = self._tracker.grant
        if grant is None or grant.marker is None:
            return False
        return not self._data().marker().continues(grant.marker)

    def _data(self) -> instance_data.InstanceData:
        current = self._control.now()
        return instance_data.InstanceData(self._directory, current.params.directory, current.data_directory)

    def _has_suspect_data(self) -> bool:
        """Return whether the data of the chosen instance has regressed, and has not been found current since."""
        grant = self._tracker.grant
        if not self._regression_s or grant is None or grant.marker is None:
            return False
        return math.isinf(self._regression_s) or grant.cleared is False

    def _measure_regression(self) -> float:
        """Return how far the files have regressed. Without `position` and `data_directory`, only the loss of all files
        can be detected.
        """
        data, params = self._data(), self._control.now().params
        if params.position is None and params.data_directory is None and data.size_bytes():
            return 0.0
        return self._files.regression_s(data, is_data_only=params.data_directory is not None)

    # --- calls from the role ----------------------------------------------------------------------------------------

    async def detect_data_regression(self) -> None:
        """Find out whether the data of the stopped program is older than it was when the program last ran."""
        regression_s, words = self._measure_regression(), self._control.now().params.position
        stopped_at = None if self._planned is None else self._planned.position
        is_comparable = stopped_at is not None and stopped_at > 0
        if words is not None and (regression_s or is_comparable):
            await self._measure_position(words)
            if stopped_at is not None and is_comparable:
                if self._position < stopped_at and (self._position >= 0 or regression_s):
                    regression_s = math.inf
                elif not self._files.is_emptied and math.isfinite(regression_s):
                    regression_s = 0.0
                    self._files.reset_baseline(self._data())
        self._regression_s = regression_s

    def enter_initial_mode(self) -> bool:
        """Enter the role's initial mode (active, standby or stopped), and return whether the program should run."""
        wanted = self._desired_mode() if self._write_state(Mode.CHANGING) else STOPPED
        self._enter_mode(wanted if self._prepare_for_mode(wanted) else STOPPED)
        return self.current_mode != STOPPED

    async def run(self) -> None:
        """Change the instance's mode whenever the server agent's instruction (the grant) requires it. Runs until
        cancelled, or until `stop_following_grants` is called.
        """
        with self._scope:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._enforce_lease)
                await self._follow_grants()

    def check_data_before_start(self) -> None:
        """Inspect the data before each start of the program. Raises `OSError` if the program must not start."""
        self._regression_s, self._is_starting = self._regression_s or self._measure_regression(), True
        self._data().restore_marker_copy()
        if self.current_mode == ACTIVE:
            if self._lacks_data() or self._has_suspect_data():
                raise OSError("the data of the program is missing or outdated")
        elif self._regression_s > STANDBY_REGRESSION_S:
            self._data().unmark()
        else:
            self._data().unmark_if_emptied()

    def on_spawned(self, process: effects.ProcessId) -> None:
        """Record the program's process, which is the leader of its process group."""
        self._group, self._spawned_s, self._ready_s = process.pid, active_state.now_s(), 0.0
        self._arm_lease_timer()
        self._regression_s, self._blocked_s, self._is_starting = 0.0, 0.0, False
        self._files.reset_baseline(self._data())
        self._wake.set()

    def on_start_failed(self) -> None:
        """Record that the program is down. If it had no process at all, for example because `pre_start` has failed,
        a standby may have to take over.
        """
        if self._is_starting and self.current_mode == ACTIVE:
            self._blocked_s = self._blocked_s or active_state.now_s()

    def on_hung(self) -> None:
        """Record that the program is being stopped because of its probe. As during a start, its standbys cannot be
        expected to sync, so they may still take over when the program has been killed.
        """
        self._is_hanging = True
        self._wake.set()

    def on_exited(self, status: int | None, *, requested: bool, is_hung: bool = False) -> bool:
        """Record that the program has exited, and return whether its restart must wait. The restart waits if the
        active instance has crashed and a standby may take over. `is_hung` means that the program was stopped because
        its probe had failed.
        """
        self._wake.set()
        self._group, self._ready_s, self._position = 0, 0.0, mode_tracker.UNKNOWN_POSITION
        self._replication = mode_tracker.SyncCheckTracker(active_state.now_s())
        self._is_ending, self._is_hanging = requested and not is_hung, False
        if self.current_mode != ACTIVE:
            return False
        number = process_params.signal_number(self._control.now().params.stop.signal)
        is_clean = requested and status in {0, -number, 128 + number}
        self._stop_problem = "" if is_clean else f"the program {machine.describe(status)}"
        self._is_interrupted = not is_clean and (is_hung or not requested)
        if not self._is_interrupted and not self._tracker.keeps_crashing:
            self._forget_planned_stop()  # this stop is the more recent one
        return self._is_interrupted and self._tracker.record_crash()

    def stop_following_grants(self) -> None:
        """Stop reacting to the server agent's instructions (grants). The kernel still kills the program when its
        last lease expires.
        """
        self._sample_files()
        self._scope.cancel()

    def detach(self) -> None:
        """Stop reacting to the server agent's instructions (grants), and let the program run without a lease."""
        self.stop_following_grants()
        self._timer.cancel()

    async def on_stopped(self, stop_s: float = 0.0) -> None:
        """Note that the role has stopped after `stop_s` seconds, and that no process of its program is left. If the
        program was active, record how it stopped, so that a standby can be checked before it takes over.
        """
        was_active = safe_files.exists(self._directory / active_state.FENCE, self._directory)
        was_active = was_active and not self._is_interrupted
        self._mark_stopped()
        if was_active and self._planned is None and not self._regression_s:
            words = self._control.now().params.position
            self._record_planned_stop(None if words is None else mode_tracker.UNKNOWN_POSITION)
            if words is not None:
                with anyio.move_on_after(limits.NODE_STOP_TIMEOUT_S - stop_s - mode_tracker.MARGIN_S):
                    await self._measure_position(words)
                    self._record_planned_stop(self._position)
        self._write_state(Mode.STOPPED)

    def _record_planned_stop(self, position: int | None) -> None:
        self._planned = instance_data.PlannedStop(self._stop_problem, position)
        instance_data.write_planned_stop(self._directory, self._planned)

    def _forget_planned_stop(self) -> None:
        if self._planned is not None:
            self._planned = None
            instance_data.write_planned_stop(self._directory, None)

    # --- following the grant ----------------------------------------------------------------------------------------

    async def _follow_grants(self) -> None:
        checked_s = 0.0
        while True:
            wanted = self._desired_mode()
            self._wake = anyio.Event()
            if wanted != self.current_mode:
                await self._change_mode(wanted)
            else:
                self.problem, self._failed = "", 0
                self._blocked_s = self._blocked_s if wanted == ACTIVE else 0.0
                if active_state.now_s() >= self._files.due_s:
                    self._sample_files()
                if wanted == ACTIVE:
                    self._prepare_for_mode(wanted)  # a program that was already running gets its fencing number here
                    self._note_readiness()
                elif self._tracker.in_handover or active_state.now_s() >= checked_s + SYNCED_EVERY_S:
                    checked_s = active_state.now_s()
                    await self._run_checks_until_mode_change()
                if self._write_state(wanted.mode) and self._is_settled():
                    await self._sleep_until(self._files.due_s if wanted == ACTIVE else checked_s + SYNCED_EVERY_S)
                    continue
            await anyio.sleep(SYNCED_EVERY_S if self.problem else POLL_INTERVAL_S)

    def _is_settled(self) -> bool:
        """Return whether the program runs in its mode, and neither a handover nor the end of its lease is near."""
        if self.problem or not self._group or self._tracker.in_handover or self._tracker.has_crashed:
            return False
        if self.current_mode != ACTIVE:
            return self.current_mode != STOPPED
        stop_s = units.parse_duration_s(self._control.now().params.stop.timeout)
        return bool(
            self._ready_s
        ) and active_state.now_s() + SETTLED_POLL_FACTOR * POLL_INTERVAL_S < self._tracker.latest_stop_start_s(stop_s)

    async def _sleep_until(self, until_s: float) -> None:
        """Sleep until `until_s`, but wake up if the grant or the program changes."""
        pause_s = min(max(until_s - active_state.now_s(), 0.0) + ticks.EARLY_S, SETTLED_POLL_FACTOR * POLL_INTERVAL_S)
        await ticks.wait(self._wake, pause_s)

    def _sample_files(self) -> None:
        if self._group:
            self._files.sample(self._data())
            if active_state.now_s() >= self._spawned_s + data_watch.EVERY_S:  # the agent has seen the folders
                self._data().note_start()

    def _note_readiness(self) -> None:
        """Note when the active program becomes ready. A program that is still not ready after its `start_timeout`
        counts as ready too, because it may accept writes although its probe fails.
        """
        now_s = active_state.now_s()
        timeout_s = units.parse_duration_s(self._control.now().params.start_limit)
        if self._group and not self._ready_s and (self._control.is_ready() or now_s - self._spawned_s > timeout_s):
            self._ready_s = now_s
            self._forget_planned_stop()
        if self._ready_s and now_s - self._ready_s >= mode_tracker.RECOVERED_S:
            self._tracker.record_recovery()

    async def _enforce_lease(self) -> None:
        """Make sure that the active program never outlives its lease.

        Each renewal of the lease postpones a kernel timer that kills the program. If the program is still running
        shortly before the lease expires, this task kills it without waiting for the timer.
        """
        watch = file_watch.FileWatch(active_state.grant_path(self._node, self._identity), POLL_INTERVAL_S)
        with contextlib.closing(watch):
            while True:
                self._read_grant()
                self._arm_lease_timer()
                left_s = self._tracker.lease_s - mode_tracker.MARGIN_S - active_state.now_s()
                pause_s = (
                    RENEWAL_POLLS if self._may_be_active and left_s < math.inf else SETTLED_POLL_FACTOR
                ) * POLL_INTERVAL_S
                if left_s > 0:
                    pause_s = min(pause_s, left_s + ticks.EARLY_S)
                elif self._may_be_active:
                    self._control.kill()
                    pause_s = POLL_INTERVAL_S
                await watch.wait(pause_s)

    def _arm_lease_timer(self) -> None:
        try:
            self._timer.set(self._tracker.lease_s if self._may_be_active else math.inf, self._group)
        except OSError as error:
            name = self._control.now().context.role
            _LOG.warning("the kernel cannot enforce the lease", role=name, reason=redaction.reason(error))

    @property
    def _identity(self) -> str:
        current = self._control.now()
        return current.params.identity or current.context.role

    def _read_grant(self) -> None:
        try:
            grant = self._channel.read_grant(self._identity)
        except OSError:
            return  # such as too many open files: the last grant applies until it expires
        if not self._tracker.is_only_renewed_by(grant):
            self._wake.set()
        self._tracker.set_grant(grant)

    def _desired_mode(self) -> InstanceMode:
        self._read_grant()
        params = self._control.now().params
        stop_s = units.parse_duration_s(params.stop.timeout)
        wanted = self._tracker.desired_mode(active_state.now_s(), stop_s, has_rivals=params.lease is not None)
        is_running = self._may_be_active and self._group
        if wanted == ACTIVE and not is_running and (self._lacks_data() or self._has_suspect_data()):
            return STOPPED
        return wanted

    async def _change_mode(self, wanted: InstanceMode) -> None:
        current = self._control.now()
        if self.current_mode == STOPPED:
            await self.detect_data_regression()
        if not self._write_state(Mode.CHANGING) and wanted != STOPPED:
            return  # the voters would believe the outdated state file
        if self._desired_mode() != wanted:
            return  # a newer grant was written before the state file, which may already have been read
        _LOG.info("instance changes its part", role=current.context.role, part=wanted.mode.value)
        promote = current.params.promote if self.current_mode.mode is Mode.STANDBY and wanted == ACTIVE else None
        if self.current_mode == STOPPED:
            if self._prepare_for_mode(wanted):
                self._enter_mode(wanted)
                self._control.start()
            else:
                self._write_state(Mode.STOPPED)
        elif promote is not None and self._failed < PROMOTE_TRIES:
            await self._promote(promote)
        else:
            await self._stop()
        if not self.problem and self.current_mode == wanted:
            self._write_state(wanted.mode)
        self._control.changed()

    async def _promote(self, words: tuple[str, ...]) -> None:
        """Make the standby active by running its `promote` command. If the command still fails after several
        attempts, stop the program.

        From the first attempt on, the instance is treated as active, because even a failed `promote` may have had
        an effect.
        """
        if not self._prepare_for_mode(ACTIVE):
            return
        while self._failed < PROMOTE_TRIES and self._desired_mode() == ACTIVE:
            self.problem = (await self._run(words))[0]
            if not self.problem:
                self._enter_mode(ACTIVE)
                self._blocked_s = 0.0
                return
            self._failed += 1
            self._write_state(Mode.CHANGING)
            self._control.changed()
            await anyio.sleep(SYNCED_EVERY_S)
        await self._stop()

    async def _delay_handover(self) -> None:
        """Keep the active program serving for `stop.delay` after it has left the list of services, unless its lease
        runs out.
        """
        stop = self._control.now().params.stop
        delay_s, timeout_s = units.parse_duration_s(stop.delay), units.parse_duration_s(stop.timeout)
        ends_s = active_state.now_s() + delay_s
        if delay_s and self._control.withdraw():
            while self._group and self._tracker.may_delay_stop(active_state.now_s(), ends_s, timeout_s):  # noqa: ASYNC110 the grant is a file
                await anyio.sleep(POLL_INTERVAL_S)

    async def _stop(self) -> None:
        if self.current_mode == ACTIVE and self._tracker.in_handover:
            await self._delay_handover()
        params, began_s = self._control.now().params, active_state.now_s()
        timeout_s = units.parse_duration_s(params.stop.timeout)
        is_handover = self.current_mode == ACTIVE and self._tracker.in_handover
        self._sample_files()
        await self._control.stop(timeout_s + mode_tracker.HANDOVER_GRACE_S if is_handover else timeout_s)
        # Without a position, a slow stop is the only sign that the program could not send its last writes.
        if is_handover and params.position is None and active_state.now_s() - began_s > timeout_s:
            self._stop_problem = (
                self._stop_problem or f"the program took longer to stop than its stop.timeout of {params.stop.timeout}"
            )
        self._mark_stopped()

    def _mark_stopped(self) -> None:
        if self._is_ending:
            self._is_ending = False
            self._data().note_stop()
            self._files.sample(self._data(), has_stopped=True)
        if self.current_mode == ACTIVE and not self._is_interrupted:
            with contextlib.suppress(OSError):
                safe_files.remove(self._directory / active_state.RUNNING, self._directory)
        self._may_be_active, self._marked = False, None
        self._timer.cancel()
        self._enter_mode(STOPPED)

    def _enter_mode(self, part: InstanceMode) -> None:
        self._tracker.enter(part)
        self.problem, self._detail, self._failed = "", "", 0
        self._replication = mode_tracker.SyncCheckTracker(active_state.now_s())
        self._position = mode_tracker.UNKNOWN_POSITION
        if part != STOPPED:
            self._stop_problem, self._is_interrupted = "", False
        if part.mode is Mode.STANDBY or (part == ACTIVE and math.isinf(self._regression_s)):
            self._forget_planned_stop()
        if part == ACTIVE and self._regression_s:  # the instance was found current, or has been forced
            self._regression_s = 0.0
            self._files.reset_baseline(self._data())

    # --- the fencing number -----------------------------------------------------------------------------------------

    def _prepare_for_mode(self, part: InstanceMode) -> bool:
        """Prepare for the program to enter the mode `part` (active, standby or stopped). Return False on failure.

        For the active mode, write the fencing number and arm the kernel timer that kills the program when its lease
        expires.
        """
        fence = self._fencing_token()
        try:
            if part == ACTIVE and self._marked != fence:
                for path in (self._directory / active_state.FENCE, self._directory / active_state.RUNNING):
                    with safe_files.open_folder(path.parent, self._directory, create=True):
                        safe_files.replace(path, self._directory, b"%d\n" % fence)
                self._marked = fence
            elif part.mode is Mode.STANDBY:
                for name in (active_state.FENCE, active_state.RUNNING):
                    safe_files.remove(self._directory / name, self._directory)
        except OSError as error:
            self.problem = f"cannot write the fencing number: {redaction.reason(error)}"
            self._blocked_s = self._blocked_s or active_state.now_s()
            return False
        self._may_be_active = part == ACTIVE
        self._arm_lease_timer()
        return True

    def _fencing_token(self) -> int:
        return 0 if self._tracker.grant is None else self._tracker.grant.fence

    def _read_interrupted_fence(self) -> int | None:
        try:
            return int(safe_files.read(self._directory / active_state.RUNNING, self._directory, 32))
        except OSError, ValueError:
            return None

    def _with_fence_environment(self, command: effects.Command) -> effects.Command:
        environment = {
            **command.environment,
            "TIERCAST_FENCE_FILE": str(self._directory / active_state.FENCE),
        }
        if self._may_be_active:
            environment["TIERCAST_FENCE"] = str(self._fencing_token())
        return msgspec.structs.replace(command, environment=environment)

    # --- the commands `synced` and `position` -----------------------------------------------------------------------

    async def _run_checks_until_mode_change(self) -> None:
        """Run the program's `synced` and `position` commands. Abandon the commands if the server agent assigns
        another mode to the instance, so that a hanging command cannot delay a failover.
        """
        scope = anyio.CancelScope()
        with (
            ticks.poll_in_background(lambda: self._desired_mode() != self.current_mode, POLL_INTERVAL_S, scope.cancel),
            scope,
        ):
            await self._check_synced()

    async def _check_synced(self) -> None:
        params, is_standby = self._control.now().params, self.current_mode.mode is Mode.STANDBY
        if is_standby:
            self._detail = (
                "" if params.synced is None else (await self._run(params.synced, self._control.run_synced))[0]
            )
            succeeded = not self._detail and bool(self._group)
            self._replication.record_check(
                active_state.now_s(), succeeded=succeeded, is_excused=bool(self._sync_exemption_reason())
            )
        if self.current_mode == STOPPED and self._has_suspect_data():
            await self.detect_data_regression()
        elif not self._tracker.in_handover:
            self._position = mode_tracker.UNKNOWN_POSITION
        elif params.position is not None and (is_standby or self._position < 0) and self._planned is None:
            await self._measure_position(params.position)
        report = self.report(role.Report(role.Health.HEALTHY))
        if report != self._reported:
            self._reported = report
            self._control.changed()

    async def _measure_position(self, words: tuple[str, ...]) -> None:
        problem, output = await self._run(words)
        self._position = mode_tracker.UNKNOWN_POSITION if problem else mode_tracker.parse_position(output)
        if self._position < 0:
            self._detail = problem or f"the `position` command printed no number and exited with status 0: {output}"

    async def _run(self, words: tuple[str, ...], runner: captured.Runner | None = None) -> tuple[str, str]:
        """Run one of the program's failover commands, such as `promote`. Return an error message, which is empty on
        success, and the command's output.
        """
        launcher = self._control.now().context.launcher
        try:
            command = self._command(words, is_periodic=runner is not None)
            outcome = await (runner or captured.run)(launcher, command, COMMAND_S)
        except OSError as error:
            return redaction.reason(error), ""
        return "" if outcome.is_success else outcome.describe(words[0], COMMAND_S), outcome.output

    def _command(self, words: tuple[str, ...], *, is_periodic: bool = False) -> effects.Command:
        filled = tuple(word.replace("{active}", self.current_mode.active) for word in words)
        current = self._control.now()
        return self._with_fence_environment(current.probe_command(filled) if is_periodic else current.command(filled))

    def _write_state(self, mode: Mode) -> bool:
        """Report the instance's mode to the server agent by writing its state file. Return False if the file cannot
        be written.
        """
        current = self._control.now()
        position = None if current.params.position is None else self._position
        stop = self._planned or instance_data.PlannedStop(self._stop_problem, position)
        state = active_state.State(
            mode, self._process, self._replication.synced_s, (self.problem or self._detail)[:200],
            self.current_mode.active, self._tracker.has_crashed and self.current_mode == STOPPED, stop.problem,
            stop.position,
            current.params.directory, planned=self._planned is not None,
            starting=self.current_mode == ACTIVE and (not self._ready_s or self._is_hanging),
            failing=self._tracker.keeps_crashing and not self._ready_s,
            data_directory=current.data_directory, is_idle=not self._group,
            setback_s=0.0 if math.isinf(self._regression_s) else self._regression_s,
            is_outdated=math.isinf(self._regression_s), blocked_s=self._blocked_s,
        )  # fmt: skip
        try:
            self._channel.write_state(self._identity, state)
        except OSError as error:
            _LOG.warning(
                "cannot write the state of an instance",
                role=current.context.role,
                reason=redaction.reason(error),
            )
            return False
        return True


def report_start_failure(target: program.Program) -> None:
    """Tell the server agent that the role of an instance could not start, so that a standby can take over."""
    node, name = pathlib.Path(target.context.node_directory), target.params.identity or target.context.role
    earlier = [state.blocked_s for state in active_state.states(node.parent, name) if state.blocked_s]
    stop = instance_data.read_planned_stop(target.state)
    state = active_state.State(
        Mode.STOPPED, active_state.own_process(), planned=stop is not None, is_idle=True,
        stop_problem="" if stop is None else stop.problem, position=None if stop is None else stop.position,
        blocked_s=min(earlier, default=active_state.now_s()),
    )  # fmt: skip
    with contextlib.suppress(OSError):  # the agent cannot write the grant either, and stops renewing the lease
        active_state.write_state(node, name, state)
