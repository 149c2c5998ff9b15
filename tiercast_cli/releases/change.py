"""Sends a change to the coordinator, waits for its rollout and prints the result."""

import contextlib
from collections.abc import Callable
from typing import Any

import click
import msgspec

from tiercast import errors
from tiercast.api import base
from tiercast.api import prepare as api_prepare
from tiercast.common import durations, wording
from tiercast.connection import api_client, waiting
from tiercast_cli.console import exits, fleet, polling, rollout_wait, session, sources, stages_wait
from tiercast_cli.console.output import findings, plan_text, printing, releases, rollouts
from tiercast_cli.programs import restart
from tiercast_cli.releases import in_steps, migration_wait, plan, prepared, review, rollout_options
from tiercast_core.support import trace_context

AGAIN_S = 30.0  # a request without a response is repeated for this long, with the same idempotency key
AGAIN_PAUSE_S = 1.0
TRACEPARENT = "TRACEPARENT"
"""The environment variable in which a pipeline passes its trace context to the commands that it runs."""
SINCE = "tiercast diff --full"
"""The command that compares the active revision with the previous one."""
ABORT = "tiercast rollout abort"
"""The command that undoes a failed rollout. Unlike a rollback, it also restores the previous values of secrets."""


def _has_explicit_timeout() -> bool:
    """Return whether the user has set `--timeout`, which makes the command wait for maintenance windows too."""
    return click.get_current_context().get_parameter_source("timeout") is click.core.ParameterSource.COMMANDLINE


def _release_name(applied: base.Applied) -> str:
    """Name the release that a change has started or joined."""
    renumbered = {} if applied.forecast is None else applied.forecast.first_revisions
    return wording.revision(applied.version.revision, renumbered.get(applied.version.revision, 0))


def _is_reverted_automatically(applied: base.Applied) -> bool:
    """Return whether a change has passed a rollout and has an automatic revert, after which a rollback would undo an
    earlier change. `applied.auto_revert` is set only for a change with a rollout of its own.
    """
    if applied.unchanged or applied.auto_revert or applied.forecast is None:
        return False
    return any((one.name, one.value) == ("auto_revert", "true") for one in applied.forecast.policy)


