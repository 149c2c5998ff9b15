"""Prints the results of `tiercast exec`, and derives the exit code.

Invariants:

- Output for a terminal passes through `session.clean`, so a server cannot send escape sequences to it.
- The result says if output was cut, if input was left unread, or if processes were stopped.
"""

import base64
import collections
from collections.abc import Callable, Sequence

import msgspec

from tiercast.api import exec_messages, remote
from tiercast.common import units, wording
from tiercast_cli.console import exits, fleet, session
from tiercast_cli.console.output import condition_text, printing

NOT_STARTED = "not-started"
LINE_BYTES = 64 * 1024  # a longer line is printed in parts
Sink = Callable[[bytes], None]
_SKIPPED = ("offline", condition_text.NOT_INSTALLED, "not started")


class Result(msgspec.Struct):
    """What is known about the command on one server."""

    server: str
    site: str
    state: str
    data: bytearray = msgspec.field(default_factory=bytearray)
    """The output that has not been printed yet."""
    received_bytes: int = 0
    last: remote.Session = remote.Session("", "")
    """The response that reported the end of the command."""
    errors: bytearray = msgspec.field(default_factory=bytearray)
    """The standard error that has not been printed yet, if it is kept separate."""
    has_unread_input: bool = False
    is_installed: bool = True
    _frames: bytearray = msgspec.field(default_factory=bytearray)
    _header_bytes: int = 0

    def add(self, data: bytes, *, is_framed: bool) -> None:
        """Append data from the server."""
        self.received_bytes += len(data)
        if not is_framed:
            self.data += data
            return
        frames, start = self._frames, exec_messages.HEADER_BYTES
        frames += data
        while len(frames) >= start and len(frames) >= (end := start + int.from_bytes(frames[1:start], "big")):
            (self.errors if frames[0] == exec_messages.STDERR else self.data).extend(frames[start:end])
            self._header_bytes += start
            del frames[:end]

    @property
    def is_truncated(self) -> bool:
        return self.last.size > self.received_bytes

    @property
    def output_bytes(self) -> int:
        """How much the command has printed."""
        return max(self.last.size, self.received_bytes) - self._header_bytes

    @property
    def detail_notes(self) -> list[str]:
        """What there is to say beyond the state."""
        code = f"exit code {self.last.exit_code}" if self.last.exit_code else ""
        unread = "the command did not read all of its input" if self.has_unread_input else ""
        return [cause for cause in (code, self.last.detail, unread) if cause]

    @property
    def label(self) -> str:
        """The state in words."""
        return self.state.replace("-", " ") if self.is_installed else condition_text.NOT_INSTALLED

    @property
    def verdict(self) -> str:
        return self.label + (f" ({'; '.join(self.detail_notes)})" if self.detail_notes else "")

    @property
    def truncation_notice(self) -> str:
        sizes = map(units.format_size, (self.received_bytes - self._header_bytes, self.output_bytes))
        return "[output truncated to the first {} of {}]".format(*sizes) if self.is_truncated else ""


class LinePrinter:
    """Prints output line by line as it arrives. An empty value prints the unfinished last line."""

    def __init__(self, console: session.Session) -> None:
        self._console, self._rest = console, b""

    def __call__(self, data: bytes) -> None:
        self._rest += data
        end = self._rest.rfind(b"\n") + 1
        if not data or len(self._rest) - end > LINE_BYTES:
            end = len(self._rest)
        self._console.raw(_text(self._rest[:end]))
        self._rest = self._rest[end:]


def _text(data: bytes | bytearray) -> str:
    """Return output as printable text that ends with a line break, unless it is empty."""
    text = session.clean(data.decode(errors="replace").replace("\r\n", "\n").replace("\r", "\n"))
    return text if not text or text.endswith("\n") else f"{text}\n"


def report(console: session.Session, results: Sequence[Result], form: str, *, is_plain: bool) -> None:
    """Print the results. With `is_plain`, the output of the single server has been printed as it arrived."""
    if all(result.state == NOT_STARTED for result in results):
        return
    if form == "json":
        printing.print_structured(console, form, msgspec.json.encode({"servers": list(map(_as_json, results))}))
    elif is_plain:
        (result,) = results
        if result.is_truncated:
            console.message(result.truncation_notice)
        if result.state != exec_messages.SUCCEEDED or result.detail_notes:
            console.message(f"{result.server}: {result.verdict}")
        return
    else:
        _print_groups(console, [result for result in results if result.label not in _SKIPPED])
    for label in _SKIPPED:
        if skipped := [result.server for result in results if result.label == label]:
            console.message(f"{label}: {wording.listing(skipped, fleet.SERVERS_LISTED)}")
    counts = collections.Counter(result.label for result in results)
    truncated = sum(result.is_truncated for result in results)
    note = f"; the output of {wording.count(truncated, 'server')} was truncated" if truncated else ""
    console.message(", ".join(f"{count} {state}" for state, count in counts.items()) + note)


def _print_groups(console: session.Session, results: Sequence[Result]) -> None:
    """Print each distinct result once. The rarest come last, where they stay on the screen."""
    groups: dict[tuple[str, bytes, bytes, str], list[str]] = collections.defaultdict(list)
    for result in results:
        groups[result.verdict, bytes(result.data), bytes(result.errors), result.truncation_notice].append(result.server)
    for (verdict, data, errors, truncation), servers in sorted(groups.items(), key=lambda group: -len(group[1])):
        count = f" ({wording.count(len(servers), 'server')})" if len(servers) > 1 else ""
        lines = (_text(data) + truncation).splitlines()
        heading = f"{', '.join(servers)}{count}: {' '.join(verdict.splitlines())}"
        console.say("\n".join((heading, *(f"  {line}" for line in lines))))
        if errors:
            console.error_output("".join(f"  {line}\n" for line in _text(errors).splitlines()).encode())


def _as_json(result: Result) -> dict[str, object]:
    return {
        "server": result.server,
        "site": result.site,
        "state": result.state,
        "exit_code": result.last.exit_code,
        "detail": result.last.detail,
        "duration_s": result.last.duration_s,
        **_json_output("output", result.data),
        **_json_output("stderr", result.errors),
        "output_bytes": result.output_bytes,
        "truncated": result.is_truncated,
        "unread_input": result.has_unread_input,
        "stopped_processes": result.last.stopped_processes,
    }


def _json_output(key: str, data: bytearray) -> dict[str, str]:
    """Return output as text, and also as base64 if the text is not exact."""
    text = data.decode(errors="replace")
    return {key: text} if text.encode() == data else {key: text, f"{key}_base64": base64.b64encode(data).decode()}


def exit_code(results: Sequence[Result], *, is_exact: bool = False) -> exits.Exit:
    """Return the exit code for the worst result. If the output `is_exact`, a truncated output is a failure."""
    states = {result.state for result in results} - {NOT_STARTED}
    if is_exact and states == {exec_messages.SUCCEEDED} and any(result.is_truncated for result in results):
        return exits.Exit.FAILED
    if states == {exec_messages.OFFLINE}:
        return exits.Exit.NO_COORDINATOR
    codes = {
        exec_messages.FORBIDDEN: exits.Exit.NOT_ALLOWED,
        exec_messages.UNKNOWN: exits.Exit.TIMED_OUT,
        exec_messages.OFFLINE: exits.Exit.ABSENT,
        exec_messages.SUCCEEDED: exits.Exit.OK,
    }
    return exits.Exit.FAILED if states - codes.keys() else next(codes[state] for state in codes if state in states)
