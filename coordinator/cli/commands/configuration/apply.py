"""Commands that change the system: `apply`, `rollback`."""

from collections.abc import Callable, Sequence
from typing import Any

import click
import msgspec

from coordinator import errors
from coordinator.apitypes import base
from coordinator.apitypes import prepare as apitypes_prepare
from coordinator.cli import (
    completion,
    exits,
    migration_wait,
    options,
    plan_file,
    rollout_wait,
    session,
    sources,
)
from coordinator.cli.commands.configuration import in_steps, plan, prepared, staged
from coordinator.cli.http import api_client
from coordinator.cli.output import findings, plan_text, printing, rollouts
from coordinator.config.changes import removal_guard
from coordinator.host import durations, revision_number
from coordinator.support import trace_context

AGAIN_S = 30.0  # how long a request without an answer is repeated, under the same idempotency key
AGAIN_PAUSE_S = 1.0
TRACEPARENT = "TRACEPARENT"
"""The variable in which a pipeline names its trace to the commands that it runs."""
SINCE = "tiercast diff --full"
"""Compares the active revision with the one before."""
_AGAIN = frozenset({"unknown_outcome", "unreachable", "lost", "no_coordinator", "no_quorum", "busy"})

_UNSAID = {
    "allow_removals": (removal_guard.NO_SITE, removal_guard.UNSAID, removal_guard.UNGUARDED),
    "at_once": (True,),
}
"""Fields that an older system may do without, and what they are where nothing is lost by it."""


class Choice(msgspec.Struct, frozen=True, kw_only=True):
    """Options of a change."""

    level: rollout_wait.Level
    timeout: float
    if_revision: int | None
    allow_removals: int | None
    message: str
    yes: bool
    dry_run: bool
    form: str
    step: int | None = None
    strand: tuple[str, ...] = ()

    @property
    def removing(self) -> int:
        """How much may go; without a number, no site. A dry run shows what would go."""
        if self.allow_removals is not None:
            return self.allow_removals
        if session.current().compatible:
            return removal_guard.UNGUARDED
        return removal_guard.UNSAID if self.dry_run else removal_guard.NO_SITE


@click.command(
    epilog=options.examples(
        "tiercast apply system.yaml sites/ -m 'two more web servers'",
        "tiercast apply change.plan --yes --wait all --timeout 5m",
        "tiercast apply system.yaml --if-revision 41",
        "tiercast apply system.yaml --stages 1,10%,site:west,rest --stage-time 2m",
    )
)
@click.argument("source", nargs=-1, metavar="FILES..., PLAN or ID")
@click.option("--draft", default="", metavar="ID", help="A draft of `tiercast upload`.")
@prepared.options
@staged.given
@options.wait
@options.timeout
@options.if_revision
@options.allow_removals
@in_steps.options
@options.message
@options.yes
@options.dry_run
@options.system
@printing.output("table", "json", "yaml")
def apply(source: tuple[str, ...], draft: str, **given: Any) -> int:  # noqa: ANN401 click's options, each typed where it is declared
    """Make a document the active revision, and wait until all reachable servers run it.

    FILES are one file, several, a folder, or - for stdin; PLAN is a file of `tiercast plan --out`, whose changes are
    made exactly or not at all; ID is a draft (d-7f3a) or an old revision (42).
    """
    shown = session.current()
    ways = {way: bool(given.pop(way)) for way in ("prepare", "prepared", "withdrawn")}
    prepared.chosen(**ways, source=bool(source or draft))
    in_stages = staged.fields(given, runs=not (ways["prepare"] or ways["withdrawn"]))
    choice = msgspec.convert(given, Choice)
    if ways["withdrawn"]:
        must_be_able_to_ask(shown, choice)
        return prepared.withdraw(shown, choice.form, yes=choice.yes, dry_run=choice.dry_run)
    client = shown.client()
    source = (str(prepared.number(client)),) if ways["prepared"] else source
    saved = None if draft else plan_file.read(source)
    named = saved.source if saved else sources.named(source, draft)
    must_be_able_to_ask(shown, choice)
    planned, verb = None, "prepare (nothing of it runs yet)" if ways["prepare"] else "apply"
    whole = "" if saved else plan.whole(source or (draft,))
    if saved is not None:
        planned = saved.planned
        plan_file.check(saved, choice.if_revision)
        if not choice.yes and not choice.dry_run and not agrees(shown, planned, choice, verb):
            return exits.Exit.OK
    elif not choice.yes and not choice.dry_run:
        planned = agreed(shown, client, named, choice, (verb, whole))
        if planned is None:
            return exits.Exit.OK
    request = {
        "source": named,
        "if_revision": choice.if_revision or (planned.base.revision if planned else 0),
        "if_generation": planned.base.generation if planned and not choice.if_revision else 0,
        "if_digest": saved.digest if saved else "",
        "if_base_digest": saved.base_digest if saved else "",
        "message": choice.message,
        "dry_run": choice.dry_run,
        "allow_removals": choice.removing,
        **in_stages,
    }
    if not ways["prepare"]:
        request |= in_steps.fields(planned, choice.step, choice.strand)
    if saved is not None and saved.verdict == plan_file.STEPS:
        request.setdefault("steps", in_steps.ALL)
    change = Change(shown, client, choice, whole if choice.dry_run or ways["prepare"] else SINCE, planned)
    change.confirm_s = in_stages.get("confirm_s", 0.0)
    if ways["prepare"]:
        return change.prepare(request, named)
    return change.carry_out(f"{api_client.CFG}/apply", request, named)


