"""Decides what a member with an empty volume does. The module is pure.

The member asks all others in rounds, and begins a round only after the previous one has ended. An empty member responds
with a random `period`, which changes whenever it restarts or tries to join, and it does not respond while it joins.

Invariant: only the first member creates a system, and only if every other member has reported the same period in two
consecutive rounds. All volumes were then empty at one moment between the rounds, so no system is left that a member
could join. One round would not prove that: a member might join after its response, through a member that loses its
volume before its own response. Silence never counts as an empty volume.
"""

from collections.abc import Mapping, Sequence

import msgspec

LOST_MAJORITY = (
    "most members have lost their volumes, so the cluster cannot continue by itself; restore the volumes, or run "
    "`tiercast store recover` on a remaining volume as the manual's page 'Run a cluster in containers' describes"
)


class Response(msgspec.Struct, frozen=True):
    """What one member says about itself. Only `reason` is set if it has not responded."""

    period: str = ""
    """Set if the member's volume is empty."""
    coordinators: int = 0
    """If the member belongs to a system, the number of coordinators in its document."""
    token: str = ""
    """A join token, from the active coordinator."""
    reason: str = ""
    """Why there is neither a period nor a token."""
    is_recovered: bool = False
    """Whether the member leads a store of its own, although its document has several coordinators."""

    def __repr__(self) -> str:
        return f"Response(period={self.period!r}, reason={self.reason!r})"


class Create(msgspec.Struct, frozen=True):
    """Create the system."""


class Join(msgspec.Struct, frozen=True):
    """Join with the token of this member."""

    member: str


class Wait(msgspec.Struct, frozen=True):
    """Begin another round."""

    reason: str


class EmptyMember:
    """The decisions of one member during one period."""

    def __init__(self, own: str, members: Sequence[str]) -> None:
        self._own, self._first = own, min(members)
        self.others = tuple(sorted(set(members) - {own}))
        self._earlier: Mapping[str, str] = {}

    def decide(self, responses: Mapping[str, Response]) -> Create | Join | Wait:
        """Handle the end of a round. `responses` has an entry for each of `others`."""
        periods = {name: responses[name].period for name in self.others if responses[name].period}
        earlier, self._earlier = self._earlier, periods
        if inviting := [name for name in self.others if responses[name].token]:
            return Join(inviting[0])
        if len(periods) == len(self.others):
            if self._own == self._first and periods == earlier:
                return Create()
            return Wait(f"all volumes are empty, so {self._first} creates the cluster")
        if recovered := [name for name in self.others if responses[name].is_recovered]:
            lost = ",".join(sorted(name.partition(".")[0] for name in {self._own, *self.others} - {recovered[0]}))
            command = f"tiercast apply --remove-coordinators {lost} --strand {lost}"
            return Wait(f"{recovered[0]} has recovered the store; to let the other members join, run `{command}` there")
        is_majority_empty = 2 * (len(periods) + 1) > len(self.others) + 1
        if is_majority_empty and any(responses[name].coordinators > 1 for name in self.others):
            return Wait(LOST_MAJORITY)
        return Wait("; ".join(f"{name}: {responses[name].reason}" for name in self.others if name not in periods))
