"""Chooses among the earlier revisions that the target names for this server's site. The module is pure.

While the newest revision waits for its window, a server runs an earlier one in three cases, in this order:

- It leaves an unconfirmed revision, and returns to the revision on which it was waiting for a release.
- It owes an urgent fix or an undo.
- It has missed the rotation of a secret that its site already uses, and the newest revision rotates the secret again
  or is still being downloaded.

In the last two cases, a canary runs the staged revision that has the same change, so that it keeps its release.
The choice needs neither the coordinator nor a connection.
"""

from collections.abc import Callable, Container, Mapping, Sequence

from nodeagent.servershell.restarts import owed_changes, rotation
from tiercast_core import names
from tiercast_core.document import expansion, secret_references
from tiercast_core.propagation import needs
from tiercast_core.propagation.protocol import objects

Excerpts = Callable[[names.Digest], expansion.Expanded | None]


class EarlierRevisionChoice:
    """Chooses an earlier revision for one application."""

    def __init__(self, available_items: Callable[[expansion.Expanded], Container[str]]) -> None:
        """`available_items` returns the artifacts and secrets for which a switch to a document need not wait."""
        self._available_items = available_items
        self._reports: Mapping[names.ServerName, rotation.Progress] = {}
        self._depends_on_partners = False

    def record_partner_reports(self, reports: Mapping[names.ServerName, rotation.Progress]) -> bool:
        """Record the progress of the servers that share a secret. Return whether the choice may have changed."""
        before, self._reports = self._reports, reports
        return self._depends_on_partners and reports != before

    def forget_partners(self) -> None:
        """Drop the reports, because the wait for which they were collected has ended."""
        self._reports, self._depends_on_partners = {}, False

    def choose(
        self,
        own: objects.Admission,
        switch: owed_changes.RevisionSwitch,
        stored: Sequence[objects.RevisionPointer],
        digests: tuple[names.Digest, names.Digest],
        excerpt: Excerpts,
    ) -> objects.RevisionPointer | None:
        """Return the one of the `stored` revisions that the server starts before it makes `switch`, or None. `digests`
        are the documents on either side of the switch.
        """
        by_number = {pointer.revision: pointer for pointer in stored}
        if pointer := by_number.get(
            switch.revision_to_return_to(own.name) or switch.with_staged_release(switch.postponed_fix(own))
        ):
            return pointer
        between = [
            one.pointer
            for one in switch.target.earlier_revisions
            if own.site in one.sites
            and one.pointer in stored
            and not one.instead_of
            and switch.runs.revision < one.pointer.revision < switch.desired.revision
        ]
        self._depends_on_partners = bool(between)
        current, newest = map(excerpt, digests)
        if not (between and self._reports and current and newest):
            return None
        later_pins = {one.pin for one in secret_references.of_server(newest, own.name)}
        for pointer in sorted(between, key=lambda one: one.revision, reverse=True):
            document = excerpt(pointer.digest)
            if document is None or (missed := rotation.for_switch(current, document, own.name)) is None:
                continue
            is_sooner = self._lacks_items(newest, own) and not self._lacks_items(document, own)
            if rotation.is_version_in_use(missed, self._reports, () if is_sooner else later_pins):
                return by_number.get(switch.with_staged_release(pointer.revision))
        return None

    def _lacks_items(self, document: expansion.Expanded, own: objects.Admission) -> bool:
        return any(needs.items(document, own.name).describe_missing(self._available_items(document)))
