"""Stores secrets in the coordinator's store, as an index entry for each secret and an encrypted value for each
version.

Invariant: no value is written to the store unencrypted, and neither is the encryption key. That key is kept with
the certificate authority's keys.
"""

import contextlib
from collections.abc import Collection

import anyio
import msgspec

from coordinator.request import context
from coordinator.state import chunks, secret_index
from coordinator.store import commands
from tiercast import errors
from tiercast_core.trust import secret_values

VALUES = b"/private/secrets/values/"
REMOVED = b"/private/secrets/removed/"
"""An empty key for each name whose secret has ever been removed."""


class Lock:
    """Serialises changes to the index of secrets. This separate lock is needed because the rotation of a secret
    does not hold `write_lock` for its whole duration. Acquire this lock before `write_lock`.
    """

    def __init__(self) -> None:
        self.writing = anyio.Lock()


async def load(ctx: context.RequestContext, prefix: str = "") -> dict[str, secret_index.Secret]:
    """Return the secrets whose names have this prefix."""
    items = (await ctx.store.scan(secret_index.PREFIX + prefix.encode(errors="replace"))).items
    return {secret.name: secret for secret in (secret_index.SECRET.decode(item.value) for item in items)}


async def get(ctx: context.RequestContext, name: str) -> secret_index.Secret | None:
    item = await ctx.store.get(secret_index.PREFIX + name.encode())
    return None if item is None else secret_index.SECRET.decode(item.value)


async def read_decrypted_payload(ctx: context.RequestContext, pin: str) -> bytes | None:
    """Return the decrypted payload of the secret version that `pin` identifies. Return None if the store lacks that
    version or no known key decrypts it.
    """
    data = await chunks.read(ctx.store, _value_prefix(pin))
    if data is not None:
        for key in ctx.deps.authority.secret_keys():
            with contextlib.suppress(errors.DamagedError):
                return secret_values.decrypt(key, data, pin)
    return None


def newest_key_id(ctx: context.RequestContext) -> str:
    return secret_values.key_id(ctx.deps.authority.secret_keys()[0])


def put_payload(ctx: context.RequestContext, pin: str, data: bytes) -> tuple[commands.Operation, ...]:
    """Encrypt the payload of a secret version with the newest key, and return the writes that store it."""
    return chunks.chunk_write_operations(
        _value_prefix(pin), secret_values.encrypt(ctx.deps.authority.secret_keys()[0], data, pin)
    )


def put(secret: secret_index.Secret) -> commands.Operation:
    return commands.put(secret_index.PREFIX + secret.name.encode(), msgspec.msgpack.encode(secret))


def delete_versions(versions: Collection[secret_index.Version]) -> tuple[commands.Operation, ...]:
    return tuple(commands.delete_prefix(_value_prefix(version.pin)) for version in versions)


def delete(secret: secret_index.Secret) -> tuple[commands.Operation, ...]:
    name = secret.name.encode()
    mark = commands.put(REMOVED + name, b"")
    return (commands.delete(secret_index.PREFIX + name), mark, *delete_versions(secret.versions))


async def list_removed(ctx: context.RequestContext, prefix: str, limit: int) -> list[str]:
    """Return the first names with this prefix whose secrets have been removed. They may have been set again."""
    items = (await ctx.store.scan(REMOVED + prefix.encode(errors="replace"), limit=limit)).items
    return [item.key.removeprefix(REMOVED).decode() for item in items]


def _value_prefix(pin: str) -> bytes:
    return VALUES + pin.encode() + b"/"
