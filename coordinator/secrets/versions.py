"""Builds new versions of secrets, and the writes that store them. The caller commits the writes."""

import hmac
from collections.abc import Collection, Mapping

import msgspec

from coordinator.request import context
from coordinator.secrets import records
from coordinator.state import secret_index
from coordinator.store import commands
from tiercast import errors
from tiercast.common import limits
from tiercast_core.document import secret_references
from tiercast_core.trust import secret_values


class VersionToRollOut(msgspec.Struct, frozen=True):
    """The version of a secret that a change rolls out."""

    secret: secret_index.Secret
    version: secret_index.Version
    operations: tuple[commands.Operation, ...] = ()
    """The writes that store the secret's version. They are committed together with the revision."""


async def version_for_value(
    ctx: context.RequestContext,
    author: str,
    secret: secret_index.Secret,
    value: bytes,
    active: secret_references.Reference | None,
    in_use: Collection[str],
) -> VersionToRollOut:
    """Return the secret version for a value, and the writes that store that version. `in_use` lists the pins that
    must be kept.

    If the current or the newest version already has the value, that version is reused. No version is therefore
    added if a request is repeated, or if an aborted rotation is tried again.
    """
    current = effective_version(secret, active)
    for version in filter(None, (current, *secret.versions[-1:])):
        payload = await records.read_decrypted_payload(ctx, version.pin)
        if payload is not None and hmac.compare_digest(secret_values.value_of(payload), value):
            return VersionToRollOut(secret, version)
    oldest = secret.versions[: max(0, len(secret.versions) + 1 - limits.SECRET_VERSIONS)]
    dropped = [one for one in oldest if one != current and one.pin not in in_use]
    number = 1 + max([0 if active is None else active.version, *(one.number for one in secret.versions)])
    kept = secret_index.Secret(secret.name, number, tuple(one for one in secret.versions if one not in dropped))
    return _add_version(ctx, author, kept, value, records.delete_versions(dropped))


def generate_first(ctx: context.RequestContext, author: str, name: str) -> VersionToRollOut:
    """Return the first version of a secret that a role wants to have generated.

    The value depends on the latest revision, so a plan and the apply that follows it get the same document.
    """
    occasion = f"revision {ctx.state.version.generation}.{max(ctx.state.records, default=0)}"
    value = secret_values.password(ctx.deps.authority.secret_keys()[0], name, occasion)
    return _add_version(ctx, author, secret_index.Secret(name, 1, ()), value, ())


def _add_version(
    ctx: context.RequestContext,
    author: str,
    secret: secret_index.Secret,
    value: bytes,
    deletions: tuple[commands.Operation, ...],
) -> VersionToRollOut:
    """Add a value to a secret as the version `secret.current`."""
    key = ctx.deps.authority.secret_keys()[0]
    payload = secret_values.derived_payload(key, secret.name, secret.current, value)
    version = index_entry(ctx, author, secret.current, payload)
    secret = msgspec.structs.replace(secret, versions=(*secret.versions, version))
    return VersionToRollOut(
        secret, version, (*records.put_payload(ctx, version.pin, payload), *deletions, records.put(secret))
    )


def effective_version(
    secret: secret_index.Secret, active: secret_references.Reference | None
) -> secret_index.Version | None:
    """Return the version that the active revision uses or, for an unused secret, the version that a role would get."""
    return secret.version(secret.current) if active is None else secret.version_by_pin(active.pin)


def index_entry(ctx: context.RequestContext, author: str, number: int, payload: bytes) -> secret_index.Version:
    """Return the index entry of a version."""
    value, pin = secret_values.value_of(payload), secret_values.pin_of(number, payload)
    fits_environment = b"\0" not in value and len(value) <= limits.SECRET_ENVIRONMENT_BYTES
    return secret_index.Version(
        number, pin, records.newest_key_id(ctx), len(payload), fits_environment, author, ctx.clock.wall()
    )


def check_fits_transaction(count: int, hint: str) -> None:
    """Raise `TooLargeError` if one change would write more secrets than fit into a transaction."""
    if count > limits.SECRETS_PER_CHANGE:
        raise errors.TooLargeError(
            f"too many secrets for one change: {count:,} (limit {limits.SECRETS_PER_CHANGE:,})", hint=hint
        )


def check_quota(stored: Mapping[str, secret_index.Secret], rotations: Collection[VersionToRollOut]) -> None:
    """Raise `NoSpaceError` if the new versions exceed the limits of all secrets."""
    if not any(rotation.operations for rotation in rotations):
        return
    secrets = {**stored, **{rotation.secret.name: rotation.secret for rotation in rotations}}
    hint = "remove unused secrets with `tiercast secret rm`"
    if len(secrets) > limits.SECRETS:
        raise errors.NoSpaceError(f"too many secrets: {len(secrets):,} (limit {limits.SECRETS:,})", hint=hint)
    total = sum(version.stored_bytes for secret in secrets.values() for version in secret.versions)
    if total > limits.SECRETS_TOTAL_BYTES:
        raise errors.NoSpaceError(
            f"the total size of all stored secret versions is too large: {total:,} bytes (limit "
            f"{limits.SECRETS_TOTAL_BYTES:,})",
            hint=hint,
        )
