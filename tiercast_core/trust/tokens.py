"""Creates and checks API tokens of the form `tca_<id>_<secret>`. A token is displayed once and stored only as a
hash.

Unlike a password, a token needs only a plain sha256 hash, because its secret has 256 random bits and cannot be
guessed. A slow hash would slow down every request.

Invariant: tokens are compared in constant time.
"""

import hashlib
import hmac
import re

import msgspec

from tiercast_core import effects

ID_BYTES = 6
SECRET_BYTES = 32
_FORM = re.compile(rf"tca_([0-9a-f]{{{2 * ID_BYTES}}})_[0-9a-f]{{{2 * SECRET_BYTES}}}")


class Token(msgspec.Struct, frozen=True):
    """A newly created API token: its public id, and its full text, which is shown to the user only once."""

    id: str
    text: str

    def __repr__(self) -> str:
        return f"Token(id={self.id!r})"


def new_token(random: effects.Random) -> Token:
    identifier = random.token(ID_BYTES)
    return Token(identifier, f"tca_{identifier}_{random.token(SECRET_BYTES)}")


def public_id(text: str) -> str | None:
    """Return the public id within a token, or None if the text is not a token."""
    match = _FORM.fullmatch(text)
    return None if match is None else match[1]


def digest(text: str) -> str:
    """Return the digest to store for a token."""
    return hashlib.sha256(text.encode()).hexdigest()


def matches(text: str, stored: str) -> bool:
    """Return whether the digest of the token `text` equals the stored digest. The comparison takes constant time."""
    return hmac.compare_digest(digest(text), stored)