class ChangeSubmitter:
    """Sends one change and waits for its rollout."""

    undo = "tiercast rollback"
    """The command that is suggested if the rollout fails."""

    def __init__(
        self,
        console: session.Session,
        client: api_client.Client,
        choice: review.ChangeOptions,
        whole: str,
        planned: base.Planned | None = None,
    ) -> None:
        """Prepare to send a change. `whole` is the command that prints the complete plan, and `planned` is the
        plan that the user has seen.
        """
        known = None if choice.yes else planned
        self._seen = f"{known.text}\n{findings.lines(known.findings, {})}" if known else ""
        for finding in known.findings if known else ():
            self._seen += f"\nwarning {finding.as_line(with_position=True)}"
        self._console = console
        self._client = client
        self._choice = choice
        self._whole = whole
        self._planned = planned
        self._confirm_s = 0.0
        self._leaves_waiting = self._is_urgent = False
        self._began: float | None = None
        """The monotonic time at which a rollout with several steps began."""
        self._applications: tuple[str, ...] = ()
        """The applications of the release that the command waits for."""
        self._results: list[msgspec.Raw] | None = None
        """If the change has started several releases, the last state of each rollout that has been waited for."""

    def execute(
        self,
        path: str,
        request: dict[str, Any],
        named: sources.DocumentRef,
        done: Callable[[], None] = lambda: None,
    ) -> int:
        """Send a change request, wait for its rollout, and return the command's exit code. `done` is called as soon
        as the coordinator has accepted the request.
        """
        request = self._with_overwrite(request, named)
        try:
            answer = self.send(path, request, named)
        except errors.TiercastError as refused:
            if "steps" in request or not in_steps.may_be_rule_refusal(refused):
                raise
            answer = self._retry_as_migration(path, request, named, refused)
        applied = answer.as_(base.Applied)
        done()
        try:
            return self.follow(answer, applied)
        finally:
            if not self._choice.dry_run:
                self._console.save_addresses()

    def _with_overwrite(self, request: dict[str, Any], named: sources.DocumentRef) -> dict[str, Any]:
        """Let a request overwrite the work of other accounts if the user has agreed to that, or need not agree."""
        choice, planned = self._choice, self._planned
        if planned is None and choice.edits_active:
            planned = self._plan(named, rollout_options.extract_from_request(request))
        is_interactive = not (choice.yes or choice.dry_run)
        is_agreed = planned and planned.overwrites and (is_interactive or not choice.unconfirmed_overwrites(planned))
        return request | {"overwrite": True} if choice.overwrite or is_agreed else request

    def send(self, path: str, request: dict[str, Any], named: sources.DocumentRef) -> api_client.Answer:
        """Send a request, and repeat it if the response is lost."""
        self._confirm_s = request.get("confirm_s", 0.0)
        self._is_urgent = bool(request.get("urgent"))
        self._leaves_waiting = self._is_urgent or bool(request.get("skip_frozen"))
        if request.get("urgent") and self.undo == ChangeSubmitter.undo:  # a plain rollback would end every window
            self.undo += " --urgent"
        return self._send_with_retries(self._console.build_post(path, request), named)

    def print_warnings(self, applied: base.Applied, page: str) -> None:
        """Print the warnings that the user has not seen yet, and that the plan in `page` does not have either."""
        seen = self._seen = f"{self._seen}\n{page}"
        for warning in applied.warnings:
            if (line := self._choice.without_needless_warnings(f"warning {warning}")) and line not in seen:
                self._console.message(f"warning: {warning}")
                self._seen += f"\n{line}"

    def follow(self, answer: api_client.Answer, applied: base.Applied) -> int:
        """Print the warnings and the plan of an accepted change, wait for it, and return the exit code."""
        needed = self._choice.without_needless_warnings
        page = needed(applied.plan_text) if self._choice.dry_run or self._choice.yes else ""
        self.print_warnings(applied, page)
        if page:
            plan_text.print_to_stderr(self._console, page, applied.left_out, self._full_diff_command(applied))
        if self._choice.dry_run:
            plan_text.suggest_isolated_change(self._console, applied.forecast)
        if not self._confirm_s or applied.unchanged or self._choice.dry_run:
            return self._wait_for_releases(answer, applied)
        confirm_time = durations.format_duration(self._confirm_s)
        self._console.message(f"the change is reverted unless you run `tiercast rollout confirm` within {confirm_time}")
        code = self._wait_for_change(answer, applied)
        if code == exits.Exit.OK and self._choice.level is not rollout_wait.Level.NONE:
            self._console.message("to keep the change, run `tiercast rollout confirm`")
        return code

    def _full_diff_command(self, applied: base.Applied) -> str:
        """Return the command that shows all of an accepted change. `SINCE` is wrong until the revision is active."""
        is_active = not (applied.staged or applied.migration)
        if is_active or self._choice.dry_run or self._whole != SINCE or not applied.left_out:
            return self._whole
        revision = applied.version.revision
        with contextlib.suppress(errors.TiercastError):  # the change has been made, so a hint must not fail it
            ask = api_client.Ask(path=f"{api_client.CFG}/revisions?limit=5", patient=False)
            for one in self._client.call(ask).as_(base.HistoryView).revisions:
                if one.version.revision == revision and one.parent:
                    if applied.migration:
                        return f"tiercast diff {one.parent} --full, once the migration is complete"
                    return f"tiercast diff {one.parent} {revision} --full"
        return ""

    def _wait_for_releases(self, answer: api_client.Answer, applied: base.Applied) -> int:
        """Wait for the release of each application within one timeout, and return the worst exit code."""
        if not applied.parts or self._choice.dry_run:
            return self._wait_for_change(answer, applied)
        clock, codes = self._console.clock, set[int]()
        deadline, self._results = clock.monotonic() + self._choice.timeout, []
        for part in applied.parts:
            self._choice = msgspec.structs.replace(self._choice, timeout=max(1.0, deadline - clock.monotonic()))
            self._began = None
            codes.add(self._wait_for_change(answer, part))
            if exits.Exit.INTERRUPTED in codes:
                break
        results = zip(applied.parts, self._results, strict=False)
        first = next((result for part, result in results if not part.only_ends_rollout), None)
        whole = {"applied": msgspec.Raw(answer.body), "rollout": first, "rollouts": self._results}
        printing.print_structured(self._console, self._choice.form, msgspec.json.encode(whole))
        return exits.Exit.INTERRUPTED if exits.Exit.INTERRUPTED in codes else exits.worst(codes)

    def _wait_for_change(self, answer: api_client.Answer, applied: base.Applied) -> int:
        """Wait for the migration, staged rollout or plain rollout that the change has started, and return the exit
        code.
        """
        self._applications = applied.applications
        try:
            self._retry_waiting_replicas(applied)
            return self._wait_by_kind(answer, applied)
        except errors.TiercastError:
            if not applied.unchanged:  # the error alone would suggest that nothing has changed
                command = f"tiercast rollout{releases.app_option_text(applied.applications)}"
                self._console.message(f"{_release_name(applied)} was accepted; follow it with `{command}`")
            raise

    def _retry_waiting_replicas(self, applied: base.Applied) -> None:
        """Let the replicas of a repeated release take their turns. The state of the rollout then shows the result."""
        retry, choice = applied.retry, self._choice
        if retry and retry.waiting and not choice.dry_run and choice.level is not rollout_wait.Level.NONE:
            started, waiting = (
                [fleet.Target(one.role, one.server, one.site, "") for one in roles]
                for roles in (retry.roles, retry.waiting)
            )
            rolling = restart.RollingRestart(self._console, self._client, choice.timeout, fleet.SkippedRoles())
            if rolling.run_after(started, waiting) is exits.Exit.INTERRUPTED:
                raise KeyboardInterrupt

    def _wait_by_kind(self, answer: api_client.Answer, applied: base.Applied) -> int:
        if applied.only_ends_rollout:
            return self._report_without_waiting(answer, "replaced: the earlier rollout has ended")
        if applied.migration and not self._choice.dry_run:
            return self._wait_for_migration(answer, applied)
        if applied.staged or (applied.auto_revert and not self._choice.dry_run):
            return self._wait_for_stages(answer, applied)
        if applied.unchanged:
            return self._report_unchanged(answer, applied)
        if self._choice.dry_run:
            return self._report_without_waiting(answer, "dry run: nothing was changed")
        if self._choice.level is rollout_wait.Level.NONE:
            return self._report_without_waiting(answer, f"started: rollout {applied.rollout}")
        return self._wait_for_rollout(answer, applied)

    def _retry_as_migration(
        self, path: str, request: dict[str, Any], source: sources.DocumentRef, refused: errors.TiercastError
    ) -> api_client.Answer:
        """Resubmit a rejected change as a migration. If no migration can make the change, raise the original error,
        `refused`.
        """
        planned = self._plan(source, rollout_options.extract_from_request(request))
        end = self._console.clock.monotonic() + in_steps.CONNECT_S
        while self._choice.yes and (new := in_steps.awaited_members(planned)) and self._console.clock.monotonic() < end:
            self._console.progress(f"waiting for {wording.listing(new)} to connect")
            self._console.sleep(2 * in_steps.POLL_S)
            planned = self._plan(source, rollout_options.extract_from_request(request))
        if not planned.steps:
            raise refused
        if self._choice.yes:
            in_steps.refuse_risky_migration(planned)
        request = {**request, **in_steps.migration_request_fields(planned, None, ())}
        return self.send(path, request, source)

    def _plan(self, source: sources.DocumentRef, rollout: dict[str, Any]) -> base.Planned:
        return review.fetch_plan(self._client, source, rollout)

    def _wait_for_migration(self, answer: api_client.Answer, applied: base.Applied) -> int:
        """Wait for a migration."""
        self._console.message(f"migration {applied.migration} is in progress")
        if self._choice.level is rollout_wait.Level.NONE:
            return self._report_without_waiting(answer, f"started: migration {applied.migration}")
        waiter = migration_wait.Waiter(self._console, self._client, applied.migration, applied.version)
        self._began = self._console.clock.monotonic()
        waited = waiter.wait(self._choice.level, self._choice.timeout)
        rollout = waited.rollout
        line = (
            waited.line(self._console.clock.wall())
            if rollout is None or rollout.view is None
            else self._closing_line(rollout.view)
        )
        self._print(answer.body, b"null" if rollout is None else rollout.body, line, waited.body)
        return waited.exit

    def _wait_for_stages(self, answer: api_client.Answer, applied: base.Applied) -> int:
        """Wait until a rollout has passed through its stages and the remaining servers run the revision too, and
        return the exit code.
        """
        revision, choice, clock = applied.version.revision, self._choice, self._console.clock
        kind = "staged rollout" if applied.staged else "rollout"
        name = _release_name(applied)
        if choice.level is rollout_wait.Level.NONE or choice.dry_run:
            return self._report_without_waiting(answer, f"started: {kind} of {name}")
        self._began = clock.monotonic()
        deadline = self._began + choice.timeout
        waiter = stages_wait.Waiter(
            self._console, self._client, revision, any_kind=applied.auto_revert, applied=applied
        )
        try:
            code, rollout = waiter.wait(choice.timeout, for_window=_has_explicit_timeout(), level=choice.level)
        except errors.ConflictError as replaced:
            if self._results is None:
                raise
            self._print(answer.body, b"null", replaced.message)  # the other releases still have their results
            return exits.Exit.SUPERSEDED
        if not rollout:
            scheduled = f"scheduled: {name}; its rollout continues in the maintenance windows"
            state = "was aborted" if waiter.is_aborted else "is not complete"
            incomplete = f"the rollout of {name} {state}"
            self._print(answer.body, b"null", scheduled if code is exits.Exit.OK else incomplete)
            if waiter.sentence:
                self._console.message(waiter.sentence)
            return code
        if applied.unchanged:  # the command has joined a rollout that began earlier
            self._began = min(self._began, clock.monotonic() - (clock.wall() - waiter.started))
        remaining_s = max(1.0, deadline - clock.monotonic())
        return self._wait_for_rollout(answer, msgspec.structs.replace(applied, rollout=rollout), timeout_s=remaining_s)

    def _report_unchanged(self, answer: api_client.Answer, applied: base.Applied) -> int:
        """Handle an apply that changed nothing, because the active revision already has the submitted document.
        Report the state of that revision, and return the exit code.
        """
        line = f"unchanged: {_release_name(applied)} already has this document"
        waits = self._choice.level is not rollout_wait.Level.NONE
        if self._choice.dry_run or not waits or not applied.rollout:
            return self._report_without_waiting(answer, line)
        return self._wait_for_rollout(answer, applied, f"{line}; ")

    def prepare(self, request: dict[str, Any], named: sources.DocumentRef) -> int:
        """Distribute the revision, and wait until the servers have checked it."""
        ask = self._console.build_post(f"{api_client.CFG}/prepare", self._with_overwrite(request, named))
        answer = self._send_with_retries(ask, named)
        report = answer.as_(api_prepare.Prepared)
        if report.plan_text and (self._choice.dry_run or self._choice.yes):
            plan_text.print_to_stderr(self._console, report.plan_text, report.left_out, self._whole)
        if report.unchanged and report.version == report.base:
            return self._report_not_prepared(
                answer, f"unchanged: revision {report.version.revision} already has this document"
            )
        if self._choice.dry_run:
            return self._report_not_prepared(answer, "dry run: nothing was changed")
        already = " already" if report.unchanged else ""
        self._console.message(f"revision {report.version.revision} is{already} prepared; no server runs it yet")
        waiter = prepared.Waiter(self._console, self._client, answer, self._choice.form)
        return waiter.wait(self._choice.level, self._choice.timeout)

    def _report_not_prepared(self, answer: api_client.Answer, line: str) -> int:
        """Print the result of `apply --prepare` if the command did not prepare a revision, and return exit code 0."""
        printing.print_structured(self._console, self._choice.form, prepared.combined_json(answer.body, b"null"))
        self._console.message(line)
        return exits.Exit.OK

    def _send_with_retries(self, ask: api_client.Ask, source: sources.DocumentRef) -> api_client.Answer:
        if trace := self._console.environment.get(TRACEPARENT, ""):
            ask = msgspec.structs.replace(ask, headers={**ask.headers, trace_context.HEADER: trace})
        end = self._console.clock.monotonic() + AGAIN_S
        copied_by = self._console.clock.monotonic() + self._choice.timeout
        lost: errors.TiercastError | None = None
        while True:
            try:
                return plan.send_document(self._client, ask, source)
            except errors.TiercastError as error:
                code = api_client.code_of(error)
                if self._is_urgent and code == errors.BusyError.code and self._console.clock.monotonic() < copied_by:
                    self._console.progress(error.message)  # a repair waits for the copies of the store
                    self._console.sleep(AGAIN_PAUSE_S)
                    continue
                lost = error if code == "unknown_outcome" else lost
                if lost is None or code not in errors.TEMPORARY:
                    raise
                if self._console.clock.monotonic() >= end:
                    raise lost from None
                self._console.progress(polling.retry_line(self._client, error))
                self._console.sleep(AGAIN_PAUSE_S)

    def _report_without_waiting(self, answer: api_client.Answer, line: str) -> int:
        """Print the result of a change without waiting for its rollout."""
        self._print(answer.body, b"null", line)
        return exits.Exit.OK

    def _wait_for_rollout(
        self,
        answer: api_client.Answer,
        applied: base.Applied,
        before: str = "",
        timeout_s: float | None = None,
    ) -> int:
        waiter = rollout_wait.Waiter(
            self._console,
            self._client,
            applied.rollout,
            for_window=_has_explicit_timeout(),
            leaves_waiting=self._leaves_waiting and not applied.unchanged,
            for_interrupted=not applied.unchanged,
            for_change=self._is_urgent or not applied.unchanged,
            is_quiet=True,
        )
        waited = waiter.wait(self._choice.level, self._choice.timeout if timeout_s is None else timeout_s)
        line = (
            self._closing_line(waited.view)
            if waited.view
            else f"timed out before the coordinator reported the state of rollout {applied.rollout}"
        )
        self._print(answer.body, waited.body, before + line)
        self._print_closing_summary(waited, applied)
        return waited.exit

    def _print_closing_summary(self, waited: rollout_wait.WaitResult, applied: base.Applied) -> None:
        """Print what to do next, and end with one sentence about the change unless all servers have converged."""
        view, option = waited.view, releases.app_option_text(self._applications)
        undo = "" if _is_reverted_automatically(applied) else self.undo + option
        if view and waited.exit is not exits.Exit.OK and (next_steps := rollouts.next_steps_hint(view, undo, option)):
            self._console.message(f"  hint: {next_steps}")
        if waited.exit is exits.Exit.TIMED_OUT:
            self._console.message(
                f"the rollout is still running; follow it with `tiercast status {applied.rollout} -w`"
            )
        if view and view.change:
            self._console.message(releases.status_sentence(view.change, view.releases))
        elif view and waited.exit is exits.Exit.OK and view.state == "running":
            servers = printing.count(view.reachable - view.ready, "server")
            self._console.message(f"{servers} will restart later, as `tiercast status` shows")

    def _is_scheduled(self, view: base.RolloutView) -> bool:
        return self._choice.level is rollout_wait.Level.SCHEDULED and waiting.is_scheduled_everywhere(view)

    def _closing_line(self, view: base.RolloutView) -> str:
        view = msgspec.structs.replace(view, state="scheduled") if self._is_scheduled(view) else view
        return rollouts.closing_line(
            view, None if self._began is None else self._console.clock.monotonic() - self._began
        )

    def _print(self, applied: bytes, rollout: bytes, line: str, migration: bytes = b"") -> None:
        if self._results is not None:
            self._results.append(msgspec.Raw(rollout))
            say = self._console.say if self._choice.form == "table" else self._console.message
            say(f"{line}; {wording.listing(self._applications)}" if self._applications else line)
            return
        parts = {"applied": msgspec.Raw(applied), "rollout": msgspec.Raw(rollout)}
        whole = msgspec.json.encode(parts | ({"migration": msgspec.Raw(migration)} if migration else {}))
        is_printed = printing.print_structured(self._console, self._choice.form, whole)
        (self._console.message if is_printed else self._console.say)(line)


