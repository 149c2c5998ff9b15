"""The commands that change the configuration: `apply` and `rollback`."""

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
    polling,
    rollout_wait,
    session,
    sources,
    stages_wait,
)
from coordinator.cli.commands.configuration import in_steps, plan, prepared, rollout_options
from coordinator.cli.http import api_client
from coordinator.cli.output import findings, plan_text, printing, rollouts
from coordinator.config.changes import removal_guard
from coordinator.host import durations, revision_number
from coordinator.support import trace_context

AGAIN_S = 30.0  # a request without a response is repeated for this long, with the same idempotency key
AGAIN_PAUSE_S = 1.0
TRACEPARENT = "TRACEPARENT"
"""The environment variable in which a pipeline passes its trace context to the commands that it runs."""
SINCE = "tiercast diff --full"
"""The command that compares the active revision with the previous one."""
ABORT = "tiercast rollout abort"
"""The command that undoes a failed rollout. Unlike a rollback, it also restores the previous values of secrets."""
_AGAIN = frozenset({"unknown_outcome", "unreachable", "lost", "no_coordinator", "no_quorum", "busy"})

_UNSAID = {
    "allow_removals": (removal_guard.NO_SITE, removal_guard.UNSAID, removal_guard.UNGUARDED),
    "at_once": (True,),
}
"""Fields that can be omitted for an older coordinator without changing the request's meaning, provided that they
have one of these values.
"""


class Choice(msgspec.Struct, frozen=True, kw_only=True):
    """The command-line options that `apply` and `rollback` share."""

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
        """Return the value of the request's `allow_removals` field. If the user gave no number, the value forbids
        removing a whole site, except in the compatibility mode.
        """
        if self.allow_removals is not None:
            return self.allow_removals
        if session.current().compatible:
            return removal_guard.UNGUARDED
        return removal_guard.NO_SITE


