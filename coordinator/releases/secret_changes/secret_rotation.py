"""Gives many secrets new generated values, and rolls the values out as one revision.

Invariants:

- One transaction stores all values and the revision, so a request changes every secret or none.
- A repeated request generates the same values, so it adds no second version.
"""

import fnmatch
from collections.abc import Collection, Mapping

from coordinator.auth import sso
from coordinator.releases.rollout import submit
from coordinator.releases.rollout.rules import policy
from coordinator.releases.rollout.tracks import request
from coordinator.request import context, idempotency
from coordinator.secrets import access, records, revisions, versions, waiting_servers
from coordinator.settings import secret_programs
from coordinator.state import secret_index
from tiercast import errors
from tiercast.api import base, findings, secrets, stages
from tiercast.common import wording
from tiercast_core.document import secret_references
from tiercast_core.trust import secret_values

PATTERN_CHARACTERS = 200  # as long as a name
PATTERNS = 100  # each is matched against every secret
_PASSWORD_BYTES = 1024


async def rotate(ctx: context.RequestContext, caller: context.Caller, arguments: secrets.Rotate) -> secrets.Rotated:
    """Rotate the secrets that match the patterns. Raises `NotFoundError` if a pattern matches nothing,
    `RefusedError` if a pattern matches a secret that is not a password, or any error of applying a revision.
    """
    options = stages.options_of(arguments)
    access.check_may_override_rollout(caller, options)
    policy.check_options(policy.Kind.ROTATION, options)
    async with ctx.component(records.Lock).writing:
        async with ctx.lock_for_change():
            active = revisions.active_pins(ctx)
            rotations = await _new_versions(ctx, caller, arguments, active)
            rows = tuple(
                secrets.NewVersion(one.secret.name, one.version.number, one.secret.name in active) for one in rotations
            )
            programs = await secret_programs.find(ctx, {row.name for row in rows}.__contains__)
            message = f"rotated {wording.count(len(rows), 'secret')}: {wording.listing(row.name for row in rows)}"
            if not any(row.in_use for row in rows):
                writes = tuple(operation for one in rotations for operation in one.operations)
                if writes and not arguments.dry_run:
                    await ctx.commit(context.Change(writes, ctx.state, caller=caller, detail=message))
                return secrets.Rotated(rows, None, programs)
        change = request.ChangeRequest(
            source=base.Source(),
            kind=policy.Kind.ROTATION,
            options=options,
            message=f"{message} ({arguments.message})" if arguments.message else message,
            dry_run=arguments.dry_run,
            digest=idempotency.digest(caller, arguments),
            rotations=rotations,
        )
        applied = await submit.submit(ctx, caller, change)
    if applied.unchanged and any(one.operations for one in rotations) and not arguments.dry_run:
        raise errors.ConflictError("another change has just removed the roles that use these secrets", hint="try again")
    return secrets.Rotated(rows, applied, programs)


async def _new_versions(
    ctx: context.RequestContext,
    caller: context.Caller,
    arguments: secrets.Rotate,
    active: Mapping[str, secret_references.Reference],
) -> tuple[versions.VersionToRollOut, ...]:
    stored = await records.load(ctx)
    names = _matching_secret_names(caller, arguments.patterns, stored.keys() | active.keys())
    if urls := sorted((await revisions.receivers_by_secret(ctx)).keys() & set(names)):
        raise errors.RefusedError(
            f"a generated password cannot replace the URL of a receiver of notifications: {wording.listing(urls)}",
            hint="use a narrower pattern; to change a URL, run `tiercast secret put`",
        )
    secrets_ = [stored.get(name) or secret_index.Secret(name, 0, ()) for name in names]
    await _check_only_passwords_match(ctx, [one for one in secrets_ if one.name not in arguments.patterns], active)
    live = await revisions.live_references(ctx)
    if upcoming := sorted({reference.name for reference in live}.intersection(names) - active.keys()):
        raise errors.ConflictError(
            f"cannot rotate {wording.listing(upcoming)}, which only a prepared revision or a rollout in progress uses",
            hint="wait until the new revision is active, or abort its rollout with `tiercast rollout abort`",
        )
    key, in_use = ctx.deps.authority.secret_keys()[0], await waiting_servers.pins_to_keep(ctx)
    occasion = f"request {caller.name} {caller.request or ctx.deps.random.token(16)}"
    rotations = [
        await versions.version_for_value(
            ctx,
            caller.name,
            one,
            secret_values.password(key, one.name, occasion),
            active.get(one.name),
            in_use,
        )
        for one in secrets_
    ]
    versions.check_quota(stored, rotations)
    return tuple(rotations)


def _matching_secret_names(caller: context.Caller, patterns: tuple[str, ...], known: Collection[str]) -> list[str]:
    """Return the sorted names that match a pattern. The caller must be allowed to change each of these secrets."""
    if not 0 < len(patterns) <= PATTERNS or max(map(len, patterns)) > PATTERN_CHARACTERS:
        raise errors.UsageError(
            f"the request must have 1 to {PATTERNS} names or patterns of at most {PATTERN_CHARACTERS} characters"
        )
    visible, names = sorted(name for name in known if access.may_see(caller, name)), set()
    for pattern in patterns:
        matched = [name for name in visible if fnmatch.fnmatchcase(name, pattern)]
        if not matched:
            folder = f"{pattern.rstrip('/')}/"
            hint = (
                f"use the pattern '{folder}*'"
                if any(name.startswith(folder) for name in visible)
                else findings.suggest(pattern, visible, "run `tiercast secret list` to see the existing secrets")
            )
            raise errors.NotFoundError(f"no secret matches {pattern!r}", hint=hint)
        names.update(matched)
    versions.check_fits_transaction(len(names), "use narrower patterns, and run the command for each")
    for name in sorted(names):
        access.check_may_change_secret(caller, name)
    return sorted(names)


async def _check_only_passwords_match(
    ctx: context.RequestContext,
    matched: Collection[secret_index.Secret],
    active: Mapping[str, secret_references.Reference],
) -> None:
    """Raise `RefusedError` if a pattern matches a secret that a random password cannot replace, such as a TLS key."""
    settings, unsuitable = await sso.load(ctx.store), []
    for secret in matched:
        version = versions.effective_version(secret, active.get(secret.name))
        payload = None if version is None else await records.read_decrypted_payload(ctx, version.pin)
        is_password = payload is None or _is_password(secret_values.value_of(payload))
        if not is_password or (settings is not None and settings.secret_name == secret.name):
            unsuitable.append(secret.name)
    if unsuitable:
        raise errors.RefusedError(
            "a generated password cannot replace a file, a key or the client secret of single sign-on: "
            f"{wording.listing(unsuitable)}",
            hint="use a narrower pattern; to replace such a secret anyway, give its full name",
        )


def _is_password(value: bytes) -> bool:
    try:
        return len(value) <= _PASSWORD_BYTES and value.decode("utf-8-sig").rstrip("\r\n").isprintable()
    except UnicodeDecodeError:
        return False
