"""Gives a program the secrets of a folder, which the scope `reveal:PREFIX` allows.

Invariant: no value leaves the coordinator before the audit log shows that this token has read this version.
"""

import hashlib

from coordinator.auth import accounts, scopes, sso
from coordinator.request import context
from coordinator.secrets import records, revisions
from coordinator.state import secret_index
from tiercast import errors
from tiercast.api import secrets
from tiercast.common import limits
from tiercast_core.trust import secret_values

FOLDER_SECRETS = limits.SECRETS_PER_FOLDER
FOLDER_BYTES = 2 * limits.SECRET_BYTES  # as base64, the values still fit into one response
AUDITED_READS = 100_000  # about 20 MiB; beyond this number, a read is audited again


class _AuditedReads:
    """The versions that each token has read during this leadership term. Without this record, workers that restart
    would displace everything else from the audit log.
    """

    def __init__(self) -> None:
        self.pins: set[tuple[str, str]] = set()


async def read_folder(
    ctx: context.RequestContext, caller: context.Caller, request: secrets.ReadFolder
) -> secrets.Folder:
    """Raises `NotAllowedError` unless the token covers the folder, and `NotFoundError` if a value has been lost."""
    check_may_read(caller.person, request.prefix)
    ctx.require_writable()
    versions, withheld = await _current_versions(ctx, request.prefix)
    state = _digest(versions)
    if state == request.known:
        return secrets.Folder(state=state, withheld=withheld)
    values = []
    for name, version in versions.items():
        if (payload := await records.read_decrypted_payload(ctx, version.pin)) is None:
            raise _lost(name)
        values.append(secrets.Value(name, version.number, secret_values.value_of(payload)))
    await _audit(ctx, caller, versions)
    removed = {*await records.list_removed(ctx, request.prefix, 2 * FOLDER_SECRETS)} - {*versions, *withheld}
    return secrets.Folder(state=state, values=tuple(values), withheld=withheld, removed=tuple(sorted(removed)))


def check_may_read(person: accounts.Person, prefix: str) -> None:
    if not prefix.endswith("/") or prefix.startswith("/"):
        raise errors.UsageError(f"invalid folder of secrets {prefix[:80]!r}", hint="name a folder such as shop/")
    if not person.has_added_right(scopes.REVEAL, prefix):
        raise errors.NotAllowedError(
            f"this token may not read the secrets in {prefix}",
            hint=f"use a token with the scope {scopes.Scope(scopes.REVEAL, prefix)}",
        )


async def read_state(ctx: context.RequestContext, prefix: str) -> str:
    """Return the `state` that `read_folder` would give. Raises `NotFoundError` and `TooLargeError` as it does."""
    return _digest((await _current_versions(ctx, prefix))[0])


def _digest(versions: dict[str, secret_index.Version]) -> str:
    return hashlib.sha256(
        repr([(name, one.number, one.created) for name, one in versions.items()]).encode()
    ).hexdigest()


async def _current_versions(
    ctx: context.RequestContext, prefix: str
) -> tuple[dict[str, secret_index.Version], tuple[str, ...]]:
    """Return the version that a role would get of each secret, and the names of the secrets that nobody gets."""
    stored, pins = await records.load(ctx, prefix), revisions.active_pins(ctx)
    settings = await sso.load(ctx.store) or sso.Settings()
    withheld = stored.keys() & {settings.secret_name, *await revisions.receivers_by_secret(ctx)}
    versions = {}
    for name in sorted({*stored, *(name for name in pins if name.startswith(prefix))} - withheld):
        secret = stored.get(name) or secret_index.Secret(name, 0, ())
        version = secret.version_by_pin(pins[name].pin) if name in pins else secret.version(secret.current)
        if version is None:
            raise _lost(name)
        versions[name] = version
    size_bytes = sum(version.stored_bytes for version in versions.values())
    if len(versions) > FOLDER_SECRETS or size_bytes > FOLDER_BYTES:
        raise errors.TooLargeError(
            f"the folder {prefix} is too large: {len(versions):,} secrets with {size_bytes:,} bytes "
            f"(limit {FOLDER_SECRETS} secrets and {FOLDER_BYTES:,} bytes)",
            hint="keep the program's secrets in a folder of their own",
        )
    return versions, tuple(sorted(withheld))


def _lost(name: str) -> errors.NotFoundError:
    return errors.NotFoundError(
        f"the coordinator does not have the current version of the secret {name}",
        hint=f"set the value again with `tiercast secret put {name}`",
    )


async def _audit(
    ctx: context.RequestContext, caller: context.Caller, versions: dict[str, secret_index.Version]
) -> None:
    audited, token = ctx.component(_AuditedReads).pins, caller.person.token
    for name, version in versions.items():
        if (token, version.pin) in audited:
            continue
        async with ctx.lock_for_change():
            if (token, version.pin) not in audited:  # workers that start together wait for the same lock
                detail = f"secret {name}: version {version.number}"
                await ctx.commit(context.Change((), ctx.state, caller=caller, detail=detail))
                if len(audited) >= AUDITED_READS:
                    audited.clear()
                audited.add((token, version.pin))
