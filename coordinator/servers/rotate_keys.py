"""Rotates the CA or the signing key, and retires the old one when no server needs it any more.

The CA's key and the signing key are together called the authority. A rotation has three steps:

- One transaction announces the new authority in a new `trust` object. The same transaction stores a copy of the
  authority for each coordinator server, encrypted for that server. Every coordinator therefore always has the keys
  that the latest `trust` object announces.
- Everything that the old key signed is signed again with the new key.
- The old keys are retired once every server that has not been revoked reports that it has the newly signed objects
  and a certificate from the new CA.
"""

from collections.abc import Iterable, Mapping

import msgspec

from coordinator.request import context, server_requests
from coordinator.servers import revoke, unplaced
from coordinator.state import keys as state_keys
from coordinator.state import membership
from coordinator.store import commands
from tiercast import errors
from tiercast_core import names
from tiercast_core.host import logs
from tiercast_core.propagation import mirror, operations, signed_revision
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import authority, certificates, sealing, signing

AT_ONCE = 1000  # objects signed in one transaction
AT_A_TIME = 16  # CAs, and signing keys, that are valid side by side while a server is offline
NAMED = 20  # missing servers that are listed by name

_LOG = logs.Log("mic")


class LaggingServer(msgspec.Struct, frozen=True):
    """A server that has not adopted the newest keys yet."""

    name: str
    server_id: names.ServerId
    parked: bool
    link: str
    """The parent that the server is connected to, or an empty string if it is offline."""
    held: bool = False
    """Whether the server keeps an earlier revision, and therefore an old signing key, until it may restart."""


class RotationProgress(msgspec.Struct, frozen=True):
    """The progress of the CA and signing key rotations that are not finished yet."""

    roots: int
    """The number of CAs that are currently trusted."""
    keys: int
    """The number of signing keys that are currently trusted."""
    waits_for: tuple[LaggingServer, ...]
    """The first `NAMED` servers, sorted by name, that have not adopted the newest keys."""
    waiting: int
    """The total number of servers that have not adopted the newest keys."""
    newest_ca: str = ""
    """The certificate (PEM) of the CA that issues new certificates."""


Publics = Mapping[names.ServerId, bytes]
"""The public key (PEM) of each coordinator server. New CA and signing keys are encrypted with these keys."""


async def fetch_public_keys(ctx: context.RequestContext, members: Iterable[names.ServerId], own_pem: bytes) -> Publics:
    """Request the public keys of all coordinator servers, and verify each key against the server's membership
    record. `own_pem` is this server's public key.

    Raises `UnreachableError` if a server does not respond. Every public key is required, because the new CA and
    signing keys must be encrypted for each server. A server without the new keys would stop working as a
    coordinator.
    """
    result = {ctx.deps.server_id: own_pem}
    for server in members:
        if server not in result:
            result[server] = await _public_key(ctx, server)
    return result


async def _public_key(ctx: context.RequestContext, server: names.ServerId) -> bytes:
    admission = ctx.state.content.admissions.get(server)
    name = server if admission is None else admission.content.name
    status = await ctx.servers.try_call(operations.STATUS, server, None)
    if isinstance(status, server_requests.Failure):
        raise errors.UnreachableError(
            f"cannot encrypt the new keys for the coordinator server {name}: the request for its public key failed "
            f"({status.code})",
            hint="bring the server back online, or remove it from the store's members first",
        )
    try:
        public = status.public_key.encode()
        digest = certificates.key_digest(certificates.public_key(public))
    except errors.IdentityError as error:
        raise errors.IdentityError(
            f"{name} does not report its public key", hint="upgrade Tiercast on that server first"
        ) from error
    if admission is None or not admission.content.key_digest or not admission.content.accepts_key(digest):
        raise errors.IdentityError(f"{name} reports a key that differs from the key in its membership record")
    return public


async def rotate_ca(ctx: context.RequestContext, publics: Publics, caller: context.Caller) -> None:
    """Create a new CA and announce it to all servers. Raises `RefusedError` if too many rotations are unfinished,
    or the error of a failed commit.
    """
    async with ctx.lock_for_change():
        body = ctx.state.content.trust.content
        if len(body.roots) >= AT_A_TIME:
            raise errors.RefusedError(_too_many_keys_message("CAs", len(body.roots)), hint=_EXPEL)
        after = ctx.deps.authority.with_new_ca(ctx.clock.wall())
        announced = msgspec.structs.replace(body, roots=(*body.roots, after.ca_pem))
        await _commit_new_trust_bundle(ctx, announced, after, publics, caller, "rotated the CA")


