"""Issues and renews client certificates for programs. Each certificate represents one token and expires with it.

Such a certificate is never accepted as a server's identity, and has only the rights of its token. Only a token
that was created with a certificate can renew itself, and never for longer than its original lifetime.
"""

import hmac

import msgspec
from cryptography import x509

from coordinator.accounts import accounts as stored_accounts
from coordinator.auth import accounts
from coordinator.request import context
from coordinator.servers import enroll
from tiercast import errors
from tiercast.api import people as api_people
from tiercast_core.trust import authority, certificates

DAY_S = 86400.0


def issue(ctx: context.RequestContext, record: accounts.TokenRecord, public: bytes) -> str:
    """Issue a client certificate that represents a token and expires with it, and return the certificate as PEM.
    `public` is the program's public key.
    """
    wall = ctx.clock.wall()
    span = certificates.Validity(wall, (record.expires - wall) / DAY_S)
    return authority.issue_token_certificate(ctx.deps.authority, record.id, record.name, public, span).decode()


async def renew(
    ctx: context.RequestContext, caller: context.Caller, request: api_people.RenewToken
) -> api_people.Renewed:
    """Extend the lifetime of the caller's token, and issue a new client certificate for the token. Raises
    `UsageError` for an invalid signing request, and `RefusedError` if the caller's current certificate was not
    issued for this token.
    """
    public, _digest = enroll.parse_csr(request.request_pem)
    if not _is_issued_for(ctx, caller.person.token, request.certificate_pem):
        raise errors.RefusedError(
            "this certificate does not belong to the token that sent the request",
            hint="create a token that has a certificate with `tiercast admin token create NAME --certificate DIR`",
        )
    async with ctx.lock_for_change():
        item = await ctx.store.get(accounts.token_key(caller.person.token))
        if item is None:
            raise errors.UnauthenticatedError("this token was revoked while the request was being processed")
        record, wall = accounts.TOKEN.decode(item.value), ctx.clock.wall()
        renewed = msgspec.structs.replace(record.renewed(wall), has_certificate=True)
        detail = f"renewed token {record.id} of {record.name}@{record.domain}"
        await stored_accounts.commit(ctx, caller, stored_accounts.put_operations(renewed), detail)
    ca_pem = ctx.deps.authority.ca_pem.decode()
    return api_people.Renewed(renewed.id, renewed.expires, issue(ctx, renewed, public), ca_pem)


def _is_issued_for(ctx: context.RequestContext, token: str, pem: str) -> bool:
    """Return whether the coordinator issued this certificate for the token.

    The certificate must name the token, and must contain one of two proofs:

    - An HMAC of the token's id (the field `mark`), which only the coordinator can compute.
    - The signature of a trusted CA. This proof is needed because a rotation of the signing key invalidates the
      HMAC.
    """
    data, roots = pem.encode(errors="replace"), ctx.state.content.trust.content.roots
    try:
        result = certificates.program_identity(x509.load_pem_x509_certificate(data))
        if result is None or result.token != token:
            return False
        has_valid_mark = hmac.compare_digest(result.mark, authority.token_certificate_hmac(ctx.deps.authority, token))
        return has_valid_mark or any(certificates.is_signed_by(data, root) for root in roots)
    except certificates.UNREADABLE:
        return False
