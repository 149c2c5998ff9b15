"""Carries out the steps of `kv render`: renders the templates, checks and replaces the files, and reloads the program.

Invariants:

- No file is replaced before all templates have been rendered from one snapshot and all checks have passed.
- Neither command runs in a shell, and neither receives a key or a value, except through a file.
- After a failed reload, a watch leaves the files that the program has last loaded, unless it fails with those too.
"""

import contextlib
import functools
import math
import os
import pathlib
import select
import subprocess
import tempfile
import textwrap
from collections.abc import Callable, Iterator, Sequence
from typing import IO, NoReturn

import msgspec

from tiercast import errors
from tiercast.common import decoding, limits, redaction, wording
from tiercast_cli.console import exits, session
from tiercast_cli.keys import kv_programs, user_command
from tiercast_cli.keys.render import output_file, schedule, similar_prefix, snapshot, sources, template
from tiercast_core.host import safe_files
from tiercast_core.settings import program_problems
from tiercast_core.support import syscalls
lazy from tiercast_cli.keys.render import folder_reports, measured_files

FILE = "{file}"
COMMAND_S = 300.0  # a command that hangs must not stop the watch, but a restart by systemd may take 180 s
_ATTEMPTS = 3  # to read one snapshot; the second attempt starts from the current revision
_NOTES = 5  # for one rendering, because a loop can read an empty folder for each key
_OUTPUT_BYTES = 8192  # the end of a failed check's output
_MOUNT_HINT = "mount the directory instead of the file, or render another file and copy it with `-- cp OTHER FILE`"


class Pair(msgspec.Struct, frozen=True):
    """A template, the file that it is rendered into, and the check of that file."""

    template: pathlib.Path
    file: pathlib.Path
    check: Sequence[str] = ()


class Options(msgspec.Struct, frozen=True):
    pairs: Sequence[Pair]
    command: Sequence[str] = ()
    key_prefix: str = snapshot.USER_KEYS
    is_strict: bool = True
    folder: str = ""
    """The absolute name of the folder that a watch acknowledges instead of those that the templates read."""
    metrics: str | None = None
    """The URL of the program's metrics."""


