"""Lets other HTTP libraries trust a system as the client does."""

import ssl


def pinned_client_context(ca_pem: bytes) -> ssl.SSLContext:
    """Return a TLS 1.3 context that trusts only this CA and checks the host name or address."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.load_verify_locations(cadata=ca_pem.decode("ascii"))
    return context
