"""Runs the program of `kv exec --restart`, and carries out what `settings_fallback` decides about its values.

Invariant: without a readiness check, a run is repeated only if it has failed, and the program is known to be a service.
"""

import math
import pathlib
import random
import signal
import subprocess
import threading
import time
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from tiercast.api import readers
from tiercast.common import limits, redaction, wording
from tiercast.common import settings as process_settings
from tiercast.metrics import fetching
from tiercast.settings import deferred
from tiercast_cli.console import session
from tiercast_cli.keys import kv_programs, user_command
from tiercast_cli.keys.settings import program_checks, program_joining, program_metrics, program_turns, program_values
from tiercast_core.settings import overrides, program_starts, settings_fallback, settings_variables

STARTUP_S = 1.0  # no program counts as ready sooner, so that one that exits immediately confirms nothing
UNCHECKED_S = 10.0  # after a restart without a check, the program counts as ready after this time, as a role does
CHECK_PAUSE_S = 0.5
RECHECK_S = 2.0  # between the checks of a ready program, while its values are on probation or others rely on it
RECHECKS = 3  # this many failures in a row count against the values, as for the probe of a role
_POLL_S = 0.1
_NEXT_ATTEMPTS = {
    settings_fallback.Verdict.TRY_AGAIN: "trying the same settings once more",
    settings_fallback.Verdict.TRY_OTHERS: "trying other settings",
}


class Options(NamedTuple):
    ready: program_checks.Check | None = None
    ready_timeout_s: float | None = None
    stops_main_only: bool = False
    stop_timeout_s: float | None = None
    """If it is given, it also limits the stop after a SIGTERM from outside."""
    spread_s: float = 0.0
    stop_delay_s: float = 0.0
    ready_file: pathlib.Path | None = None
    readiness: threading.Event | None = None
    """The state that `--ready-port` reports."""
    metrics: fetching.Endpoint | None = None

    @property
    def is_probed(self) -> bool:
        return self.ready_file is not None or self.readiness is not None


def warn_of_overrides(console: session.Session, variables: Mapping[str, str]) -> None:
    if ignored := [name for name, text in variables.items() if console.environment.get(name, text) != text]:
        console.message(f"warning: these inherited variables override their keys: {wording.listing(ignored)}")


