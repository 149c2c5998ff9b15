"""Maintains the stored secrets.

When the active revision stops using a secret, this module records which version was last in use. After a key
rotation, this module re-encrypts all secrets.
"""

import msgspec

from coordinator.request import context
from coordinator.secrets import records, revisions
from coordinator.state import state
from coordinator.store import commands
from tiercast_core.document import secret_references
from tiercast_core.host import logs

CHECK_KEY_S = 5.0

_LOG = logs.Log("mic")


class _EncryptionStatus:
    """Remembers the id of an encryption key once all stored secrets are known to be encrypted with that key."""

    key_id = ""


async def last_used_version_writes(ctx: context.RequestContext, after: state.State) -> list[commands.Operation]:
    """For each secret that the next revision stops using, return the writes that record which version was last in
    use.
    """
    before = {} if after.expanded is ctx.state.expanded else revisions.active_pins(ctx)
    unused = before.keys() - secret_references.newest_versions(after.expanded).keys() if before else ()
    stored = await records.load(ctx) if unused else {}
    return [
        records.put(msgspec.structs.replace(stored[name], current=before[name].version))
        for name in sorted(unused)
        if name in stored
        and stored[name].current != before[name].version
        and stored[name].version_by_pin(before[name].pin)
    ]


async def reencrypt(ctx: context.RequestContext) -> float:
    """Re-encrypt all stored secrets with the newest key after a key rotation, and return the seconds until the next
    check. Raises the error of the store if the commit fails.
    """
    encrypted, key_id = ctx.component(_EncryptionStatus), records.newest_key_id(ctx)
    if encrypted.key_id != key_id:
        for name, secret in (await records.load(ctx)).items():
            if any(version.key_id != key_id for version in secret.versions):
                await _reencrypt_secret(ctx, name)
        encrypted.key_id = key_id
    return CHECK_KEY_S


async def _reencrypt_secret(ctx: context.RequestContext, name: str) -> None:
    async with ctx.component(records.Lock).writing, ctx.write_lock:
        secret, key_id = await records.get(ctx, name), records.newest_key_id(ctx)
        if secret is None:
            return
        operations: list[commands.Operation] = []
        versions = list(secret.versions)
        for index, version in enumerate(secret.versions):
            payload = await records.read_decrypted_payload(ctx, version.pin)
            if payload is None:
                _LOG.warning("cannot decrypt a secret with any known key", name=name, version=version.number)
            else:
                operations += records.put_payload(ctx, version.pin, payload)
                versions[index] = msgspec.structs.replace(version, key_id=key_id)
        if operations:
            entry = records.put(msgspec.structs.replace(secret, versions=tuple(versions)))
            await ctx.commit(context.Change((*operations, entry), ctx.state))
