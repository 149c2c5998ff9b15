"""Talks to the identity provider: discovery, the exchange of an authorization code, keys and user information.

Nothing that the provider sends is cached, so a rotated key is used and a withdrawn key is rejected from the next
login on. Errors never quote the provider's free text, which could repeat the client secret. Only
`access.connect_to_provider` imports this module, so a coordinator that does not use single sign-on never loads its
libraries.
"""

import base64
import contextlib
import hashlib
import urllib.parse
from typing import Any

import msgspec

from coordinator.accounts.sso import id_tokens, identities, tickets, transport, urls
from coordinator.auth import sso
from tiercast import errors

_CHECK_SETTINGS = "ask an administrator to compare `tiercast sso show` with the provider's settings"


class _Metadata(msgspec.Struct, frozen=True):
    """The fields of the provider's discovery document that a login needs."""

    issuer: str
    authorization_endpoint: str
    token_endpoint: str
    jwks_uri: str
    userinfo_endpoint: str | None = None
    token_endpoint_auth_methods_supported: tuple[str, ...] | None = None


class _KeySetResponse(msgspec.Struct, frozen=True):
    keys: tuple[dict[str, Any], ...]


class _TokenResponse(msgspec.Struct, frozen=True):
    id_token: str
    access_token: str = ""


class _ErrorResponse(msgspec.Struct, frozen=True):
    error: str


class Provider:
    """An identity provider whose discovery document has been verified."""

    def __init__(self, settings: sso.Settings, metadata: _Metadata) -> None:
        self._settings = settings
        self._metadata = metadata

    def login_page_url(self, pending: tickets.PendingLogin) -> str:
        """Return the address at which the user logs in."""
        challenge = base64.urlsafe_b64encode(hashlib.sha256(pending.verifier.encode()).digest(), padded=False)
        query = {
            "response_type": "code",
            "client_id": self._settings.client_id,
            "redirect_uri": pending.redirect_uri,
            "scope": " ".join(dict.fromkeys(("openid", *self._settings.oidc_scopes))),
            "state": pending.state,
            "nonce": pending.nonce,
            "code_challenge": challenge.decode(),
            "code_challenge_method": "S256",
        }
        endpoint = self._metadata.authorization_endpoint
        return f"{endpoint}{'&' if '?' in endpoint else '?'}{urllib.parse.urlencode(query)}"

    async def check_keys(self) -> None:
        """Raise `ProtocolError` or `UnreachableError` unless the provider publishes a usable signing key."""
        id_tokens.signing_keys(await self._published_keys())

    async def identify(self, pending: tickets.PendingLogin, code: str, secret: str, wall: float) -> identities.Identity:
        """Exchange an authorization code for an ID token, and return the user whom the token identifies. Raises
        `UnauthenticatedError` if the code or the token is rejected, `ProtocolError` if the provider's response is
        invalid, and `UnreachableError` if the provider does not respond.
        """
        tokens = await self._exchange(pending, code, secret)
        keys = id_tokens.signing_keys(await self._published_keys())
        claims = id_tokens.verify(tokens.id_token, keys, self._settings, pending.nonce, wall)
        if not identities.has_required_claims(claims, self._settings):
            known = {name: value for name, value in claims.items() if value is not None}
            claims = {**await self._user_information(tokens.access_token, claims["sub"]), **known}
        return identities.identity(claims, self._settings)

    async def _published_keys(self) -> tuple[dict[str, Any], ...]:
        return _decode(
            await transport.request(self._metadata.jwks_uri, self._settings), _KeySetResponse, "signing keys"
        ).keys

    async def _exchange(self, pending: tickets.PendingLogin, code: str, secret: str) -> _TokenResponse:
        client_id, methods = self._settings.client_id, self._metadata.token_endpoint_auth_methods_supported
        headers = {}
        form = {
            "grant_type": "authorization_code",
            "code": code,
            "redirect_uri": pending.redirect_uri,
            "code_verifier": pending.verifier,
        }
        if not secret:
            form["client_id"] = client_id
        elif methods and "client_secret_basic" not in methods:
            form |= {"client_id": client_id, "client_secret": secret}
        else:  # RFC 6749, section 2.3.1, requires both parts to be form-encoded
            credentials = ":".join(map(urllib.parse.quote_plus, (client_id, secret)))
            headers["Authorization"] = f"Basic {base64.b64encode(credentials.encode()).decode()}"
        response = await transport.request(self._metadata.token_endpoint, self._settings, headers, form)
        if response.status in {400, 401, 403}:
            raise _token_error(response)
        return _decode(response, _TokenResponse, "ID token")

    async def _user_information(self, access_token: str, subject: str) -> dict[str, Any]:
        """Return the claims that some providers offer only at their UserInfo endpoint."""
        endpoint = self._metadata.userinfo_endpoint
        if not (endpoint and access_token and access_token.isascii() and access_token.isprintable()):
            return {}
        response = await transport.request(endpoint, self._settings, {"Authorization": f"Bearer {access_token}"})
        if response.status in {401, 403}:  # the requested scopes do not cover the endpoint
            return {}
        claims = _decode(response, dict[str, Any], "user information")
        if claims.get("sub") != subject:
            raise errors.UnauthenticatedError(
                "the identity provider's user information and its ID token belong to different users",
                hint="log in again",
            )
        return claims


