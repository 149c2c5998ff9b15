"""Gives a command access to its streams, environment variables, clock and API client.

Data goes to stdout and messages go to stderr. Text from the API or from a program may contain control characters,
which are never written to a terminal.

The client connects to the system that `tiercast.connection.selection` finds: the one that `TIERCAST_SERVER`,
`TIERCAST_TOKEN` and `TIERCAST_CA` describe, or a context in the file `TIERCAST_CONTEXT_FILE`.
"""

import contextlib
import functools
import io
import itertools
import os
import re
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import BinaryIO, TextIO

import click
import msgspec

from tiercast import errors
from tiercast.common import clock as clocks
from tiercast.common import durations, redaction, settings
from tiercast.connection import api_client, contexts, known_addresses, selection
from tiercast_cli.console import line_breaks
from tiercast_core import effects, role
lazy from tiercast.connection import https
lazy from tiercast_cli.console import closed_pipe
lazy from tiercast_core.host import role_types

SERVER, CA, TOKEN = selection.SERVER, selection.CA, selection.TOKEN
_SECONDS = re.compile(r"\d{1,12}(?:\.\d{1,6})?", re.ASCII)
_CONTROL = r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]"  # slow to compile, and rarely needed
_COLOUR_CODE = re.compile(r"\x1b\[[0-9;:]*[mK]")  # grep and gcc add K to each colour
_LINES_PER_WRITE = 250  # a long table then reuses a little memory, instead of being copied as a whole
parsed = contexts.parsed
Paint = Callable[[str], str]
_COLOURS = {
    "converged": "32", "ready": "32", "healthy": "32", "active": "32",
    "applying": "33", "held": "33", "leaving": "33", "pending": "33", "unknown": "33", "running": "33", "reached": "33",
    "offline": "33", "maintenance": "36", "degraded": "33", "changing": "33", "scheduled": "36",
    "warning": "33", "old settings": "33", "critical": "31",
    "stale": "31", "failed": "31", "refused": "31", "reverted": "31", "lost": "31", "stranded": "31",
}  # fmt: skip


_BRANCHES = str.maketrans({"├": "|", "└": "`", "─": "-", "│": "|"})


