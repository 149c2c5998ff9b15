"""Holds a copy of the stored tokens, and when each was used. This module does no I/O."""

from collections.abc import Collection

import msgspec

from coordinator.auth import accounts

USES = b"/private/token-uses/"


class TokenUse(msgspec.Struct, frozen=True):
    """When a token was first and last used, as Unix time."""

    first: float
    last: float
    by_certificate: bool = False
    """Whether a client has presented a certificate that represents the token."""


class TokenTable:
    """The API tokens and login tokens, by ID. Sessions of single sign-on are not included."""

    def __init__(self) -> None:
        self.is_loaded = False
        self.records: dict[str, accounts.TokenRecord] = {}
        self.uses: dict[str, TokenUse] = {}
        self.seen: set[str] = set()
        """The tokens that have been accepted since the last call of `update_uses`. Every request adds to the set."""
        self.seen_certificates: set[str] = set()

    def update_uses(self, wall: float) -> None:
        """Record the tokens that have been seen as used now, and forget the uses of deleted tokens."""
        if not self.is_loaded:
            return
        for token in self.seen | self.seen_certificates:
            before = self.uses.get(token, TokenUse(wall, wall))
            self.uses[token] = TokenUse(before.first, wall, before.by_certificate or token in self.seen_certificates)
        self.seen, self.seen_certificates = set(), set()
        for token in self.uses.keys() - self.records.keys():
            del self.uses[token]

    def has_certificate(self, record: accounts.TokenRecord, listed_at_relays: Collection[str]) -> bool:
        """Return whether a certificate expires with this token. If the token's record is too old to say so, a token
        that a relay lists is assumed to have one.
        """
        if record.has_certificate is not None:
            return record.has_certificate
        use = self.uses.get(record.id)
        return record.id in listed_at_relays or (use is not None and use.by_certificate)
