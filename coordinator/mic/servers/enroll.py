"""Enrols a new server: issues its certificate and commits its admission before it answers.

Law: a name belongs to one live server; a repeated request with the same key gets the same identity, one with another
key is refused.
"""

import re

from cryptography import exceptions, x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from coordinator import errors, limits, names
from coordinator.apitypes import base
from coordinator.config import topology
from coordinator.mic.request import context
from coordinator.mic.servers import admissions
from coordinator.mic.state import bootstrap, membership
from coordinator.propagation.protocol import objects
from coordinator.trust import authority, join_lines

SERVER_ID_BYTES = 8
_NAME = re.compile(rf"[A-Za-z][A-Za-z0-9_-]{{0,{limits.NAME_CHARACTERS - 1}}}")  # rule S03


async def enroll(ctx: context.RequestContext, caller: context.Caller, request: base.Enroll) -> base.Enrolled:
    """Raises `UsageError`, `IdentityError` on an invalid signing request, `ConflictError` on a name that is taken."""
    name = names.ServerName(request.name)
    check_name(name)
    public, key_digest = requested(request.request_pem)
    async with ctx.write_lock:
        ctx.may_change()
        held = membership.by_name(ctx.state.content).get(name)
        if held is not None and held.key_digest != key_digest:
            raise errors.ConflictError(f"there is a server {name} already", hint="choose another name")
        if held is None:
            new = admission(ctx, name, key_digest)
            await ctx.commit(admissions.change(ctx, (new,), caller, f"server {name} enrolled"))
        return _answer(ctx, name, public)


def requested(pem: str) -> tuple[bytes, str]:
    """The public key of a signing request, PEM, and its digest. Raises `UsageError`."""
    try:
        key = proven_key(x509.load_pem_x509_csr(pem.encode(errors="replace")))
    except (ValueError, TypeError, x509.InvalidVersion, exceptions.UnsupportedAlgorithm) as wrong:
        raise errors.UsageError(
            "the certificate request cannot be read", hint="it is PEM (PKCS #10)"
        ) from wrong
    return public_pem(key), join_lines.key_digest(join_lines.public_der(key))


def proven_key(request: x509.CertificateSigningRequest) -> ec.EllipticCurvePublicKey:
    """The public key of a signing request. Raises `UsageError` where it is not P-256 or the signature is wrong, and
    the library's exceptions.
    """
    key = request.public_key()
    if not request.is_signature_valid:
        raise errors.UsageError("the certificate request is not signed by its own key")
    if not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
        raise errors.UsageError("the key of the certificate request is not ECDSA P-256")
    return key


def public_pem(key: ec.EllipticCurvePublicKey) -> bytes:
    """The key in the form that `authority.issue` takes."""
    form = serialization.PublicFormat.SubjectPublicKeyInfo
    return key.public_bytes(serialization.Encoding.PEM, form)


def check_name(name: str) -> None:
    """Raises `UsageError` where a document could not contain this server name."""
    if not _NAME.fullmatch(name):
        raise errors.UsageError(
            f"this is no name for a server (got {name[:80]!r})", hint="letters, digits, - and _"
        )


def admission(ctx: context.RequestContext, name: names.ServerName, key_digest: str) -> objects.Admission:
    """A new admission: placed where the active document names the server, else parked; without a name, the server
    waits for one.
    """
    past = ctx.state
    server_id = names.ServerId(ctx.deps.random.token(SERVER_ID_BYTES))
    place = topology.place(past.document, name) if name else None
    state = objects.AdmissionState.PARKED if place is None else objects.AdmissionState.PLACED
    site = names.SiteName("") if place is None else place.site
    parents = bootstrap.coordinator_addresses(past.expanded)
    called = name or membership.unnamed(server_id)
    new = objects.Admission(0, 0, server_id, key_digest, state, called, site, parents)
    return membership.numbered(past.content, (new,))[0]


async def park(ctx: context.RequestContext, server: names.ServerId) -> None:
    """Park a server on which nothing runs any more, until a revision names it. No effect on any other server."""
    async with ctx.write_lock:
        request = ctx.master.convergence.asked.get(server)
        held = ctx.state.content.admissions.get(server)
        if request is None or not request.leaving or held is None:
            return
        if held.content.state is objects.AdmissionState.PLACED:
            await ctx.commit(admissions.change(ctx, membership.parked(ctx.state.content, server)))


async def readmit(ctx: context.RequestContext, shown: objects.Admission) -> None:
    """Take over the admission that a server shows where the store, restored from an older copy, has an older one or none.

    The server never accepts a lower number, so it gets a higher one, with the place that the active document says.
    """
    async with ctx.write_lock:
        past, server = ctx.state, shown.server_id
        held = past.content.admissions.get(server)
        named = membership.by_name(past.content).get(shown.name)
        if (
            ctx.recovery
            or server in past.content.trust.content.revoked
            or (held is not None and held.content.serial >= shown.serial)
            or (named is not None and named.server_id != server)
        ):
            return
        new = membership.readmitted(past.content, past.expanded, shown)
        await ctx.commit(admissions.change(ctx, (new,)))


def _answer(ctx: context.RequestContext, name: names.ServerName, public: bytes) -> base.Enrolled:
    content, means = ctx.state.content, ctx.deps
    held = membership.by_name(content)[name]
    certificate = authority.issue(means.authority, held.server_id, public, ctx.clock.wall())
    return base.Enrolled(
        server_id=held.server_id,
        certificate_pem=certificate.decode(),
        ca_pem=means.authority.ca_pem.decode(),
        trust=content.trust.raw,
        admission=content.admissions[held.server_id].raw,
        cluster=means.cluster,
        parents=tuple(
            (parent_address.server, parent_address.address, parent_address.port)
            for parent_address in held.parents
        ),
    )
