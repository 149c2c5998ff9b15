"""Sends HTTP requests to the identity provider, through the configured proxy if there is one.

Each request runs in a thread, so neither a slow name server nor a slow provider blocks the coordinator. Redirects
are not followed, because a redirect could send credentials to another host.
"""

import functools
import http.client
import socket
import ssl
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Mapping

import anyio.to_thread
import msgspec

from coordinator import errors, limits
from coordinator.domains import sso
from coordinator.support import redaction

RESPONSE_BYTES = 1024 * 1024  # the largest response, an ID token with many groups, has some tens of KiB


class Response(msgspec.Struct, frozen=True):
    """An HTTP response of the identity provider, and the URL from which it came."""

    url: str
    status: int
    body: bytes


async def request(
    url: str,
    settings: sso.Settings,
    headers: Mapping[str, str] | None = None,
    form: Mapping[str, str] | None = None,
) -> Response:
    """Send an HTTP request to the identity provider: a POST if `form` is given, and a GET otherwise. Raises
    `UnreachableError` if the provider is down, `ProtocolError` if its certificate is not trusted or its response is
    too large, and `UsageError` if the configured CA is invalid.
    """
    body = None if form is None else urllib.parse.urlencode(form).encode()
    headers = {"Accept": "application/json", "User-Agent": "tiercast", **(headers or {})}
    outgoing = urllib.request.Request(url, body, headers)  # noqa: S310 `_send` handles only HTTP and HTTPS
    response = await anyio.to_thread.run_sync(_send, outgoing, settings, abandon_on_cancel=True)
    if response.status >= 500 or response.status == 429:
        raise unavailable(url, f"the provider responded with HTTP status {response.status}")
    if len(response.body) > RESPONSE_BYTES:
        raise errors.ProtocolError(f"the identity provider's response from {url} is too large (limit 1 MiB)")
    return response


def _send(outgoing: urllib.request.Request, settings: sso.Settings) -> Response:
    url, opener = outgoing.full_url, urllib.request.OpenerDirector()
    opener.add_handler(urllib.request.HTTPSHandler(context=_tls(settings.ca_pem)))
    opener.add_handler(urllib.request.HTTPHandler())
    if settings.proxy and outgoing.type == "https":  # TLS runs inside the tunnel, so the proxy sees no secret
        outgoing.add_header("Host", outgoing.host)  # urllib would otherwise send the proxy's name
        outgoing.set_proxy(urllib.parse.urlsplit(settings.proxy).netloc, "https")
        url += f" (through the proxy {settings.proxy})"
    try:
        with opener.open(outgoing, timeout=limits.SSO_PROVIDER_S) as response:
            return Response(url, response.status, response.read(RESPONSE_BYTES + 1))
    except urllib.error.URLError as fault:
        raise _failure(url, fault.reason) from None
    except (OSError, http.client.HTTPException, ValueError) as fault:
        raise _failure(url, fault) from None


def _failure(url: str, cause: object) -> errors.TiercastError:
    match cause:
        case ssl.SSLCertVerificationError():
            return errors.ProtocolError(
                f"the certificate of the identity provider at {url} is not trusted: {cause.verify_message.rstrip('.')}",
                hint="if the provider uses a private CA, give it to `tiercast sso configure` with --ca FILE",
            )
        case ssl.SSLError():
            return unavailable(url, "the TLS connection failed")
        case socket.gaierror():
            return unavailable(url, "the host name cannot be resolved")
        case OSError():
            return unavailable(url, redaction.reason(cause))
        case _:
            return unavailable(url, "the connection ended without a valid response")


def unavailable(url: str, cause: str) -> errors.UnreachableError:
    """Return the error that says that the identity provider cannot be reached."""
    return errors.UnreachableError(
        f"the coordinator cannot reach the identity provider at {url}: {cause}",
        hint="try again later; local accounts can still log in with a password",
    )


@functools.lru_cache(maxsize=2)
def _tls(ca_pem: str) -> ssl.SSLContext:
    """Return a TLS context that trusts only the CA certificates in `ca_pem`, or the operating system's CAs if
    `ca_pem` is empty.
    """
    try:
        context = ssl.create_default_context(cadata=ca_pem or None)
    except (ssl.SSLError, ValueError, TypeError):
        raise errors.UsageError(
            "the identity provider's CA is not a valid certificate",
            hint="use a PEM file, which begins with -----BEGIN CERTIFICATE-----",
        ) from None
    # Python 3.13 changed both defaults. The same CA must work on every coordinator.
    context.verify_flags = context.verify_flags & ~ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    return context
