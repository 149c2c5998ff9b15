"""Renews the certificate of a server: for the same key, or for a new one whose request the old one signs.

Law: the id never changes; a certificate for another key is issued only after a newer admission with that key is
committed; the former key stays valid until the server reports, signed with the new one, that it uses it. For the same
key nothing is written, so certificates are renewed even while changes are impossible.
"""

import msgspec

from coordinator import errors, names
from coordinator.mic.request import context
from coordinator.mic.servers import admissions
from coordinator.mic.state import membership
from coordinator.propagation.protocol import objects
from coordinator.trust import authority, certificate_renewal


async def renew(
    ctx: context.RequestContext, caller: context.Caller, body: bytes
) -> certificate_renewal.Renewed:
    """Raises `UnauthenticatedError` where no live server has signed the request, and what a commit raises."""
    wanted = certificate_renewal.read(ctx.deps.cluster, body)
    async with ctx.write_lock:
        held = _live(ctx, wanted)
        after = _after(held, wanted)
        if after != held:
            ctx.may_change()
            numbered = membership.numbered(ctx.state.content, (after,))
            named = context.Caller(held.name, caller.source, caller.verb, caller.request)
            detail = f"server {held.name} ({held.server_id}): {_change_text(held, after)}"
            await ctx.commit(admissions.change(ctx, numbered, named, detail))
        return _issued(ctx, wanted)


def _live(ctx: context.RequestContext, wanted: certificate_renewal.Wanted) -> objects.Admission:
    content = ctx.state.content
    held = content.admissions.get(wanted.server_id)
    if (
        held is None
        or wanted.server_id in content.trust.content.revoked
        or held.content.state is objects.AdmissionState.EXPELLED
        or not held.content.names_key(wanted.signer)
    ):
        raise errors.UnauthenticatedError("the request is not signed by a server of this cluster")
    return held.content


def _after(held: objects.Admission, wanted: certificate_renewal.Wanted) -> objects.Admission:
    """The admission after this request is granted. Raises `UnauthenticatedError`."""
    if not held.key_digest:  # the key is pinned from the first renewal on
        return msgspec.structs.replace(held, key_digest=wanted.digest)
    if wanted.digest == held.key_digest:
        done = wanted.uses and wanted.signer == held.key_digest
        return msgspec.structs.replace(held, former="") if done else held
    if wanted.signer != held.key_digest:
        raise errors.UnauthenticatedError("a key that was replaced already vouches for no other")
    return msgspec.structs.replace(held, key_digest=wanted.digest, former=held.key_digest)


def _change_text(held: objects.Admission, after: objects.Admission) -> str:
    if after.key_digest != held.key_digest and held.key_digest:
        return "another key"
    return "its key is pinned" if not held.key_digest else "uses its new key"


def _issued(ctx: context.RequestContext, wanted: certificate_renewal.Wanted) -> certificate_renewal.Renewed:
    content, keys = ctx.state.content, ctx.deps.authority
    server: names.ServerId = wanted.server_id
    certificate = authority.issue(keys, server, wanted.public_pem, ctx.clock.wall())
    return certificate_renewal.Renewed(
        certificate, keys.ca_pem, content.trust.raw, content.admissions[server].raw
    )
