"""Defines what the coordinator and a role agree on for an HTTPS certificate: the request, the response, and the
addresses and names that the certificate covers. A role imports this module without the coordinator's code.
"""

import msgspec

from tiercast.common import endpoints
from tiercast_core import names
from tiercast_core.document import model, public_addresses, topology
from tiercast_core.support import dns_names


class CertificateRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A certificate signing request (PKCS #10, PEM). Only its public key is used."""

    request_pem: str


class Issued(msgspec.Struct, frozen=True):
    """The new certificate and the CA that CLI contexts trust, both as PEM."""

    certificate_pem: str
    ca_pem: str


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