class Session:
    """The streams, environment and API client that one command uses while it runs."""

    def __init__(  # noqa: PLR0913 the edge: everything that the world gives a command, each by name
        self,
        *,
        environment: Mapping[str, str],
        stdin: BinaryIO,
        out: TextIO,
        talk: TextIO,
        terminal: bool,
        clock: effects.Clock,
        random: effects.Random,
        sleep: Callable[[float], None],
        connect: Callable[[contexts.Context], api_client.Client],
        catalogue: Callable[[Callable[[str], None]], role.Catalogue],
    ) -> None:
        self.environment = environment
        self.stdin = stdin
        self.clock = clock
        self.random = random
        self.sleep = sleep
        self.terminal = terminal
        """Whether stdin and stderr are a terminal, so that the user can answer questions."""
        self.server = ""
        self.named = ""
        """The value of `--server` if it could be either a server's name or the system's address."""
        self.context = ""
        self.arguments: Sequence[str] = ()
        """The command line, from which a hint can build a variant of the command."""
        self.announced = ""
        """The addresses of the web roles, as the last response has announced them."""
        self._out = out
        self._stderr = talk
        self._connect = functools.cache(connect)
        self._catalogue = catalogue
        self._line = 0
        self._connected: contexts.Context | None = None
        self._first_context = ""

    @property
    def colour(self) -> bool:
        """Whether output to stdout may use colour. Colour requires a terminal, and is turned off if NO_COLOR has a
        non-empty value.
        """
        return self._takes_colour(self._out)

    @property
    def width(self) -> int | None:
        """The number of columns available for output, or None if stdout is a pipe and COLUMNS is not set."""
        if self._out.isatty() or self.environment.get("COLUMNS"):
            return _columns(self.environment, 1)
        return None

    def _takes_colour(self, stream: TextIO) -> bool:
        wanted = not self.environment.get("NO_COLOR") and self.environment.get("TERM") != "dumb"
        return wanted and stream.isatty()

    def streaming(self) -> contextlib.AbstractContextManager[None]:
        """Return a context manager that makes the process exit as soon as the reader of stdout closes the pipe, as
        `head` does.
        """
        return closed_pipe.exit_when_closed(self._out)

    def say(self, text: str, *, paint: Paint | None = None, is_prose: bool = False) -> None:
        """Print a command's result to standard output. Only prose is fitted to the width of a terminal."""
        self._clear_progress_line()
        self._write(self._out, text, paint, is_prose=is_prose)

    def _write(self, stream: TextIO, text: str, paint: Paint | None, *, is_prose: bool) -> None:
        """Write text to a stream. `paint` colours each line if the stream is a terminal."""
        text = clean(text).rstrip("\n")
        if paint is not None and self._takes_colour(stream):
            text = "\n".join(map(paint, text.split("\n")))
        stream.write((self._wrap(stream, text) if is_prose else text) + "\n")
        stream.flush()

    def _wrap(self, stream: TextIO, text: str) -> str:
        if not stream.isatty():
            return text
        return line_breaks.wrap(text, _columns(self.environment, 1 if stream is self._out else 2))

    def raw(self, text: str) -> None:
        """Print text exactly as given, for example a document. Control characters are removed only if stdout is a
        terminal.
        """
        self._out.write(clean(text) if self._out.isatty() else text)
        self._out.flush()

    @property
    def is_watched(self) -> bool:
        """Whether stdout is a terminal."""
        return self._out.isatty()

    @functools.cached_property
    def binary(self) -> BinaryIO:
        """Standard output as a stream of bytes, for data that must not go to a terminal."""
        return _buffered(self._out.buffer)

    def unfiltered(self, value: bytes) -> None:
        """Write bytes to stdout with their control characters. On a terminal, only `exec --tty` may do this."""
        self.binary.write(value)
        self.binary.flush()

    def error_output(self, value: bytes) -> None:
        """Write a program's standard error to stderr, exactly unless stderr is a terminal."""
        self._clear_progress_line()
        if self._stderr.isatty():
            self._stderr.write(clean(value.decode(errors="replace").replace("\r\n", "\n").replace("\r", "\n")))
        else:
            self._stderr.buffer.write(value)
        self._stderr.flush()

    def data(self, value: bytes, *, alone: bool = False) -> None:
        """Write a binary value to stdout, and add a newline if the value does not end with one.

        Set `alone` if the value is the command's only output. No newline is then added unless stdout is a terminal.
        Control characters are never written to a terminal.
        """
        stream, is_terminal = getattr(self._out, "buffer", None), self._out.isatty()
        end = b"" if value.endswith(b"\n") or (alone and not is_terminal) else b"\n"
        if stream is None or is_terminal:
            self._out.write(clean((value + end).decode("utf-8", "backslashreplace")))
        else:
            stream.write(value + end)
        self._out.flush()

    def message(self, text: str, *, paint: Paint | None = None) -> None:
        """Print a message to stderr."""
        self._clear_progress_line()
        self._write(self._stderr, text, paint, is_prose=True)

    def progress(self, text: str) -> None:
        """Print a progress message to stderr. On a terminal, each progress message overwrites the previous one."""
        if not self._stderr.isatty():
            self.message(text)
            return
        line = clean(text).replace("\n", " ")[: _columns(self.environment, 2) - 1]
        self._stderr.write(f"\r{line.ljust(self._line)}")
        self._stderr.flush()
        self._line = len(line)

    @property
    def has_live_line(self) -> bool:
        """Whether each progress message overwrites the previous one."""
        return self._stderr.isatty()

    def transient(self, text: str) -> None:
        """Print a progress message only if stderr is a terminal."""
        if self._stderr.isatty():
            self.progress(text)

    def _clear_progress_line(self) -> None:
        if self._line:
            self._stderr.write("\r" + " " * self._line + "\r")
            self._stderr.flush()
            self._line = 0

    def coloured(self, word: str) -> str:
        """Add the terminal colour of a state, such as green for `ready`, to the state's name. The colour only
        repeats what the name says, so no information is lost without colour.
        """
        code = _COLOURS.get(word.strip())
        return f"\x1b[{code}m{word}\x1b[0m" if code and self.colour else word

    def say_coloured(self, lines: Iterable[str]) -> None:
        """Print lines to stdout, and keep the colour codes that `coloured` has added. Control characters are not
        removed, so the caller must already have cleaned any untrusted text.
        """
        self._clear_progress_line()
        rest = map(str.rstrip, lines)
        while part := list(itertools.islice(rest, _LINES_PER_WRITE)):
            text = self._wrap(self._out, "\n".join([*part, ""]))
            self._out.write(text if _supports_line_drawing(self._out) else text.translate(_BRANCHES))
        self._out.flush()

    def ask(self, question: str) -> None:
        """Print a question and leave the cursor after it."""
        self._clear_progress_line()
        self._stderr.write(clean(question))
        self._stderr.flush()

    def confirmed(self, question: str) -> bool:
        """Ask the user for confirmation. Raises `UsageError` if there is no terminal, so that a script never
        blocks.
        """
        if not self.terminal:
            raise errors.UsageError(
                "this command needs confirmation, but there is no terminal to ask on",
                hint="confirm with --yes",
            )
        self._stderr.write(f"{clean(question)} [y/N] ")
        self._stderr.flush()
        return self.stdin.readline(64).strip().lower() in {b"y", b"yes"}

    def catalogue(self) -> role.Catalogue:
        """Return the role types that are installed on this machine."""
        return self._catalogue(self.message)

    def client(self, system: contexts.Context | None = None) -> api_client.Client:
        """Return an API client for `system`. By default, use the system that the options, the environment variables
        or the current context select. Raises `UsageError` if no system is configured.

        All clients of one command with the same addresses, CA and token share their connections.
        """
        if system is None:
            system = self.system()
            source = getattr(system, "token_source", None) or system
            self._first_context = source.name if isinstance(source, contexts.StoredContext) else ""
        self._connected = self._connected or system
        return _NotifyingClient(self._connect(system), self)

    def build_post(self, path: str, request: object = b"") -> api_client.Ask:
        """Build a POST request with a new idempotency key. `request` is encoded as JSON, unless it is bytes already."""
        body = request if isinstance(request, bytes) else msgspec.json.encode(request)
        return api_client.post(path, body, self.random.token(16))

    def post(self, path: str, request: object = b"") -> api_client.Answer:
        """Send a request from `build_post` to the selected system."""
        return self.client().call(self.build_post(path, request))

    def learn(self, url: str) -> None:
        """Add a new address of the system to the context that is in use, and tell the user. Do nothing if the user
        selected the system with `--server` or TIERCAST_SERVER.
        """
        if self.server or settings.variable(self.environment, SERVER):
            return

        def edited(known: contexts.Contexts) -> contexts.Contexts:
            name = self.context or self._first_context or known.current
            context = known.contexts.get(name)
            if context is None or context.own_servers[:1] == (url,):
                return known
            context = known_addresses.with_cached(contexts.path(self.environment), name, context)
            updated = known_addresses.with_moved(context, url, self.announced)
            return contexts.Contexts(known.current, {**known.contexts, name: updated})

        try:
            contexts.change(contexts.path(self.environment), edited)
        except (errors.UsageError, OSError) as problem:
            self.message(
                f"the system is moving to {url}, but the context could not be updated: {redaction.reason(problem)}"
            )
        else:
            self.message(f"the system is moving to {url}; that address has been added to the context")

    def save_addresses(self) -> None:
        """Save the learned addresses in the context with which the command has connected. A command that only reads
        must not do this.
        """
        if isinstance(self._connected, contexts.StoredContext):
            reason = known_addresses.save_in_context(self._connected, self.announced)
            if reason and self.terminal:
                self.message(f"note: the addresses of the web roles were not saved in the context: {reason}")

    def system(self) -> contexts.Context:
        """Return the address, CA and token to use. Options take precedence over environment variables, and
        variables take precedence over the context. Once a command has connected, `context use` no longer affects it.
        """
        return selection.select_context(self.environment, self.context or self._first_context, self.server)


