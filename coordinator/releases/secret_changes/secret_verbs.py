"""The API operations that set, read and remove a secret.

Setting a new value for a secret that is in use is called a rotation. A rotation creates a revision that selects the
new value, and one transaction stores both the value and the revision. A rotation must pass the same checks as any
other change.
"""

import msgspec

from coordinator.auth import accounts, sso
from coordinator.releases.backup import losses
from coordinator.releases.rollout import submit
from coordinator.releases.rollout.rules import policy
from coordinator.releases.rollout.tracks import request
from coordinator.request import context, idempotency
from coordinator.secrets import access, records, revisions, versions, waiting_servers
from coordinator.settings import secret_programs
from coordinator.state import secret_index
from tiercast import errors
from tiercast.api import base, secrets, stages
from tiercast.common import limits, wording
from tiercast_core.document import secret_references
from tiercast_core.trust import secret_values


async def put(ctx: context.RequestContext, caller: context.Caller, arguments: secrets.Put) -> secrets.Stored:
    """Set a secret's value. If the active revision uses the secret, roll the new value out as a new revision.
    Raises `TooLargeError` if the value is too large, `NoSpaceError` if the quota for secrets is exhausted, or any
    error of applying a revision.
    """
    _check(caller, arguments)
    programs = await secret_programs.find(ctx, lambda name: name == arguments.name)
    return msgspec.structs.replace(await _put(ctx, caller, arguments), programs=programs)


async def _put(ctx: context.RequestContext, caller: context.Caller, arguments: secrets.Put) -> secrets.Stored:
    name, options = arguments.name, stages.options_of(arguments)
    access.check_may_override_rollout(caller, options)
    policy.check_options(policy.Kind.ROTATION, options)
    async with ctx.component(records.Lock).writing:
        async with ctx.lock_for_change():
            if caller.person.rank < accounts.Rank.ADMINISTRATOR and name in await revisions.receivers_by_secret(ctx):
                raise errors.NotAllowedError(
                    f"only an administrator can set the secret {name}, because it is the URL of a "
                    "receiver of notifications"
                )
            active = revisions.active_pins(ctx).get(name)
            restored = active and await _restore_lost(ctx, caller, arguments, active)
            rotation = restored or await _new_version(ctx, caller, arguments, active)
            number = rotation.version.number
            if active is None:
                return await _store_unused(ctx, caller, arguments, rotation)
        message = f"secret {name}: version {number}" + (f" ({arguments.message})" if arguments.message else "")
        # The digest is stored, so it covers the pin in place of the value, which could be guessed from it.
        without_value = msgspec.structs.replace(arguments, value=rotation.version.pin.encode())
        change = request.ChangeRequest(
            source=base.Source(),
            kind=policy.Kind.ROTATION,
            options=options,
            message=message,
            dry_run=arguments.dry_run,
            digest=idempotency.digest(caller, without_value),
            rotations=(rotation,),
        )
        applied = await submit.submit(ctx, caller, change)
    if applied.unchanged and rotation.operations and not arguments.dry_run:
        raise errors.ConflictError(
            "the new value was not stored, because another change has just removed the roles that use "
            f"the secret {name}",
            hint="try again",
        )
    return secrets.Stored(name, number, applied.unchanged, applied, active.version)


def _check(caller: context.Caller, arguments: secrets.Put) -> None:
    access.check_may_change_secret(caller, arguments.name)
    if len(arguments.value) > limits.SECRET_BYTES:
        raise errors.TooLargeError(
            f"the secret's value is too large: {len(arguments.value):,} bytes (limit {limits.SECRET_BYTES:,})"
        )
    if not arguments.value:
        raise errors.UsageError(
            "the secret's value is empty", hint="check the command or the file that provides the value"
        )


async def _new_version(
    ctx: context.RequestContext,
    caller: context.Caller,
    arguments: secrets.Put,
    active: secret_references.Reference | None,
) -> versions.VersionToRollOut:
    stored = await records.load(ctx)
    secret = stored.get(arguments.name) or secret_index.Secret(arguments.name, 0, ())
    in_use = await waiting_servers.pins_to_keep(ctx)
    rotation = await versions.version_for_value(ctx, caller.name, secret, arguments.value, active, in_use)
    versions.check_quota(stored, [rotation])
    return rotation


async def _restore_lost(
    ctx: context.RequestContext,
    caller: context.Caller,
    arguments: secrets.Put,
    active: secret_references.Reference,
) -> versions.VersionToRollOut | None:
    """If the store has lost the active version and the request has exactly its value, store that version again and
    return it. The document then stays the same, so no role restarts.
    """
    name, number = active.name, active.version
    secret = await records.get(ctx, name) or secret_index.Secret(name, 0, ())
    for key in () if secret.version(number) else ctx.deps.authority.secret_keys():
        payload = secret_values.derived_payload(key, name, number, arguments.value)
        if (version := versions.index_entry(ctx, caller.name, number, payload)).pin != active.pin:
            continue
        ordered = sorted((*secret.versions, version), key=lambda one: one.number)
        secret = secret_index.Secret(name, number, tuple(ordered))
        if not arguments.dry_run:
            writes = (*records.put_payload(ctx, version.pin, payload), records.put(secret))
            detail = f"secret {name}: version {number} restored"
            await ctx.commit(context.Change(writes, ctx.state, caller=caller, detail=detail))
            ctx.component(losses.Losses).target = None
        return versions.VersionToRollOut(secret, version)
    return None


