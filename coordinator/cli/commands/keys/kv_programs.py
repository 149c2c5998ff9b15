"""Programs that `tiercast kv` runs: for each change of a key, or while a lock is held.

Law: what stands in keys and values reaches a program as data, in its environment and on its standard input, and never as a
word of a command line.
"""

import contextlib
import os
import signal
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from types import FrameType

import click
import msgspec

from coordinator import errors
from coordinator.apitypes import kv as apitypes_kv
from coordinator.cli import session
from coordinator.cli.commands.keys import kv_requests
from coordinator.support import redaction

SIGNALLED = 128  # plus the signal's number: a shell's exit code of a program that a signal ended


class Command(click.Command):
    """Takes what stands behind `--` as a program with its arguments, as it is; `program` has it."""

    usage = "[-- COMMAND...]"

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        at = args.index("--") if "--" in args else len(args)
        if at == len(args) - 1:
            raise click.UsageError("name a command after --", ctx)
        ctx.meta[__name__] = tuple(args[at + 1 :])
        return super().parse_args(ctx, args[:at])

    def collect_usage_pieces(self, ctx: click.Context) -> list[str]:
        return [*super().collect_usage_pieces(ctx), self.usage]


class Runner(Command):
    """Does nothing without a program."""

    usage = "-- COMMAND..."

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if "--" not in args and not {"-h", "--help"} & set(args):
            raise click.UsageError("name a command after --", ctx)
        return super().parse_args(ctx, args)


def program() -> tuple[str, ...]:
    """Of the running command; empty where there is none."""
    found: tuple[str, ...] = click.get_current_context().meta[__name__]
    return found


def begun(
    words: Sequence[str], environment: Mapping[str, str], stdin: int | None = None
) -> "subprocess.Popen[bytes]":
    """Raises `UsageError` where there is no such program."""
    try:
        return subprocess.Popen(words, env=environment, stdin=stdin)  # noqa: S603 what the user asked for
    except (OSError, ValueError) as wrong:
        raise errors.UsageError(
            f"{words[0]} cannot be run: {redaction.reason(wrong)}", hint="name a program and its arguments"
        ) from wrong


@contextlib.contextmanager
def passing_signals(process: "subprocess.Popen[bytes]", *, terminal: bool) -> Iterator[list[int]]:
    """Send the signals that this command gets to the program; yields them. Ctrl-C on a terminal reaches both anyway."""
    passed: list[int] = []

    def pass_on(number: int, _frame: FrameType | None) -> None:
        passed.append(number)
        if number != signal.SIGINT or not terminal:
            process.send_signal(number)

    with _handled(pass_on, signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
        yield passed


@contextlib.contextmanager
def ending_by_signals() -> Iterator[None]:
    """Raise `SystemExit` where a signal ends this command, so that it can clean up."""

    def end(number: int, _frame: FrameType | None) -> None:
        raise SystemExit(SIGNALLED + number)

    with _handled(end, signal.SIGTERM, signal.SIGHUP):
        yield


@contextlib.contextmanager
def _handled(handler: Callable[[int, FrameType | None], None], *numbers: signal.Signals) -> Iterator[None]:
    before = {number: signal.signal(number, handler) for number in numbers}
    try:
        yield
    finally:
        for number, previous in before.items():
            signal.signal(number, previous)


def exit_code(returned: int) -> int:
    """The exit code that a shell would report."""
    return returned if returned >= 0 else SIGNALLED - returned


def run_for(
    shown: session.Session, words: Sequence[str], event: apitypes_kv.Event, *, structured: bool
) -> int:
    """Run the program with one change as its input; returns its exit code, or that of a signal to this command."""
    key = os.fsdecode(kv_requests.key_bytes(event.item).replace(b"\0", b"\\x00"))
    variables = {
        "TIERCAST_EVENT": event.type,
        "TIERCAST_KEY": key,
        "TIERCAST_REVISION": str(event.item.mod_revision),
    }
    data = msgspec.json.encode(event) + b"\n" if structured else event.item.data
    process = begun(words, {**shown.environment, **variables}, subprocess.PIPE)
    with passing_signals(process, terminal=shown.terminal) as passed:
        process.communicate(data)  # the program may leave it unread
    return SIGNALLED + passed[0] if passed else exit_code(process.returncode)
