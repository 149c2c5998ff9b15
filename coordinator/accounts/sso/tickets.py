"""Encrypts the state of an unfinished login into a ticket, which the client keeps until the user returns.

The coordinator stores nothing for an unfinished login. Anonymous callers therefore cannot fill the store, and
after a failover the next coordinator can finish the login, because all coordinators have the same keys.
"""

import base64
import contextlib
import hmac
from collections.abc import Sequence

import msgspec

from tiercast import errors
from tiercast_core.trust import secret_values

_PURPOSE = "tiercast/1 single sign-on ticket"


class PendingLogin(msgspec.Struct, frozen=True):
    """A login that has started and waits for the provider's redirect."""

    state: str
    nonce: str
    verifier: str
    """The code verifier of PKCE (RFC 7636)."""
    redirect_uri: str
    identity_source: tuple[str, ...]
    """The issuer, client id and claim names that were configured when the login started. The login fails if these
    settings have changed since.
    """
    expires: float

    def __repr__(self) -> str:
        return "Pending()"


def encrypt(keys: Sequence[bytes], pending: PendingLogin) -> str:
    """Encrypt the state of an unfinished login into a ticket for the client. `keys` are the coordinator's keys for
    secrets, newest first.
    """
    data = secret_values.encrypt(_derive_key(keys[0]), msgspec.msgpack.encode(pending), _PURPOSE)
    return base64.urlsafe_b64encode(data).decode()


def decrypt(keys: Sequence[bytes], ticket: str) -> PendingLogin | None:
    """Decrypt a ticket into the state of an unfinished login. Return None if this system did not issue the ticket."""
    for key in keys:
        with contextlib.suppress(errors.DamagedError, ValueError, msgspec.DecodeError):
            data = secret_values.decrypt(_derive_key(key), base64.urlsafe_b64decode(ticket), _PURPOSE)
            return msgspec.msgpack.decode(data, type=PendingLogin)
    return None


def _derive_key(key: bytes) -> bytes:
    return hmac.digest(key, _PURPOSE.encode(), "sha256")
