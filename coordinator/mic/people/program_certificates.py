"""Certificates of programs: each stands for one token, ends with it, and is renewed by its holder.

Laws: such a certificate is no server's identity and has no rights but the token's; only a token that was made with one is
renewed, and never for longer than it was to live at first.
"""

import hmac

import msgspec
from cryptography import x509

from coordinator import errors
from coordinator.apitypes import people as apitypes_people
from coordinator.domains import accounts
from coordinator.mic.people import accounts as keeping
from coordinator.mic.request import context
from coordinator.mic.servers import enroll
from coordinator.trust import authority, certificates

DAY_S = 86400.0


def issue(ctx: context.RequestContext, record: accounts.TokenRecord, public: bytes) -> str:
    """PEM."""
    wall = ctx.clock.wall()
    span = certificates.Span(wall, (record.expires - wall) / DAY_S)
    return authority.issue_program(ctx.deps.authority, record.id, record.name, public, span).decode()


async def renew(
    ctx: context.RequestContext, caller: context.Caller, request: apitypes_people.RenewToken
) -> apitypes_people.Renewed:
    """Raises `UsageError`, `RefusedError` where the token that asks has no certificate."""
    public, _digest = enroll.requested(request.request_pem)
    if not _has(ctx, caller.person.token, request.certificate_pem):
        raise errors.RefusedError(
            "this is not the certificate of the token that asks",
            hint="tiercast admin token create NAME --certificate DIR makes a token with one",
        )
    async with ctx.write_lock:
        ctx.may_change()
        item = await ctx.store.get(accounts.token_key(caller.person.token))
        if item is None:
            raise errors.UnauthenticatedError("this token was revoked meanwhile")
        held, wall = accounts.TOKEN.decode(item.value), ctx.clock.wall()
        renewed = msgspec.structs.replace(held, made=wall, expires=wall + held.expires - held.made)
        report = f"token {held.id} of {held.name} of {held.domain} renewed"
        await keeping.commit(ctx, caller, keeping.puts(renewed), report)
    ca_pem = ctx.deps.authority.ca_pem.decode()
    return apitypes_people.Renewed(renewed.id, renewed.expires, issue(ctx, renewed, public), ca_pem)


def _has(ctx: context.RequestContext, token: str, pem: str) -> bool:
    """Whether MIC issued this certificate for the token: by its mark, or after a change of the signing key by its CA."""
    data, roots = pem.encode(errors="replace"), ctx.state.content.trust.content.roots
    try:
        result = certificates.program(x509.load_pem_x509_certificate(data))
        if result is None or result.token != token:
            return False
        marked = hmac.compare_digest(result.mark, authority.program_mark(ctx.deps.authority, token))
        return marked or any(certificates.is_of(data, root) for root in roots)
    except certificates.UNREADABLE:
        return False
