"""Connects the turns of `kv exec` and `kv render` to the reports, which another thread sends to the coordinator."""

import hashlib
import itertools
import pathlib
import re
import threading
import time
from collections.abc import Sequence

import msgspec

from tiercast import transport
from tiercast.api import readers
from tiercast.common import limits, wording
from tiercast.settings import reports
from tiercast_cli.console import session
from tiercast_core.settings import settings_turns

_INTERPRETER = re.compile(r"(python|pypy|java|node|deno|bun|ruby|perl|php|dotnet|bash|dash|sh)[\d.]*")
_SCRIPT = re.compile(r"\S+\.(py|pyz|jar|war|[cm]?[jt]s|rb|pl|php|dll|sh)")
_WITH_VALUE = frozenset({"-cp", "-classpath", "--class-path", "--add-opens", "-W", "-X", "-r", "--require", "--import"})
_JAVA_CLASS = re.compile(r"([a-z_]\w*\.)*[A-Z]\w*")


def name_program(words: Sequence[str]) -> str:
    """Return the name of a command's program, with the script, module or jar of an interpreter.

    If in doubt, the name has only the interpreter, because replicas with different names would restart together.
    """
    name = pathlib.PurePath(words[0]).name
    if (interpreter := _INTERPRETER.fullmatch(name)) is None:
        return name
    name = interpreter[1]
    for previous, word in itertools.pairwise(words):
        if previous not in _WITH_VALUE and not word.startswith("-"):
            is_class = name == "java" and _JAVA_CLASS.fullmatch(word)
            is_program = previous in {words[0], "-m", "-jar"} or is_class or _SCRIPT.fullmatch(word)
            return f"{name} {pathlib.PurePath(word).name}" if is_program else name
    return name


class Turns[V: settings_turns.Values]:
    """The turns of this process. `send` is the `reports.Send` of its settings, and `attach` comes before the rest."""

    def __init__(self, console: session.Session, api: transport.Transport, name: str, words: Sequence[str]) -> None:
        """Without the `name` of a set, the replicas are those that run the same program."""
        self._console, self._api = console, api
        self.name = name or name_program(words).encode(errors="replace").decode()[: limits.NAME_CHARACTERS]
        self._command = "" if name else _digest_command(words)
        self._lock = threading.Lock()
        self._taker: settings_turns.TurnTaker[V] | None = None
        self._reporter: reports.Reporter | None = None
        self._wakeup = threading.Event()
        self._summary: object = None
        self._announced = ""
        self.waiting_text = "waiting for a turn to restart with new settings"

    @property
    def postponed(self) -> str:
        with self._lock:
            return self._taker.postponed if self._taker else ""

    @property
    def rejection(self) -> str:
        with self._lock:
            return self._taker.rejection if self._taker else ""

    def attach(
        self,
        program: settings_turns.Program[V],
        reporter: reports.Reporter,
        wakeup: threading.Event,
    ) -> None:
        """`wakeup` is set when a turn has been granted."""
        reporter.needs_response, self._wakeup = True, wakeup
        self._taker, self._reporter = settings_turns.TurnTaker(program, self.name, self._command), reporter

    def observe(self, *, is_serving: bool, is_due: bool = False, is_down: bool = False) -> bool:
        """Report any change, ask for a turn if a restart `is_due`, and return whether that restart must begin now."""
        assert self._taker is not None
        assert self._reporter is not None
        with self._lock:
            self._taker.observe(now := time.monotonic(), is_serving=is_serving)
            if not is_due:
                self._taker.withdraw()
            decision = self._taker.ask(now, is_down=is_down) if is_due else readers.TurnDecision()
            summary = self._taker.summarize(now)
        if summary != self._summary:
            self._summary = summary
            self._reporter.repeat()
        self._announce(decision)
        return decision.is_granted

    def _announce(self, decision: readers.TurnDecision) -> None:
        """Name only the first cause of a wait, because each turn of another replica changes it."""
        if decision.is_granted or decision.is_rejected:
            text = decision.reason and f"warning: {'' if decision.is_granted else 'new settings '}{decision.reason}"
        elif decision is settings_turns.ASKING:  # a single replica never waits longer
            return
        else:
            text = decision.reason and self.waiting_text
        if text and text != self._announced:
            self._console.message(wording.escape_line_breaks(text))
        self._announced = text

    def send(self, ack: readers.Ack) -> float:
        with self._lock:
            turn = self._taker.describe(time.monotonic()) if self._taker else readers.Turn(name=self.name)
        acked = reports.post_ack(self._api, msgspec.structs.replace(ack, turn=turn))
        with self._lock:
            if self._taker is not None:
                self._taker.on_decision(turn, acked.turn or readers.TurnDecision())
        if acked.turn and acked.turn.is_granted:
            self._wakeup.set()
        return acked.next_s


def _digest_command(words: Sequence[str]) -> str:
    """The digest is too short to confirm a guess of a password in the command line."""
    return hashlib.sha256("\0".join(words).encode(errors="replace")).hexdigest()[:3]