class _NotifyingClient:
    """Wraps an API client to tell the user when a response comes from a cache, or when the system has moved to a
    new address. Each of the two notices is printed at most once.
    """

    def __init__(self, client: api_client.Client, session: Session) -> None:
        self._client = client
        self._session = session
        self._moved: Callable[[str], None] | None = session.learn
        self._reported = False

    @property
    def place(self) -> str:
        return self._client.place

    def call(self, ask: api_client.Ask) -> api_client.Answer:
        answer = self._client.call(ask)
        if answer.unsaved_reason and self._session.terminal and not self._session.announced:
            self._session.message(f"note: the addresses of the web roles were not saved: {answer.unsaved_reason}")
        self._session.announced = answer.announced or self._session.announced
        if answer.moved and self._moved is not None:
            self._moved(answer.moved)
            self._moved = None
        if answer.as_of and not self._reported:
            self._reported = True
            version, _, age = answer.as_of.partition(", ")
            revision = version.partition(".")[2] or "unknown"
            ago = durations.format_duration(float(age)) if _SECONDS.fullmatch(age) else "some time"
            self._session.message(
                f"the coordinator is not responding; this is cached data from revision {revision}, {ago} ago"
            )
        return answer

    def follow(self, ask: api_client.Ask) -> Iterator[bytes]:
        return self._client.follow(ask)


