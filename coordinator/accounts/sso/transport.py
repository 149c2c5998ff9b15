"""Sends HTTP requests to the identity provider, and translates their failures into the errors of single sign-on."""

import urllib.parse
from collections.abc import Mapping

import msgspec

from coordinator.auth import sso
from coordinator.external import connections, https
from tiercast import errors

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
    headers = {"Accept": "application/json", **(headers or {})}
    if body is not None:
        headers["Content-Type"] = "application/x-www-form-urlencoded"
    is_local = urllib.parse.urlsplit(url).scheme == "http"  # see `urls.is_secure`
    route = https.ConnectionOptions(settings.ca_pem, "" if is_local else settings.proxy)
    origin = f"{url} (through the proxy {route.proxy})" if route.proxy else url
    try:
        response = await https.request(url, route, headers, body, RESPONSE_BYTES + 1)
    except connections.ServiceRequestError as failure:
        raise _error(origin, failure) from None
    if response.status >= 500 or response.status == 429:
        raise unavailable_error(url, f"the provider responded with HTTP status {response.status}")
    if len(response.body) > RESPONSE_BYTES:
        raise errors.ProtocolError(f"the identity provider's response from {url} is too large (limit 1 MiB)")
    return Response(origin, response.status, response.body)


def _error(url: str, failure: connections.ServiceRequestError) -> errors.TiercastError:
    match failure:
        case connections.InvalidCaError():
            return errors.UsageError(
                "the identity provider's CA is not a valid certificate",
                hint="use a PEM file, which begins with -----BEGIN CERTIFICATE-----",
            )
        case connections.UntrustedCertificateError():
            return errors.ProtocolError(
                f"the certificate of the identity provider at {url} is not trusted: {failure.cause}",
                hint="if the provider uses a private CA, give it to `tiercast sso configure` with --ca FILE",
            )
        case _:
            return unavailable_error(url, failure.cause)


def unavailable_error(url: str, cause: str) -> errors.UnreachableError:
    """Return the error that says that the identity provider cannot be reached."""
    return errors.UnreachableError(
        f"the coordinator cannot reach the identity provider at {url}: {cause}",
        hint="try again later; local accounts can still log in with a password",
    )
