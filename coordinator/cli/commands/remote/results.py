"""Prints the results of `tiercast exec`, and derives the exit code.

Invariant: all output passes through `session.clean`, so a server cannot send escape sequences to the terminal.
"""

import collections
from collections.abc import Sequence

import msgspec

from coordinator.apitypes import remote
from coordinator.cli import exits, fleet, session
from coordinator.cli.output import printing
from coordinator.support import exec_messages, units, wording

NOT_STARTED = "not-started"
_SKIPPED = {exec_messages.OFFLINE: "offline", NOT_STARTED: "not started"}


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

    @property
    def is_truncated(self) -> bool:
        return self.last.size > self.received_bytes

    @property
    def verdict(self) -> str:
        cause = f"exit code {self.last.exit_code}" if self.last.exit_code else self.last.detail
        return self.state.replace("-", " ") + (f" ({cause})" if cause else "")

    @property
    def truncation(self) -> str:
        sizes = units.written_size(self.received_bytes), units.written_size(self.last.size)
        return "[output truncated to the first {} of {}]".format(*sizes) if self.is_truncated else ""


class Lines:
    """Prints output line by line as it arrives. An empty value prints the unfinished last line."""

    def __init__(self, console: session.Session) -> None:
        self._console, self._rest = console, b""

    def __call__(self, data: bytes) -> None:
        self._rest += data
        end = self._rest.rfind(b"\n") + 1 if data else len(self._rest)
        self._console.raw(_text(self._rest[:end]))
        self._rest = self._rest[end:]


def _text(data: bytes | bytearray) -> str:
    """Return output as printable text that ends with a line break, unless it is empty."""
    text = session.clean(data.decode(errors="replace").replace("\r\n", "\n").replace("\r", "\n"))
    return text if not text or text.endswith("\n") else f"{text}\n"


def report(console: session.Session, results: Sequence[Result], form: str, *, is_plain: bool) -> None:
    """Print the results. With `is_plain`, standard output gets only the output of the single server."""
    if all(result.state == NOT_STARTED for result in results):
        return
    if form == "json":
        printing.say_structured(console, form, msgspec.json.encode({"servers": list(map(_as_json, results))}))
    elif is_plain:
        (result,) = results
        console.raw(_text(result.data))
        if result.is_truncated:
            console.message(result.truncation)
        if result.state != exec_messages.SUCCEEDED:
            console.message(f"{result.server}: {result.verdict}")
        return
    else:
        _print_groups(console, [result for result in results if result.state not in _SKIPPED])
    for state, words in _SKIPPED.items():
        if skipped := [result.server for result in results if result.state == state]:
            console.message(f"{words}: {wording.listing(skipped, fleet.SERVERS_LISTED)}")
    counts = collections.Counter(result.state.replace("-", " ") for result in results)
    console.message(", ".join(f"{count} {state}" for state, count in counts.items()))


def _print_groups(console: session.Session, results: Sequence[Result]) -> None:
    """Print each distinct result once. The rarest come last, where they stay on the screen."""
    groups: dict[tuple[str, bytes, str], list[str]] = collections.defaultdict(list)
    for result in results:
        groups[result.verdict, bytes(result.data), result.truncation].append(result.server)
    for (verdict, data, truncation), servers in sorted(groups.items(), key=lambda group: -len(group[1])):
        count = f" ({wording.count(len(servers), 'server')})" if len(servers) > 1 else ""
        lines = (_text(data) + truncation).splitlines()
        heading = f"{', '.join(servers)}{count}: {' '.join(verdict.splitlines())}"
        console.say("\n".join((heading, *(f"  {line}" for line in lines))))


def _as_json(result: Result) -> dict[str, object]:
    return {
        "server": result.server,
        "site": result.site,
        "state": result.state,
        "exit_code": result.last.exit_code,
        "detail": result.last.detail,
        "duration_s": result.last.duration_s,
        "output": result.data.decode(errors="replace"),
        "output_bytes": max(result.last.size, result.received_bytes),
        "truncated": result.is_truncated,
    }


def exit_code(results: Sequence[Result]) -> exits.Exit:
    """Return the exit code for the worst result."""
    states = {result.state for result in results} - {NOT_STARTED}
    if states == {exec_messages.OFFLINE}:
        return exits.Exit.NO_COORDINATOR
    codes = {
        exec_messages.FORBIDDEN: exits.Exit.NOT_ALLOWED,
        exec_messages.UNKNOWN: exits.Exit.TIMED_OUT,
        exec_messages.OFFLINE: exits.Exit.ABSENT,
        exec_messages.SUCCEEDED: exits.Exit.OK,
    }
    return (
        exits.Exit.FAILED
        if states - codes.keys()
        else next(codes[state] for state in codes if state in states)
    )
