"""Keeps a server from starting a revision that would drop the only current copy of a data set, or start a stale one.
The module is pure.

This is the last condition of every revision, so it also applies to a revert at a deadline and to a bundle, for which
the coordinator cannot be queried.
"""

from collections.abc import Callable, Iterable

from nodeagent.servershell.restarts import site_documents
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import applications, expansion, identities, standby
from tiercast_core.document.changes import data_sets
from tiercast_core.propagation import mirror
from tiercast_core.propagation.failover import departures, naming, records
from tiercast_core.propagation.protocol import objects

CHECK_S = 0.5
PATIENCE_S = 600.0
"""After this time without a handover, the server waits for its maintenance window and its turn again."""


class Guard:
    """Decides whether the data on this server allows a revision, and asks the voters for the handovers that
    it needs.
    """

    def __init__(
        self,
        body: Callable[[names.Digest], bytes | None],
        documents: site_documents.Documents | None = None,
        application: str = applications.DEFAULT,
    ) -> None:
        self.records: Callable[[], Iterable[records.Record]] = tuple
        """Returns the records of the failover sets in which this server takes part."""
        self.departures: dict[str, departures.RevisionPrerequisite] = {}
        """What the waiting revision needs from each set. The server's failover reports pass this on."""
        self.revision = 0
        self.reason = ""
        """Why `revision` may not start, or an empty string if no revision is held back."""
        self.deadline: float | None = None
        self._documents, self._application = documents or site_documents.Documents(body), application
        self._since = 0.0

    def has_data(self, own: objects.Admission | None, content: mirror.Content) -> bool:
        """Return whether the server's site has stateful programs, in which case any later revision may have to wait."""
        expanded = self._read(own, content)
        return expanded is not None and any(map(identities.is_stateful, expansion.programs(expanded)))

    def release(self) -> None:
        """Note that no revision is due."""
        self.departures, self.revision, self.reason, self.deadline = {}, 0, "", None

    def is_due(self, now: float) -> bool:
        """Return whether the waiting revision should be checked again."""
        return self.deadline is not None and now >= self.deadline

    def is_reminder_due(self, now: float) -> bool:
        """Return True once in every `PATIENCE_S` for which a revision is held back."""
        is_over = bool(self.reason) and now >= self._since + PATIENCE_S
        self._since = now if is_over else self._since
        return is_over

    def allows_switch(
        self, own: objects.Admission | None, current: mirror.Content, wanted: mirror.Content, now: float
    ) -> bool:
        """Return whether the server may go from the revision `current` to `wanted`."""
        self._since = self._since if self.reason else now
        self.release()
        if own is None or wanted.digest == current.digest:
            return True
        old, new = self._read(own, current), self._read(own, wanted)
        if old is None or new is None:
            return True
        for record in self.records():
            before, after = (
                self._documents.application_excerpt(one.digest, own, self._application) for one in (current, wanted)
            )
            if before and after and (departure := departures.pending(record, own.name, before, after)):
                self.departures[record.name] = departure
                self.reason = _describe_handover_wait(record, departure, naming.Names.from_revision(old))
        # A restored coordinator has not compared its revision with the one that runs here.
        is_restored = wanted.version.generation != current.version.generation
        if is_restored and not self.reason and (risk := data_sets.describe_data_risk_on(own.name, old, new)):
            self.reason = f"{risk}; apply a document that keeps this data, or override the rule"
        if self.reason:
            self.revision, self.deadline = wanted.version.revision, now + CHECK_S
        return not self.reason

    def _read(self, own: objects.Admission | None, content: mirror.Content) -> expansion.Expanded | None:
        is_placed = own is not None and own.state is objects.AdmissionState.PLACED
        return self._documents.site_excerpt(content.digest, own) if is_placed else None


def _describe_handover_wait(
    record: records.Record, departure: departures.RevisionPrerequisite, current: naming.Names
) -> str:
    record = current.record(record)
    title, successors = standby.display_name(record.name), [current.instance(one) for one in departure.heirs]
    if departure.is_last:
        return f"the voters of {title} must first agree that {record.holder} keeps the data"
    if record.holder in successors:
        return f"the handover to {record.successor or record.holder} must finish first"
    text = (
        f"{record.holder} has the current data of {title}, and must hand over to "
        f"{wording.listing(map(str, successors))} first"
    )
    if record.failure or set(successors).isdisjoint(record.synced):
        text += f"; {record.failure or 'no such standby is synced'}; see `tiercast switchover {title}`"
    return text
