"""Defines the messages with which the coordinator sends the clients of a web role to another address."""

import msgspec

LISTED = 100
"""The maximum number of clients in one response."""


class Redirect(msgspec.Struct, frozen=True):
    """Tells a web role that a migration is about to close an address of the API. The role's former addresses always
    count as closing.
    """

    successor: str = ""
    """The URL that replaces all addresses of the role, or an empty string if the role keeps its current address."""


class Client(msgspec.Struct, frozen=True, order=True):
    """The programs that use one token from one IP address."""

    source: str
    token_id: str


class Remaining(msgspec.Struct, frozen=True):
    """The clients that are connected to a closing address, or that have used one since the previous request."""

    clients: tuple[Client, ...] = ()
