"""Run a program as the active instance, or as a standby of another one, as MIC has decided.

`decide` is pure; `Activity` carries it out. Laws: without a decision of MIC an instance that has rivals does not start;
an active one has ended before its lease does, whether MIC can be reached or not, and is killed where this process was held up
for longer; the state on disk never says less than the program may still do.
"""

import contextlib
import math
import pathlib
from collections.abc import Awaitable, Callable

import anyio
import msgspec

from coordinator import role
from coordinator.host import logs, procfs
from coordinator.support import redaction
from nodeagent.roles import durations, process_params
from nodeagent.roles.programs import captured, program, watching
from nodeagent.supervision import active_state
from nodeagent.supervision.active_state import Grant, Mode

LOOK_S = 0.2
SYNCED_EVERY_S = 1.0
COMMAND_S = 10.0
MARGIN_S = 1.0
"""Between the latest end of an active program and that of its lease."""
PROMOTE_TRIES = 5
"""After so many failures the program starts anew as the active one."""
_LOG = logs.Log("process.activity")


class Part(msgspec.Struct, frozen=True):
    """What an instance is to do."""

    mode: Mode
    active: str = ""
    """Address of the active instance, for a standby."""


ACTIVE, STOPPED = Part(Mode.ACTIVE), Part(Mode.STOPPED)


def decide(grant: Grant | None, params: process_params.ProcessParams, present: Part, now_s: float) -> Part:
    """The part of an instance with this grant at this moment."""
    if grant is None:
        return ACTIVE if params.lease is None or present == ACTIVE else STOPPED
    match grant.mode:
        case Mode.ACTIVE:
            ends_s = grant.until_s - durations.seconds(params.stop.timeout) - MARGIN_S
            over = grant.until_s > 0 and (grant.boot_id != procfs.boot_id() or now_s >= ends_s)
            return STOPPED if over else ACTIVE
        case Mode.STANDBY:
            return Part(Mode.STANDBY, grant.active)
        case _:
            return STOPPED


class Hands(msgspec.Struct, frozen=True):
    """What the role does for its activity."""

    now: Callable[[], program.Program]
    start: Callable[[], None]
    stop: Callable[[float], Awaitable[None]]
    """Returns once nothing of the program runs; what is left after so many seconds is killed."""
    changed: Callable[[], None]


