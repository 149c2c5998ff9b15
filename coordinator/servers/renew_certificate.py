"""Renews a server's certificate. The server may keep its key or switch to a new key.

- The server's id never changes.
- A request for a new key must be signed with the old key.
- A certificate for a new key is issued only after a membership record with that key has been committed.
- The old key stays valid until the server proves that it uses the new key.
- A renewal for the same key writes nothing, so it works even while the store cannot commit.
"""

import msgspec

from coordinator.request import context, copies
from coordinator.servers import admissions
from coordinator.state import membership
from tiercast import errors
from tiercast_core import names
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import authority, certificate_renewal


async def renew(
    ctx: context.RequestContext, caller: context.Caller, body: bytes
) -> certificate_renewal.RenewalResponse:
    """Renew a server's certificate. Raises `UnauthenticatedError` unless a current server signed the request, or
    the error of a failed commit.
    """
    wanted = certificate_renewal.verify_request(ctx.deps.cluster, body)
    async with ctx.write_lock:
        admission = _authenticate(ctx, wanted)
        copies.reject_cloned_server(ctx, caller, wanted.server_id)
        after = _updated_admission(admission, wanted)
        if after != admission:
            ctx.require_writable()
            numbered = membership.assign_serials(ctx.state.content, (after,))
            server_caller = context.Caller(admission.name, caller.source, caller.verb, caller.request)
            detail = f"server {admission.name} ({admission.server_id}): {_change_text(admission, after)}"
            await ctx.commit(admissions.change(ctx, numbered, server_caller, detail))
        return _issue_certificate(ctx, wanted)


def _authenticate(ctx: context.RequestContext, wanted: certificate_renewal.VerifiedRequest) -> objects.Admission:
    content = ctx.state.content
    admission = content.admissions.get(wanted.server_id)
    if (
        admission is None
        or wanted.server_id in content.trust.content.revoked
        or admission.content.state is objects.AdmissionState.EXPELLED
        or not admission.content.accepts_key(wanted.signer)
    ):
        raise errors.UnauthenticatedError("the request is not signed by a server of this cluster")
    return admission.content


def _updated_admission(admission: objects.Admission, wanted: certificate_renewal.VerifiedRequest) -> objects.Admission:
    """Return a server's membership record, updated with the key from its certificate renewal request. Raises
    `UnauthenticatedError` if the request was signed by a key that has already been replaced.
    """
    if not admission.key_digest:  # the key is pinned from the first renewal on
        return msgspec.structs.replace(admission, key_digest=wanted.digest)
    if wanted.digest == admission.key_digest:
        done = wanted.uses and wanted.signer == admission.key_digest
        return msgspec.structs.replace(admission, former="") if done else admission
    if wanted.signer != admission.key_digest:
        raise errors.UnauthenticatedError(
            "the server signed its request for a new key with an old key; the request must be signed "
            "with the current key"
        )
    return msgspec.structs.replace(admission, key_digest=wanted.digest, former=admission.key_digest)


def _change_text(admission: objects.Admission, after: objects.Admission) -> str:
    if after.key_digest != admission.key_digest and admission.key_digest:
        return "received a certificate for a new key"
    return "recorded its key" if not admission.key_digest else "switched to its new key"


def _issue_certificate(
    ctx: context.RequestContext, wanted: certificate_renewal.VerifiedRequest
) -> certificate_renewal.RenewalResponse:
    content, keys = ctx.state.content, ctx.deps.authority
    server: names.ServerId = wanted.server_id
    certificate = authority.issue_server_certificate(keys, server, wanted.public_pem, ctx.clock.wall())
    return certificate_renewal.RenewalResponse(
        certificate, keys.ca_pem, content.trust.raw, content.admissions[server].raw
    )
