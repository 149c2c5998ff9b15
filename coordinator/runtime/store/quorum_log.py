"""Logs when a coordinator loses and regains the store's quorum."""

from typing import Final

from tiercast_core import effects
from tiercast_core.host import logs

REPEAT_S: Final = 10.0
START_S: Final = 30.0  # the members of a cluster that is starting wait for each other

_LOG = logs.Log("mic")


class QuorumLog:
    """Warns for as long as a coordinator cannot confirm its reads with a quorum."""

    def __init__(self, clock: effects.Clock) -> None:
        self._clock = clock
        self._lost_at: float | None = None
        self._warned_at: float | None = None

    def record_failure(self, reason: str, *, had_quorum: bool) -> None:
        now = self._clock.monotonic()
        if self._lost_at is None:
            self._lost_at = now
        if self._warned_at is None:
            is_due = had_quorum or now - self._lost_at >= START_S
        else:
            is_due = now - self._warned_at >= REPEAT_S
        if is_due:
            self._warned_at = now
            _LOG.warning("cannot read with a quorum of the store", reason=reason, duration_s=round(now - self._lost_at))

    def record_success(self) -> None:
        if self._lost_at is not None and self._warned_at is not None:
            _LOG.info("the store has a quorum again", duration_s=round(self._clock.monotonic() - self._lost_at))
        self._lost_at = self._warned_at = None
