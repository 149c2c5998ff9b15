"""Stores the passwords of a settings file as the secrets of its folder.

Invariants:

- One transaction stores all values, so a password and the URL that contains it never differ.
- A secret that already has its value gets no new version.
- Nothing is stored for a new entry that a running reader of the folder could not get.
"""

import hmac
from collections.abc import Mapping

import msgspec

from coordinator.auth import sso
from coordinator.keys import operations
from coordinator.releases.revisions import known_versions
from coordinator.releases.rollout import submit
from coordinator.releases.rollout.rules import policy
from coordinator.releases.rollout.tracks import request
from coordinator.request import context, idempotency
from coordinator.secrets import access, records, revisions, versions, waiting_servers
from coordinator.settings import secret_programs, secret_readers
from coordinator.state import secret_index
from tiercast import errors
from tiercast.api import base, secrets, stages
from tiercast.common import key_secrets, limits, wording
from tiercast_core import features
from tiercast_core.document import secret_references
from tiercast_core.trust import secret_values

_Pins = Mapping[str, secret_references.Reference]


async def apply(
    ctx: context.RequestContext, caller: context.Caller, arguments: secrets.ApplyFolder
) -> secrets.FolderApplied:
    """Raises `RefusedError` if a reader could not get a new entry, or if a secret without a value does not
    exist, and the errors of `secret_verbs.put`.
    """
    _check(ctx, caller, arguments)
    if arguments.new_entries and not await _check_readers(ctx, arguments):
        return secrets.FolderApplied(is_collecting=True)
    options = stages.options_of(arguments)
    async with ctx.component(records.Lock).writing:
        async with ctx.lock_for_change():
            active = revisions.active_pins(ctx)
            rows, rotations = await _plan(ctx, caller, arguments, active)
            changed = {one.secret.name for one in rotations}
            answer = secrets.FolderApplied(secrets=rows, programs=await secret_programs.find(ctx, changed.__contains__))
            message = wording.listing(f"secret {one.secret.name}: version {one.version.number}" for one in rotations)
            if changed.isdisjoint(active):
                if rotations and not arguments.dry_run:
                    writes = tuple(operation for one in rotations for operation in one.operations)
                    await ctx.commit(context.Change(writes, ctx.state, caller=caller, detail=message))
                return answer
        access.check_may_override_rollout(caller, options)
        policy.check_options(policy.Kind.ROTATION, options)
        # The digest is stored, so it covers the pins in place of the values, which could be guessed from it.
        without_values = msgspec.structs.replace(arguments, values=tuple(one.version.pin.encode() for one in rotations))
        change = request.ChangeRequest(
            source=base.Source(),
            kind=policy.Kind.ROTATION,
            options=options,
            message=message,
            dry_run=arguments.dry_run,
            digest=idempotency.digest(caller, without_values),
            rotations=rotations,
        )
        applied = await submit.submit(ctx, caller, change)
    if applied.unchanged and any(one.operations for one in rotations) and not arguments.dry_run:
        raise errors.ConflictError("another change has just removed the roles that use these secrets", hint="try again")
    return msgspec.structs.replace(answer, applied=applied)


def _check(ctx: context.RequestContext, caller: context.Caller, arguments: secrets.ApplyFolder) -> None:
    names = set(arguments.names)
    if not len(names) == len(arguments.names) == len(arguments.values):
        raise errors.UsageError("the request must have one value for each name, and no name twice")
    if len(names) > limits.SECRETS_PER_FOLDER:
        raise errors.TooLargeError(
            f"too many secrets for one folder: {len(names):,} (limit {limits.SECRETS_PER_FOLDER})"
        )
    for name, value in zip(arguments.names, arguments.values, strict=True):
        access.check_may_change_secret(caller, name)
        if value is not None and not 0 < len(value) <= limits.SECRET_BYTES:
            raise errors.UsageError(f"the value of the secret {name} must have 1 to {limits.SECRET_BYTES:,} bytes")
    if arguments.new_entries:
        folder = operations.Access(ctx, caller).prefix(arguments.folder, "", writes=False).decode()
        if not all(
            one.startswith(folder) and key_secrets.to_secret_name(one) in names for one in arguments.new_entries
        ):
            raise errors.UsageError("each new entry must be an absolute name in the folder, and have its secret")


