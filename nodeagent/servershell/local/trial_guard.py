"""Protects a server during a staged change of settings: it gives up a trial that has cut the server off, and tells the
coordinator of an orderly shutdown, which would otherwise look the same.
"""

import math
from collections.abc import Awaitable, Callable
from typing import Final

import anyio
import msgspec

from tiercast.common import limits
from tiercast_core.hop.keys import replica
from tiercast_core.propagation.keys import reader_table, trials

GOODBYE_S: Final = 3.0  # by which a shutdown may be delayed
WATCHED_S: Final = 30.0  # the coordinator asks about the programs more often while a staged change is running


class TrialGuard:
    def __init__(self, copy: replica.Replica) -> None:
        self._copy, self._now = copy, copy.clock.monotonic
        self._watched_until = -math.inf
        self._goodbye_sent: anyio.Event | None = None

    async def run(self, heartbeat_s: Callable[[], float]) -> None:
        """Give up the trials once the coordinator has not confirmed the keys for too long. A connection to the site's
        relay is no proof of contact. `heartbeat_s` is the longer interval of a metered site.
        """
        copy = self._copy
        await copy.loaded.wait()
        began_at = self._now()
        while True:
            if copy.verified is None or not any(one.is_at_risk for one in copy.trials):
                await copy.change_event.wait()
                continue
            due_at = max(copy.verified.confirmed, began_at) + limits.TRIAL_SILENCE_S + heartbeat_s()
            await (anyio.sleep(due_at - self._now()) if self._now() < due_at else copy.rescue(trials.CUT_OFF))

    def complete(self, query: reader_table.Query, response: reader_table.ServerReaders) -> reader_table.ServerReaders:
        """Add what the coordinator must know about the server itself to a list of its programs."""
        if query.canary_s:
            self._watched_until = self._now() + WATCHED_S
        if self._goodbye_sent is not None:
            self._goodbye_sent.set()
        own = (one for one in self._copy.trials if reader_table.overlap(one.listed.folder.decode(), query.prefix))
        rescue = max((one.rescue for one in own), default="")
        return msgspec.structs.replace(response, is_stopping=self._goodbye_sent is not None, rescue=rescue)

    def owes_goodbye(self) -> bool:
        is_on_trial = any(one.is_at_risk for one in self._copy.trials)
        return self._goodbye_sent is None and (is_on_trial or self._now() < self._watched_until)

    async def say_goodbye(self, announce: Callable[[], Awaitable[object]]) -> None:
        """Announce the shutdown while the site's relay still runs. `announce` makes the coordinator ask this site."""
        sent = self._goodbye_sent = anyio.Event()
        await self._copy.note_orderly_stop()
        with anyio.move_on_after(GOODBYE_S):
            await announce()
            await sent.wait()
            await announce()  # the response shows that the goodbye, which went ahead of this request, has arrived
