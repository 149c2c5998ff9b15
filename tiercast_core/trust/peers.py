"""Values that describe an authenticated TLS peer. The module must stay cheap to import, because every worker
imports it.
"""

import msgspec

from tiercast_core import names


class PeerIdentity(msgspec.Struct, frozen=True):
    """The server that a verified certificate identifies."""

    server_id: names.ServerId
    cluster: names.ClusterId
    expired: bool
    """Whether the certificate has expired. If so, the peer may only receive signed objects, send acks and renew
    its certificate.
    """
    key: str = ""
    """The hexadecimal sha256 of the peer's public key, as used in its membership record."""
    issuer: str = ""
    """The `certificates.ca_key_identifier` of the CA that issued the peer's certificate."""


class TokenCertIdentity(msgspec.Struct, frozen=True):
    """The identity in a client certificate that was issued for an API token, as opposed to a server."""

    token: str
    """The token's public id."""
    cluster: names.ClusterId
    issuer: str = ""
    """The `certificates.ca_key_identifier` of the CA that issued the certificate."""
    mark: str = ""
    """An HMAC by which the coordinator recognises a certificate that it issued for this token. The HMAC does not
    depend on the CA, so it remains valid after a CA rotation.
    """
