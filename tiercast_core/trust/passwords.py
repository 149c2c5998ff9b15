"""Hashes passwords with argon2id, in the PHC string format.

Hashing blocks (266 ms at 64 MiB) but releases the interpreter lock. Callers should therefore hash in a worker
thread, and limit the number of concurrent calls.

Invariants:

- A password is never checked against a stored hash whose cost parameters exceed Tiercast's own, wherever that hash
  came from.
- Checking the password of an unknown user takes as long as checking a wrong password.
"""

import re
import unicodedata

import msgspec
from cryptography import exceptions
from cryptography.hazmat.primitives.kdf import argon2

from tiercast import errors
from tiercast.common import limits
from tiercast_core import effects

SALT_BYTES = 16
DIGEST_BYTES = 32
_STORED = re.compile(
    r"\$argon2id\$v=19\$m=(\d{1,7}),t=(\d{1,2}),p=(\d)\$[A-Za-z0-9+/]{11,64}\$[A-Za-z0-9+/]{22,86}", re.ASCII
)
_NOBODYS = b"\0" * SALT_BYTES


class Cost(msgspec.Struct, frozen=True):
    """The argon2id parameters that determine the cost of one hash. Tests use a low cost."""

    memory_kib: int = limits.PASSWORD_MEMORY_KIB
    passes: int = limits.PASSWORD_PASSES
    lanes: int = 1


def validate(password: str, name: str) -> bytes:
    """Validate a new password and return the normalised bytes to hash. Raises `UsageError` if it is too short,
    too long or too easy to guess.
    """
    plain = unicodedata.normalize("NFKC", password)
    if not limits.PASSWORD_CHARACTERS_MIN <= len(plain) <= limits.PASSWORD_CHARACTERS:
        raise errors.UsageError(
            f"the password has too {'few' if len(plain) < limits.PASSWORD_CHARACTERS_MIN else 'many'} characters: "
            f"it must have {limits.PASSWORD_CHARACTERS_MIN} to {limits.PASSWORD_CHARACTERS}",
            hint="use a phrase of a few words, which is easy to remember and hard to guess",
        )
    if any(unicodedata.category(item) in {"Cc", "Cs"} for item in plain):
        raise errors.UsageError(
            "the password contains a control character or is not valid text",
            hint="use a single line of printable text",
        )
    if plain.casefold().strip() == name.casefold() or len(set(plain)) < 4:
        raise errors.UsageError(
            "this password is too easy to guess",
            hint="use a few words; a password must differ from the user name and have at least 4 different characters",
        )
    return _bytes(plain)


def hash_password(password: bytes, cost: Cost, random: effects.Random) -> str:
    """Hash a password that `validate` has accepted, and return the PHC string to store."""
    return _kdf(cost, bytes.fromhex(random.token(SALT_BYTES))).derive_phc_encoded(password)


def matches(password: str, stored: str, cost: Cost) -> bool:
    """Return whether the password matches the stored hash. If `stored` is empty, as it is for an unknown user,
    return False after taking as long as a real check.
    """
    candidate = _bytes(unicodedata.normalize("NFKC", password[: limits.PASSWORD_CHARACTERS + 1]))
    if not is_usable_hash(stored):
        _kdf(cost, _NOBODYS).derive(candidate)
        return False
    try:
        argon2.Argon2id.verify_phc_encoded(candidate, stored)
    except exceptions.InvalidKey:
        return False
    return True


def is_usable_hash(stored: str) -> bool:
    """Return whether a stored password hash may be used for a check. It must have Tiercast's format, and its cost
    parameters must not exceed those that Tiercast uses.
    """
    match = _STORED.fullmatch(stored)
    if match is None:
        return False
    memory, passes, lanes = (int(part) for part in match.groups())
    bounded = memory <= limits.PASSWORD_MEMORY_KIB and passes <= limits.PASSWORD_PASSES
    return bounded and 1 <= lanes <= memory // 8 and passes > 0


def _kdf(cost: Cost, salt: bytes) -> argon2.Argon2id:
    return argon2.Argon2id(
        salt=salt,
        length=DIGEST_BYTES,
        iterations=cost.passes,
        lanes=cost.lanes,
        memory_cost=cost.memory_kib,
    )


def _bytes(text: str) -> bytes:
    return text.encode(errors="surrogatepass")
