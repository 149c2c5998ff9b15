"""Carries out the steps of `kv render`: renders the template, checks and replaces the file, and reloads the program.

Neither command runs in a shell, and neither receives a key or a value, except through the file.
"""

import contextlib
import math
import os
import pathlib
import select
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from typing import IO, NoReturn, TypeVar

import msgspec

from coordinator import errors, limits
from coordinator.cli import exits, session
from coordinator.cli.commands.keys import kv_programs
from coordinator.cli.commands.keys.render import output_file, schedule, sources, template
from coordinator.host import process_tree, procfs, safe_files
from coordinator.support import decoding, redaction, syscalls

_Result = TypeVar("_Result")
FILE = "{file}"
COMMAND_S = 300.0  # a command that hangs must not stop the watch, but a restart by systemd may take 180 s
_ATTEMPTS = 3  # to read one snapshot; the second attempt starts from the current revision
_OUTPUT_BYTES = 8192  # the end of a failed check's output


class Options(msgspec.Struct, frozen=True):
    template: pathlib.Path
    file: pathlib.Path
    check: Sequence[str]
    command: Sequence[str]


class CommandError(errors.TiercastError):
    """The check or the reload has failed."""


class Renderer:
    """Keeps one file up to date."""

    def __init__(self, console: session.Session, source: sources.Source, options: Options) -> None:
        """Raises `UsageError` if the template or the directory of the file cannot be opened."""
        self._console, self._source, self._options = console, source, options
        self._file = output_file.OutputFile(options.file)
        self._warnings: tuple[str, ...] = ()
        self._failures: dict[schedule.Step, str] = {}
        self._read_template()
        with contextlib.suppress(OSError):
            if options.template.samefile(options.file):
                raise errors.UsageError("the template and the rendered file must be different files")
        with self._converting_errors():
            self._file.remove_leftovers()
            self._was_reload_pending = bool(options.command) and self._file.is_reload_pending()

    def render_once(self) -> int:
        """Return the exit code. Raises `TiercastError` if the keys cannot be read or the file cannot be written."""
        try:
            if self._update_file() or self._was_reload_pending:
                self._reload()
            else:
                self._console.message(f"{self._options.file} is up to date")
        except (template.TemplateError, CommandError) as error:
            self._print_error(error)
            return exits.Exit.FAILED if isinstance(error, CommandError) else exits.Exit.INVALID
        return exits.Exit.OK

    def watch(self, settle_s: float) -> NoReturn:
        now = self._console.clock.monotonic
        plan = schedule.Schedule(now(), settle_s=settle_s, is_reload_pending=self._was_reload_pending)
        with contextlib.ExitStack() as stack:
            stack.callback(self._source.stop_watches)
            while True:
                step = plan.next_step(now())
                if step is schedule.Step.RENDER:
                    outcome = self._attempt(step, self._render_step)
                    self._source.update_watches()
                    plan.on_rendered(now(), outcome or schedule.Outcome.FAILED)
                    if outcome is schedule.Outcome.REPLACED:
                        continue  # the reload comes before any further change
                elif step is schedule.Step.RELOAD:
                    succeeded = bool(self._attempt(step, self._reload))
                    plan.on_reloaded(now(), succeeded=succeeded)
                wait_s = None if plan.due_at == math.inf else max(0.0, plan.due_at - now())
                if self._source.wait_for_change(wait_s):
                    plan.on_change(now())

    def _attempt(self, step: schedule.Step, action: Callable[[], _Result]) -> _Result | None:
        """Return the result of a step, or None if it fails. An error is printed once, however often it recurs."""
        try:
            result = action()
        except errors.TiercastError as error:
            if self._failures.get(step) != error.message:
                self._print_error(error)
            self._failures[step] = error.message
            return None
        if self._failures.pop(step, None) and result is schedule.Outcome.UNCHANGED:
            self._console.message(f"{self._options.file} is up to date")
        return result

    def _print_error(self, error: errors.TiercastError) -> None:
        self._console.message(f"error: {error.message}")
        if error.hint:
            self._console.message(f"  hint: {error.hint}")

    def _render_step(self) -> schedule.Outcome:
        return schedule.Outcome.REPLACED if self._update_file() else schedule.Outcome.UNCHANGED

    def _read_template(self) -> str:
        path = self._options.template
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

    def _render(self) -> template.Rendered:
        name, text = str(self._options.template), self._read_template()
        for _ in range(_ATTEMPTS - 1):
            with contextlib.suppress(sources.SnapshotExpiredError):
                self._source.begin_rendering()
                return template.render(name, text, self._source)
        self._source.begin_rendering()
        return template.render(name, text, self._source)

    def _update_file(self) -> bool:
        rendered = self._render()
        for warning in rendered.warnings:
            if warning not in self._warnings:
                self._console.message(f"warning: {warning}")
        self._warnings = rendered.warnings
        with self._converting_errors():
            is_replaced = self._file.update(
                rendered.text.encode(), self._check, needs_reload=bool(self._options.command)
            )
        if is_replaced:
            self._console.message(f"updated {self._options.file}")
        return is_replaced

    def _check(self, new_file: pathlib.Path) -> None:
        if not self._options.check:
            return
        arguments = [argument.replace(FILE, str(new_file)) for argument in self._options.check]
        with tempfile.TemporaryFile() as output:  # unlike a pipe, a file does not wait for background processes
            if failure := self._run(arguments, output):
                output.seek(max(0, os.fstat(output.fileno()).st_size - _OUTPUT_BYTES))
                text = output.read().decode(errors="replace").rstrip()
                raise CommandError(
                    f"{self._options.file} was not replaced, because the check {failure}{text and f':{chr(10)}{text}'}"
                )

    def _reload(self) -> bool:
        """Finish a replacement of the file. Raises `TiercastError` on failure."""
        failure = self._run(self._options.command, None) if self._options.command else ""
        with self._converting_errors():
            self._file.flush()
            if failure:
                raise CommandError(
                    f"{self._options.file} is up to date, but the command {failure}",
                    hint="the command is repeated until it succeeds, also by the next `kv render`",
                )
            if self._options.command:
                self._file.record_reload()
                self._console.message(f"ran {self._options.command[0]}")
        return True

    def _run(self, arguments: Sequence[str], output: IO[bytes] | None) -> str:
        """Run a command, and return how it has failed, or an empty string. A daemon that it starts keeps running."""
        try:
            process = subprocess.Popen(  # noqa: S603 the user's own command
                arguments,
                env=self._console.environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        except OSError as error:
            return f"{arguments[0]} cannot be run: {redaction.reason(error)}"
        try:
            with open(syscalls.pidfd_open(process.pid), "rb", 0) as exit_event:  # noqa: PTH123 a descriptor
                if not select.select([exit_event], [], [], COMMAND_S)[0]:
                    return f"was killed after {COMMAND_S:g} s"
            code = kv_programs.exit_code(process.wait())
        finally:
            if process.poll() is None:  # after the timeout, or because this process is stopping
                descendants = process_tree.descendants([process.pid], procfs.processes())
                process.kill()
                process_tree.kill_and_wait(descendants, limits.STOP_TIMEOUT_S)
                process.wait()
        return f"exited with code {code}" if code else ""

    @contextlib.contextmanager
    def _converting_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise errors.UsageError(f"cannot write {self._options.file}: {redaction.reason(error)}") from error
