"""Gives the program of a `process` role its folder of settings, and restarts the program when they change.

`settings_fallback` makes the decisions. The restarts happen inside the role, so they involve no revision or window.

Invariants:

- A freeze, `restart_when` or the turn of another replica delays every restart of a working program, and never the
  return from values that fail.
  A freeze also lets the program leave the values of a staged change that has gone back.
- A failure counts against the role's parameters only if no other values are left to try.
- The role's status names the folder. Only the acknowledgement, which the folder's readers see, quotes the program.
"""

import contextlib
import math
import os
import pathlib
from collections.abc import Awaitable, Callable, Mapping
from typing import NamedTuple

import anyio
import anyio.to_thread
import msgspec

from nodeagent.roles import durations
from nodeagent.roles.programs import program, readiness, role_metrics, settings_feed
from nodeagent.supervision import output, saved_settings
from tiercast import errors
from tiercast.api import readers
from tiercast.common import key_names, key_secrets, key_types, limits, redaction, wording
from tiercast.metrics import comparison
from tiercast.settings import cache_file
from tiercast_core import role
from tiercast_core.document import replica_sets
from tiercast_core.propagation import role_states
from tiercast_core.settings import overrides, program_starts, settings_fallback, settings_turns, settings_variables
from tiercast_core.support import masking

FIRST_READ_S = 20.0  # for an agent that is starting, or for a folder that the same revision has published
ASK_AGAIN_S = 2.0  # while a restart is postponed, as for a release
SAVE_AGAIN_S = 10.0
LAST_REPORT_S = 0.5
BATCH_S = limits.CRASH_WINDOW_S / 2  # an exit with status 0 after this time is intended, as for the supervisor
_CHECK_OUTPUT = " (restart_when: "
_OLD_AGENT = readers.TurnDecision(is_granted=True, reason="the server agent is too old to grant turns by default")


class Values(NamedTuple):
    """A state of the folder, with the variables that the role's parameters do not override."""

    variables: Mapping[str, str]
    snapshot: settings_feed.Snapshot
    digest: str

    @property
    def keys(self) -> dict[str, str | None]:
        return self.snapshot.keys


class Control(NamedTuple):
    """The operations of the role."""

    current: Callable[[], program.Program]
    start: Callable[[], None]
    """Starts the program if it is waiting for settings, or for the delay after a crash."""
    restart: Callable[[Callable[[], None]], Awaitable[None]]
    """Restarts the program as planned, and calls the argument just before the stop signal."""
    abandon: Callable[[], None]
    """Restarts a program that runs but does not work."""
    postpones_restart: Callable[[], Awaitable[str]]
    share_reading: Callable[[comparison.Reading, float], None]


def convert(target: program.Program, snapshot: settings_feed.Snapshot) -> dict[str, str]:
    """Return the variables that `kv exec` would set. Raises `UsageError` if the keys cannot be variables."""
    if binary := [name for name, text in snapshot.keys.items() if text is None]:
        raise errors.UsageError(f"the value of {binary[0]} is not UTF-8 text")
    secrets = _read_secrets(target, snapshot)
    variables = _choose_converter(target).convert(_to_texts(snapshot) | secrets, secrets.keys())
    return {name: os.fsdecode(text.encode()) for name, text in variables.items()}


class _LackingSecretsError(errors.UsageError):
    """The role does not list a secret that its folder declares. The message quotes no value."""


def _read_secrets(target: program.Program, snapshot: settings_feed.Snapshot) -> dict[str, str]:
    """Return the secrets that the folder declares. Only the document decides which secrets reach a server."""
    folder = key_names.absolute(target.params.settings or "")
    names = {one: key_secrets.to_secret_name(folder + one) for one in key_secrets.list_secrets(snapshot.keys)}
    values = target.secrets_by_name() if names else {}
    if lacking := wording.listing(name for name in names.values() if name not in values):
        raise _LackingSecretsError(f"the role's parameter `secrets` needs an entry with `from` for {lacking}")
    try:
        return {entry: values[name].decode() for entry, name in names.items()}
    except UnicodeDecodeError:
        raise errors.UsageError("a secret of the folder is not UTF-8 text") from None


def _choose_converter(target: program.Program) -> settings_variables.Converter:
    params = target.params
    return settings_variables.choose_for_role(
        params.settings or "", params.settings_json, keeps_names=params.settings_keep_names
    )