def strip_colours(text: str) -> str:
    """Remove colour codes from a program's output."""
    return _COLOUR_CODE.sub("", text)


def clean(text: str) -> str:
    """Remove colour codes, and replace characters that would move a terminal's cursor or change the text direction."""
    return text if text.isprintable() else re.sub(_CONTROL, "\ufffd", strip_colours(text))


def current() -> Session:
    """Return the session of the running command."""
    session = click.get_current_context().find_object(Session)
    assert session is not None
    return session


def _create_https_client(context: contexts.Context) -> api_client.Client:
    return https.HttpsClient(context)


def _installed_catalogue(report: Callable[[str], None]) -> role.Catalogue:
    def left_out(name: str, reason: str) -> None:
        report(f"warning: role type {name!r} cannot be loaded: {reason}")

    return role_types.load(tell=left_out)


def here() -> Session:
    """Create a session that uses the real streams, environment and clock of this process."""
    return Session(
        environment=os.environ,
        stdin=sys.stdin.buffer,
        out=sys.stdout,
        talk=sys.stderr,
        terminal=sys.stdin.isatty() and sys.stderr.isatty(),
        clock=clocks.SystemClock(),
        random=clocks.SystemRandom(),
        sleep=time.sleep,
        connect=_create_https_client,
        catalogue=_installed_catalogue,
    )


def _buffered(stream: BinaryIO) -> BinaryIO:
    """Return a stream that writes everything or raises. Under PYTHONUNBUFFERED, a write to stdout can be partial."""
    return io.BufferedWriter(stream) if isinstance(stream, io.FileIO) else stream


def _supports_line_drawing(stream: TextIO) -> bool:
    """Return whether the stream's encoding has the line-drawing characters that a tree needs."""
    try:
        "├".encode(getattr(stream, "encoding", None) or "utf-8")
    except UnicodeEncodeError:
        return False
    return True


def _columns(environment: Mapping[str, str], descriptor: int) -> int:
    columns = environment.get("COLUMNS", "")
    if columns.isdecimal() and int(columns) > 1:
        return int(columns)
    try:
        return os.get_terminal_size(descriptor).columns or 80
    except OSError:
        return 80