class CommandError(errors.TiercastError):
    """The check or the reload has failed."""

    def __init__(self, message: str, *, summary: str, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.summary = summary
        """Names the command and its exit code, without its output."""


class _StrictError(template.TemplateError):
    """A warning has kept the old files."""


class Renderer:
    """Keeps the files of one program up to date."""

    def __init__(self, console: session.Session, source: sources.Source, options: Options) -> None:
        """Raises `UsageError` if a template or the directory of a file cannot be opened."""
        self._console, self._source, self._options = console, source, options
        self._outputs = [(pair, self._open_output(pair)) for pair in options.pairs]
        self._warnings: tuple[str, ...] = ()
        self._empty_prefixes: frozenset[str] = frozenset()
        self._failures: dict[schedule.Step, errors.TiercastError] = {}
        self._reported: str | None = None
        self._reports: folder_reports.FolderReports | None = None
        self._measured = None
        if options.metrics is not None:
            self._measured = measured_files.MeasuredFiles(options.metrics, console.message)
        self._folders: dict[str, snapshot.Folder] = {}
        """The acknowledged folders as the last rendering has read them."""
        self._texts: list[str] = []
        """The content that the files should have."""
        self._loaded_texts: list[str] = []
        """Their content when the program was last known to have loaded them."""
        self._may_have_old_files = False
        """Whether the files may have `_loaded_texts` instead of `_texts`."""
        self._has_replaced = self._was_reload_pending = False
        _check_paths(options.pairs)
        for pair, output in self._outputs:
            _read_template(pair.template)
            with _converting_errors(pair):
                output.remove_leftovers()
                self._was_reload_pending |= bool(options.command) and output.is_reload_pending()

    def _open_output(self, pair: Pair) -> output_file.OutputFile | output_file.StandardOutput:
        if output_file.is_standard_output(pair.file):
            return output_file.StandardOutput(functools.partial(self._console.data, alone=True))
        return output_file.OutputFile(pair.file)

    def render_once(self) -> int:
        """Return the exit code. Raises `TiercastError` if the keys cannot be read or a file cannot be written."""
        try:
            if self._update_files() is schedule.Outcome.REPLACED or self._was_reload_pending:
                self._reload()
            else:
                self._console.message(self._describe_as_current())
        except (template.TemplateError, CommandError) as error:
            self._print_error(error)
            return exits.Exit.FAILED if isinstance(error, CommandError) else exits.Exit.INVALID
        return exits.Exit.OK

    def watch(self, settle_s: float) -> NoReturn:
        now = self._console.clock.monotonic
        plan = schedule.Schedule(now(), settle_s=settle_s, is_reload_pending=self._was_reload_pending)
        with contextlib.ExitStack() as stack:
            stack.callback(self._source.stop_watches)
            stack.callback(self._report_problem, "")
            answers = self._reports = self._start_reports(stack)
            while True:
                step = plan.next_step(now())
                if step is schedule.Step.RENDER:
                    outcome = self._attempt(step, self._update_files)
                    self._source.update_watches()
                    plan.on_rendered(now(), outcome := outcome or schedule.Outcome.FAILED)
                    is_pending = plan.is_reload_pending
                    answers.on_rendered(self._folders, outcome, self._blame_keys(step), is_reload_pending=is_pending)
                    if outcome is schedule.Outcome.REPLACED:
                        continue  # the reload comes before any further change
                elif step is schedule.Step.RELOAD:
                    self._reload_or_go_back(plan, answers)
                if not plan.is_reload_pending:
                    self._loaded_texts = self._texts
                self._follow_metrics(plan, step)
                if answers.update():  # the change may have gone back since its keys were read
                    self._source.discard_snapshot()
                    plan.on_change(now())
                self._report_problem(self._describe_problem())
                wait_s = min(max(0.0, plan.due_at - now()), self._measured.wait_s if self._measured else math.inf)
                if self._source.wait_for_change(wait_s):
                    plan.on_change(now())

    def _reload_or_go_back(self, plan: schedule.Schedule, answers: folder_reports.FolderReports) -> None:
        step = schedule.Step.RELOAD
        succeeded, is_undecided = bool(self._attempt(step, self._reload)), answers.is_undecided
        is_outage = not succeeded and self._fails_with_loaded_texts(keeps_them=answers.has_rejected)
        answers.on_reloaded(self._blame_keys(step), succeeded=succeeded, is_outage=is_outage and is_undecided)
        is_rejected = answers.has_rejected and self._may_have_old_files and not is_outage
        plan.on_reloaded(self._console.clock.monotonic(), succeeded=succeeded, is_rejected=is_rejected)

    def _follow_metrics(self, plan: schedule.Schedule, step: schedule.Step | None) -> None:
        if self._measured is None:
            return
        if not plan.is_reload_pending:
            self._measured.on_loaded(self._texts, has_reloaded=step is schedule.Step.RELOAD)
        if self._measured.poll():
            plan.on_change(self._console.clock.monotonic())

    def _start_reports(self, stack: contextlib.ExitStack) -> folder_reports.FolderReports:
        """Begin to report on a named folder at once, so that a wait includes the first rendering."""
        adjust = None if self._measured is None else self._measured.adjust
        answers = folder_reports.FolderReports(self._source, self._options.pairs[0].file, adjust)
        stack.enter_context(kv_programs.printing_client_log(self._console, "warning: "))
        stack.callback(answers.close)
        if self._options.folder:
            answers.add(self._options.folder)
            answers.update()
        return answers

    def _fails_with_loaded_texts(self, *, keeps_them: bool) -> bool:
        """After a failed reload, return to the files that the program has last loaded. If the reload fails with those
        too, the daemon is probably stopped, and gets the new files for its next start, unless the caller `keeps_them`.
        """
        has_stream = any(output_file.is_standard_output(pair.file) for pair in self._options.pairs)
        if has_stream or self._loaded_texts in ([], self._texts) or not self._blame_keys(schedule.Step.RELOAD):
            return False
        has_failed, self._may_have_old_files = False, True
        with contextlib.suppress(errors.TiercastError):  # the next reload reports the error
            self._restore(self._loaded_texts)
            has_failed = bool(self._run(self._options.command, None))
            if has_failed and not keeps_them:
                self._restore(self._texts)
                self._may_have_old_files = False
            else:
                self._console.message(f"put back the earlier content of {self._list_files()}")
        return has_failed

    def _restore(self, texts: Sequence[str]) -> None:
        """Give the files a content that has passed the checks before."""
        for (pair, output), text in zip(self._outputs, texts, strict=True):
            with _converting_errors(pair), output.stage(text.encode()) as new:
                if new:
                    new.install(True)

    def _blame_keys(self, step: schedule.Step) -> schedule.Failure | None:
        """Return the failure of a step's last attempt, if the keys may be its cause."""
        error = self._failures.get(step)
        if isinstance(error, template.TemplateError):
            cause = "a warning" if isinstance(error, _StrictError) else "an error"
            return schedule.Failure(f"the template has {cause}; see the log of `kv render`", is_certain=True)
        return schedule.Failure(error.summary) if isinstance(error, CommandError) else None

    def _describe_problem(self) -> str:
        """Return the most important of the current errors and warnings, or an empty string."""
        if error := next(iter(self._failures.values()), None):
            return f"{error.message}: {self._warnings[0]}" if isinstance(error, _StrictError) else error.message
        return self._source.outage or next(iter(self._warnings), "")

    def _report_problem(self, problem: str) -> None:
        """If this process belongs to a role, let `tiercast status` show why its files may be wrong."""
        state = self._console.environment.get(program_problems.STATE_VARIABLE)
        if not state or problem == self._reported:
            return
        self._reported = problem
        try:
            program_problems.report(pathlib.Path(state), str(self._options.pairs[0].file.absolute()), problem)
        except OSError as error:
            self._console.message(f"warning: `tiercast status` cannot be updated: {redaction.reason(error)}")

    def _attempt[Result](self, step: schedule.Step, action: Callable[[], Result]) -> Result | None:
        """Return the result of a step, or None if it fails. An error is printed once, however often it recurs."""
        try:
            result = action()
        except errors.TiercastError as error:
            if step not in self._failures or self._failures[step].message != error.message:
                self._print_error(error)
            self._failures[step] = error
            return None
        if self._failures.pop(step, None) and result is schedule.Outcome.UNCHANGED:
            self._console.message(self._describe_as_current())
        return result

    def _print_error(self, error: errors.TiercastError) -> None:
        is_check = isinstance(error, CommandError)  # its output is indented
        self._console.message(f"error: {error.message if is_check else wording.escape_line_breaks(error.message)}")
        if error.hint:
            self._console.message(f"  hint: {wording.escape_line_breaks(error.hint)}")

    def _list_files(self) -> str:
        return wording.listing(map(_name_of, self._options.pairs))

    def _describe_as_current(self) -> str:
        return f"{self._list_files()} {'are' if self._options.pairs[1:] else 'is'} up to date"

    @property
    def _has_secrets(self) -> bool:
        return any(output.has_secrets for _, output in self._outputs)

    def _render(self) -> list[template.Rendered]:
        self._folders = {}
        texts = [(str(pair.template), _read_template(pair.template)) for pair in self._options.pairs]

        def render_all() -> list[template.Rendered]:
            self._source.begin_rendering()
            environment, prefix = self._console.environment, self._options.key_prefix
            while True:
                try:
                    results = [template.render(name, text, self._source, environment, prefix) for name, text in texts]
                except template.TemplateError:  # the keys may be its cause
                    if not self._must_hold_back():
                        raise
                else:
                    if not self._must_hold_back():
                        return results

        for _ in range(_ATTEMPTS - 1):
            with contextlib.suppress(sources.SnapshotExpiredError):
                return render_all()
        return render_all()

    def _must_hold_back(self) -> bool:
        """Read the acknowledged folders, and return whether the rendering has seen keys that must await a turn."""
        if self._reports is None:
            return False
        named = self._options.folder
        self._folders = {named: self._source.read_folder(named)} if named else self._source.read_used_folders()
        return self._reports.hold_back(self._folders)

    def _handle_warnings(self, results: Sequence[template.Rendered]) -> None:
        warnings = tuple(dict.fromkeys(warning for result in results for warning in result.warnings))
        if (named := self._folders.get(self._options.folder)) and not named.values:
            warnings += (f"there are no keys in {self._options.folder}, which --acknowledge names",)
        for warning in warnings:
            if warning not in self._warnings:
                self._console.message(f"warning: {warning}")
        self._warnings = warnings
        if warnings and self._options.is_strict:
            raise _StrictError("nothing was replaced, because of a warning", hint="to accept warnings, add --no-strict")

    def _note_empty_prefixes(self, results: Sequence[template.Rendered]) -> None:
        """Mention each prefix that has begun to match no key. An empty folder is legitimate, so this is no warning."""
        empty = dict.fromkeys(prefix for result in results for prefix in result.empty_prefixes)
        new, self._empty_prefixes = [one for one in empty if one not in self._empty_prefixes], frozenset(empty)
        for prefix in new[:_NOTES]:
            similar = ""
            with contextlib.suppress(errors.TiercastError):  # a suggestion must not keep the file from being written
                similar = similar_prefix.find(prefix, self._source.list_keys)
            note = f"note: no key has the prefix {prefix}{similar and f'; did you mean {similar}?'}"
            self._console.message(wording.escape_line_breaks(note))
        if new[_NOTES:]:
            self._console.message(f"note: no key has the prefix {wording.listing(new[_NOTES:])} either")

    def _update_files(self) -> schedule.Outcome:
        results = self._render()
        if self._options.is_strict:
            self._note_empty_prefixes(results)
        self._handle_warnings(results)
        texts = [result.text for result in results]
        if self._measured is not None:
            texts = self._measured.choose(measured_files.Rendering(self._folders, texts))
        if self._may_have_old_files and texts == self._texts:  # the next attempt to reload brings them back
            return schedule.Outcome.UNCHANGED
        self._protect_secrets(results)
        with contextlib.ExitStack() as stack:
            staged = []
            for (pair, output), text in zip(self._outputs, texts, strict=True):
                with _converting_errors(pair):
                    if new := stack.enter_context(output.stage(text.encode())):
                        staged.append((pair, new))
            for pair, new in staged:
                self._check(pair, new.path)
            for pair, new in staged:
                with _converting_errors(pair):
                    new.install(bool(self._options.command))
                self._has_replaced = True  # the reload is still due if the next file cannot be replaced now
                if not output_file.is_standard_output(pair.file):
                    self._console.message(f"updated {pair.file}")
        self._texts, has_replaced = texts, self._has_replaced or self._may_have_old_files
        self._has_replaced = self._may_have_old_files = False
        return schedule.Outcome.REPLACED if has_replaced else schedule.Outcome.UNCHANGED

    def _protect_secrets(self, results: Sequence[template.Rendered]) -> None:
        for (pair, output), result in zip(self._outputs, results, strict=True):
            if result.has_secrets and not output.has_secrets:
                with _converting_errors(pair):
                    if output.is_open_to_all():
                        self._console.message(
                            f"note: {pair.file} gets secrets, so only its owner and group keep access"
                        )
                output.has_secrets = True

    def _check(self, pair: Pair, new_file: pathlib.Path) -> None:
        if not pair.check:
            return
        arguments = [argument.replace(FILE, str(new_file)) for argument in pair.check]
        # Unlike a pipe, a file does not wait for background processes.
        with _converting_errors(pair), tempfile.TemporaryFile() as output:
            if failure := self._run(arguments, output):
                output.seek(max(0, os.fstat(output.fileno()).st_size - _OUTPUT_BYTES))
                text = textwrap.indent(output.read().decode(errors="replace").rstrip(), "  ")
                if text and self._has_secrets:
                    text = "  (the output is not shown, as it could quote a secret)"
                raise CommandError(
                    f"{_name_of(pair)} was not replaced, because the check {failure}{text and f':{chr(10)}{text}'}",
                    summary=f"the check of {pair.file.name} {failure}",
                )

    def _reload(self) -> bool:
        """Finish a replacement of the files. Raises `TiercastError` on failure."""
        if self._may_have_old_files:
            self._restore(self._texts)
            self._may_have_old_files = False
        command = self._options.command
        failure = self._run(command, None) if command else ""
        for pair, output in self._outputs:
            with _converting_errors(pair):
                output.flush()
                if command and not failure:
                    output.record_reload()
        if failure:
            raise CommandError(
                f"{self._describe_as_current()}, but the command {failure}",
                summary=f"the reload command {failure}",
                hint="the command is repeated until it succeeds, also by the next `kv render`",
            )
        if command:
            self._console.message(f"ran {command[0]}")
        return True

    def _run(self, arguments: Sequence[str], output: IO[bytes] | None) -> str:
        """Run a command, and return how it has failed, or an empty string. A daemon that it starts keeps running."""
        try:
            with user_command.start(arguments, self._console.environment, subprocess.DEVNULL, output=output) as command:
                with open(syscalls.pidfd_open(command.process.pid), "rb", 0) as exit_event:  # noqa: PTH123 a descriptor
                    if not select.select([exit_event], [], [], COMMAND_S)[0]:
                        command.kill_and_wait()
                        return f"was killed after {COMMAND_S:g} s"
                code = kv_programs.exit_code(command.process.wait())
        except errors.UsageError as error:
            return error.message
        return f"exited with code {code}" if code else ""


def _name_of(pair: Pair) -> str:
    return "the output" if str(pair.file) == output_file.STANDARD_OUTPUT else str(pair.file)


def _check_paths(pairs: Sequence[Pair]) -> None:
    files = [pair.file for pair in pairs if not output_file.is_standard_output(pair.file)]
    if len({os.path.realpath(file) for file in files}) < len(files):
        raise errors.UsageError("each template must be rendered into a different file")
    for file in files:
        for pair in pairs:
            with contextlib.suppress(OSError):
                if pair.template.samefile(file):
                    raise errors.UsageError("the template and the rendered file must be different files")


def _read_template(path: pathlib.Path) -> str:
    try:
        with safe_files.open_target(path.absolute(), None, safe_files.SymlinkPolicy.READABLE) as file:
            text = decoding.document(file.read(limits.DOCUMENT_BYTES))
    except OSError as error:
        raise errors.UsageError(f"cannot read the template {path}: {redaction.reason(error)}") from error
    except decoding.NotTextError as error:
        raise errors.UsageError(f"the template {path} is {error.message}", hint=error.hint) from None
    if not text.strip():  # as after a failed copy, or while an editor saves the file
        raise errors.UsageError(f"the template {path} is empty")
    return text


@contextlib.contextmanager
def _converting_errors(pair: Pair) -> Iterator[None]:
    try:
        yield
    except output_file.MountPointError:
        message = f"cannot replace {pair.file}, because the file is a mount point"
        raise errors.UsageError(message, hint=_MOUNT_HINT) from None
    except BrokenPipeError:  # nobody reads the output
        raise
    except OSError as error:
        raise errors.UsageError(f"cannot write {_name_of(pair)}: {redaction.reason(error)}") from error