@click.command(
    epilog=options.examples(
        "tiercast rollback --dry-run", "tiercast rollback --to 41 -m 'the new one is slow'"
    )
)
@click.option(
    "--to",
    type=revision_number.Revision(),
    default=None,
    metavar="N",
    help="Revision number [default: the last that is known to run].",
    shell_complete=completion.revisions,
)
@options.wait
@options.timeout
@options.if_revision
@options.allow_removals
@in_steps.options
@options.message
@options.yes
@options.dry_run
@options.system
@printing.output("table", "json", "yaml")
def rollback(to: int | None, **given: Any) -> int:  # noqa: ANN401 click's options, each typed where it is declared
    """Go back to an old revision: a new revision equal to it, through the same plan."""
    shown = session.current()
    choice = msgspec.convert(given, Choice)
    must_be_able_to_ask(shown, choice)
    client = shown.client()
    active, before = _active_and(shown, client, to)
    whole = f"tiercast diff {active.version.revision} {before} --full"
    if choice.allow_removals is None:  # going back to a revision that already ran is not a forgotten file
        choice = msgspec.structs.replace(choice, allow_removals=removal_guard.UNGUARDED)
    planned = None
    if not choice.yes and not choice.dry_run:
        named = sources.Named(revision=before)
        planned = agreed(shown, client, named, choice, ("apply", whole))
        if planned is None:
            return exits.Exit.OK
    request = {
        "to": before,
        "if_revision": choice.if_revision or active.version.revision,
        "if_generation": 0 if choice.if_revision else active.version.generation,
        "message": choice.message or f"rollback to revision {before}",
        "dry_run": choice.dry_run,
        "allow_removals": choice.removing,
    }
    request |= in_steps.fields(planned, choice.step, choice.strand)
    return Change(shown, client, choice, whole, planned).carry_out(
        f"{api_client.CFG}/rollback", request, sources.Named(revision=before)
    )


def _active_and(
    shown: session.Session, client: api_client.Client, to: int | None
) -> tuple[base.RevisionView, int]:
    """The active revision and the number of the target. The request names the target, so that repeating it does not
    roll back twice.
    """
    answer = client.call(api_client.Ask(path=f"{api_client.CFG}/revisions?limit=50")).as_(base.HistoryView)
    active = next((revision for revision in answer.revisions if revision.state == "active"), None)
    if active is None:
        raise errors.NotFoundError("no revision is active", hint="tiercast history")
    before = answer.back if to is None else to
    if not before:
        raise errors.NotFoundError("there is no revision before the active one", hint="name one: --to N")
    shown.message(_back(answer.revisions, active, before, chosen=to is None))
    return active, before


