"""Defines the ids of store members. An id consists of a random token, the member's server and its address.

The journal contains these ids, so the journal alone determines the members and their addresses. The members change
only when the store is handed over to a new Raft group.

Invariant: `parse_member(s.member) == s` for every `MemberId` `s`.
"""

import ipaddress
from collections.abc import Iterable

import msgspec

from tiercast import errors
from tiercast_core import names
from tiercast_core.support import dns_names

TOKEN_BYTES = 8


class MemberId(msgspec.Struct, frozen=True):
    """The parts of a store member's id: a random token, the member's server and its address. The members of a
    store that has been handed over or moved have such ids.
    """

    token: str
    server: names.ServerId
    address: str

    @property
    def member(self) -> str:
        """Return the member's id."""
        return f"{self.token}/{self.server}/{self.address}"


def parse_member(member: str) -> MemberId | None:
    """Split a store member's id into its token, server and address. Return None if the id is only a token.

    A newly created, restored or recovered store has a single member, whose id is only a token. Members get full ids
    when the store is handed over or moved.
    """
    parts = member.split("/")
    return MemberId(parts[0], names.ServerId(parts[1]), parts[2]) if len(parts) == 3 else None


def parse_members(members: Iterable[str]) -> tuple[MemberId, ...]:
    """Parse the ids of a group's members. Raises `DamagedError` if an id has no server and address."""
    result = {member: parse_member(member) for member in members}
    invalid = [member for member, member_id in result.items() if member_id is None]
    if invalid:
        raise errors.DamagedError(
            f"the id of the store member {invalid[0]} does not include a server id and an address"
        )
    return tuple(member_id for member_id in result.values() if member_id is not None)


def parse_addresses(text: str) -> dict[names.ServerName, str]:
    """Parse a list such as `c1=10.1.0.11,c2=10.1.0.12,c3=10.1.0.13`, and return the addresses by server name.
    Raises `UsageError` if the list is malformed or does not have 1, 3 or 5 members.
    """
    result: dict[names.ServerName, str] = {}
    for word in text.split(","):
        name, equals, address = word.strip().partition("=")
        if not name or not equals or names.ServerName(name) in result:
            raise errors.UsageError(
                f"the entry {word.strip()[:100]!r} in the list of members is malformed or repeated; each "
                "member must be listed once, as NAME=ADDRESS"
            )
        if problem := dns_names.find_problem(address):
            raise errors.UsageError(f"the address of {name} is invalid: {problem}")
        result[names.ServerName(name)] = address if dns_names.is_name(address) else str(ipaddress.ip_address(address))
    if len(result) not in {1, 3, 5}:
        raise errors.UsageError(f"a store must have 1, 3 or 5 members, not {len(result)}")
    return result
