"""Creates and checks API tokens of the form `tca_<id>_<secret>`. A token is displayed once and stored only as a
hash.

A plain sha256 is enough, unlike for a password, because the secret has 256 random bits and cannot be guessed. A
slow hash would slow down every request.

Invariant: tokens are compared in constant time.
"""

import hashlib
import hmac
import re

import msgspec

from coordinator import effects

ID_BYTES = 6
SECRET_BYTES = 32
_FORM = re.compile(rf"tca_([0-9a-f]{{{2 * ID_BYTES}}})_[0-9a-f]{{{2 * SECRET_BYTES}}}")


class Token(msgspec.Struct, frozen=True):
    """A new token: its public id and the whole text, which is shown once."""

    id: str
    text: str

    def __repr__(self) -> str:
        return f"Token(id={self.id!r})"


def new_token(random: effects.Random) -> Token:
    identifier = random.token(ID_BYTES)
    return Token(identifier, f"tca_{identifier}_{random.token(SECRET_BYTES)}")


def identifier(text: str) -> str | None:
    """Return the public id within a token, or None if the text is not a token."""
    match = _FORM.fullmatch(text)
    return None if match is None else match[1]


def digest(text: str) -> str:
    """Return the digest to store for a token."""
    return hashlib.sha256(text.encode()).hexdigest()


def matches(text: str, stored: str) -> bool:
    """Return whether the text is the token that has the stored digest."""
    return hmac.compare_digest(digest(text), stored)
