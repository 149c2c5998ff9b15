"""Revokes a server's identity. A revocation can never be undone.

One transaction issues a new `trust` object that lists the server as revoked, and marks the server's membership
record as `expelled`. Every parent closes the server's connections when the new `trust` object arrives.
"""

import msgspec

from coordinator.request import context, tracks
from coordinator.restarts import pending
from coordinator.servers import admissions
from coordinator.state import keys, membership
from coordinator.store import commands
from tiercast.api import base
from tiercast_core import names
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import signing

RECOVERY = context.Caller("store recover", "", base.Verb.EXPEL, "")
"""The author, in the audit log, of a revocation that a restored store had lost."""


async def revoke(ctx: context.RequestContext, caller: context.Caller, server: names.ServerId, detail: str = "") -> None:
    """Revoke a server's identity, and publish the revocation to all servers. Revoking a server again has no effect.
    Raises the error of the store if the commit fails.
    """
    async with ctx.lock_for_change():
        if server not in ctx.state.content.trust.content.revoked:
            await ctx.commit(change(ctx, server, caller, detail or f"server {server} revoked"))


def change(
    ctx: context.RequestContext,
    server: names.ServerId,
    caller: context.Caller | None = None,
    detail: str = "",
) -> context.Change:
    """Build the change that revokes `server`. Hold `ctx.write_lock` until the change is committed."""
    content = ctx.state.content
    body = content.trust.content
    revoked = (*(server_id for server_id in body.revoked if server_id != server), server)
    signed: list[mirror.AnySigned] = [sign_trust_bundle(ctx, msgspec.structs.replace(body, revoked=revoked))]
    admission = content.admissions.get(server)
    if admission is not None:
        last_ran = pending.last_version(ctx, server)
        expelled = msgspec.structs.replace(
            membership.mark_expelled(admission.content),
            last_ran=last_ran,
            applications_ran=_last_application_versions(ctx, server, last_ran),
        )
        signed += admissions.sign_all(ctx, membership.assign_serials(content, (expelled,)))
    new_state = msgspec.structs.replace(ctx.state, content=content.with_objects(tuple(signed)))
    return context.Change(put_operations(signed), new_state, caller=caller, detail=detail, publish=True)


def _last_application_versions(
    ctx: context.RequestContext, server: names.ServerId, oldest: names.Version | None
) -> dict[str, names.Version]:
    """Return the applications for which a server has last reported another revision than its oldest."""
    if oldest is None or server not in ctx.convergence.facts:
        return {}
    revisions = {name: pending.running_revision(ctx, server, name) for name in tracks.application_names(ctx.state)}
    return {
        name: names.Version(oldest.generation, revision)
        for name, revision in revisions.items()
        if revision > oldest.revision
    }


def sign_trust_bundle(ctx: context.RequestContext, body: signing.TrustBody) -> mirror.SignedTrust:
    """Sign `body` as the new `trust` object, with the next serial number. The `trust` object lists the trusted CAs,
    the signing keys and the revoked servers.
    """
    last = ctx.state.content.trust.content.serial
    generation = max(last.generation, ctx.state.version.generation, 1)
    seq = last.seq + 1 if last.generation == generation else 1
    numbered = msgspec.structs.replace(body, generation=generation, seq=seq)
    return mirror.SignedTrust(ctx.sign(objects.Kind.TRUST, numbered), numbered)


def put_operations(signed: list[mirror.AnySigned]) -> tuple[commands.Operation, ...]:
    """Return the writes that store these signed objects, each under the store key for its kind."""
    operations: list[commands.Operation] = []
    for record in signed:
        match record:
            case mirror.SignedTrust():
                operations.append(commands.put(keys.TRUST, record.raw))
            case mirror.SignedAdmission():
                operations.append(commands.put(keys.admission(record.content.server_id), record.raw))
            case mirror.SignedTarget():
                operations.append(commands.put(keys.TARGET, record.raw))
            case mirror.SignedRecord():
                operations.append(commands.put(keys.revision_record_key(record.content.revision), record.raw))
    return tuple(operations)