@click.command(
    epilog=options.examples(
        "tiercast apply system.yaml sites/ -m 'two more web servers'",
        "tiercast apply change.plan --yes --wait all --timeout 5m",
        "tiercast apply system.yaml --if-revision 41",
        "tiercast apply system.yaml --stages 1,10%,rest --auto-revert",
        "tiercast apply system.yaml --by site --stages label:ring=pilot,rest",
    )
)
@click.argument("source", nargs=-1, metavar="FILES..., PLAN or ID")
@click.option("--draft", default="", metavar="ID", help="Apply a draft from `tiercast upload`.")
@prepared.options
@rollout_options.given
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

    FILES are one or more files, a directory, or - for standard input. PLAN is a file from `tiercast plan --out`, whose
    changes are made exactly or not at all. ID is a draft (d-7f3a) or an earlier revision (42).
    """
    console = session.current()
    ways = {way: bool(given.pop(way)) for way in ("prepare", "prepared", "withdrawn")}
    prepared.chosen(**ways, source=bool(source or draft))
    rollout = rollout_options.fields(given, runs=not (ways["prepare"] or ways["withdrawn"]))
    choice = msgspec.convert(given, Choice)
    if ways["withdrawn"]:
        must_be_able_to_ask(console, choice)
        return prepared.withdraw(console, choice.form, yes=choice.yes, dry_run=choice.dry_run)
    client = console.client()
    source = (str(prepared.number(client)),) if ways["prepared"] else source
    saved = None if draft else plan_file.read(source)
    named = saved.source if saved else sources.named(source, draft)
    must_be_able_to_ask(console, choice)
    planned, verb = None, "prepare (nothing of it runs yet)" if ways["prepare"] else "apply"
    whole = "" if saved else plan.whole(source or (draft,))
    if saved is not None:
        planned = saved.planned
        plan_file.check(saved, choice.if_revision)
        rollout = rollout if ways["prepare"] else rollout_options.with_saved(rollout, saved.rollout)
        if not choice.yes and not choice.dry_run and not agrees(console, planned, choice, verb):
            return exits.Exit.OK
    elif not choice.yes and not choice.dry_run:
        planned = agreed(console, planned_by(client, named, _planning(rollout, choice)), choice, verb, whole)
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
        **rollout,
    }
    if not ways["prepare"]:
        request |= in_steps.fields(planned, choice.step, choice.strand)
    if saved is not None and saved.verdict == plan_file.STEPS:
        request.setdefault("steps", in_steps.ALL)
    change = Change(console, client, choice, whole if choice.dry_run or ways["prepare"] else SINCE, planned)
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
    help="Restore this revision [default: the most recent one that ran without failures].",
    shell_complete=completion.revisions,
)
@options.wait
@options.timeout
@options.if_revision
@options.allow_removals
@in_steps.options
@rollout_options.replace
@options.message
@options.yes
@options.dry_run
@options.system
@printing.output("table", "json", "yaml")
def rollback(to: int | None, replace: bool, **given: Any) -> int:  # noqa: ANN401 click's options, each typed where it is declared
    """Restore the document of an earlier revision, as a new revision."""
    console = session.current()
    choice = msgspec.convert(given, Choice)
    must_be_able_to_ask(console, choice)
    client = console.client()
    active, before = _active_and(console, client, to)
    whole = f"tiercast diff {active.version.revision} {before} --full"
    if choice.allow_removals is None:  # going back to a revision that already ran is not a forgotten file
        choice = msgspec.structs.replace(choice, allow_removals=removal_guard.UNGUARDED)
    planned = None
    if not choice.yes and not choice.dry_run:
        named = sources.Named(revision=before)
        planned = agreed(console, planned_by(client, named, {"at_once": True}), choice, "apply", whole)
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
    request |= {"replace": True} if replace else {}
    return _Rollback(console, client, choice, whole, planned).carry_out(
        f"{api_client.CFG}/rollback", request, sources.Named(revision=before)
    )


def _active_and(
    console: session.Session, client: api_client.Client, to: int | None
) -> tuple[base.RevisionView, int]:
    """Return the active revision and the number of the revision to roll back to. The rollback request names its
    target by that number, so that repeating the request does not roll back twice.
    """
    answer = client.call(api_client.Ask(path=f"{api_client.CFG}/revisions?limit=50")).as_(base.HistoryView)
    active = next((revision for revision in answer.revisions if revision.state == "active"), None)
    if active is None:
        raise errors.NotFoundError("no revision is active", hint="tiercast history")
    before = answer.back if to is None else to
    if not before:
        raise errors.NotFoundError("there is no revision before the active one", hint="name one: --to N")
    console.message(_back(answer.revisions, active, before, chosen=to is None))
    return active, before


def _back(
    revisions: Sequence[base.RevisionView], active: base.RevisionView, before: int, *, chosen: bool
) -> str:
    """Describe the revision to roll back to, the result of its rollout, and the revisions that are skipped."""
    ended = {revision.version.revision: revision.outcome or "unknown" for revision in revisions}
    line = f"rolling back to revision {before} ({ended.get(before, 'unknown')})"
    good = (revision for revision in revisions if revision.outcome in {"converged", "reached"})
    same = {
        revision.version.revision: "the same document"
        for revision in good
        if revision.digest == active.digest
    }
    passed = [f"{n} ({why})" for n, why in (ended | same).items() if before < n < active.version.revision]
    return f"{line}; skipped: {', '.join(passed)}" if chosen and passed else line


def must_be_able_to_ask(console: session.Session, choice: Choice) -> None:
    if not (choice.yes or choice.dry_run or console.terminal):
        raise errors.UsageError(
            "this command changes the system, and there is no terminal to ask for confirmation",
            hint="add --yes",
        )


def _planning(rollout: dict[str, Any], choice: Choice) -> dict[str, Any]:
    return rollout | ({"strand": choice.strand} if choice.strand else {})


def agreed(
    console: session.Session, planned: base.Planned, choice: Choice, verb: str, whole: str
) -> base.Planned | None:
    """Print the plan, and return it if the user confirms it. `verb` is the action that the question names, and
    `whole` is the command that prints the complete plan.
    """
    return planned if agrees(console, planned, choice, verb, whole) else None


def planned_by(
    client: api_client.Client, named: sources.Named, rollout: dict[str, Any] | None = None
) -> base.Planned:
    """Return the coordinator's plan. If an older coordinator rejects rollout options in a plan request, request
    the plan without them.
    """
    try:
        return plan.requested(client, named, rollout or {}).as_(base.Planned)
    except errors.TiercastError as error:
        if not rollout or api_client.unknown_field(error) is None:
            raise
    return plan.requested(client, named, {}).as_(base.Planned)


class _Removing(msgspec.Struct, frozen=True):
    """The part of a plan that lists what the change removes. An older coordinator does not report it."""

    removals: removal_guard.Removals = removal_guard.Removals()


def agrees(
    console: session.Session, planned: base.Planned, choice: Choice, verb: str = "apply", whole: str = ""
) -> bool:
    """Print the plan, and return whether the user confirms it. The user is not asked if nothing changes. Raises
    `RefusedError` if a change rule rejects the change.
    """
    plan_text.tell(console, planned.text, planned.left_out, whole)
    if planned.findings:
        console.message(findings.lines(planned.findings, {}))
    if planned.verdict == "unchanged":
        return True
    if planned.verdict == "refused" and not planned.steps:
        raise errors.RefusedError(
            "the change is rejected by the rules listed above", hint="follow the steps listed there"
        )
    if planned.steps:
        verb = in_steps.question(planned, choice.step)
    if bytes(planned.plan) != b"null":  # a saved plan has no data, and the coordinator checks it again
        removals = msgspec.json.decode(planned.plan, type=_Removing).removals
        removal_guard.check(removals, choice.removing)
    if not console.confirmed(f"{verb} on top of revision {planned.base.revision}?"):
        console.message("nothing was changed")
        return False
    return True


def _for_an_older_system(ask: api_client.Ask, refused: errors.TiercastError) -> api_client.Ask | None:
    """Return the request without the field that an older coordinator rejected as unknown. Return None if the
    error has another cause, or if omitting the field would change the request's meaning.
    """
    field = api_client.unknown_field(refused)
    if field is None or field not in _UNSAID:
        return None
    request = msgspec.json.decode(ask.body)
    if request.pop(field, None) not in _UNSAID[field]:
        return None
    return msgspec.structs.replace(ask, body=msgspec.json.encode(request))


def _has_timeout() -> bool:
    """Return whether the user has set `--timeout`, which makes the command wait for maintenance windows too."""
    return (
        click.get_current_context().get_parameter_source("timeout") is click.core.ParameterSource.COMMANDLINE
    )


class Change:
    """Sends one change and waits for its rollout."""

    undo = "tiercast rollback"
    """The command that is suggested if the rollout fails."""

    def __init__(
        self,
        console: session.Session,
        client: api_client.Client,
        choice: Choice,
        whole: str,
        planned: base.Planned | None = None,
    ) -> None:
        """Prepare to send a change. `whole` is the command that prints the complete plan, and `planned` is the
        plan that the user has seen.
        """
        known = None if choice.yes else planned
        self._seen = f"{known.text}\n{findings.lines(known.findings, {})}" if known else ""
        self._console = console
        self._client = client
        self._choice = choice
        self._whole = whole
        self._confirm_s = 0.0
        self._began: float | None = None
        """The monotonic time at which a rollout with several steps began."""

    def carry_out(
        self,
        path: str,
        request: dict[str, Any],
        named: sources.Named,
        done: Callable[[], None] = lambda: None,
    ) -> int:
        """Send the request and return the exit code. `done` is called once the coordinator has accepted it."""
        try:
            answer = self.send(path, request, named)
        except errors.TiercastError as refused:
            if "steps" in request or not in_steps.is_refusal(refused):
                raise
            answer = self._in_steps(path, request, named, refused)
        applied = answer.as_(base.Applied)
        done()
        return self.follow(answer, applied)

    def send(self, path: str, request: dict[str, Any], named: sources.Named) -> api_client.Answer:
        """Send a request, and repeat it if the response is lost."""
        self._confirm_s = request.get("confirm_s", 0.0)
        return self._sent(
            api_client.post(path, msgspec.json.encode(request), self._console.random.token(16)), named
        )

    def follow(self, answer: api_client.Answer, applied: base.Applied) -> int:
        """Print the warnings and the plan of an accepted change, wait for it, and return the exit code."""
        page = applied.plan_text if self._choice.dry_run or self._choice.yes else ""
        for warning in applied.warnings:
            if f"warning {warning}" not in f"{page}\n{self._seen}":
                self._console.message(f"warning: {warning}")
        if page:
            plan_text.tell(self._console, page, applied.left_out, self._whole)
        if not self._confirm_s or applied.unchanged or self._choice.dry_run:
            return self._followed(answer, applied)
        allowed = durations.written(self._confirm_s)
        self._console.message(
            f"the change is reverted unless you run `tiercast rollout confirm` within {allowed}"
        )
        code = self._followed(answer, applied)
        if code == exits.Exit.OK and self._choice.level is not rollout_wait.Level.NONE:
            self._console.message("to keep the change, run `tiercast rollout confirm`")
        return code

    def _followed(self, answer: api_client.Answer, applied: base.Applied) -> int:
        """Wait for whatever the change has started."""
        if applied.migration and not self._choice.dry_run:
            return self._migrating(answer, applied)
        if applied.staged or (applied.auto_revert and not self._choice.dry_run):
            return self._staged(answer, applied)
        if applied.unchanged:
            return self._unchanged(answer, applied)
        if self._choice.dry_run:
            return self._without(answer, "dry run: nothing was changed")
        self._console.message(f"revision {applied.version.revision} is active; rollout {applied.rollout}")
        if self._choice.level is rollout_wait.Level.NONE:
            return self._without(answer, f"started: rollout {applied.rollout}")
        return self._awaited(answer, applied)

    def _in_steps(
        self, path: str, request: dict[str, Any], named: sources.Named, refused: errors.TiercastError
    ) -> api_client.Answer:
        """Send a rejected change again as a migration. Raises `refused` if no migration can make the change."""
        planned = planned_by(self._client, named, {"replace": True} if request.get("replace") else {})
        if not planned.steps:
            raise refused
        if self._choice.yes:
            in_steps.check(planned)
        request = {**request, **in_steps.fields(planned, None, ())}
        return self.send(path, request, named)

    def _migrating(self, answer: api_client.Answer, applied: base.Applied) -> int:
        """Wait for a migration."""
        self._console.message(f"migration {applied.migration} is in progress")
        if self._choice.level is rollout_wait.Level.NONE:
            return self._without(answer, f"started: migration {applied.migration}")
        waiter = migration_wait.Waiter(self._console, self._client, applied.migration, applied.version)
        self._began = self._console.clock.monotonic()
        waited = waiter.wait(self._choice.level, self._choice.timeout)
        rollout = waited.rollout
        line = (
            waited.line(self._console.clock.wall())
            if rollout is None or rollout.view is None
            else self._closing(rollout.view)
        )
        self._print(answer.body, b"null" if rollout is None else rollout.body, line, waited.body)
        return waited.exit

    def _staged(self, answer: api_client.Answer, applied: base.Applied) -> int:
        """Wait for the stages, and then for the remaining servers."""
        revision, choice, clock = applied.version.revision, self._choice, self._console.clock
        kind = "staged rollout" if applied.staged else "rollout"
        action = "joined the" if applied.unchanged else "started a"
        self._console.message(f"{action} {kind} of revision {revision}; follow it with `tiercast rollout`")
        if choice.level is rollout_wait.Level.NONE or choice.dry_run:
            return self._without(answer, f"started: {kind} of revision {revision}")
        self._began = clock.monotonic()
        deadline = self._began + choice.timeout
        waiter = stages_wait.Waiter(self._console, self._client, revision, any_kind=applied.auto_revert)
        code, rollout = waiter.wait(choice.timeout, for_window=_has_timeout())
        if not rollout:
            self._print(answer.body, b"null", f"the rollout of revision {revision} is not complete")
            return code
        if applied.unchanged:  # the command has joined a rollout that began earlier
            self._began = min(self._began, clock.monotonic() - (clock.wall() - waiter.started))
        remaining_s = max(1.0, deadline - clock.monotonic())
        return self._awaited(answer, msgspec.structs.replace(applied, rollout=rollout), timeout_s=remaining_s)

    def _unchanged(self, answer: api_client.Answer, applied: base.Applied) -> int:
        """Handle an apply that changed nothing, because the active revision already has the submitted document.
        Report the state of that revision, and return the exit code.
        """
        line = f"unchanged: revision {applied.version.revision} already has this document"
        waits = self._choice.level is not rollout_wait.Level.NONE and not self._console.compatible
        if self._choice.dry_run or not waits or not applied.rollout:
            return self._without(answer, line)
        return self._awaited(answer, applied, f"{line}; ")

    def prepare(self, request: dict[str, Any], named: sources.Named) -> int:
        """Distribute the revision, and wait until the servers have checked it."""
        ask = api_client.post(
            f"{api_client.CFG}/prepare", msgspec.json.encode(request), self._console.random.token(16)
        )
        answer = self._sent(ask, named)
        report = answer.as_(apitypes_prepare.Prepared)
        if report.plan_text and (self._choice.dry_run or self._choice.yes):
            plan_text.tell(self._console, report.plan_text, report.left_out, self._whole)
        if report.unchanged and report.version == report.base:
            return self._unshipped(
                answer, f"unchanged: revision {report.version.revision} already has this document"
            )
        if self._choice.dry_run:
            return self._unshipped(answer, "dry run: nothing was changed")
        already = " already" if report.unchanged else ""
        self._console.message(
            f"revision {report.version.revision} is{already} prepared; no server runs it yet"
        )
        waiter = prepared.Waiter(self._console, self._client, answer, self._choice.form)
        return waiter.wait(self._choice.level, self._choice.timeout)

    def _unshipped(self, answer: api_client.Answer, line: str) -> int:
        """Print the response to a request that prepared no revision."""
        printing.say_structured(self._console, self._choice.form, prepared.whole(answer.body, b"null"))
        self._console.message(line)
        return exits.Exit.OK

    def _sent(self, ask: api_client.Ask, named: sources.Named) -> api_client.Answer:
        if trace := self._console.environment.get(TRACEPARENT, ""):
            ask = msgspec.structs.replace(ask, headers={**ask.headers, trace_context.HEADER: trace})
        end = self._console.clock.monotonic() + AGAIN_S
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
                    if api_client.unknown_field(error) is not None:
                        error.hint = (
                            f"the coordinator runs an older version; omit that option, or {api_client.OLDER}"
                        )
                    raise
                if self._console.clock.monotonic() >= end:
                    raise lost from None
                self._console.progress(polling.retrying(self._client, error))
                self._console.sleep(AGAIN_PAUSE_S)

    def _without(self, answer: api_client.Answer, line: str) -> int:
        """Print the result of a change without waiting for its rollout."""
        self._print(answer.body, b"null", line)
        return exits.Exit.OK

    def _awaited(
        self,
        answer: api_client.Answer,
        applied: base.Applied,
        before: str = "",
        timeout_s: float | None = None,
    ) -> int:
        waiter = rollout_wait.Waiter(self._console, self._client, applied.rollout, for_window=_has_timeout())
        waited = waiter.wait(self._choice.level, self._choice.timeout if timeout_s is None else timeout_s)
        line = (
            self._closing(waited.view)
            if waited.view
            else f"no answer about rollout {applied.rollout} in time"
        )
        self._print(answer.body, waited.body, before + line)
        if waited.view and (ways_on := rollouts.ways_on(waited.view, self.undo)):
            self._console.message(f"  hint: {ways_on}")
        if waited.exit is exits.Exit.TIMED_OUT:
            self._console.message(
                f"still running; the rollout continues: tiercast status {applied.rollout} -w"
            )
        return waited.exit

    def _closing(self, view: base.RolloutView) -> str:
        return rollouts.closing(
            view, None if self._began is None else self._console.clock.monotonic() - self._began
        )

    def _print(self, applied: bytes, rollout: bytes, line: str, migration: bytes = b"") -> None:
        parts = {"applied": msgspec.Raw(applied), "rollout": msgspec.Raw(rollout)}
        whole = msgspec.json.encode(parts | ({"migration": msgspec.Raw(migration)} if migration else {}))
        is_printed = printing.say_structured(self._console, self._choice.form, whole)
        (self._console.message if is_printed else self._console.say)(line)


class _Rollback(Change):
    """A change that restores an earlier document. It changes nothing if the only changes since that document were
    rotations of secrets.
    """

    def _unchanged(self, answer: api_client.Answer, applied: base.Applied) -> int:
        self._console.message(
            "nothing was rolled back; to go further back, choose a revision from `tiercast history` and pass it to --to"
        )
        self.undo = ABORT
        return super()._unchanged(answer, applied)