class Activity:
    """The part that one instance plays."""

    def __init__(self, hands: Hands, present: Part) -> None:
        """`present`: the part that the program plays already."""
        self.present = present
        self.problem = ""
        """Why the program does not play the part that it was given."""
        self._hands = hands
        self._synced_s = 0.0
        self._grant: Grant | None = Grant(Mode.STOPPED)
        """The last decision that could be read."""
        self._lease_s = math.inf
        """End of the last lease, by `active_state.now_s`."""
        self._failed = 0
        """How often `promote` has failed in a row."""
        self._written: active_state.State | None = None
        self._process = active_state.own_process()
        self._scope = anyio.CancelScope()

    @property
    def synced(self) -> bool:
        """Whether the last look found a standby with everything that the active one has."""
        return bool(self._synced_s) and active_state.now_s() - self._synced_s < 3 * SYNCED_EVERY_S

    def command(self, params: process_params.ProcessParams) -> tuple[str, ...]:
        """The command for the present part."""
        if self.present.mode is Mode.STANDBY and params.standby is not None:
            return self._words(params.standby)
        return params.command

    def report(self, report: role.Report) -> role.Report:
        """The health of the program with its part. A standby that has everything need not answer its probe."""
        if self.problem:
            return role.Report(role.Health.DEGRADED, "not_promoted", self.problem)
        synced = self._hands.now().params.synced is not None and self.synced
        unanswered = synced and report.code in watching.UNANSWERED
        if self.present.mode is Mode.STANDBY and (report.health is role.Health.HEALTHY or unanswered):
            state = (
                "" if self._hands.now().params.synced is None else ", synced" if synced else ", not synced"
            )
            return role.Report(role.Health.HEALTHY, "standby", f"follows {self.present.active}{state}")
        if self.present.mode in {Mode.STOPPED, Mode.CHANGING}:
            return role.Report(
                role.Health.PROGRESSING, "waits_for_mic", "mic decides which instance is active"
            )
        return report

    def first(self) -> bool:
        """Take the part with which the role begins, and return whether its program runs."""
        self.present = self._wanted() if self._tell(Mode.CHANGING) else STOPPED
        return self.present != STOPPED

    async def run(self) -> None:
        """Follow the decisions until cancelled, or until `end`."""
        with self._scope:
            self._tell(self.present.mode)
            looked_s = 0.0
            while True:
                wanted = self._wanted()
                if wanted != self.present:
                    await self._change(wanted)
                elif wanted.mode is Mode.STANDBY and active_state.now_s() >= looked_s + SYNCED_EVERY_S:
                    looked_s = active_state.now_s()
                    await self._look()
                await anyio.sleep(SYNCED_EVERY_S if self.problem else LOOK_S)

    def end(self) -> None:
        """Follow no further decision."""
        self._scope.cancel()

    def ended(self) -> None:
        """The role has stopped, and nothing of its program runs."""
        self._tell(Mode.STOPPED)

    def _wanted(self) -> Part:
        now = self._hands.now()
        with contextlib.suppress(
            OSError
        ):  # such as too many open files: the last one counts, as long as it does
            self._grant = active_state.read_grant(pathlib.Path(now.context.node_directory), now.context.role)
        if self._grant is not None and self._grant.mode is Mode.ACTIVE:
            self._lease_s = self._grant.until_s or math.inf
        return decide(self._grant, now.params, self.present, active_state.now_s())

    async def _change(self, wanted: Part) -> None:
        now, promote = self._hands.now(), self._hands.now().params.promote
        if not self._tell(Mode.CHANGING) and wanted != STOPPED:
            return  # MIC would believe what stands on disk
        if self._wanted() != wanted:
            return  # a newer decision was written before our state, and MIC may have read that before
        _LOG.info("part of a program changes", role=now.context.role, part=wanted.mode.value)
        promotes = self.present.mode is Mode.STANDBY and wanted == ACTIVE and promote is not None
        if promotes and self._failed < PROMOTE_TRIES:
            assert promote is not None
            self.problem = await self._ask(promote)
            self._failed = self._failed + 1 if self.problem else 0
            if not self.problem:
                self.present = wanted
        else:
            left_s = self._lease_s - MARGIN_S - active_state.now_s()
            await self._hands.stop(max(0.0, left_s) if self.present == ACTIVE else math.inf)
            self.present, self.problem, self._synced_s, self._failed = wanted, "", 0.0, 0
            if wanted != STOPPED:
                self._hands.start()
        self._tell(Mode.CHANGING if self.problem else wanted.mode, self.problem)
        self._hands.changed()

    async def _look(self) -> None:
        """Whether a standby has everything."""
        params, before = self._hands.now().params, self.synced
        problem = "" if params.synced is None else await self._ask_meanwhile(params.synced)
        if problem is None:
            return
        self.problem = ""
        if not problem:
            self._synced_s = active_state.now_s()
        self._tell(Mode.STANDBY, problem)
        if self.synced != before:
            self._hands.changed()

    async def _ask_meanwhile(self, words: tuple[str, ...]) -> str | None:
        """As `_ask`; None where another decision came before the command had ended."""
        problem: str | None = None
        async with anyio.create_task_group() as tasks:

            async def watch() -> None:
                while self._wanted() == self.present:  # noqa: ASYNC110 a file sends no event
                    await anyio.sleep(LOOK_S)
                tasks.cancel_scope.cancel()

            tasks.start_soon(watch)
            problem = await self._ask(words)
            tasks.cancel_scope.cancel()
        return problem

    async def _ask(self, words: tuple[str, ...]) -> str:
        """Run a command; returns its problem, or nothing."""
        now = self._hands.now()
        try:
            outcome = await captured.run(now.context.launcher, now.command(self._words(words)), COMMAND_S)
        except OSError as wrong:
            return redaction.reason(wrong)
        return "" if outcome.good else outcome.describe(words[0], COMMAND_S)

    def _words(self, words: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(word.replace("{active}", self.present.active) for word in words)

    def _tell(self, mode: Mode, detail: str = "") -> bool:
        """For ServerShell, which tells MIC. False where the disk does not take it."""
        state = active_state.State(mode, self._process, self._synced_s, detail[:200])
        if state == self._written:
            return True
        context = self._hands.now().context
        try:
            active_state.write_state(pathlib.Path(context.node_directory), context.role, state)
            self._written = state
        except OSError as wrong:
            _LOG.warning("part of a program not noted", role=context.role, reason=redaction.reason(wrong))
            return False
        return True
