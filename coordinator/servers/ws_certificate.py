"""Issues the HTTPS certificate of a web role or of a relay's etcd port. The certificate is signed by the CA that
CLI contexts trust.

The request needs no user token: the connection has authenticated the server, and the document must place the role
on that server. The certificate covers the addresses that the active document gives the server, regardless of what
the request contains.
"""

import msgspec

from coordinator.request import context
from coordinator.servers import enroll, https_terms
from tiercast import errors
from tiercast_core import names
from tiercast_core.propagation.parent import children
from tiercast_core.propagation.protocol import messages
from tiercast_core.trust import authority

OVER = frozenset({messages.ChildKind.WS, messages.ChildKind.IC})
"""The kinds of connection on which this operation is accepted. The connection identifies the caller."""


def issue(ctx: context.RequestContext, child: children.Child | None, data: bytes) -> https_terms.Issued:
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
        wanted = msgspec.json.decode(data, type=https_terms.CertificateRequest)
    except (msgspec.DecodeError, ValueError) as error:
        raise enroll.unparsable_csr_error() from error
    public_pem, _digest = enroll.parse_csr(wanted.request_pem)
    places = https_terms.addresses(ctx.state.document, child.admit.server)
    host_names = (child.admit.server, "localhost", *https_terms.public_names(ctx.state.document, child.admit.server))
    ca = ctx.deps.authority
    certificate = authority.issue_https(ca, public_pem, places, host_names, ctx.clock.wall())
    return https_terms.Issued(certificate.decode(), ca.ca_pem.decode())
