"""Enrols a new server: issues its certificate, and commits its membership record before responding.

A name belongs to at most one server that has not been revoked. A repeated request with the same key receives the
same identity, and a request for the same name with another key is rejected.
"""

import re

import msgspec
from cryptography import exceptions, x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from coordinator.request import context
from coordinator.servers import admissions, public_keys, revoke
from coordinator.state import bootstrap, membership
from tiercast import errors
from tiercast.api import base
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import topology
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import authority, join_lines

SERVER_ID_BYTES = 8
_NAME = re.compile(rf"[A-Za-z][A-Za-z0-9_-]{{0,{limits.NAME_CHARACTERS - 1}}}")  # rule S03


async def enroll(ctx: context.RequestContext, caller: context.Caller, request: base.Enroll) -> base.Enrolled:
    """Enrol a server. Raises `UsageError`, `IdentityError` if the signing request is invalid, or `ConflictError`
    if the name is taken.
    """
    name = names.ServerName(request.name)
    check_name(name)
    public, key_digest = parse_csr(request.request_pem)
    async with ctx.lock_for_change():
        member = membership.by_name(ctx.state.content).get(name)
        if member is not None and member.key_digest != key_digest:
            raise admissions.name_taken_error(name, ctx)
        if member is None:
            new = new_membership_record(ctx, name, key_digest)
            change = admissions.change(ctx, (new,), caller, f"server {name} enrolled")
            operations = (*change.operations, public_keys.put(new.server_id, public))
            await ctx.commit(msgspec.structs.replace(change, operations=operations))
        return _build_response(ctx, name, public)


def parse_csr(pem: str) -> tuple[bytes, str]:
    """Return the public key of a certificate signing request as PEM, and the key's digest. Raises `UsageError` if
    the request cannot be parsed.
    """
    try:
        key = verified_key(x509.load_pem_x509_csr(pem.encode(errors="replace")))
    except (ValueError, TypeError, x509.InvalidVersion, exceptions.UnsupportedAlgorithm) as error:
        raise unparsable_csr_error() from error
    return public_pem(key), join_lines.key_digest(join_lines.public_der(key))


def unparsable_csr_error() -> errors.UsageError:
    hint = "send a PKCS #10 request in PEM format"
    return errors.UsageError("the certificate signing request cannot be parsed", hint=hint)


def verified_key(request: x509.CertificateSigningRequest) -> ec.EllipticCurvePublicKey:
    """Return the public key of a certificate signing request. Raises `UsageError` if the key is not P-256 or the
    signature is invalid. Exceptions from the `cryptography` package are not caught.
    """
    key = request.public_key()
    if not request.is_signature_valid:
        raise errors.UsageError("the signature of the certificate request does not match the public key in the request")
    if not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
        raise errors.UsageError("the key in the certificate request must be an ECDSA P-256 key")
    return key


def public_pem(key: ec.EllipticCurvePublicKey) -> bytes:
    """Return the public key as PEM, the form that `authority.issue_server_certificate` takes."""
    form = serialization.PublicFormat.SubjectPublicKeyInfo
    return key.public_bytes(serialization.Encoding.PEM, form)


def check_name(name: str) -> None:
    """Raise `UsageError` if the name is not a valid server name in a document."""
    if not _NAME.fullmatch(name):
        raise errors.UsageError(
            f"{name[:80]!r} is not a valid server name",
            hint=f"start with a letter, and use at most {limits.NAME_CHARACTERS} letters, digits, '-' and '_'",
        )


def new_membership_record(ctx: context.RequestContext, name: names.ServerName, key_digest: str) -> objects.Admission:
    """Create the membership record of a new server. The server is assigned to a site if the active document lists
    it, and is unassigned (parked) otherwise. If `name` is empty, the server gets a placeholder name until an
    administrator names it.
    """
    current = ctx.state
    server_id = names.ServerId(ctx.deps.random.token(SERVER_ID_BYTES))
    place = topology.placement_of(current.document, name) if name else None
    state = objects.AdmissionState.PARKED if place is None else objects.AdmissionState.PLACED
    site = names.SiteName("") if place is None else place.site
    parents = bootstrap.coordinator_addresses(current.expanded, site)
    server_name = name or membership.provisional_name(server_id)
    new = objects.Admission(0, 0, server_id, key_digest, state, server_name, site, parents)
    return membership.assign_serials(current.content, (new,))[0]


async def park(ctx: context.RequestContext, server: names.ServerId) -> None:
    """Mark a server as unassigned (parked) after all its roles have stopped. The server stays unassigned until a
    revision lists it again. Do nothing if the active document still lists the server.
    """
    async with ctx.write_lock:
        target = ctx.convergence.targets.get(server)
        member = ctx.state.content.admissions.get(server)
        if target is None or not target.leaving or member is None:
            return
        if member.content.state is objects.AdmissionState.PLACED:
            await ctx.commit(admissions.change(ctx, membership.mark_parked(ctx.state.content, server)))


async def readmit(ctx: context.RequestContext, shown: objects.Admission) -> None:
    """Restore a server's membership record if the store has an older record or none. This happens after the store
    has been restored from a backup. `shown` is the server's own copy of the record.

    A server rejects a record whose serial number is lower than that of its own copy. The restored record therefore
    gets a higher serial number. The record also gets the site that the active document specifies. If the server has
    replaced another server of the same name, that server is revoked again.
    """
    async with ctx.write_lock:
        current, server = ctx.state, shown.server_id
        member = current.content.admissions.get(server)
        name_owner = membership.by_name(current.content).get(shown.name)
        if (
            ctx.recovery
            or server in current.content.trust.content.revoked
            or (member is not None and member.content.serial >= shown.serial)
        ):
            return
        if name_owner is not None and name_owner.server_id != server:
            if name_owner.server_id == ctx.deps.server_id or not membership.received_name_after(shown, name_owner):
                return
            detail = f"server {shown.name} ({name_owner.server_id}) had been replaced by {server}"
            await ctx.commit(revoke.change(ctx, name_owner.server_id, revoke.RECOVERY, detail))
        new = membership.restore_record(ctx.state.content, current.expanded, shown)
        await ctx.commit(admissions.change(ctx, (new,)))


def _build_response(ctx: context.RequestContext, name: names.ServerName, public: bytes) -> base.Enrolled:
    content, deps = ctx.state.content, ctx.deps
    member = membership.by_name(content)[name]
    certificate = authority.issue_server_certificate(deps.authority, member.server_id, public, ctx.clock.wall())
    return base.Enrolled(
        server_id=member.server_id,
        certificate_pem=certificate.decode(),
        ca_pem=deps.authority.ca_pem.decode(),
        trust=content.trust.raw,
        admission=content.admissions[member.server_id].raw,
        cluster=deps.cluster,
        parents=tuple(
            (parent_address.server, parent_address.address, parent_address.port) for parent_address in member.parents
        ),
    )
