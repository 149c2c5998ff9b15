"""Issues the HTTPS certificate of a web role, requested over its own link to MIC, with the CA that contexts pin.

No person's token is needed: the link has authenticated the server, and authorization requires that the document
places this ws role there. Law: the certificate is for the addresses that the active document gives that server,
whatever the request contains.
"""

import msgspec
from cryptography import exceptions, x509

from coordinator import errors, names
from coordinator.config import core_params, model
from coordinator.mic.request import context
from coordinator.mic.servers import enroll
from coordinator.propagation.parent import children
from coordinator.propagation.protocol import messages
from coordinator.trust import authority

CERTIFICATE = "ws.certificate"
OVER = frozenset({messages.ChildKind.WS})
"""Links on which the verb is accepted; the link identifies the caller."""


class Wanted(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The request (PKCS #10, PEM); only its key is used."""

    request_pem: str


class Issued(msgspec.Struct, frozen=True):
    """PEM; the CA is the one that contexts pin."""

    certificate_pem: str
    ca_pem: str


def issue(ctx: context.RequestContext, child: children.Child | None, data: bytes) -> Issued:
    """Raises `NotAllowedError`, `UsageError`, `IdentityError`."""
    if child is None or child.hello.kind not in OVER:
        raise errors.NotAllowedError(f"{CERTIFICATE} is asked by a ws role alone")
    placed = ctx.state.expanded.roles.get(names.RoleName(child.hello.name))
    if placed is None or placed.server != child.admit.server or placed.type != core_params.WS:
        raise errors.NotAllowedError(f"the document places no such ws role on {child.admit.server}")
    try:
        wanted = msgspec.json.decode(data, type=Wanted)
        key = enroll.proven_key(x509.load_pem_x509_csr(wanted.request_pem.encode(errors="replace")))
    except (
        msgspec.DecodeError,
        ValueError,
        TypeError,
        x509.InvalidVersion,
        exceptions.UnsupportedAlgorithm,
    ) as wrong:
        raise errors.UsageError(
            "the certificate request cannot be read", hint="it is PEM (PKCS #10)"
        ) from wrong
    places = addresses(ctx.state.document, child.admit.server)
    host_names = (child.admit.server, "localhost")
    held = ctx.deps.authority
    made = authority.issue_https(held, enroll.public_pem(key), places, host_names, ctx.clock.wall())
    return Issued(made.decode(), held.ca_pem.decode())


def addresses(document: model.Document, server: str) -> tuple[str, ...]:
    """Every address of that server, former ones too, so that clients can use any at which it answers."""
    known = document.servers.get(names.ServerName(server))
    if known is None:
        return ()
    former = (address for some in known.former.values() for address in some)
    return tuple(dict.fromkeys((*known.interfaces.values(), *former)))
