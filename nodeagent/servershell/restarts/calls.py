"""Keeps a caller and its callee on one address and port, if they run at one site and belong to different applications.
The module is pure.

The coordinator gives both the same window, but one of them can still switch first, for example to follow a shared
secret or because its stage has begun. The other application then no longer waits for its window. The rule depends only
on the documents, so it also holds while the site is offline and after a restart of the agent.

A side on another server is a partner, like another user of a secret (`rotation`), and reports its value when it is
asked. Such a call counts only while both roles stay on their servers, because a role that starts on another server need
not have waited for the new value. The second instance of a role with `standby_on` follows, but is never followed.
Roles are compared by identity, because the same switch may rename them.
"""

from collections.abc import Collection, Iterator, Mapping

import msgspec

from tiercast_core import names
from tiercast_core.document import expansion, topology
from tiercast_core.propagation.protocol import rotation_progress


class Position(msgspec.Struct, frozen=True):
    """The documents between which one application stands."""

    roles: tuple[expansion.PlacedRole, ...]
    """The roles that the application runs on this server."""
    current: expansion.Expanded
    desired: expansion.Expanded


class _RemoteCall(msgspec.Struct, frozen=True):
    """A call between a role of this server and another application's role on another server of the site."""

    own_role: names.RoleName
    other_role: names.RoleName
    other_server: names.ServerName
    reference: str
    may_lead: bool
    may_follow: bool


def settled_sides(
    current: expansion.Expanded, desired: expansion.Expanded, server: names.ServerName
) -> set[rotation_progress.CallSide]:
    """Return what an application with these two excerpts reports to its partners; see `Progress.calls`."""
    return {
        (call.own_role, call.reference, old)
        for call, old, new in _remote_values(current, desired, server)
        if old == new and call.may_lead
    }


class AwaitedCalls(msgspec.Struct, frozen=True):
    """The calls to and from other servers whose value one switch changes."""

    partners: Mapping[names.ServerName, str]
    """The address at which each of those servers listens once it has switched."""
    switched_sides: frozenset[rotation_progress.CallSide]
    """What those servers report once they have switched."""

    def must_follow(self, reported: Collection[rotation_progress.CallSide]) -> bool:
        """Return whether the other side of a call has switched."""
        return not self.switched_sides.isdisjoint(reported)


def for_switch(current: expansion.Expanded, desired: expansion.Expanded, server: names.ServerName) -> AwaitedCalls:
    """Return the calls whose value changes when an application switches between two of its excerpts."""
    partners, sides = {}, set()
    for call, old, new in _remote_values(current, desired, server):
        is_awaited = old != new and call.may_follow
        if is_awaited and (placement := topology.placement_of(desired.document, call.other_server)):
            partners[call.other_server] = placement.control_address
            sides.add((call.other_role, call.reference, new))
    return AwaitedCalls(partners, frozenset(sides))


def _remote_values(
    current: expansion.Expanded, desired: expansion.Expanded, server: names.ServerName
) -> Iterator[tuple[_RemoteCall, str, str]]:
    """Yield each call that both excerpts have, with its value in each of them."""
    before = dict(_remote_calls(current, server))
    for call, value in _remote_calls(desired, server) if before else ():
        if call in before:
            yield call, before[call], value


def _remote_calls(excerpt: expansion.Expanded, server: names.ServerName) -> Iterator[tuple[_RemoteCall, str]]:
    """In an application's excerpt, `by_server` has only the application's roles, whereas `roles` has all."""
    members = {role.name for hosted in excerpt.by_server.values() for role in hosted}
    for caller, callee, reference, value in _calls_between_instances(excerpt):
        own, other = (caller, callee) if caller.server == server else (callee, caller)
        if own.server == server != other.server and own.name in members and other.name not in members:
            assert other.server is not None
            sides = own.identity, other.identity, other.server
            yield _RemoteCall(*sides, reference, may_lead=not own.second, may_follow=not other.second), value


def _calls_between_instances(
    excerpt: expansion.Expanded,
) -> Iterator[tuple[expansion.PlacedRole, expansion.PlacedRole, str, str]]:
    """Yield each running caller with a running callee at its site, the reference and its value."""
    for caller in (*excerpt.roles.values(), *excerpt.seconds):
        for first, reference, value in expansion.calls_of(excerpt, caller) if caller.running else ():
            for callee in (first, *(one for one in excerpt.seconds if one.name == first.name)):
                if callee.running and callee.site == caller.site:
                    yield caller, callee, reference, value


def following_applications(positions: Mapping[str, Position]) -> set[str]:
    """Return the applications whose next revision has the value to which the other side of a call has already switched.
    An application does not follow to a value that the other side is about to leave.
    """
    result = set()
    for caller, reference, follower, leader in _local_calls(positions):
        behind, ahead = positions[follower], positions[leader]
        old, *new = (
            _value(document, caller, reference)
            for document in (behind.current, behind.desired, ahead.current, ahead.desired)
        )
        if None not in {old, *new} and old not in new and len(set(new)) == 1:
            result.add(follower)
    return result


def _local_calls(positions: Mapping[str, Position]) -> Iterator[tuple[expansion.PlacedRole, str, str, str]]:
    """Yield each caller with its reference, an application that may follow, and the application that it
    would follow.
    """
    hosted = {role.identity: (name, role) for name, one in positions.items() for role in one.roles}
    for name, one in positions.items():
        for caller in one.roles:
            for named, reference, _ in expansion.calls_of(one.current, caller):
                other, callee = hosted.get(named.identity, (name, named))
                if other != name and not callee.second:
                    yield caller, reference, name, other
                if other != name and not caller.second:
                    yield caller, reference, other, name


def _value(document: expansion.Expanded, caller: expansion.PlacedRole, reference: str) -> str | None:
    """Return the value of a reference, or None if the caller does not run on this server in the document. Otherwise, a
    team could start another team's waiting change by enabling or moving a caller.
    """
    for placed in (*document.roles.values(), *document.seconds):
        if placed.server == caller.server and placed.running and placed.identity == caller.identity:
            return {key: value for _, key, value in expansion.calls_of(document, placed)}.get(reference)
    return None