async def _check_readers(ctx: context.RequestContext, arguments: secrets.ApplyFolder) -> bool:
    """Return whether all running readers are known."""
    obstacles, is_complete = await secret_readers.find_obstacles(ctx, arguments.folder, arguments.new_entries)
    if obstacles:
        raise errors.RefusedError(
            f"nothing was written, because these readers could not get the secrets: {'; '.join(obstacles)}",
            hint="give a client a token with the scope; for a role, store each secret with `tiercast secret put`, and "
            "list it in the role's `secrets`; or keep an entry as a key with --plain NAME",
        )
    roles = await secret_readers.find_roles(ctx, arguments.folder, arguments.new_entries)
    servers = {placed.server for placed, _ in roles if placed.server}
    known_versions.require_feature_support(ctx, features.FOLDER_SECRETS, servers, "use --plain")
    return is_complete


async def _plan(
    ctx: context.RequestContext, caller: context.Caller, arguments: secrets.ApplyFolder, active: _Pins
) -> tuple[tuple[secrets.FolderSecret, ...], tuple[versions.VersionToRollOut, ...]]:
    """Return the outcome for each secret, and the versions of those that change. `write_lock` must be held."""
    settings = await sso.load(ctx.store) or sso.Settings()
    if withheld := sorted({settings.secret_name, *await revisions.receivers_by_secret(ctx)} & {*arguments.names}):
        raise errors.RefusedError(
            f"no program gets the secrets of single sign-on and of receivers: {wording.listing(withheld)}",
            hint="rename the entry or the folder",
        )
    stored, in_use = await records.load(ctx), await waiting_servers.pins_to_keep(ctx)
    rows, rotations = [], []
    for name, value in zip(arguments.names, arguments.values, strict=True):
        secret = stored.get(name) or secret_index.Secret(name, 0, ())
        current = versions.effective_version(secret, active.get(name))
        if value is not None:
            new = await versions.version_for_value(ctx, caller.name, secret, value, active.get(name), in_use)
        elif current is not None:
            new = versions.VersionToRollOut(secret, current)
        else:
            hint = f"write the value into the file, or run `tiercast secret put {name}`"
            raise errors.RefusedError(f"the secret {name} does not exist", hint=hint)
        row = secrets.FolderSecret(name=name, version=new.version.number, previous=current.number if current else 0)
        if new.version != current:
            if not new.operations and name not in active:  # the value of an aborted rotation
                index = records.put(msgspec.structs.replace(secret, current=new.version.number))
                new = msgspec.structs.replace(new, operations=(index,))
            rotations.append(new)
            if current is not None and value is not None:
                restored = await _find_earlier_version(ctx, secret, current, value)
                row = msgspec.structs.replace(row, author=current.author, restores=restored)
        rows.append(row)
    versions.check_quota(stored, rotations)
    live = {reference.name for reference in await revisions.live_references(ctx)}
    if upcoming := sorted(live.intersection(one.secret.name for one in rotations) - active.keys()):
        raise errors.ConflictError(
            f"cannot change {wording.listing(upcoming)}, which only a prepared revision or a rollout in progress uses",
            hint="wait until the new revision is active, or abort its rollout with `tiercast rollout abort`",
        )
    return tuple(rows), tuple(rotations)


async def _find_earlier_version(
    ctx: context.RequestContext, secret: secret_index.Secret, current: secret_index.Version, value: bytes
) -> int:
    """Return the last version before the current one that had a value, or 0."""
    for version in (one for one in reversed(secret.versions) if one.number < current.number):
        payload = await records.read_decrypted_payload(ctx, version.pin)
        if payload is not None and hmac.compare_digest(secret_values.value_of(payload), value):
            return version.number
    return 0
