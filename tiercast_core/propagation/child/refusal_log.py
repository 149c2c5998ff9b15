"""Logs a rejected object once per connection and reason, however often the object is offered.

Invariant: at most `KEPT` reasons are remembered per connection, so a faulty parent cannot exhaust memory.
"""

from tiercast_core import names
from tiercast_core.propagation.protocol import events

KEPT = 8  # reasons remembered per link


def warning(phrase: str, link: names.LinkId, detail: str) -> events.LogEntry:
    """Build a warning for the log."""
    return events.LogEntry(events.Severity.WARNING, phrase, {"link": link, "detail": detail})


class RejectionLog:
    """Remembers which rejections of signed objects have been logged for each connection, so that a repeated
    rejection is not logged again. Only the last `KEPT` rejections of a connection are remembered.
    """

    def __init__(self) -> None:
        self._reported: dict[names.LinkId, dict[str, None]] = {}

    def add(self, phrase: str, link: names.LinkId, detail: str) -> list[events.LogEntry]:
        """Record that a signed object was rejected. Return a list with the warning to log, or an empty list if the
        same rejection was already logged for this connection.
        """
        logged_reasons, reason = self._reported.setdefault(link, {}), f"{phrase}: {detail}"
        if reason in logged_reasons:
            return []
        if len(logged_reasons) >= KEPT:
            del logged_reasons[next(iter(logged_reasons))]
        logged_reasons[reason] = None
        return [warning(phrase, link, detail)]

    @property
    def last(self) -> str:
        """Return the latest reason for a rejection on an open connection, or an empty string if there is none."""
        return next((reason for report in self._reported.values() for reason in reversed(report)), "")

    def on_disconnect(self, link: names.LinkId) -> None:
        """Forget the rejections of a connection that has closed."""
        self._reported.pop(link, None)
