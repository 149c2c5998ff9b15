"""Stores join tokens. Each record holds the token's creator, the server name, the expiry time, and the public key
of the machine that used the token.

A stolen copy of the store does not reveal a token's secret. The secret is derived from the certificate authority's
key, and that key is not in the store.

A token can be used with only one public key. An attempt with any other key is rejected, and the error gives the
reason.
"""

import msgspec

from coordinator.store import commands, port
from tiercast import errors
from tiercast_core import names

PREFIX = b"/private/joins/"
KEPT = 1000  # lines in any state; the oldest unusable ones are removed first
KEPT_S = 30 * 86400.0  # how long the state of an unusable line can be reported


class JoinToken(msgspec.Struct, frozen=True, array_like=True):
    """One join token. New fields must be added last and have a default."""

    id: str
    server: names.ServerName
    """The server name that the token is bound to, or an empty string."""
    author: str
    made: float
    expires: float
    key_digest: str = ""
    """The digest of the key that used the token."""
    server_id: names.ServerId = names.ServerId("")
    used: float = 0.0
    revoked: bool = False
    release: str = ""
    """The reference of the release that the token may download, or an empty string."""
    converts: bool = False
    """Whether the token is for a server that has joined already, and therefore permits only the download."""
    replaces: str = ""
    """If the token is for a new machine of an existing server, the digest of the old machine's key."""

    @property
    def key(self) -> bytes:
        return PREFIX + self.id.encode()

    def state(self, wall: float) -> str:
        """Return the join token's state: `used`, `revoked`, `expired` or `open`."""
        if self.key_digest:
            return "used"
        if self.revoked:
            return "revoked"
        return "expired" if wall >= self.expires else "open"


ENTRY = msgspec.msgpack.Decoder(JoinToken)


def put(join: JoinToken) -> commands.Put:
    return commands.put(join.key, msgspec.msgpack.encode(join))


async def read(store: port.Store, line_id: str) -> JoinToken | None:
    item = await store.get(PREFIX + line_id.encode())
    return None if item is None else ENTRY.decode(item.value)


async def scan(store: port.Store) -> list[JoinToken]:
    """Return all join tokens, newest first."""
    result = [ENTRY.decode(item.value) for item in (await store.scan(PREFIX)).items]
    return sorted(result, key=lambda join: (-join.made, join.id))


def prune_operations(every: list[JoinToken], wall: float) -> tuple[commands.Operation, ...]:
    """Return the operations that remove old join tokens to make space for a new one. Raises `NoSpaceError` if the
    limit is reached and all tokens are still usable.
    """
    unusable = [join for join in every if join.state(wall) != "open"]
    obsolete = [join for join in unusable if wall - max(join.expires, join.used) > KEPT_S]
    missing = len(every) - len(obsolete) - KEPT + 1
    if missing > 0:
        obsolete += [join for join in reversed(unusable) if join not in obsolete][:missing]
    if len(every) - len(obsolete) >= KEPT:
        raise errors.NoSpaceError(
            f"too many join tokens are still usable (limit {KEPT})",
            hint="list them with `tiercast token list`, and revoke some with `tiercast token revoke ID`",
        )
    return tuple(commands.delete(join.key) for join in obsolete)