async def rotate_signing_key(ctx: context.RequestContext, publics: Publics, caller: context.Caller) -> None:
    """Create a new signing key, announce it to all servers, and use it to re-sign everything that the old key
    signed. Raises the same errors as `rotate_ca`.
    """
    async with ctx.lock_for_change():
        body = ctx.state.content.trust.content
        active = len(body.keys) - len(body.retired)
        if active >= AT_A_TIME or len(body.keys) >= signing.KEYS:
            raise errors.RefusedError(_too_many_keys_message("signing keys", active), hint=_EXPEL)
        after = ctx.deps.authority.with_new_signer()
        endorsed = ctx.signer.endorse(after.signer().public)
        announced = msgspec.structs.replace(body, keys=(*body.keys, endorsed))
        await _commit_new_trust_bundle(ctx, announced, after, publics, caller, "rotated the signing key")
    await sign_with_current_key(ctx)


_EXPEL = (
    "wait until all servers have adopted the previous rotation, or expel the servers that are lost; run `tiercast "
    "server rotation` to see which servers are behind"
)


def _too_many_keys_message(what: str, count: int) -> str:
    return f"too many {what} are in use: {count} (limit {AT_A_TIME})"


async def _commit_new_trust_bundle(
    ctx: context.RequestContext,
    body: signing.TrustBody,
    after: authority.Authority,
    publics: Publics,
    caller: context.Caller,
    detail: str,
) -> None:  # signed by the old key: servers that trust only that one must be able to verify this object
    signed = revoke.sign_trust_bundle(ctx, body)
    key_writes = tuple(
        commands.put(state_keys.encrypted_ca_keys_key(server), sealing.encrypt(public, after.encode(), server))
        for server, public in publics.items()
    )
    new_state = msgspec.structs.replace(ctx.state, content=ctx.state.content.with_object(signed))
    change = context.Change(
        (*key_writes, *revoke.put_operations([signed])), new_state, caller=caller, detail=detail, publish=True
    )
    await ctx.commit(change)
    ctx.rekey(after)
    _LOG.info("authority rotated", number=after.number, what=detail)


# --- everything under the newest key ----------------------------------------------------------------------------------


async def sign_with_current_key(ctx: context.RequestContext) -> None:
    """Re-sign with the current signing key every stored object that an older key signed. The call is idempotent.
    Raises the error of the store if the commit fails.
    """
    await _sign_records_again(ctx)
    while True:
        async with ctx.lock_for_change():
            content = ctx.state.content
            stale = [a.content for a in content.admissions.values() if _has_old_signature(ctx, a.raw)][:AT_ONCE]
            signed: list[mirror.AnySigned] = [
                mirror.SignedAdmission(ctx.sign(objects.Kind.ADMISSION, admission), admission)
                for admission in membership.assign_serials(content, tuple(stale))
            ]
            if not stale and content.target is not None and _has_old_signature(ctx, content.target.raw):
                signed += _sign_target_again(ctx, content.target.content)
            if not signed:
                return
            new_state = msgspec.structs.replace(ctx.state, content=content.with_objects(tuple(signed)))
            await ctx.commit(context.Change(revoke.put_operations(signed), new_state, publish=True))


def _sign_target_again(ctx: context.RequestContext, target: objects.Target) -> list[mirror.AnySigned]:
    """Re-sign two objects: the record of the active revision, and the target (the message that tells servers which
    revision to run). The new target gets the next serial number.
    """
    record = ctx.state.content.record
    assert record is not None
    signed = mirror.SignedRecord(ctx.sign(objects.Kind.RECORD, record.content), record.content)
    next_target = msgspec.structs.replace(target, seq=target.seq + 1)
    return [signed, signed_revision.sign_target(ctx.signer, next_target, signed)]


async def _sign_records_again(ctx: context.RequestContext) -> None:
    """Sign the records of earlier revisions again, because the next leader could not verify their old signatures
    after the old key is retired.
    """
    async with ctx.lock_for_change():
        raws = [item.value for item in (await ctx.store.scan(state_keys.RECORDS)).items]
        stale = [ctx.state.records.get(_revision(raw)) for raw in raws if _has_old_signature(ctx, raw)]
        puts = tuple(
            commands.put(state_keys.revision_record_key(record.revision), ctx.sign(objects.Kind.RECORD, record))
            for record in stale
            if record is not None
        )
        if puts:
            await ctx.commit(context.Change(puts, ctx.state))


def _revision(raw: bytes) -> int:
    return objects.decode_record(signing.decode_envelope(raw).payload).revision


