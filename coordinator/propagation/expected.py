"""Computes which revision each server should run during a staged rollout or an unconfirmed revision. This module
does no I/O.

Invariants: the result agrees with what `effective.running` returns on the server itself. A server that reverted
automatically is recognised by its ack. Servers that should already run the next revision are counted separately,
so that their failures do not count against the active revision.
"""

from collections.abc import Container, Iterable, Mapping

from coordinator import names
from coordinator.propagation import server_facts, sync_words
from coordinator.propagation.protocol import effective, messages, objects

Runs = tuple[names.Version, names.Digest]


class Expected:
    """The expected revisions under one target. The object is falsy if every server should run the active
    revision.
    """

    def __init__(self, target: objects.Target | None = None) -> None:
        staged = target is not None and (target.early is not None or target.unconfirmed is not None)
        self._target = target if staged else None
        self._ahead: dict[names.ServerId, tuple[sync_words.Sync, bool]] = {}
        """The servers that should run the next revision: their state, and whether they are reachable."""
        self._counts: dict[sync_words.Sync, int] = dict.fromkeys(sync_words.WORST_FIRST, 0)
        self._reachable = 0

    def __bool__(self) -> bool:
        return self._target is not None

    def of(
        self, server: names.ServerId, site: names.SiteName, ack: messages.AckState | None = None
    ) -> Runs | None:
        """Return the prepared revision if this server should already run it, or None if it should run the active
        one.

        `ack` is the server's last ack. It shows whether the server's version is too old for staged rollouts.
        """
        target = self._target
        if target is None or target.prepared is None or not effective.is_early(target, server, site):
            return None
        if ack is not None and ack.speaks < effective.SINCE:
            return None
        return effective.version(target, target.prepared), target.prepared.digest

    def changed(
        self, before: "Expected", servers: Iterable[tuple[names.ServerId, names.SiteName]]
    ) -> tuple[names.ServerId, ...]:
        """Return the servers whose expected revision differs from that in `before`."""
        if not self and not before:
            return ()
        return tuple(server for server, site in servers if self.of(server, site) != before.of(server, site))

    def reverted(self, ack: messages.AckState | None) -> bool:
        """Return whether the ack comes from a server that reverted because the confirmation did not arrive in
        time.
        """
        unconfirmed = None if self._target is None else self._target.unconfirmed
        if ack is None or unconfirmed is None or ack.code != messages.REVERTED:
            return False
        return (ack.version.revision, ack.digest) == (
            unconfirmed.previous.revision,
            unconfirmed.previous.digest,
        )

    # --- counts -----------------------------------------------------------------------------------------------------

    def count(self, server: names.ServerId, site: names.SiteName, facts: server_facts.Facts) -> None:
        """Update the counts with the current state of a targeted server."""
        self._drop(server)
        if self.of(server, site, facts.ack) is not None:
            self._ahead[server] = facts.sync, facts.reachable
            self._counts[facts.sync] += 1
            self._reachable += facts.reachable

    def _drop(self, server: names.ServerId) -> None:
        if server in self._ahead:
            sync, reachable = self._ahead.pop(server)
            self._counts[sync] -= 1
            self._reachable -= reachable

    def keep(self, asked: Container[names.ServerId]) -> None:
        """Forget the servers that are no longer targeted."""
        for server in [one for one in self._ahead if one not in asked]:
            self._drop(server)

    def is_ahead(self, server: names.ServerId) -> bool:
        """Return whether the server should already run the next revision."""
        return server in self._ahead

    @property
    def ahead(self) -> sync_words.Summary:
        """Return the counts for the servers that should run the next revision."""
        return sync_words.summary(self._counts, self._reachable, len(self._ahead))

    def others(self, counts: Mapping[sync_words.Sync, int], reachable: int, asked: int) -> sync_words.Summary:
        """Return the counts for the servers that should run the active revision, given the counts for all
        servers.
        """
        if not self._ahead:
            return sync_words.summary(counts, reachable, asked)
        if asked == len(self._ahead):  # the last stage before the revision becomes active
            return sync_words.Summary(sync_words.RolloutState.CONVERGED, 0, 0, 0)
        rest = {sync: number - self._counts[sync] for sync, number in counts.items()}
        return sync_words.summary(rest, reachable - self._reachable, asked - len(self._ahead))
