"""Drains a parent before it stops: the parent keeps serving until its children have accepted its newest
configuration.
"""

from collections.abc import Iterable

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation.parent import publisher
from tiercast_core.propagation.protocol import messages


class Drain:
    """Tracks the wait for children to accept the newest configuration before a parent stops. The wait ends at most
    `limits.DRAIN_S` after `start`.
    """

    def __init__(self) -> None:
        self.deadline: float | None = None

    def start(self, now: float) -> None:
        """Start waiting for the children to accept the newest configuration. A call during the wait has no effect."""
        if self.deadline is None:
            self.deadline = now + limits.DRAIN_S

    def is_over(self, children: Iterable[publisher.Child], version: names.Version, now: float) -> bool:
        """Return whether the parent may stop now, because all connected servers are finished with the newest
        version or the wait has timed out. Only one call per drain returns True.
        """
        if self.deadline is None:
            return False
        if now < self.deadline and not all(_is_finished(child, version) for child in children):
            return False
        self.deadline = None
        return True


def _is_finished(child: publisher.Child, version: names.Version) -> bool:
    if child.admit.scope is not publisher.Scope.SERVER:
        return True
    ack = child.ack
    if ack is None:
        return False
    stays = ack.outcome is messages.Outcome.REFUSED or ack.code == messages.REVERTED
    # A server that waits for its window or its turn has stored the revision, although its ack names an earlier one.
    has_stored = ack.version.generation == version.generation and ack.awaited_revision >= version.revision
    return stays or has_stored or ack.version >= version