def _has_old_signature(ctx: context.RequestContext, raw: bytes) -> bool:
    return signing.decode_envelope(raw).key != ctx.signer.key_id


# --- retiring ---------------------------------------------------------------------------------------------------------


def progress(ctx: context.RequestContext) -> RotationProgress:
    """Report the progress of key rotations: how many CAs and signing keys are trusted, and which servers have not
    adopted the newest ones.
    """
    body = ctx.state.content.trust.content
    active = len(body.keys) - len(body.retired)
    in_progress = len(body.roots) > 1 or active > 1
    live = (
        sorted(membership.by_name(ctx.state.content).values(), key=lambda admission: admission.name)
        if in_progress
        else []
    )
    missing = [admission for admission in live if not _has_newest_keys(ctx, admission)]
    listed = tuple(_describe_waiting(ctx, admission) for admission in missing[:NAMED])
    newest = ctx.deps.authority.public_ca_pem.decode()
    return RotationProgress(len(body.roots), active, listed, len(missing), newest)


def _describe_waiting(ctx: context.RequestContext, admission: objects.Admission) -> LaggingServer:
    parked = admission.state is objects.AdmissionState.PARKED
    view, server = ctx.convergence, admission.server_id
    is_held = _has_old_signing_key(ctx) and server in view.facts and view.is_waiting_for_window(server)
    return LaggingServer(admission.name, server, parked, unplaced.describe_connection(ctx, server), is_held)


def _has_old_signing_key(ctx: context.RequestContext) -> bool:
    body = ctx.state.content.trust.content
    return len(body.keys) - len(body.retired) > 1


def _has_newest_keys(ctx: context.RequestContext, admission: objects.Admission) -> bool:
    """Return whether the server has reported that it has all current signed objects and a certificate from the
    newest CA.
    """
    content = ctx.state.content
    ack = unplaced.ack(ctx, admission.server_id)
    if ack is None:
        return False
    # A server that waits for its maintenance window keeps an earlier target, which needs the key that signed it.
    needs_target = admission.state is objects.AdmissionState.PLACED and _has_old_signing_key(ctx)
    return (
        ack.stored_serials.trust >= content.trust.content.serial
        and ack.stored_serials.admission >= admission.serial
        and (not needs_target or ack.stored_serials.target >= content.numbers.target)
        and ack.issuer == signing.ca_short_id(ctx.deps.authority.ca_pem)
    )


async def retire(ctx: context.RequestContext) -> bool:
    """Retire the old CAs and signing keys once no server needs them, and return whether any were retired. Raises
    the error of the store if the commit fails.
    """
    body = ctx.state.content.trust.content
    newest = ctx.signer.key_id
    retired = tuple(key.id for key in body.keys if key.id != newest)
    if body.roots == (ctx.deps.authority.ca_pem,) and set(retired) == set(body.retired):
        return False
    await sign_with_current_key(ctx)  # in case an earlier run was interrupted
    async with ctx.write_lock:
        if progress(ctx).waiting:
            return False
        body = ctx.state.content.trust.content
        new_trust = msgspec.structs.replace(body, roots=(ctx.deps.authority.ca_pem,), retired=retired)
        signed = revoke.sign_trust_bundle(ctx, new_trust)
        new_state = msgspec.structs.replace(ctx.state, content=ctx.state.content.with_object(signed))
        await ctx.commit(context.Change(revoke.put_operations([signed]), new_state, publish=True))
    _LOG.info("old keys retired", roots=1, retired=len(retired))
    return True


async def restore_retirements(ctx: context.RequestContext, raw: bytes) -> None:
    """Retire the CAs and signing keys that the trust bundle `raw` has retired, if this coordinator's store has lost
    that. A bundle that no trusted key has signed is ignored. Raises the error of the store if the commit fails.
    """
    body = ctx.state.content.trust.content
    try:
        signing.Keyring(ctx.deps.cluster, body).verify(raw, signing.TRUST)
        known = signing.decode_unverified(raw)
    except errors.SignatureError:
        return
    if ctx.signer.key_id in known.retired or signing.with_retirements(body, known) == body:
        return
    await sign_with_current_key(ctx)
    async with ctx.write_lock:
        signed = revoke.sign_trust_bundle(ctx, signing.with_retirements(ctx.state.content.trust.content, known))
        new_state = msgspec.structs.replace(ctx.state, content=ctx.state.content.with_object(signed))
        await ctx.commit(context.Change(revoke.put_operations([signed]), new_state, publish=True))
    _LOG.info("old keys retired again after a recovery")
