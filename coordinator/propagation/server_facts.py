"""Defines the coordinator's data about each server: what a rollout expects of the server, its known state, and the
part of that state that is committed to the store. The module `convergence` maintains these values.
"""

import dataclasses

import msgspec

from coordinator import names
from coordinator.propagation import sync_words
from coordinator.propagation.protocol import messages


class Asked(msgspec.Struct, frozen=True):
    """A server that the current rollout targets."""

    name: names.ServerName
    site: names.SiteName
    leaving: bool = False
    """Whether the document no longer lists the server, in which case it must ack `released`."""


class Seen(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The committed state of one server, from which a new leader learns how long the server has been offline."""

    ack: messages.AckState | None
    last: float
    """The wall-clock time of the last message from the server."""
    owes: names.RolloutId = names.RolloutId("")
    """The rollout that the server did not finish although it was connected. Such a server counts as reachable or
    lost, not as offline.
    """
    oldest: names.Version = names.NO_VERSION
    """The oldest version that the server can have; see `Facts.oldest`."""
    linked: bool = False
    """Whether the server was connected when this state was committed. If so, the server is assumed to have stayed
    connected after `last`, until the leader that committed the state stopped.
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
    """Whether the server may have disconnected before the activation and has not acked this version."""
    latched: bool = False
    """Whether the server has been connected at any time since the activation."""
    done: bool = False
    """Whether the server has converged at least once under this target."""
    oldest: names.Version = names.NO_VERSION
    """The oldest version that the server can have: the last version that it acked, or the version that added the
    server.

    The value is `NO_VERSION` if the version is unknown, or if the server has acked `released` and so runs no
    revision.
    """
    sync: sync_words.Sync = sync_words.Sync.UNKNOWN
    reachable: bool = False
    """Whether the server is currently included in the count of reachable servers."""
    remark: str = ""
    """The parent's warning about the server's connection, while the server is connected."""
    refused: str = ""
    """Why the server's last connection attempt was denied, while it is disconnected."""
    asked: Asked | None = None
    """A copy of the server's entry in `Convergence.asked`, which saves a lookup in passes over all servers."""
    heard: bool = False
    """Whether `ack` arrived on a connection, as opposed to being loaded from what a previous leader committed."""

    def is_outdated_by(self, ack: messages.AckState) -> bool:
        """Return whether a newly received ack should replace the ack that the coordinator has for this server.

        An ack with a higher epoch always replaces the known ack. An ack with the same epoch replaces the known ack
        only if the known ack may be incomplete. That is possible because the store keeps no details, and because
        peers with protocol 1 drop newer fields when they store or relay an ack.
        """
        known = self.ack
        if known is None or ack.epoch != known.epoch:
            return known is None or ack.epoch > known.epoch
        return not self.heard or ack.speaks > known.speaks
