"""Keeps the server's machine record up to date, and ends the probation of a machine to which the disk has moved."""

import pathlib

import anyio
import anyio.to_thread
import msgspec

from tiercast.common import limits, redaction
from tiercast_core import effects, names
from tiercast_core.hop import claims
from tiercast_core.host import logs, machine_record
from tiercast_core.propagation.child import subscriber

STEP_S = 600.0
_LOG = logs.Log("servershell")


class Probation:
    """The machine record of a running server agent."""

    def __init__(self, root: pathlib.Path, server_id: names.ServerId) -> None:
        self._root = root
        self._record = machine_record.current(root, server_id)
        self._stored = machine_record.load(root)
        self.claim = claims.from_record(self._record)
        if self._stored is not None and self._record.moves > self._stored.moves:
            _LOG.info("the server's directory was moved or copied from another machine")
        self._store()

    async def run(self, parent: subscriber.Subscriber, clock: effects.Clock) -> None:
        """Count the time for which the machine serves as the server. A rejection as a copy restarts the count."""
        rejections = parent.rejections_as_copy
        while self._record.probation_s > 0 or self._record != self._stored:
            await anyio.sleep(STEP_S)
            left_s = self._record.probation_s
            if left_s and parent.rejections_as_copy != rejections:
                left_s, rejections = machine_record.PROBATION_S, parent.rejections_as_copy
            elif _is_serving(parent, clock.monotonic()):
                left_s = max(0.0, left_s - STEP_S)
            self._record = msgspec.structs.replace(self._record, probation_s=left_s)
            self.claim = claims.from_record(self._record)
            await anyio.to_thread.run_sync(self._store)

    def _store(self) -> None:
        if self._record == self._stored:
            return
        try:
            machine_record.store(self._root, self._record)
        except OSError as problem:
            _LOG.warning("cannot record on which machine the server runs", reason=redaction.reason(problem))
        else:
            self._stored = self._record


def _is_serving(parent: subscriber.Subscriber, now: float) -> bool:
    """Return whether the coordinator would have rejected this machine if the original were connected. The coordinator
    does not see a server whose parent is another server agent.
    """
    is_seen = parent.parent is not None and parent.parent.port != limits.PORT_SHELL
    return is_seen and parent.freshness.is_live and not parent.freshness.is_coordinator_silent(now)
