"""Lets the copies of a program on one server take turns, so that `keep` of them stay up. The module is pure.

The server switches to a revision as a whole. A copy whose turn has not come keeps the revision that it was last given,
and the server's ack does not report the new revision as ready until the last copy runs it. A copy that is down never
waits, because it has nothing to lose.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec

from nodeagent.servershell.workers import node
from tiercast_core import names
from tiercast_core.document import replica_sets, topology
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import messages

_Key = tuple[str, replica_sets.TurnGroup]
"""The application, and what the copies have in common."""


class _Given(msgspec.Struct, frozen=True):
    """What a worker process was last given."""

    content: mirror.Content
    planned: topology.Node
    claims: frozenset[str]
    keep: int | None = None
    """The `keep` of the change for which the process waits, or None if it does not wait."""


class CopyTurns:
    """Decides which worker processes keep their earlier revision for now."""

    def __init__(self, template_of: Callable[[names.RoleName], str], keep_of: Callable[[str], int]) -> None:
        """`keep_of` returns the `keep` of the last change that an application has started."""
        self._template_of, self._keep_of = template_of, keep_of
        self._given: dict[names.NodeName, _Given] = {}

    @property
    def waiting(self) -> dict[names.NodeName, mirror.Content]:
        """The revision of each worker process that waits for its turn."""
        return {name: given.content for name, given in self._given.items() if given.keep is not None}

    def advance(self, nodes: Mapping[names.NodeName, node.Node], contents: Mapping[str, mirror.Content]) -> None:
        """Give each copy whose turn has come the revision of its application. `contents` holds the revisions of the
        applications that may proceed.
        """
        groups: dict[_Key, list[node.Node]] = {}
        for _, item in sorted(nodes.items()):
            if (key := self._key(item)) is not None:
                groups.setdefault(key, []).append(item)
        copies = {item.name for group in groups.values() for item in group}
        self._given = {name: given for name, given in self._given.items() if name in copies}
        for (application, _), group in groups.items():
            if application in contents:
                self._advance_group(group, contents[application], self._keep_of(application))

    def _key(self, item: node.Node) -> _Key | None:
        if item.planned is None or len(item.planned.roles) != 1:
            return None
        role = item.planned.roles[0]
        group = replica_sets.turn_group(role, self._template_of(role.name))
        return None if group is None else (item.application, group)

    def _advance_group(self, group: Sequence[node.Node], content: mirror.Content, keep: int) -> None:
        serving = {item.name for item in group if self._is_serving(item)}
        may_wait = not self._exchanges_ports(group)
        for item in group:
            assert item.planned is not None
            given = self._given.get(item.name)
            if given is not None and given.planned != item.planned:
                # A later revision of another application must not end the turns.
                own_keep = keep if given.keep is None else given.keep
                is_needed = len(serving) - 1 < min(own_keep, len(group) - 1)
                if may_wait and item.name in serving and is_needed:
                    self._given[item.name] = msgspec.structs.replace(given, keep=own_keep)
                    continue
                serving.discard(item.name)
            self._given[item.name] = _Given(content, item.planned, frozenset(item.claims))

    def _is_serving(self, item: node.Node) -> bool:
        """Return whether a copy has dealt with the revision that it was given, and is up with it or with
        its fallback.
        """
        given, ack = self._given.get(item.name), item.ack
        if given is None or ack is None or ack.version != given.content.version:
            return False
        has_fallen_back = any(role.serves and role.outcome is not messages.Outcome.OK for role in ack.roles)
        return ack.level is messages.Level.READY or has_fallen_back

    def _exchanges_ports(self, group: Iterable[node.Node]) -> bool:
        """Return whether a copy takes over the port of another, which must then stop at the same time."""
        known = [(item, self._given[item.name]) for item in group if item.name in self._given]
        held = frozenset[str]().union(*(given.claims for _, given in known))
        return any(not held.isdisjoint(item.claims - given.claims) for item, given in known)