async def _store_unused(
    ctx: context.RequestContext,
    caller: context.Caller,
    arguments: secrets.Put,
    rotation: versions.VersionToRollOut,
) -> secrets.Stored:
    """Store a secret that the active revision does not use. `write_lock` must be held."""
    name, number = rotation.secret.name, rotation.version.number
    unchanged = not rotation.operations and rotation.secret.current == number
    if not unchanged and await _roles_using_secret(ctx, name):
        raise errors.ConflictError(
            f"cannot change the secret {name}, because a prepared revision or a rollout in progress uses it",
            hint="wait until the new revision is active, or abort its rollout with `tiercast rollout abort`",
        )
    if not (unchanged or arguments.dry_run):
        index = records.put(msgspec.structs.replace(rotation.secret, current=number))
        detail = f"secret {name}: version {number}"
        await ctx.commit(context.Change(rotation.operations or (index,), ctx.state, caller=caller, detail=detail))
    return secrets.Stored(name, number, unchanged)


async def _roles_using_secret(ctx: context.RequestContext, name: str) -> set[str]:
    """Return the roles that use a secret in the active revision, a prepared revision or the rollout in progress."""
    live = await revisions.live_references(ctx)
    return {role for reference, roles in live.items() if reference.name == name for role in roles}


async def remove(ctx: context.RequestContext, caller: context.Caller, arguments: secrets.Remove) -> secrets.Removed:
    """Delete a secret with all of its versions. Raises `NotFoundError` if the secret does not exist, and
    `RefusedError` if it is in use.
    """
    name = arguments.name
    access.check_may_change_secret(caller, name)
    programs = await secret_programs.find(ctx, lambda one: one == name)
    async with ctx.component(records.Lock).writing, ctx.write_lock:
        ctx.require_writable()
        if roles := sorted(await _roles_using_secret(ctx, name)):
            raise errors.RefusedError(
                f"the secret {name} is used by {wording.listing(roles)}",
                hint="first apply a document in which no role uses the secret",
            )
        waiting = (await waiting_servers.versions_of_waiting_servers(ctx)).items()
        if servers := sorted({one for reference, used in waiting if reference.name == name for one in used}):
            raise errors.RefusedError(
                f"the secret {name} is still used on {wording.listing(servers)}",
                hint="wait until those servers have started the active revision; see `tiercast status`",
            )
        if receiver := (await revisions.receivers_by_secret(ctx)).get(name):
            raise errors.RefusedError(
                f"the secret {name} is the URL of the receiver {receiver}",
                hint=(
                    "first remove the receiver from the section `notify` of the document, and wait "
                    "until its alerts are resolved"
                ),
            )
        if (settings := await sso.load(ctx.store)) is not None and settings.secret_name == name:
            raise errors.RefusedError(
                f"the secret {name} is the client secret of single sign-on",
                hint=(
                    "first name another secret with `tiercast sso configure --secret-name`, or run "
                    "`tiercast sso disable`"
                ),
            )
        secret = await _require_secret(ctx, name)
        await ctx.commit(context.Change(records.delete(secret), ctx.state, caller=caller, detail=f"secret {name}"))
    return secrets.Removed(name, len(secret.versions), programs)


async def reveal(ctx: context.RequestContext, caller: context.Caller, arguments: secrets.Reveal) -> secrets.Value:
    """Write the request to the audit log, and then return the secret's value. Raises `NotFoundError` if the
    requested version is not stored.
    """
    name = arguments.name
    access.check_may_change_secret(caller, name)
    async with ctx.lock_for_change():
        secret, active = await _require_secret(ctx, name), revisions.active_pins(ctx).get(name)
        number = arguments.version or (secret.current if active is None else active.version)
        version = secret.version(number) if arguments.version or active is None else secret.version_by_pin(active.pin)
        payload = None if version is None else await records.read_decrypted_payload(ctx, version.pin)
        if payload is None:
            stored_versions = ", ".join(str(one.number) for one in secret.versions)
            raise errors.NotFoundError(
                f"the coordinator does not have version {number} of the secret {name}",
                hint=f"choose one of the stored versions: {stored_versions}",
            )
        await ctx.commit(context.Change((), ctx.state, caller=caller, detail=f"secret {name}: version {number}"))
    return secrets.Value(name, number, secret_values.value_of(payload))


async def _require_secret(ctx: context.RequestContext, name: str) -> secret_index.Secret:
    secret = await records.get(ctx, name)
    if secret is None:
        raise errors.NotFoundError(
            f"the secret {name} does not exist", hint="run `tiercast secret list` to see the existing secrets"
        )
    return secret