class Rollback(ChangeSubmitter):
    """Sends a rollback and waits for its rollout.

    A rollback does not restore earlier secrets. If the two revisions differ only in their secrets, the rollback
    therefore changes nothing.
    """

    must_change = ""
    """The application whose last release would stay if the rollback changed nothing, which is then a failure."""

    def send(self, path: str, request: dict[str, Any], named: sources.DocumentRef) -> api_client.Answer:
        answer = super().send(path, request, named)
        applied = answer.as_(base.Applied)
        is_withdrawal = applied.version.revision == request.get("if_revision") and not (
            applied.unchanged or applied.migration
        )
        if is_withdrawal and self._choice.level is rollout_wait.Level.REACHABLE:
            # Only a staged release is undone, so the windows of the active revision do not concern the command.
            self._choice = msgspec.structs.replace(self._choice, level=rollout_wait.Level.SCHEDULED)
        return answer

    def _plan(self, source: sources.DocumentRef, rollout: dict[str, Any]) -> base.Planned:
        return review.fetch_rollback_plan(self._client, source, rollout)

    def _report_unchanged(self, answer: api_client.Answer, applied: base.Applied) -> int:
        self._console.message(
            "nothing was rolled back; to go further back, choose a revision from `tiercast history` and pass it to --to"
        )
        if self.must_change:
            self._print(answer.body, b"null", f"unchanged: the last release of {self.must_change} stays")
            self._console.message(
                "  hint: if that release is staged, withdraw it with `tiercast rollback --app "
                f"{self.must_change} --replace`"
            )
            return exits.Exit.CONFLICT
        self.undo = ABORT
        return super()._report_unchanged(answer, applied)
