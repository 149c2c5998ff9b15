"""Computes which revision each server should run during a staged rollout, or while a revision is unconfirmed. This
module does no I/O.

Invariants:

- The result agrees with what `effective.running_revision` returns on the server itself.
- A server that has reverted automatically is recognised by its ack.
- Servers that should already run the next revision are counted separately, so that their failures do not count
  against the active revision.
"""

from collections.abc import Collection, Container, Iterable, Mapping

from tiercast_core import names
from tiercast_core.propagation import server_facts, sync_states
from tiercast_core.propagation.protocol import by_application, effective, messages, objects

Runs = tuple[names.Version, names.Digest]


class ExpectedRevisions:
    """Determines which revision each server should run under the current signed target. The object is falsy if
    every server should run the active revision.
    """

    def __init__(self, target: objects.Target | None = None, applications: Collection[str] = ()) -> None:
        """A server is expected to run the prepared revision if all the `applications` must. The default is
        every one.
        """
        wanted = applications or by_application.application_names(target) or ("",)
        self._views = (
            () if target is None else tuple(by_application.target_for_application(target, name) for name in wanted)
        )
        staged = target is not None and (all(one.early for one in self._views) or target.unconfirmed is not None)
        self._target = target if staged else None
        self._ahead: dict[names.ServerId, tuple[sync_states.ServerSyncState, bool]] = {}
        """The servers that a staged rollout has reached, each with its rollout state and whether it is reachable."""
        self._counts: dict[sync_states.ServerSyncState, int] = dict.fromkeys(sync_states.WORST_FIRST, 0)
        self._reachable = 0

    def __bool__(self) -> bool:
        return self._target is not None

    def for_server(self, server: names.ServerId, site: names.SiteName) -> Runs | None:
        """Return the version and digest of the prepared revision if a staged rollout has already reached this
        server. Return None if the server should run the active revision.
        """
        target = self._target
        if target is None or target.prepared is None:
            return None
        if not all(effective.is_reached_by_staged_rollout(one, server, site) for one in self._views):
            return None
        return effective.version(target, target.prepared), target.prepared.digest

    def changed_servers(
        self, before: ExpectedRevisions, servers: Iterable[tuple[names.ServerId, names.SiteName]]
    ) -> tuple[names.ServerId, ...]:
        """Return the servers whose expected revision has changed. `before` is the `ExpectedRevisions` object for the
        previous signed target.
        """
        if not self and not before:
            return ()
        return tuple(
            server for server, site in servers if self.for_server(server, site) != before.for_server(server, site)
        )

    def has_reverted(self, ack: messages.AckState | None) -> bool:
        """Return whether the ack comes from a server that has reverted to the previous revision because the new
        revision was not confirmed in time, or from a pilot that has left its trial.
        """
        target = self._target
        if ack is None or target is None or ack.code != messages.REVERTED:
            return False
        if (unconfirmed := target.unconfirmed) is None:
            return any(one.early is not None and one.early.is_on_trial for one in self._views)
        if any(one.waiting.revision == ack.version.revision for one in target.returns):
            return True
        return (ack.version.revision, ack.digest) == (
            unconfirmed.previous.revision,
            unconfirmed.previous.digest,
        )

    # --- counts -----------------------------------------------------------------------------------------------------

    def count(self, server: names.ServerId, site: names.SiteName, facts: server_facts.Facts) -> None:
        """Update the server counts of a staged rollout with the current state of one server."""
        self._drop(server)
        if self.for_server(server, site) is not None:
            self._ahead[server] = facts.sync, facts.reachable
            self._counts[facts.sync] += 1
            self._reachable += facts.reachable

    def _drop(self, server: names.ServerId) -> None:
        if server in self._ahead:
            sync, reachable = self._ahead.pop(server)
            self._counts[sync] -= 1
            self._reachable -= reachable

    def retain(self, asked: Container[names.ServerId]) -> None:
        """Stop counting the servers that the rollout no longer targets. `asked` contains the servers that it still
        targets.
        """
        for server in [one for one in self._ahead if one not in asked]:
            self._drop(server)

    def is_reached_by_staged_rollout(self, server: names.ServerId) -> bool:
        """Return whether a staged rollout has reached this server, so that it should already run the next revision."""
        return server in self._ahead

    @property
    def reached_servers_summary(self) -> sync_states.Summary:
        """Return a rollout summary for the servers that a staged rollout has already reached."""
        return sync_states.summary(self._counts, self._reachable, len(self._ahead))

    @property
    def reached_count(self) -> int:
        """The number of servers that a staged rollout has reached, which `unreached_servers_summary` omits."""
        return len(self._ahead)

    def unreached_servers_summary(
        self, counts: Mapping[sync_states.ServerSyncState, int], reachable: int, asked: int
    ) -> sync_states.Summary:
        """Summarise the servers that a staged rollout has not reached yet. These servers should still run the
        active revision. The arguments are the totals for all servers.
        """
        if not self._ahead:
            return sync_states.summary(counts, reachable, asked)
        if asked == len(self._ahead):  # the last stage before the revision becomes active
            return sync_states.Summary(sync_states.RolloutState.CONVERGED, 0, 0, 0)
        rest = {sync: number - self._counts[sync] for sync, number in counts.items()}
        return sync_states.summary(rest, reachable - self._reachable, asked - len(self._ahead))