class Runner:
    """The runs of one program, with settings that have begun."""

    def __init__(
        self,
        console: session.Session,
        words: Sequence[str],
        settings: deferred.DeferredSettings[dict[str, str]],
        variables: settings_variables.Converter,
        options: Options,
        turns: program_turns.Turns[program_values.Values] | None = None,
    ) -> None:
        self._console, self._words, self._settings, self._options = console, words, settings, options
        self._values = program_values.Keeper(console, settings)
        self._overrides = overrides.Overrides(variables, console.environment)
        kept = settings.read_kept(turns.name if turns else "")
        self._joining = program_joining.Joining(settings, takes_turns=turns is not None)
        self._fallback = self._values.load_fallback(kept or self._joining.previous, has_check=bool(options.ready))
        self._history = program_starts.Starts(settings.loaded.longest_start if settings.loaded else None)
        self._metrics = options.metrics and program_metrics.ProgramMetrics(
            options.metrics, self._fallback, console.message
        )
        self._patience = 1
        """Multiplies the timeout. It doubles whenever the program has missed the timeout with all values."""
        self._latest: program_values.Values | None = None
        self._is_service = kept is not None or (settings.loaded is not None and settings.loaded.is_service)
        """Whether the program is known to keep running, unlike a batch job, which must not run twice."""
        self._has_ended = False
        self._owes_sigterm = False
        """Whether a SIGTERM from outside still has to be passed on, after the stop delay."""
        self._turns = turns
        if turns is not None:
            turns.attach(self._fallback, settings.reporter, settings.wakeup)
        self._is_advertised: bool | None = None
        self.has_failed = False
        """Whether the last report tells of a failure or a rejection."""
        self._reported: object = None
        self._starts = 0
        self._started_at = self._check_at = math.inf
        """`_check_at` is the time of the next readiness check, and infinite once none is needed."""
        self._check_failure = ""
        self._relapses: list[float] = []
        """The times of the checks that have failed in a row since the program was ready."""
        self._misses = 0
        """Like the number of `_relapses`, but after the probation, when failures only show that a replica is down."""

    def run(self) -> int:
        """Run the program until it exits for good, and return its exit code."""
        with kv_programs.ignoring_relayed_signals():
            while (code := self._run_once()) is None:
                pass
        return code

    def _run_once(self) -> int | None:
        """Return None if the program must be started again."""
        self._settings.wakeup.clear()
        self._take_latest()
        values = self._fallback.start(now := time.monotonic())
        check = self._options.ready
        name = program_starts.name_start(*self._words, *(check.words if check else ()))
        self._history.on_start(now, name, has_probe=bool(check), is_attempt=self._fallback.can_fall_back)
        self._update_timeout()
        self._report()
        if self._joining.previous is not None:
            self._console.message("starting with the previous values, because a staged change is still on trial")
        starting = user_command.start(self._words, values.variables, is_tied=True)
        self._owes_sigterm = self._options.stop_delay_s > 0
        with kv_programs.start_forwarding_signals(
            starting, terminal=self._console.terminal, holds_sigterm=self._owes_sigterm
        ) as (command, received):
            command.stops_main_only = self._options.stops_main_only
            if self._options.stop_timeout_s is not None:
                command.stop_timeout_s = self._options.stop_timeout_s
            self._starts, self._started_at, self._check_failure = self._starts + 1, time.monotonic(), ""
            self._check_at, self._relapses, self._misses = self._started_at + self._startup_s(), [], 0
            self._has_ended = False
            if (step := self._supervise(command, received)) is None:
                return self._on_exit(command, received)
            if step is settings_fallback.Step.ABANDON:
                self._abandon()
            else:
                self._announce_restart(values)
                self._scan_ports(command)
                if self._metrics is not None:
                    self._metrics.read_before_restart(command)
                self._drain(command, received)
                self._note_stop(received)
                self._fallback.on_stop(time.monotonic())
            self._joining.previous = None
            self._report()
            code = _stop(command)
            return code if _must_end(received) else None

    def _supervise(self, command: user_command.UserCommand, received: list[int]) -> settings_fallback.Step | None:
        """Wait until a step is due, or return None when the program has exited."""
        has_warned, wake_at = False, math.inf
        while True:
            self._pause(wake_at)
            wake_at = math.inf
            command.reap()
            if not _must_end(received):
                self._run_due_checks(command, received)
            has_exited = command.process.poll() is not None
            self._observe_outage(is_serving=not (has_exited or _must_end(received) or self._relapses))
            if has_exited:
                return None
            if _must_end(received):
                self._continue_stop(command, received)
                continue
            if len(self._relapses) >= RECHECKS:
                return settings_fallback.Step.ABANDON
            if self._relapses:  # the values must not be saved before the next checks have decided
                continue
            self._take_latest()
            step = self._await_turn(self._fallback.advance(now := time.monotonic()))
            self._report()
            if step is not None:
                return step
            wake_at = self._fallback.restart_at if self._fallback.restart_at > now else math.inf
            self._advertise(is_ready=self._fallback.is_ready and not self._misses)
            is_late = not self._fallback.is_ready and now >= self._started_at + self._fallback.ready_timeout_s
            if is_late and not has_warned:
                self._console.message(f"warning: {self._describe_timeout()}; it keeps running")
                has_warned = True

    def _continue_stop(self, command: user_command.UserCommand, received: list[int]) -> None:
        """Apply the stop delay and the stop timeout to a SIGTERM from outside."""
        if signal.SIGTERM not in received:
            return
        if self._owes_sigterm:
            self._drain(command, received)
            self._owes_sigterm = False
            command.send_signal(signal.SIGTERM)
        if self._options.stop_timeout_s is not None:
            command.begin_stop_timeout()
            command.kill_if_overdue()

    def _pause(self, wake_at: float) -> None:
        """Wait for the next poll, or until `wake_at` if that is sooner. New values and a turn end the wait early."""
        self._settings.wakeup.wait(min(max(0.0, wake_at - time.monotonic()), _POLL_S))
        self._settings.wakeup.clear()

    def _run_due_checks(self, command: user_command.UserCommand, received: list[int]) -> None:
        if time.monotonic() >= self._history.scan_at:
            self._scan_ports(command)
        if time.monotonic() >= self._check_at:
            self._check_readiness(command, received)
        if self._metrics is not None:
            self._metrics.poll(command)

    def _update_timeout(self) -> None:
        self._fallback.ready_timeout_s = (self._options.ready_timeout_s or self._history.timeout_s) * self._patience
        self._settings.ready_timeout_s = self._options.stop_delay_s + self._fallback.ready_timeout_s

    def _scan_ports(self, command: user_command.UserCommand) -> None:
        if not self._options.ready:
            self._history.on_scan(time.monotonic(), is_listening=command.is_listening())
            self._update_timeout()

    def _startup_s(self) -> float:
        """Return the time until the first check. Without `--ready`, that check needs at most a listening port."""
        is_quick = process_settings.variable(self._console.environment, process_settings.QUICK_READINESS) == "1"
        is_awaited = self._starts > 1 or self._options.is_probed
        return UNCHECKED_S if is_awaited and not (self._options.ready or is_quick) else STARTUP_S

    def _drain(self, command: user_command.UserCommand, received: list[int]) -> None:
        """Let a program that works serve the requests that a load balancer still sends to it."""
        is_working = self._fallback.is_ready and self._misses < RECHECKS
        stop_at = time.monotonic() + (self._options.stop_delay_s if is_working else 0.0)
        self._observe_outage(is_serving=False)
        while time.monotonic() < stop_at and command.process.poll() is None and not _is_urgent(received):
            time.sleep(_POLL_S)
            command.reap()

    def _note_stop(self, received: list[int]) -> None:
        """A program that is stopped while it is not healthy may hang because of its values."""
        is_healthy = self._fallback.is_ready and not (self._relapses or self._misses or self._fallback.is_undecided)
        self._settings.reporter.program_end = readers.STOPPED if is_healthy and _must_end(received) else ""

    def _observe_outage(self, *, is_serving: bool) -> None:
        """Tell the load balancer and the other replicas at once that they cannot rely on this one."""
        if not is_serving:
            self._advertise(is_ready=False)
            if self._turns is not None:
                self._turns.observe(is_serving=False)

    def _advertise(self, *, is_ready: bool) -> None:
        """Update `--ready-port` and `--ready-file`. The first call also removes the file of a killed predecessor."""
        if (readiness := self._options.readiness) is not None:
            readiness.set() if is_ready else readiness.clear()
        if (path := self._options.ready_file) is not None and is_ready != self._is_advertised:
            self._is_advertised = is_ready
            try:
                path.touch() if is_ready else path.unlink(missing_ok=True)
            except OSError as error:
                self._console.message(f"warning: cannot update {path}: {redaction.reason(error)}")

    def _await_turn(self, step: settings_fallback.Step | None) -> settings_fallback.Step | None:
        """Return the step, unless it is a restart that must wait for its turn."""
        if self._turns is None:
            return step
        is_due = step is settings_fallback.Step.RESTART
        may_restart = self._turns.observe(is_serving=not self._misses, is_due=is_due, is_down=self._misses >= RECHECKS)
        return None if is_due and not may_restart else step

    def _check_readiness(self, command: user_command.UserCommand, received: list[int]) -> None:
        assert self._fallback.running is not None
        is_proven = self._fallback.is_ready and not self._fallback.is_on_probation
        if is_proven and self._turns is None and not self._options.is_probed:
            self._check_at = math.inf
            return
        began_at = time.monotonic()
        if self._options.ready:
            failure = self._options.ready.run(
                self._fallback.running.variables,
                lambda: command.process.poll() is not None or (self._owes_sigterm and _must_end(received)),
            )
            if self._owes_sigterm and _must_end(received):  # an interrupted check proves nothing
                return
            self._check_failure = failure and f"the check {failure}"
        else:
            self._check_failure = program_starts.NO_PORT if self._history.lacks_port else ""
        self._misses = self._misses + 1 if is_proven and self._check_failure else 0
        if is_proven:
            self._check_at = time.monotonic() + RECHECK_S
        elif self._check_failure or command.process.poll() is not None:
            self._relapses += [began_at] if self._fallback.is_ready else []
            self._check_at = time.monotonic() + (RECHECK_S if self._relapses else CHECK_PAUSE_S)
        else:
            self._check_at, self._relapses, self._patience = time.monotonic() + RECHECK_S, [], 1
            self._fallback.on_ready(now := time.monotonic())
            self._history.on_ready(now)
            self._update_timeout()

    def _on_exit(self, command: user_command.UserCommand, received: list[int]) -> int | None:
        code, now, fallback = kv_programs.exit_code(command.process.returncode), time.monotonic(), self._fallback
        if _is_requested_exit(command, received, code):
            self._note_stop(received)
            return kv_programs.exit_code(command.wait())
        self._take_latest()
        if self._joining.previous is not None and (code or self._options.ready):
            self._console.message(f"the program exited with code {code} before it had tried the staged change")
            return kv_programs.exit_code(command.wait())
        has_lasted = self._is_service or self._starts > 1 or now - self._started_at >= limits.PROBATION_S
        self._is_service, self._has_ended = bool(code) and has_lasted, True
        if not (code or self._options.ready):
            self._settings.reporter.program_end = readers.FINISHED
            fallback.on_finished(now)
            self._report()
            return kv_programs.exit_code(command.wait())
        failed, earlier, run_s = fallback.running, fallback.failure, now - self._started_at
        assert failed is not None
        reason = f"the program exited with code {code} after {run_s:.1f} s"
        verdict = fallback.on_failure(reason, now, is_clean=not code)
        next_attempt = _NEXT_ATTEMPTS.get(verdict) if self._options.ready or self._is_service else None
        is_soon_after_restart = self._starts > 1 and run_s < limits.PROBATION_S
        is_suspect = verdict is not settings_fallback.Verdict.UNRELATED or is_soon_after_restart
        has_rejected = is_suspect and not next_attempt
        self.has_failed = has_rejected or bool(code and not next_attempt)
        if has_rejected:
            if earlier is not None and self._latest is not None and self._latest.variables != failed.variables:
                failed, reason = self._latest, f"{earlier.reason}, and fails with older settings too"
            self._values.save(fallback, self._history, is_service=self._is_service)
            self._settings.reject(failed.converted, reason, is_last=True)
        else:
            self._report()
            if self.has_failed:
                self._settings.note_failure(reason, is_last=True)
        command.stopping |= bool(next_attempt)  # a daemon of the failed run could hold the port
        command.wait()
        if next_attempt and not _must_end(received):
            self._console.message(f"warning: {self._describe_failure(failed, reason)}; {next_attempt}")
            return None
        if has_rejected:  # the problem of a role quotes the last line of its log
            self._console.message(self._describe_failure(failed, reason))
        return code

    def _abandon(self) -> None:
        assert self._fallback.running is not None
        relapse = f"the program was no longer ready, because {self._check_failure}"
        reason = relapse if self._relapses else self._describe_timeout()
        message, failed_at = (
            self._describe_failure(self._fallback.running, reason),
            min([*self._relapses, time.monotonic()]),
        )
        if next_attempt := _NEXT_ATTEMPTS.get(self._fallback.on_failure(reason, failed_at)):
            self._console.message(f"warning: {message}; {next_attempt}")
        elif self._relapses:
            self._console.message(f"warning: {message}; starting it again")
        else:  # the program may merely be slow
            self._patience *= 2
            self._console.message(f"warning: {message}; trying the latest settings with twice the --ready-timeout")

    def _announce_restart(self, running: program_values.Values) -> None:
        if self._fallback.must_leave:
            return  # the metrics have been logged as the cause
        assert self._fallback.newest is not None
        names = sorted({name for name, _ in self._fallback.newest.variables.items() ^ running.variables.items()})
        cause = "to try the rejected values of" if self._fallback.rejection else "for a change of"
        self._console.message(f"restarting {self._words[0]} {cause} {wording.listing(names)}")

    def _describe_timeout(self) -> str:
        detail = self._check_failure and f", because {self._check_failure}"
        return f"the program was not ready after {self._fallback.ready_timeout_s:g} s{detail}"

    def _describe_failure(self, values: program_values.Values, reason: str) -> str:
        place = f"revision {values.converted.snapshot.revision} of the settings in {self._settings.prefix}"
        return wording.escape_line_breaks(f"with {place}, {reason}")

    def _take_latest(self) -> None:
        has_lasted = bool(self._options.ready) or time.monotonic() >= self._started_at + UNCHECKED_S
        latest, known = self._joining.choose(has_started=self._fallback.is_ready and has_lasted), self._latest
        if known is None or known.converted is not latest:
            if known is None or known.converted.settings != latest.settings:
                warn_of_overrides(self._console, latest.settings)
            self._overrides.update(latest.snapshot.keys, latest.snapshot.revision, latest.snapshot.secrets.texts)
            self._settings.reporter.overridden = self._overrides.found
            delay_s = random.uniform(0.0, self._options.spread_s)  # noqa: S311 no secret depends on it
            self._latest, rejection = self._values.build(latest), self._turns.rejection if self._turns else ""
            self._fallback.on_values(self._latest, time.monotonic(), delay_s, rejection)

    def _report(self) -> None:
        """Pass on what the state machine has decided since the last call."""
        fallback, settings = self._fallback, self._settings
        is_delayed = bool(self._options.spread_s) and fallback.restart_at < math.inf and fallback.failure is None
        postponed, rejection = "--spread delays the restart" if is_delayed else "", fallback.rejection
        self._observe_outage(is_serving=fallback.is_ready)
        if self._turns is not None:
            postponed, rejection = self._turns.postponed or postponed, rejection or self._turns.rejection
        postponed = fallback.experiment.suspicion or postponed
        settings.metrics = None if self._metrics is None else fallback.experiment.summarize()
        is_service = self._is_service or (not self._has_ended and fallback.in_use is not None)
        state = (
            is_service,
            fallback.recent,
            fallback.set_aside,
            fallback.saved,
            fallback.is_saved_stable,
            fallback.in_use,
            fallback.running,
            fallback.newest,
            rejection,
            fallback.suspicion,
            self._history.longest,
            postponed,
            settings.metrics,
        )
        if state == self._reported:
            return
        self._reported = state
        self._values.save(fallback, self._history, is_service=is_service)
        settings.postpone(postponed)
        settings.confirm(fallback.in_use and fallback.in_use.converted)
        running = fallback.running if fallback.running is not fallback.newest else None
        earlier = running.converted.snapshot.revision if running else 0
        if (aside := fallback.set_aside) is not None:
            is_rotating = fallback.in_use is not fallback.newest and not rejection
            settings.reject(aside.values.converted, aside.reason, is_rotating=is_rotating, earlier_revision=earlier)
        elif rejection and fallback.newest is not None:
            settings.reject(fallback.newest.converted, rejection, earlier_revision=earlier)
        else:
            settings.withdraw_rejection()
        settings.note_failure(fallback.suspicion)


def _must_end(received: list[int]) -> bool:
    return bool(set(received) - {signal.SIGHUP})


def _is_urgent(received: list[int]) -> bool:
    """SIGINT and a second SIGTERM end the stop delay."""
    return signal.SIGINT in received or received.count(signal.SIGTERM) > 1


def _is_requested_exit(command: user_command.UserCommand, received: list[int], code: int) -> bool:
    """SIGHUP, SIGQUIT and SIGWINCH stop some programs, whereas others keep running and may fail later."""
    ambiguous = {*received, *command.relayed} & {signal.SIGHUP, signal.SIGQUIT, signal.SIGWINCH}
    return _must_end(received) or any(code in {0, kv_programs.SIGNALLED + number} for number in ambiguous)


def _stop(command: user_command.UserCommand) -> int:
    command.begin_stop_timeout()
    command.send_signal(signal.SIGTERM)
    try:
        command.wait(command.stop_timeout_s)
    except subprocess.TimeoutExpired:
        command.kill_and_wait()
    return kv_programs.exit_code(command.process.wait())
