"""Handles the user's command that follows `--` in commands such as `kv lock`: parses it, forwards signals to it, and
runs it when a watched key changes.

Keys and values reach the user's command only through its environment and standard input, never as arguments.
"""

import contextlib
import os
import shlex
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator, Sequence
from types import FrameType
lazy import logging

import click
import msgspec

from tiercast import errors
from tiercast.api import kv as api_kv
from tiercast.common import wording
from tiercast.connection import key_requests
from tiercast_cli.console import session
from tiercast_cli.keys import terminal_signals, user_command

SIGNALLED = 128  # a shell reports 128 plus the signal's number for a killed program
RELAYED = (signal.SIGUSR1, signal.SIGUSR2, signal.SIGQUIT, signal.SIGWINCH, signal.SIGTTIN, signal.SIGTTOU)
"""The signals with which servers such as nginx and gunicorn are controlled. None of them counts as a stop."""
_SHELL_OPERATORS = frozenset({"&&", "||", "|", ";", "&", "<", ">", ">>", "2>", "2>&1"})


class Command(click.Command):
    """A click command that does not parse the arguments after `--`. The function `program` returns the unparsed
    arguments.
    """

    usage = "[-- COMMAND...]"

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        at = args.index("--") if "--" in args else len(args)
        if at == len(args) - 1:
            raise click.UsageError("a command is required after --", ctx)
        ctx.meta[__name__] = tuple(args[at + 1 :])
        return super().parse_args(ctx, args[:at])

    def invoke(self, ctx: click.Context) -> object:
        try:
            with terminal_signals.noting_senders() if program() else contextlib.nullcontext(), as_service():
                return super().invoke(ctx)
        except errors.TiercastError as error:  # it may quote the name of a key, and it ends up in a log
            error.message, error.hint = map(wording.escape_line_breaks, (error.message, error.hint))
            raise

    def collect_usage_pieces(self, ctx: click.Context) -> list[str]:
        return [*super().collect_usage_pieces(ctx), self.usage]


class ProgramRequiredCommand(Command):
    """A click command that fails with a usage error unless the user gives a program to run after `--`."""

    usage = "-- COMMAND..."

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if "--" not in args and not {"-h", "--help"} & set(args):
            raise click.UsageError("a command is required after --", ctx)
        return super().parse_args(ctx, args)


def program() -> tuple[str, ...]:
    """Return the user's command, which consists of the arguments after `--`. Return an empty tuple if no command
    was given.
    """
    arguments: tuple[str, ...] = click.get_current_context().meta[__name__]
    return arguments


def split_command(option: str, text: str) -> list[str]:
    """Return the arguments of a command that is the value of an option."""
    try:
        arguments = shlex.split(text)
    except ValueError:
        raise errors.UsageError(f"{option} has an unfinished quotation or escape") from None
    if not arguments:
        raise errors.UsageError(f"{option} must not be empty")
    if operator := next((argument for argument in arguments if argument in _SHELL_OPERATORS), None):
        raise errors.UsageError(
            f"{option} contains {operator}, but does not run in a shell",
            hint=f"""write {option} "sh -c '...'", or put the commands into a script""",
        )
    return arguments


@contextlib.contextmanager
def start_forwarding_signals(
    starting: contextlib.AbstractContextManager[user_command.UserCommand],
    *,
    terminal: bool,
    holds_sigterm: bool = False,
) -> Iterator[tuple[user_command.UserCommand, list[int]]]:
    """Start the user's command, and forward SIGTERM, SIGHUP and SIGINT to it, including those that arrive while it
    starts. Yields the command, and a list to which each of these signals is appended. The `RELAYED` signals are
    forwarded too.

    SIGHUP goes only to the command's main process, which may treat it as a request to reload. A signal that a
    terminal has sent to the whole process group, such as Ctrl-C, is not repeated. With `holds_sigterm`, the caller
    must forward SIGTERM.
    """
    received: list[int] = []
    early: list[int] = []
    command: user_command.UserCommand | None = None

    def forward(number: int, _frame: FrameType | None = None) -> None:
        if command is None:
            early.append(number)
            return
        missed_terminal = number in early or not terminal_signals.is_from_terminal()
        if number in RELAYED:
            command.relay(number, missed_terminal=missed_terminal)
            return
        received.append(number)
        command.stopping = True
        if number == signal.SIGTERM and holds_sigterm:
            return
        if number == signal.SIGHUP:
            command.process.send_signal(number)
        elif number != signal.SIGINT or missed_terminal or not (terminal or command.shares_terminal()):
            command.send_signal(number)

    handling = _signal_handler(forward, signal.SIGTERM, signal.SIGHUP, signal.SIGINT, *RELAYED)
    with terminal_signals.noting_senders(), handling, starting as started:
        command = started
        for number in early:
            forward(number)
        early.clear()
        yield command, received


