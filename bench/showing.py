"""Prints a benchmark's results, either as JSON lines while it runs or as tables at the end. Progress goes to
standard error.

If a run ends early, its results so far are printed and marked as partial, and all processes that it started are
stopped.
"""

import asyncio
import contextlib
import pathlib
import sys
from collections.abc import AsyncGenerator, Callable, Iterable

import msgspec

from bench import machine, measures, report, saved, signals
from bench.propagation import programs
from bench.propagation.report import results

INTERRUPTED = 130
FAILED = 1

Item = results.Result | results.Missing | measures.Measure
Pages = tuple[pathlib.Path | None, pathlib.Path | None]


class Showing:
    """Prints the output of one run. `wanted` is the expected number of figures, or 0 if that is unknown."""

    def __init__(
        self,
        form: str,
        directory: pathlib.Path | None,
        *,
        wanted: int = 0,
        pages: Pages = (None, None),
        tables: Callable[[saved.Saved], None] = report.show,
    ) -> None:
        self.ended = False
        self._form, self._directory = form, directory
        self._expected, self._pages, self._tables = wanted, pages, tables
        self._results: list[results.Result] = []
        self._missing: list[results.Missing] = []
        self._figures: list[measures.Measure] = []
        self._where: machine.Machine | None = None

    def begin(self) -> None:
        """Print the first line, which describes the machine."""
        self._where = machine.described(self._directory)
        self._line(self._where)

    def take(self, measure: Item) -> None:
        match measure:
            case results.Result():
                self._results.append(measure)
            case results.Missing():
                self._missing.append(measure)
            case measures.Measure():
                self._figures.append(measure)
        self._line(measure)

    def _line(self, request: msgspec.Struct) -> None:
        if self._form == "json":
            sys.stdout.write(msgspec.json.encode(request).decode() + "\n")
            sys.stdout.flush()

    def end(self, why: str = "") -> None:
        """Print the result tables, and write the requested report files. If the run ended early, `why` gives the
        reason.
        """
        self.ended = True
        partial = results.Partial(partial=why, have=len(self._results) + len(self._figures), wanted=self._expected)
        message("")
        if why:
            self._line(partial)
            sys.stderr.write(f"{partial.description}; all benchmark processes were stopped\n")
        whole = saved.Saved(
            revisions=self._results,
            missing=self._missing,
            figures=self._figures,
            partial=[partial.description] if why else [],
            where=self._where,
        )
        if not partial.have and why:
            return
        if self._form == "table":
            self._tables(whole)
        report.save(whole, self._pages)


def lines(directory: pathlib.Path | None, figures: Iterable[measures.Measure]) -> None:
    """Print a description of the machine and then the given figures, as JSON lines."""
    reporter = Showing("json", directory)
    reporter.begin()
    for figure in figures:
        reporter.take(figure)


def run(shown: Showing, items: AsyncGenerator[Item]) -> int:
    """Run an asynchronous benchmark and show its figures, and return the exit status."""
    try:
        return asyncio.run(_run_and_report(shown, items))
    except KeyboardInterrupt:  # a second Ctrl-C during the clean-up: the programs end with this process
        if not shown.ended:
            message("interrupted again; the partial results are not shown\n")
        return INTERRUPTED


async def _run_and_report(reporter: Showing, items: AsyncGenerator[Item]) -> int:
    task = asyncio.current_task()
    assert task is not None
    for number in signals.ending():
        asyncio.get_running_loop().add_signal_handler(number, task.cancel)
    try:
        reporter.begin()
        async with contextlib.aclosing(items):
            async for measure in items:
                reporter.take(measure)
    except asyncio.CancelledError:
        reporter.end("interrupted")
        return INTERRUPTED
    except programs.FailedError as problem:
        reporter.end(f"failed: {problem.message}")
        message(f"{problem.hint}\n" if problem.hint else "")
        return FAILED
    reporter.end()
    return 0


def drain(shown: Showing, items: Iterable[Item]) -> int:
    """Run a synchronous benchmark and show its figures, and return the exit status."""
    try:
        shown.begin()
        for measure in items:
            shown.take(measure)
    except KeyboardInterrupt:
        shown.end("interrupted")
        return INTERRUPTED
    shown.end()
    return 0


def progress(text: str) -> None:
    """Show a progress message. On a terminal, each message overwrites the previous one. Otherwise, only the
    messages about starting a system are printed.
    """
    if sys.stderr.isatty():
        message(text)
    elif "starting" in text:
        message(text + "\n")


def message(text: str) -> None:
    """Print a message to standard error. On a terminal, the message overwrites the current line."""
    sys.stderr.write(f"\r\033[K{text}" if sys.stderr.isatty() else text)
    sys.stderr.flush()