def _to_texts(snapshot: settings_feed.Snapshot) -> dict[str, str]:
    return {name: text or "" for name, text in snapshot.keys.items()}


async def check_folder(target: program.Program) -> None:
    """Raise `RoleRefusedError` unless the folder has usable keys, so that no program is stopped for one without."""
    feed, problem = settings_feed.Feed(target.context, target.params.settings or ""), "the server agent is silent"
    with anyio.move_on_after(FIRST_READ_S):
        while True:
            try:
                snapshot = await feed.read()
            except errors.TiercastError as error:
                problem = error.message
                await anyio.sleep(settings_feed.RETRY_S)
                continue
            if not (problem := _describe_invalid(target, snapshot)):
                return
            break
    raise role.RoleRefusedError(role.SETTINGS_MISSING, f"cannot use the settings in {feed.prefix}: {problem}")


def _describe_invalid(target: program.Program, snapshot: settings_feed.Snapshot) -> str:
    """Return why a program cannot get a folder, if it cannot. Every viewer reads the text, so it names no key."""
    try:
        convert(target, snapshot)
    except _LackingSecretsError as error:
        return error.message
    except errors.UsageError:
        has_keys = key_types.count_keys(snapshot.keys, with_markers=False)
        return "a key cannot be a variable (see `tiercast kv readers`)" if has_keys else "the folder has no keys"
    return ""


