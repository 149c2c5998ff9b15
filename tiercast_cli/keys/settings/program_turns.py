"""Connects the turns of `kv exec --turns` to the reports, which another thread sends to the coordinator."""

import threading
import time
from typing import Generic

import msgspec

from tiercast import transport
from tiercast.api import readers
from tiercast.common import wording
from tiercast.settings import reports
from tiercast_cli.console import session
from tiercast_core.settings import settings_fallback, settings_turns


class Turns(Generic[settings_turns.V]):
    """The turns of this process. `send` is the `reports.Send` of its settings, and `attach` comes before the rest."""

    def __init__(self, console: session.Session, api: transport.Transport, name: str) -> None:
        self._console, self._api, self._name = console, api, name
        self._lock = threading.Lock()
        self._taker: settings_turns.TurnTaker[settings_turns.V] | None = None
        self._reporter: reports.Reporter | None = None
        self._summary: object = None
        self._announced = ""

    @property
    def postponed(self) -> str:
        with self._lock:
            return self._taker.postponed if self._taker else ""

    @property
    def rejection(self) -> str:
        with self._lock:
            return self._taker.rejection if self._taker else ""

    def attach(self, fallback: settings_fallback.Fallback[settings_turns.V], reporter: reports.Reporter) -> None:
        reporter.needs_response = True
        self._taker, self._reporter = settings_turns.TurnTaker(fallback, self._name), reporter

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
        else:
            text = decision.reason and "waiting for a turn to restart with new settings"
        if text and text != self._announced:
            self._console.message(wording.escape_line_breaks(text))
        self._announced = text

    def send(self, ack: readers.Ack) -> float:
        with self._lock:
            turn = self._taker.describe(time.monotonic()) if self._taker else readers.Turn(name=self._name)
        acked = reports.post_ack(self._api, msgspec.structs.replace(ack, turn=turn))
        with self._lock:
            if self._taker is not None:
                self._taker.on_decision(turn, acked.turn or readers.TurnDecision())
        return acked.next_s