async def discover(settings: sso.Settings) -> Provider:
    """Fetch and verify the identity provider's discovery document. Raises `UsageError` if the configured CA is
    invalid, `ProtocolError` if the document is invalid, and `UnreachableError` if the provider does not respond.
    """
    url = f"{settings.issuer.rstrip('/')}/.well-known/openid-configuration"
    metadata = _decode(await transport.request(url, settings), _Metadata, "discovery document")
    _check_metadata(metadata, settings.issuer)
    return Provider(settings, metadata)


def _check_metadata(metadata: _Metadata, issuer: str) -> None:
    if metadata.issuer != issuer:
        raise errors.ProtocolError(
            f"the identity provider reports the issuer {metadata.issuer[:200]!r}, but the configured "
            f"issuer is {issuer!r}",
            hint="set the issuer exactly as the provider writes it, including a trailing slash",
        )
    required = (metadata.authorization_endpoint, metadata.token_endpoint, metadata.jwks_uri)
    for endpoint in (*required, metadata.userinfo_endpoint or issuer):
        if not urls.is_secure(endpoint) or not (endpoint.startswith("https:") or issuer.startswith("http:")):
            raise errors.ProtocolError(
                f"the identity provider names an endpoint that does not use HTTPS: {endpoint[:200]!r}",
                hint="configure the identity provider to publish https:// addresses for all its endpoints",
            )


def _decode[Shape](response: transport.Response, shape: type[Shape], content: str) -> Shape:
    if response.status == 200:
        with contextlib.suppress(msgspec.DecodeError, RecursionError):
            return msgspec.json.decode(response.body, type=shape)
    raise errors.ProtocolError(
        f"the identity provider sent no valid {content} at {response.url} (HTTP status {response.status})",
        hint=_CHECK_SETTINGS,
    )


def _token_error(response: transport.Response) -> errors.UnauthenticatedError:
    """Explain an error response of the token endpoint (RFC 6749, section 5.2)."""
    code = ""
    with contextlib.suppress(msgspec.DecodeError, RecursionError):
        code = msgspec.json.decode(response.body, type=_ErrorResponse).error
    if code == "invalid_grant":
        return errors.UnauthenticatedError(
            "the identity provider rejected the authorization code, which may have expired or been used already",
            hint="log in again",
        )
    if code in {"invalid_client", "unauthorized_client"} or response.status == 401:
        return errors.UnauthenticatedError(
            "the identity provider rejected Tiercast's client ID or client secret", hint=_CHECK_SETTINGS
        )
    return errors.UnauthenticatedError(
        f"the identity provider did not issue an ID token (HTTP status {response.status})",
        hint="ask an administrator to check the provider's log",
    )