def _back(
    revisions: Sequence[base.RevisionView], active: base.RevisionView, before: int, *, chosen: bool
) -> str:
    """Describe the target, the result of its rollout, and the revisions that are skipped."""
    ended = {one.version.revision: one.outcome or "not known" for one in revisions}
    line = f"back to revision {before} ({ended.get(before, 'not known')})"
    good = (one for one in revisions if one.outcome in {"converged", "reached"})
    same = {one.version.revision: "the same document" for one in good if one.digest == active.digest}
    passed = [f"{n} ({why})" for n, why in (ended | same).items() if before < n < active.version.revision]
    return f"{line}; passed over: {', '.join(passed)}" if chosen and passed else line


def must_be_able_to_ask(shown: session.Session, choice: Choice) -> None:
    if not (choice.yes or choice.dry_run or shown.terminal):
        raise errors.UsageError(
            "this changes the system, and there is no terminal for a confirmation", hint="confirm with --yes"
        )


def agreed(
    shown: session.Session,
    client: api_client.Client,
    named: sources.Named,
    choice: Choice,
    told: tuple[str, str],
) -> base.Planned | None:
    """The plan that a person has seen and said yes to; None where the answer was no.

    `told` is what the question calls it, and the command that shows everything.
    """
    planned = planned_by(client, named)
    return planned if agrees(shown, planned, choice, *told) else None


def planned_by(client: api_client.Client, named: sources.Named) -> base.Planned:
    """The plan that the system makes."""
    body = msgspec.json.encode({"source": named})
    ask = api_client.Ask(
        method="POST", path=f"{api_client.CFG}/plan", body=body, headers={"Content-Type": api_client.JSON}
    )
    return plan.judged(client, ask, named).as_(base.Planned)


class _Removing(msgspec.Struct, frozen=True):
    """Of a plan; an older server does not say it."""

    removals: removal_guard.Removals = removal_guard.Removals()


def agrees(
    shown: session.Session, planned: base.Planned, choice: Choice, verb: str = "apply", whole: str = ""
) -> bool:
    """Whether the person wants it; what is active already needs no question. Raises `RefusedError`."""
    plan_text.tell(shown, planned.text, planned.left_out, whole)
    if planned.findings:
        shown.message(findings.lines(planned.findings, {}))
    if planned.verdict == "unchanged":
        return True
    if planned.verdict == "refused" and not planned.steps:
        raise errors.RefusedError("the change is refused, see above", hint="follow the steps listed there")
    if planned.steps:
        verb = in_steps.question(planned, choice.step)
    if bytes(planned.plan) != b"null":  # of a plan from a file; the system looks at it again
        gone = msgspec.json.decode(planned.plan, type=_Removing).removals
        removal_guard.check(gone, choice.removing)
    if not shown.confirmed(f"{verb} on top of revision {planned.base.revision}?"):
        shown.message("nothing was changed")
        return False
    return True


def _for_an_older_system(ask: api_client.Ask, refused: errors.TiercastError) -> api_client.Ask | None:
    """The request without a field that it does not know; None where a person has said it, or something else was refused."""
    field = next((name for name in _UNSAID if f"unknown field `{name}`" in refused.message), "")
    if not field:
        return None
    request = msgspec.json.decode(ask.body)
    if request.pop(field, None) not in _UNSAID[field]:
        return None
    return msgspec.structs.replace(ask, body=msgspec.json.encode(request))


