"""Issues the HTTPS certificate of a web role or of a relay's etcd port. The certificate is signed by the CA that
CLI contexts trust.

The request needs no user token: the connection has authenticated the server, and the document must place the role
on that server. The certificate covers the addresses that the active document gives the server, regardless of what
the request contains.
"""

import msgspec

from coordinator.request import context
from coordinator.servers import enroll
from tiercast import errors
from tiercast.common import endpoints
from tiercast_core import names
from tiercast_core.document import model, public_addresses, topology
from tiercast_core.propagation.parent import children
from tiercast_core.propagation.protocol import messages
from tiercast_core.support import dns_names
from tiercast_core.trust import authority

OVER = frozenset({messages.ChildKind.WS, messages.ChildKind.IC})
"""The kinds of connection on which this operation is accepted. The connection identifies the caller."""


class CertificateRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A certificate signing request (PKCS #10, PEM). Only its public key is used."""

    request_pem: str


class Issued(msgspec.Struct, frozen=True):
    """The new certificate and the CA that CLI contexts trust, both as PEM."""

    certificate_pem: str
    ca_pem: str


def issue(ctx: context.RequestContext, child: children.Child | None, data: bytes) -> Issued:
    """Issue an HTTPS certificate. Raises `NotAllowedError` if the document places no such role on the calling
    server, and `UsageError` or `IdentityError` if the signing request is invalid.
    """
    if child is None or child.hello.kind not in OVER:
        raise errors.NotAllowedError(
            "the caller is neither a web role (ws) nor a site relay (ic), so it may not request an HTTPS certificate"
        )
    placed = ctx.state.expanded.roles.get(names.RoleName(child.hello.name))
    if placed is None or placed.server != child.admit.server or placed.type != child.hello.kind.value:
        raise errors.NotAllowedError(f"the document does not place the calling role on {child.admit.server}")
    try:
        wanted = msgspec.json.decode(data, type=CertificateRequest)
    except (msgspec.DecodeError, ValueError) as error:
        raise enroll.unparsable_csr_error() from error
    public_pem, _digest = enroll.parse_csr(wanted.request_pem)
    places = addresses(ctx.state.document, child.admit.server)
    host_names = (child.admit.server, "localhost", *public_names(ctx.state.document, child.admit.server))
    ca = ctx.deps.authority
    certificate = authority.issue_https(ca, public_pem, places, host_names, ctx.clock.wall())
    return Issued(certificate.decode(), ca.ca_pem.decode())


def addresses(document: model.Document, server: str) -> tuple[str, ...]:
    """Return all IP addresses of the server, including former ones, so that clients can use any address at which it
    responds.
    """
    return tuple(filter(endpoints.is_address, _hosts(document, server)))


def public_names(document: model.Document | None, server: str) -> tuple[str, ...]:
    """Return all DNS names under which clients reach the server."""
    hosts = () if document is None else _hosts(document, server)
    return dns_names.with_aliases(host for host in hosts if not endpoints.is_address(host) and host != model.AUTO)


def _hosts(document: model.Document, server: str) -> tuple[str, ...]:
    known = document.servers.get(names.ServerName(server))
    if known is None:
        return ()
    former = (address for some in known.former.values() for address in some)
    public = public_addresses.of_server(known)
    outer = (*([public.host.removesuffix(".")] if public else []), *topology.cluster_addresses(document, server))
    return tuple(dict.fromkeys((*known.interfaces.values(), *former, *outer)))
