"""Defines the data that the coordinator keeps about each server: what a rollout expects of the server, and the
server's known state. Part of that state is also committed to the store. The module `convergence` maintains these
values.
"""

import dataclasses

import msgspec

from tiercast_core import names
from tiercast_core.propagation import sync_states
from tiercast_core.propagation.protocol import messages


class TargetServer(msgspec.Struct, frozen=True):
    """A server that the current rollout targets."""

    name: names.ServerName
    site: names.SiteName
    leaving: bool = False
    """Whether the document no longer lists the server, in which case it must ack `released`."""


class StoredState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The state of one server as the coordinator writes it to the store. A new leader uses this state to tell how
    long the server has been offline.
    """

    ack: messages.AckState | None
    last: float
    """The wall-clock time of the last message from the server."""
    owes: names.RolloutId = names.RolloutId("")
    """The id of a rollout that the server had not finished although it had been connected, or an empty string. In
    that rollout, the server counts as reachable or lost, not as offline.
    """
    oldest: names.Version = names.NO_VERSION
    """The oldest configuration version that the server may be running; see `Facts.oldest`."""
    linked: bool = False
    """Whether the server was connected when this state was written to the store. If so, the next leader assumes
    that the server stayed connected until the previous leader stopped, even if `last` is earlier.
    """


@dataclasses.dataclass(slots=True)
class Facts:
    """The coordinator's in-memory state for one server. This class is a dataclass because every ack updates it, and
    a `msgspec.Struct` is four times slower to update.
    """

    links: dict[names.LinkId, names.Epoch | None]
    """The server's connections, each with the epoch of the last ack on it. An ack is valid only while an open
    connection reports it.
    """
    ack: messages.AckState | None = None
    since: float = 0.0
    """The monotonic time at which `sync` last changed. For a disconnected server, it is the time of the server's
    last message.
    """
    silent: bool = False
    """Whether the server may already have been offline when the current revision was activated, and has not acked
    that revision.
    """
    latched: bool = False
    """Whether the server has been connected at any time since the current revision was activated."""
    done: bool = False
    """Whether the server has converged at least once in the current rollout."""
    oldest: names.Version = names.NO_VERSION
    """The oldest configuration version that the server may be running. This is the last version that the server
    acked, or the version that added the server to the document.

    The value is `NO_VERSION` if the version is unknown, or if the server has acked `released` and so runs no
    revision.
    """
    sync: sync_states.ServerSyncState = sync_states.ServerSyncState.UNKNOWN
    reachable: bool = False
    """Whether the server is currently included in the count of reachable servers."""
    remark: str = ""
    """The parent's warning about the server's connection, while the server is connected."""
    refused: str = ""
    """While the server is disconnected, the reason why its last connection attempt was denied."""
    asked: TargetServer | None = None
    """A copy of the server's entry in `Convergence.targets`, which saves a lookup in passes over all servers."""
    heard: bool = False
    """Whether this leader received `ack` from the server or its relay. If False, the ack was loaded from the store,
    where a previous leader had saved it.
    """
    before_stop: messages.AckState | None = None
    """The last ack that described the server's roles, if later acks no longer do. That happens during a shutdown,
    and for a few seconds after the server has accepted a revision.
    """

    @property
    def report(self) -> messages.AckState | None:
        """The ack that says what the server runs or last ran. A server that shuts down acks that its roles are no
        longer applied, so the ack from before the shutdown is used while the server is offline.
        """
        ack, before = self.ack, self.before_stop
        if self.links or ack is None or before is None or before.version != ack.version:
            return ack
        return before if _is_idle(ack) else ack

    def keep_ack_before_shutdown(self, ack: messages.AckState) -> None:
        """Remember the current ack before `ack` replaces it, if `ack` may come from a shutdown or from the start of a
        change.
        """
        known = self.ack
        if known is None or not _has_idle_part(ack):
            return
        is_shutdown = known.version == ack.version and _is_idle(ack) and not _is_idle(known)
        if is_shutdown or not _has_idle_part(known):
            self.before_stop = known

    def is_outdated_by(self, ack: messages.AckState) -> bool:
        """Return whether a newly received ack should replace the ack that the coordinator has for this server.

        An ack with a higher epoch (boot counter and sequence number) always replaces the known ack. If the epochs
        are equal, the known ack is replaced only if it may be incomplete. That can happen in two ways:

        - The known ack was loaded from the store, which omits the details.
        - A peer with an older protocol stored or relayed the known ack, and dropped the newer fields.
        """
        known = self.ack
        if known is None or ack.epoch != known.epoch:
            return known is None or ack.epoch > known.epoch
        has_more = len(ack.workers) > len(known.workers) or len(ack.applications) > len(known.applications)
        return not self.heard or ack.max_protocol > known.max_protocol or has_more


def is_downloading(facts: Facts) -> bool:
    """Return whether a connected server reports that it is downloading an artifact."""
    return bool(facts.links) and facts.ack is not None and facts.ack.code in messages.FETCHING


def _has_idle_part(ack: messages.AckState) -> bool:
    return _is_idle(ack) or any(map(_is_idle, ack.applications))


def _is_idle(ack: messages.AckState | messages.ApplicationAck) -> bool:
    return ack.level is messages.Level.ACCEPTED and ack.outcome is messages.Outcome.OK