class Change:
    """Sends one change, and waits for its rollout."""

    confirm_s = 0.0
    """Without a confirmation within this time, the revision before comes back."""

    def __init__(
        self,
        shown: session.Session,
        client: api_client.Client,
        choice: Choice,
        whole: str,
        planned: base.Planned | None = None,
    ) -> None:
        """`whole` is the command that shows everything of the plan; `planned`, the one that a person has seen."""
        known = None if choice.yes else planned
        self._seen = f"{known.text}\n{findings.lines(known.findings, {})}" if known else ""
        self._shown = shown
        self._client = client
        self._choice = choice
        self._whole = whole

    def carry_out(
        self,
        path: str,
        request: dict[str, Any],
        named: sources.Named,
        done: Callable[[], None] = lambda: None,
    ) -> int:
        """Its exit code. `done` is called once the system has taken it."""
        ask = api_client.post(path, msgspec.json.encode(request), self._shown.random.token(16))
        try:
            answer = self._sent(ask, named)
        except errors.TiercastError as refused:
            if "steps" in request or not in_steps.is_refusal(refused):
                raise
            answer = self._in_steps(path, request, named, refused)
        applied = answer.as_(base.Applied)
        done()
        page = applied.plan_text if self._choice.dry_run or self._choice.yes else ""
        for warning in applied.warnings:
            if f"warning {warning}" not in f"{page}\n{self._seen}":
                self._shown.message(f"warning: {warning}")
        if page:
            plan_text.tell(self._shown, page, applied.left_out, self._whole)
        return self._followed(answer, applied)

    def _followed(self, answer: api_client.Answer, applied: base.Applied) -> int:
        """Wait for what the change has begun."""
        if applied.migration and not self._choice.dry_run:
            return self._migrating(answer, applied)
        if applied.staged:
            return self._staged(answer, applied)
        if applied.unchanged:
            return self._unchanged(answer, applied)
        if self._choice.dry_run:
            return self._without(answer, "dry run: nothing was changed")
        self._shown.message(f"revision {applied.version.revision} is active; rollout {applied.rollout}")
        if self.confirm_s:
            self._shown.message(f"keep it within {durations.written(self.confirm_s)}: tiercast confirm")
        if self._choice.level is rollout_wait.Level.NONE:
            return self._without(answer, f"started: rollout {applied.rollout}")
        return self._awaited(answer, applied)

    def _in_steps(
        self, path: str, request: dict[str, Any], named: sources.Named, refused: errors.TiercastError
    ) -> api_client.Answer:
        """Send a refused change again, where several steps can make it. Raises `refused` where they cannot."""
        planned = planned_by(self._client, named)
        if not planned.steps:
            raise refused
        if not self._choice.dry_run:
            in_steps.check(planned)
        request = {**request, **in_steps.fields(planned, None, ())}
        return self._sent(
            api_client.post(path, msgspec.json.encode(request), self._shown.random.token(16)), named
        )

    def _migrating(self, answer: api_client.Answer, applied: base.Applied) -> int:
        """Wait for a change in several steps."""
        self._shown.message(f"migration {applied.migration} is under way")
        if self._choice.level is rollout_wait.Level.NONE:
            return self._without(answer, f"started: migration {applied.migration}")
        waiter = migration_wait.Waiter(self._shown, self._client, applied.migration, applied.version)
        waited = waiter.wait(self._choice.level, self._choice.timeout)
        rollout = waited.rollout
        line = (
            waited.line(self._shown.clock.wall())
            if rollout is None or rollout.view is None
            else rollouts.closing(rollout.view)
        )
        self._print(answer.body, b"null" if rollout is None else rollout.body, line, waited.body)
        return waited.exit

    def _staged(self, answer: api_client.Answer, applied: base.Applied) -> int:
        """The stages first, then the rollout of all others."""
        revision = applied.version.revision
        self._shown.message(f"revision {revision} is let out in stages: tiercast rollout")
        if self._choice.level is rollout_wait.Level.NONE:
            return self._without(answer, f"started: revision {revision} in stages")
        begun = self._shown.clock.monotonic()
        code, rollout = staged.Waiter(self._shown, self._client, revision).wait(self._choice.timeout)
        if not rollout:
            self._print(answer.body, b"null", f"revision {revision} is not active")
            return code
        left_s = max(1.0, self._choice.timeout - (self._shown.clock.monotonic() - begun))
        return self._awaited(answer, msgspec.structs.replace(applied, rollout=rollout), timeout_s=left_s)

    def _unchanged(self, answer: api_client.Answer, applied: base.Applied) -> int:
        """The document is active already: what counts is how its rollout stands."""
        line = f"unchanged: revision {applied.version.revision} is this document already"
        waits = self._choice.level is not rollout_wait.Level.NONE and not self._shown.compatible
        if self._choice.dry_run or not waits or not applied.rollout:
            return self._without(answer, line)
        return self._awaited(answer, applied, f"{line}; ")

    def prepare(self, request: dict[str, Any], named: sources.Named) -> int:
        """Distribute the revision, and wait until the servers have checked it."""
        ask = api_client.post(
            f"{api_client.CFG}/prepare", msgspec.json.encode(request), self._shown.random.token(16)
        )
        answer = self._sent(ask, named)
        report = answer.as_(apitypes_prepare.Prepared)
        if report.plan_text and (self._choice.dry_run or self._choice.yes):
            plan_text.tell(self._shown, report.plan_text, report.left_out, self._whole)
        if report.unchanged and report.version == report.base:
            return self._unshipped(
                answer, f"unchanged: revision {report.version.revision} is this document already"
            )
        if self._choice.dry_run:
            return self._unshipped(answer, "dry run: nothing was changed")
        already = " already" if report.unchanged else ""
        self._shown.message(f"revision {report.version.revision} is prepared{already}; nothing of it runs")
        waiter = prepared.Waiter(self._shown, self._client, answer, self._choice.form)
        return waiter.wait(self._choice.level, self._choice.timeout)

    def _unshipped(self, answer: api_client.Answer, line: str) -> int:
        """Print the answer where nothing was prepared."""
        structured = printing.structured(self._choice.form, prepared.whole(answer.body, b"null"))
        if structured is not None:
            self._shown.say(structured)
        self._shown.message(line)
        return exits.Exit.OK

    def _sent(self, ask: api_client.Ask, named: sources.Named) -> api_client.Answer:
        if trace := self._shown.environment.get(TRACEPARENT, ""):
            ask = msgspec.structs.replace(ask, headers={**ask.headers, trace_context.HEADER: trace})
        end = self._shown.clock.monotonic() + AGAIN_S
        lost: errors.TiercastError | None = None
        while True:
            try:
                return plan.judged(self._client, ask, named)
            except errors.TiercastError as error:
                code = api_client.code_of(error)
                if (plain := _for_an_older_system(ask, error)) is not None:
                    ask = plain
                    continue
                lost = error if code == "unknown_outcome" else lost
                if lost is None or code not in _AGAIN:
                    if "unknown field `" in error.message and isinstance(error, api_client.ProblemError):
                        error.hint = (
                            f"the system runs an older version: leave that out, or {api_client.OLDER}"
                        )
                    raise
                if self._shown.clock.monotonic() >= end:
                    raise lost from None
                self._shown.progress(rollout_wait.retrying(self._client, error))
                self._shown.sleep(AGAIN_PAUSE_S)

    def _without(self, answer: api_client.Answer, line: str) -> int:
        """Print a change whose rollout is not waited for."""
        self._print(answer.body, b"null", line)
        return exits.Exit.OK

    def _awaited(
        self,
        answer: api_client.Answer,
        applied: base.Applied,
        before: str = "",
        timeout_s: float | None = None,
    ) -> int:
        waiter = rollout_wait.Waiter(self._shown, self._client, applied.rollout)
        waited = waiter.wait(self._choice.level, self._choice.timeout if timeout_s is None else timeout_s)
        line = (
            rollouts.closing(waited.view)
            if waited.view
            else f"no answer about rollout {applied.rollout} in time"
        )
        self._print(answer.body, waited.body, before + line)
        if waited.view and (ways_on := rollouts.ways_on(waited.view)):
            self._shown.message(f"  hint: {ways_on}")
        if waited.exit is exits.Exit.TIMED_OUT:
            self._shown.message(f"still running; the rollout goes on: tiercast status {applied.rollout} -w")
        return waited.exit

    def _print(self, applied: bytes, rollout: bytes, line: str, migration: bytes = b"") -> None:
        parts = {"applied": msgspec.Raw(applied), "rollout": msgspec.Raw(rollout)}
        whole = msgspec.json.encode(parts | ({"migration": msgspec.Raw(migration)} if migration else {}))
        structured = printing.structured(self._choice.form, whole)
        if structured is None:
            self._shown.say(line)
        else:
            self._shown.say(structured)
            self._shown.message(line)