class RoleSettings:
    """The settings of one instance of a role, and therefore of one release."""

    def __init__(self, control: Control) -> None:
        first = control.current()
        self._control, self._context = control, first.context
        self._directory = pathlib.Path(self._context.server_directory)
        self._feed = settings_feed.Feed(self._context, first.params.settings or "")
        self._overriding = frozenset(first.environment())
        self._overrides = overrides.Overrides(_choose_converter(first), first.environment())
        self._stored = saved_settings.load(self._directory, first.identity, self._feed.prefix)
        saved, recent, is_stable = None, [], self._stored is not None and not self._stored.is_provisional
        if self._stored is not None:
            with contextlib.suppress(errors.UsageError):
                saved = self._to_values(settings_feed.Snapshot(self._stored.keys, self._stored.revision))
                recent = [
                    self._to_values(settings_feed.Snapshot(one.keys, one.revision)) for one in self._stored.recent
                ]
        self._fallback = settings_fallback.Fallback(saved, is_saved_stable=is_stable, recent=recent)
        if self._stored is not None and (previous := self._stored.previous) is not None:
            with contextlib.suppress(errors.UsageError):
                values = self._to_values(settings_feed.Snapshot(previous.keys, previous.revision))
                self._fallback.previous = settings_fallback.Previous(values, previous.until - self._wall_offset_s())
        self._turns, self._passes_probes = settings_turns.TurnTaker(self._fallback), False
        self._metrics = role_metrics.RoleMetrics(
            control.current, self._fallback, self._changed, self._note, control.share_reading
        )
        self._latest: settings_feed.Snapshot | None = None
        self._invalid = ""
        """Why the keys of `_latest` cannot be variables."""
        self._warnings: list[str] = []
        self._unavailable: errors.TiercastError | None = None
        self._is_withdrawn = False
        """Whether the folder is not published to this server."""
        self._postponed = self._save_problem = self._unhealthy = self._end = ""
        self._busy_since = self._started_at = math.inf
        self._starts = program_starts.Starts(self._stored.longest_start if self._stored else None)
        self._is_switching = self._is_finished = self._is_stopping = self._may_start = False
        self._number = int(self._now() * 1000)  # above the numbers of the role's earlier instances
        self._sent: object = None
        self._has_read, self._wake, self._wake_reporter = anyio.Event(), anyio.Event(), anyio.Event()
        self._deciding = anyio.CancelScope()

    async def begin(self) -> bool:
        """Begin to follow the folder, and return whether the program can start. If not, it is started later."""
        self._context.background(lambda: self._feed.follow(self._on_read))
        self._context.background(self._report)
        with anyio.move_on_after(min(FIRST_READ_S, self._start_timeout_s() / 2)):
            await self._has_read.wait()
        self._context.background(self._decide)
        self._context.background(self._metrics.follow)
        return self._fallback.can_start

    def check_secrets(self, wanted: program.Program) -> None:
        """Raise `RoleRefusedError` if other parameters would take a secret of the folder from the running program."""
        try:
            if self._latest is not None and not self._invalid:
                _read_secrets(wanted, self._latest)
        except errors.UsageError as error:
            detail = f"cannot use the settings in {self._feed.prefix}: {error.message}"
            raise role.RoleRefusedError(role.SETTINGS_MISSING, detail) from None

    def on_secrets(self) -> None:
        """Convert the folder again, because the role has got other secrets without a restart."""
        if self._latest is not None and self._unavailable is None:
            self._on_read(self._latest)

    def stop_restarting(self) -> None:
        """Leave the program alone from now on, because the role is stopping."""
        self._end = readers.STOPPED if self._fallback.is_ready and self._passes_probes else self._end
        self._is_stopping = True
        self._deciding.cancel()
        self._turns.leave()
        self._changed()

    async def close(self) -> None:
        """Tell the agent that the program has stopped."""
        self._is_finished = True
        with anyio.move_on_after(LAST_REPORT_S), contextlib.suppress(errors.TiercastError):
            await self._send(self._build_ack())

    # --- the program's runs ----------------------------------------------------------------------------------------

    def start_run(self) -> Mapping[str, str]:
        """Return the variables for the process that is about to start."""
        self._started_at, self._is_switching, self._unhealthy = self._now(), False, ""
        values, params = self._fallback.start(self._started_at), self._control.current().params
        name, self._passes_probes = program_starts.name_start(params.command, params.ready), False
        self._starts.on_start(self._now(), name, has_probe=params.has_probe, is_attempt=self._fallback.can_fall_back)
        is_attempt = values is self._fallback.newest and self._fallback.can_fall_back
        self._fallback.ready_timeout_s = self._attempt_timeout_s() if is_attempt else self._start_timeout_s()
        if overridden := sorted(self._overriding.intersection(convert(self._control.current(), values.snapshot))):
            self._note(f"the role's own variables override these keys: {wording.listing(overridden)}")
        self._changed()
        return values.variables

    def on_health(self, machine: readiness.Machine) -> None:
        """Note the state of the program's probes."""
        self._unhealthy = machine.report.detail if machine.report.code == role.PROBE_FAILED else ""
        self._passes_probes = machine.phase is readiness.Phase.READY and not self._unhealthy
        self._note_readiness()
        self._changed()

    def _note_readiness(self) -> None:
        if self._passes_probes and self._fallback.running is not None and not self._starts.lacks_port:
            self._starts.on_ready(self._now())
            self._fallback.on_ready(self._now())

    async def _scan_ports(self) -> None:
        started_at, target = self._started_at, self._control.current()
        is_listening = not target.params.has_probe and await anyio.to_thread.run_sync(target.is_listening)
        if started_at == self._started_at and self._fallback.running is not None:
            self._starts.on_scan(self._now(), is_listening=is_listening)
            self._note_readiness()

    def _scan_at(self) -> float:
        return math.inf if self._fallback.running is None else self._starts.scan_at

    def on_failure(self, reason: str, *, is_clean: bool = False) -> bool:
        """End a run that nobody has stopped. Return whether the values are suspected, so that the role starts the
        program again at once and does not count a crash.
        """
        fallback, now = self._fallback, self._now()
        fallback.advance(now)
        is_suspected = fallback.can_fall_back and not self._is_stopping
        if is_clean and not is_suspected and fallback.running is fallback.newest and now - self._started_at >= BATCH_S:
            fallback.on_finished(now)
        else:
            masked = masking.masker_for_log(self._context.log_path).mask_text(reason)
            is_repeated = fallback.on_failure(masked, now, is_clean=is_clean) is settings_fallback.Verdict.TRY_AGAIN
            if is_suspected:
                self._is_switching, step = True, "retrying the same" if is_repeated else "returning to earlier"
                self._note(f"{step} settings from {self._feed.prefix}, because the program has failed")
        self._changed()
        return is_suspected

    def on_finished(self, *, is_clean: bool) -> None:
        """Note that the program has exited, and that its restart policy leaves it stopped."""
        self._is_finished, self._is_switching, self._end = True, False, readers.FINISHED if is_clean else ""
        self._changed()

    def on_reconfigured(self) -> None:
        """Note that the role has taken other parameters without a restart."""
        self._changed()

    def adjust(self, report: role.Report) -> role.Report:
        """Return the role's health, given that of its program."""
        fallback, prefix = self._fallback, self._feed.prefix
        if not fallback.can_start:
            cause = self._describe_problem()
            return _report(
                role.Health.PROGRESSING, role.SETTINGS_MISSING, f"waiting for the settings in {prefix}: {cause}"
            )
        is_trying = fallback.can_fall_back and (report.health is role.Health.PROGRESSING or self._starts.lacks_port)
        if (self._is_switching or is_trying) and report.health is not role.Health.FAILED:
            return _report(role.Health.PROGRESSING, role.TRYING_SETTINGS, f"starting with other settings from {prefix}")
        if report.health is not role.Health.HEALTHY or self._is_finished:
            return report
        if fallback.rejection and fallback.newest is not None:
            warning = f"it has rejected revision {fallback.newest.snapshot.revision} of the settings in {prefix}"
        elif self._is_withdrawn or self._invalid:
            warning = f"it cannot use the settings in {prefix}: {self._describe_problem()}"
        elif self._save_problem:
            detail = f"cannot save the last good settings from {prefix}: {self._save_problem}"
            return self._add_postponement(_report(role.Health.HEALTHY, role.PROGRAM_PROBLEM, detail))
        else:
            return self._add_postponement(report)
        return _report(
            role.Health.HEALTHY,
            role.PROGRAM_PROBLEM,
            f"the program runs with earlier values, because {warning}",
            role_states.REJECTED,
        )

    def _add_postponement(self, report: role.Report) -> role.Report:
        """A warning keeps its code. The output of `restart_when` is left out, because it can quote a value."""
        if not (cause := self._postponed.partition(_CHECK_OUTPUT)[0]):
            return report
        parts = f"it postpones the settings in {self._feed.prefix}: {cause}", report.detail
        return _report(
            report.health, report.code or role.SETTINGS_POSTPONED, "; ".join(filter(None, parts)), role_states.POSTPONED
        )

    def _describe_problem(self) -> str:
        if self._invalid and self._latest is not None and not self._is_withdrawn:
            return _describe_invalid(self._control.current(), self._latest)
        return "the server agent has not responded yet" if self._unavailable is None else self._unavailable.message

    # --- the folder ------------------------------------------------------------------------------------------------

    def _to_values(self, snapshot: settings_feed.Snapshot) -> Values:
        variables = convert(self._control.current(), snapshot)
        own = {name: text for name, text in variables.items() if name not in self._overriding}
        return Values(own, snapshot, settings_turns.compute_digest(snapshot.keys))

    def _on_read(self, result: settings_feed.Snapshot | errors.TiercastError) -> None:
        self._sent = None  # the agent may have restarted
        if isinstance(result, errors.TiercastError):
            self._unavailable = result
            if not isinstance(result, errors.UnreachableError):
                self._is_withdrawn, self._stored = True, None  # the agent deletes the saved values
                self._has_read.set()
        else:
            self._unavailable, self._latest, self._invalid, self._is_withdrawn = None, result, "", False
            self._overrides.update(result.keys, result.revision)
            try:
                self._accept(self._to_values(result))
            except errors.UsageError as error:
                self._invalid = error.message
            self._log_warnings(result)
            self._has_read.set()
        self._changed()

    def _log_warnings(self, snapshot: settings_feed.Snapshot) -> None:
        """Log each warning when it first applies."""
        found = _choose_converter(self._control.current()).warnings(_to_texts(snapshot), None)
        previous, self._warnings = self._warnings, [self._invalid] if self._invalid else found
        for warning in (one for one in self._warnings if one not in previous):
            self._note(wording.escape_line_breaks(f"warning: in {self._feed.prefix}, {warning}"))

    def _accept(self, values: Values) -> None:
        is_new = self._fallback.newest is None or self._fallback.newest.variables != values.variables
        self._fallback.on_values(values, self._now())
        self._may_start = self._may_start or is_new

    # --- restarts --------------------------------------------------------------------------------------------------

    async def _decide(self) -> None:
        with self._deciding:
            while True:
                self._wake = anyio.Event()
                if self._now() >= self._scan_at():
                    await self._scan_ports()
                await self._perform(self._fallback.advance(self._now()))
                self._observe_turn()
                await self._save()
                self._wake_reporter.set()
                self._context.changed()
                restart_at = self._now() + ASK_AGAIN_S if self._postponed else self._fallback.restart_at
                save_at = self._now() + SAVE_AGAIN_S if self._save_problem else math.inf
                with anyio.move_on_after(
                    min(self._fallback.due_at, restart_at, save_at, self._scan_at()) - self._now()
                ):
                    await self._wake.wait()

    async def _perform(self, step: settings_fallback.Step | None) -> None:
        fallback, may_start, self._may_start = self._fallback, self._may_start, False
        if step is not settings_fallback.Step.RESTART:
            self._postponed, self._busy_since = "", math.inf
            self._turns.withdraw()
        unhealthy = self._unhealthy and f"the health probe has failed: {self._unhealthy}"
        if self._starts.has_lost_port:
            unhealthy = f"the program was no longer ready, because {program_starts.NO_PORT}"
        if step is settings_fallback.Step.ABANDON or (unhealthy and fallback.has_other_values):
            self.on_failure(unhealthy or self._describe_timeout())
            self._control.abandon()
        elif step is settings_fallback.Step.RESTART and fallback.must_leave:
            await self._restart()
        elif step is settings_fallback.Step.RESTART:
            await self._restart_unless_postponed()
        elif may_start and fallback.running is None:
            self._control.start()

    def _describe_timeout(self) -> str:
        timeout_s = self._fallback.ready_timeout_s
        if self._starts.lacks_port:
            limit = f"{timeout_s:g}s, because {program_starts.NO_PORT} (a `ready` probe replaces this check)"
        elif timeout_s != self._start_timeout_s():
            limit = f"{timeout_s:g}s, which is much longer than its earlier starts (`start_timeout` allows more)"
        else:
            limit = self._control.current().params.start_limit
        return f"the program did not become ready within {limit}"

    async def _restart_unless_postponed(self) -> None:
        started_at = self._started_at
        if not self._postponed:
            await self._scan_ports()
            await self._metrics.read_before_restart()
        self._postponed = await self._ask_about_freeze() or await self._ask_program() or await self._ask_about_freeze()
        is_due = (
            started_at == self._started_at and self._fallback.advance(self._now()) is settings_fallback.Step.RESTART
        )
        if is_due and not self._postponed and self._takes_turns():
            self._postponed = self._ask_for_turn()
        else:
            self._turns.withdraw()
        if is_due and not self._postponed:
            await self._restart()

    async def _restart(self) -> None:
        self._is_switching, self._busy_since, self._postponed = True, math.inf, ""
        self._note(f"restarting the program for the settings in {self._feed.prefix}")
        self._changed()
        await self._control.restart(lambda: self._fallback.on_stop(self._now()))

    def _takes_turns(self) -> bool:
        params = self._control.current().params
        return replica_sets.takes_turns(params.settings, params.settings_turns)

    def _observe_turn(self) -> None:
        is_serving = self._passes_probes and not (self._is_stopping or self._starts.lacks_port)
        self._turns.observe(self._now(), is_serving=is_serving)

    def _ask_for_turn(self) -> str:
        """Return why the restart must wait. The request travels with the next report."""
        decision = self._turns.ask(self._now(), is_down=bool(self._unhealthy))
        if decision.is_granted and decision.reason:
            self._note(f"warning: {decision.reason}")
        return "" if decision.is_granted else decision.reason

    async def _ask_about_freeze(self) -> str:
        running, newest = (
            one.snapshot.revision if one else 0 for one in (self._fallback.running, self._fallback.newest)
        )
        try:
            until = await self._feed.frozen_until(running, newest)
        except errors.TiercastError as error:
            return f"it is not known whether the site is frozen: {error.message}"
        if not until:
            return ""
        self._busy_since = math.inf
        return f"the site is frozen until {wording.format_time(until)}; `tiercast restart` takes the new values"

    async def _ask_program(self) -> str:
        check = self._control.current().params.restart_when
        if check is None or not self._fallback.is_ready:
            return ""
        self._busy_since = min(self._busy_since, self._now())
        if self._now() >= self._busy_since + durations.seconds(check.give_up):
            return ""
        cause = masking.masker_for_log(self._context.log_path).mask_text(await self._control.postpones_restart())
        return cause and f"the program is busy, and may wait for up to {check.give_up}{_CHECK_OUTPUT}{cause})"

    async def _save(self) -> None:
        values, before, is_provisional = (
            self._fallback.saved,
            self._fallback.previous,
            not self._fallback.is_saved_stable,
        )
        previous = before and cache_file.Previous(
            before.values.keys, before.until + self._wall_offset_s(), before.values.snapshot.revision
        )
        recent = tuple(cache_file.Unproven(one.keys, one.snapshot.revision) for one in self._fallback.recent)
        new = values and cache_file.Cached(
            self._feed.prefix, values.snapshot.revision, values.snapshot.keys, is_provisional, previous, recent,
            longest_start=self._starts.longest,
        )  # fmt: skip
        if new is None or self._is_withdrawn or new.has_same_content(self._stored):
            self._save_problem = ""
            return
        try:
            await anyio.to_thread.run_sync(saved_settings.store, self._directory, self._control.current().identity, new)
        except OSError as error:
            self._save_problem = redaction.reason(error)
        else:
            self._stored, self._save_problem = new, ""

    # --- acknowledgements ------------------------------------------------------------------------------------------

    def _build_ack(self) -> readers.Ack:
        fallback, latest, name = self._fallback, self._latest, self._context.role
        ack = readers.Ack(prefix=self._feed.prefix, id=name[: limits.NAME_CHARACTERS], program=name, role=name)
        if self._is_finished or latest is None:
            return msgspec.structs.replace(ack, closed=self._is_finished, end=self._end if self._is_finished else "")
        used = None if fallback.in_use is None else fallback.in_use.snapshot
        if (
            used is None
            and fallback.rejection
            and fallback.running is not None
            and fallback.running is not fallback.newest
        ):
            used = fallback.running.snapshot  # the program is starting with earlier values
        if used is not None and used.keys != latest.keys and used.revision >= latest.revision:
            used = None  # a restore has renumbered the store since the values were saved
        reason = self._invalid or fallback.rejection or self._turns.rejection
        if not reason and fallback.in_use is not fallback.newest:
            ack = msgspec.structs.replace(ack, ready_timeout_s=self._attempt_timeout_s())
        return msgspec.structs.replace(
            ack,
            revision=used.revision if used else 0,
            keys=key_types.count_keys((latest if reason else used or latest).keys, with_markers=latest.counts_markers),
            rejected=latest.revision if reason else 0,
            reason=_fit(reason or fallback.suspicion),
            overridden=self._overrides.found,
            ignores_types=_choose_converter(self._control.current()).ignores_types,
            postponed="" if reason else _fit(fallback.experiment.suspicion or self._turns.postponed or self._postponed),
            metrics=self._metrics.summarize(),
        )

    async def _report(self) -> None:
        due_at = 0.0
        while True:
            self._wake_reporter = anyio.Event()
            state = (ack := self._build_ack()), self._takes_turns() and self._turns.summarize(self._now())
            if state != self._sent or self._now() >= due_at:
                self._sent = state
                try:
                    pause_s = await self._send(ack)
                    due_at = self._now() + pause_s
                except errors.TiercastError:
                    due_at = self._now() + readers.ATTEMPT_S
            with anyio.move_on_after(math.inf if ack.closed else due_at - self._now()):
                await self._wake_reporter.wait()

    async def _send(self, ack: readers.Ack) -> float:
        self._number += 1
        turn = self._turns.describe(self._now()) if self._takes_turns() else None
        ack = msgspec.structs.replace(ack, number=self._number, pid=os.getpid(), turn=turn)
        acked = await self._feed.acknowledge(ack)
        if turn is not None and acked.turn:
            is_unknown = not acked.turn.replicas and self._control.current().params.settings_turns is None
            self._turns.on_decision(turn, _OLD_AGENT if is_unknown else acked.turn)
            if is_unknown or acked.turn.is_granted:
                self._wake.set()
        return acked.next_s

    # --- helpers ---------------------------------------------------------------------------------------------------

    def _changed(self) -> None:
        self._metrics.update()
        self._observe_turn()
        self._wake.set()
        self._wake_reporter.set()
        self._context.changed()

    def _note(self, text: str) -> None:
        output.add_note(self._context.log_path, text)

    def _start_timeout_s(self) -> float:
        return durations.seconds(self._control.current().params.start_limit)

    def _attempt_timeout_s(self) -> float:
        """Return how long the program may take with new values. It is down meanwhile, although others would work."""
        return self._start_timeout_s() if self._control.current().params.start_timeout else self._starts.timeout_s

    def _wall_offset_s(self) -> float:
        return self._context.clock.wall() - self._now()

    def _now(self) -> float:
        return self._context.clock.monotonic()


def _fit(text: str) -> str:
    return wording.shorten(wording.escape_line_breaks(redaction.mask_urls(text)), limits.DETAIL_CHARACTERS)


def _report(health: role.Health, code: str, detail: str, old_settings: str = "") -> role.Report:
    return role.Report(health, code, _fit(detail), old_settings)