def ignoring_relayed_signals() -> contextlib.AbstractContextManager[None]:
    """Survive the `RELAYED` signals between two runs of a program. Unlike SIG_IGN, this is not inherited."""
    return _signal_handler(lambda *_: None, *RELAYED)


@contextlib.contextmanager
def printing_client_log(console: session.Session, prefix: str = "") -> Iterator[None]:
    """Print the warnings of the Python client as the command's own."""

    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            console.message(prefix + wording.escape_line_breaks(record.getMessage()))

    logger, handler = logging.getLogger("tiercast"), Handler(logging.WARNING)
    logger.addHandler(handler)
    try:
        yield
    finally:
        logger.removeHandler(handler)


@contextlib.contextmanager
def exit_on_signals() -> Iterator[None]:
    """Raise `SystemExit` on SIGTERM and SIGHUP, so that cleanup code runs."""

    def end(number: int, _frame: FrameType | None) -> None:
        raise SystemExit(SIGNALLED + number)

    with _signal_handler(end, signal.SIGTERM, signal.SIGHUP):
        yield


@contextlib.contextmanager
def as_service() -> Iterator[None]:
    """Reap the children that nobody waits for. As the first process of a container, also exit on SIGTERM and SIGHUP,
    which the kernel delivers to that process only if it has a handler.
    """
    with contextlib.ExitStack() as stack:
        if threading.current_thread() is threading.main_thread():
            # SIGCHLD cannot stay ignored: the kernel would discard each exit status, and a failed command would pass.
            previous = signal.signal(signal.SIGCHLD, lambda *_: user_command.reap_orphans())
            stack.callback(signal.signal, signal.SIGCHLD, previous)
        if os.getpid() == 1:
            user_command.reap_orphans()
            stack.enter_context(exit_on_signals())
        yield


@contextlib.contextmanager
def _signal_handler(handler: Callable[[int, FrameType | None], None], *numbers: signal.Signals) -> Iterator[None]:
    """Handle those of the signals that the caller does not ignore, as `nohup` ignores SIGHUP."""
    heeded = [number for number in numbers if signal.getsignal(number) is not signal.SIG_IGN]
    before = {number: signal.signal(number, handler) for number in heeded}
    try:
        yield
    finally:
        for number, previous in before.items():
            signal.signal(number, previous)


def exit_code(returned: int) -> int:
    """Convert a subprocess's return code to the exit code that a shell would report, which is 128 plus the signal
    number for a killed process.
    """
    return returned if returned >= 0 else SIGNALLED - returned


def run_command_for_event(
    console: session.Session, words: Sequence[str], event: api_kv.Event, *, structured: bool
) -> int:
    """Run the user's command for one change of a watched key, and return the command's exit code. If `tiercast`
    receives a signal while the command runs, return 128 plus the signal number instead.
    """
    key = os.fsdecode(key_requests.key_bytes(event.item).replace(b"\0", b"\\x00"))
    variables = {
        "TIERCAST_EVENT": event.type,
        "TIERCAST_KEY": key,
        "TIERCAST_REVISION": str(event.item.mod_revision),
    }
    data = msgspec.json.encode(event) + b"\n" if structured else event.item.data
    starting = user_command.start(words, {**console.environment, **variables}, subprocess.PIPE)
    with start_forwarding_signals(starting, terminal=console.terminal) as (command, received):
        command.process.communicate(data)  # the command may leave its input unread
        if received:
            command.wait()
    return SIGNALLED + received[0] if received else exit_code(command.process.returncode)
