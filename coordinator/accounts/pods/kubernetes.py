"""Talks to the Kubernetes API and to a cluster's service account issuer.

Every function raises `UnreachableError` if the request fails, and `ProtocolError` if the response is unusable. Import
the module through `libraries`, because it loads aiohttp.
"""

import contextlib
import pathlib
from collections.abc import Mapping
from typing import Any

import anyio
import anyio.to_thread
import msgspec

from coordinator.accounts.sso import id_tokens, urls
from coordinator.auth import pods
from coordinator.external import connections, https
from tiercast import errors
from tiercast.common import redaction

REQUEST_S = 5.0
RESPONSE_BYTES = 2 * 1024 * 1024  # a ConfigMap holds at most half of this
SETTINGS_KEY, CA_KEY = "settings.json", "TIERCAST_CA"
_DISCOVERY = "/.well-known/openid-configuration"


class ChartSettings(msgspec.Struct, frozen=True):
    """The settings that the Helm chart derives from its values."""

    audience: str
    service_accounts: dict[str, tuple[str, ...]]
    client_config_maps: tuple[str, ...]
    """The ConfigMaps from which pods take the CA, as `NAMESPACE/NAME`."""


class _ConfigMap(msgspec.Struct, frozen=True):
    data: dict[str, str] = {}


class _Discovery(msgspec.Struct, frozen=True):
    issuer: str
    jwks_uri: str


class _KeySet(msgspec.Struct, frozen=True):
    keys: tuple[dict[str, Any], ...]


async def read_chart_settings(access: pods.ChartAccess) -> ChartSettings:
    found = await _call_api(access, _config_map_path(access.config_map), _ConfigMap)
    try:
        return msgspec.json.decode(found.data.get(SETTINGS_KEY, ""), type=ChartSettings)
    except msgspec.DecodeError:
        raise errors.ProtocolError(f"the ConfigMap {access.config_map} has no valid {SETTINGS_KEY}") from None


async def publish_ca(access: pods.ChartAccess, config_map: str, ca_pem: str) -> None:
    """Write the system's CA into an existing ConfigMap, and leave its other entries alone."""
    await _call_api(access, _config_map_path(config_map), _ConfigMap, msgspec.json.encode({"data": {CA_KEY: ca_pem}}))


async def read_own_issuer(access: pods.ChartAccess) -> tuple[str, bytes]:
    """Return the issuer of the member's own cluster, and its keys. Both come from the API server, because a member may
    have no route to the addresses in the discovery document.
    """
    discovery = await _call_api(access, _DISCOVERY, _Discovery)
    return discovery.issuer, _encode_keys(await _call_api(access, "/openid/v1/jwks", _KeySet))


async def read_public_keys(issuer: str, ca_pem: str) -> bytes:
    """Return the keys of an issuer that publishes them without authentication."""
    discovery = await _request(issuer.rstrip("/") + _DISCOVERY, ca_pem, _Discovery, {})
    if discovery.issuer != issuer:
        raise errors.ProtocolError(
            f"the cluster reports the issuer {discovery.issuer[:200]!r}, but the configured issuer is {issuer!r}",
            hint="set the issuer exactly as the cluster writes it, including a trailing slash",
        )
    if not urls.is_secure(discovery.jwks_uri):
        raise errors.ProtocolError(f"the issuer's keys are not served over HTTPS: {discovery.jwks_uri[:200]!r}")
    return _encode_keys(await _request(discovery.jwks_uri, ca_pem, _KeySet, {}))


def _encode_keys(published: _KeySet) -> bytes:
    id_tokens.signing_keys(published.keys)  # the stored keys are never replaced by unusable ones
    return msgspec.json.encode(published.keys, order="sorted")


def _config_map_path(config_map: str) -> str:
    namespace, _, name = config_map.partition("/")
    return f"/api/v1/namespaces/{namespace}/configmaps/{name}"


async def _call_api[Shape](
    access: pods.ChartAccess, path: str, shape: type[Shape], patch: bytes | None = None
) -> Shape:
    """The credentials are read for each request, because the kubelet replaces them."""
    try:
        token, ca_pem = [
            await anyio.to_thread.run_sync(pathlib.Path(access.credentials, name).read_text)
            for name in ("token", "ca.crt")
        ]
    except OSError as error:
        raise errors.UnreachableError(
            f"cannot read the member's credentials in {access.credentials}: {redaction.reason(error)}"
        ) from None
    return await _request(access.url + path, ca_pem, shape, {"Authorization": f"Bearer {token.strip()}"}, patch)


async def _request[Shape](
    url: str, ca_pem: str, shape: type[Shape], headers: Mapping[str, str], patch: bytes | None = None
) -> Shape:
    if patch is not None:
        headers = {**headers, "Content-Type": "application/merge-patch+json"}
    try:
        with anyio.fail_after(REQUEST_S):
            route = https.ConnectionOptions(ca_pem)
            response = await https.request(url, route, headers, patch, RESPONSE_BYTES, body_method="PATCH")
    except TimeoutError:
        raise errors.UnreachableError(f"{url} sent no response within {REQUEST_S:g} s") from None
    except connections.UntrustedCertificateError as failure:
        raise errors.ProtocolError(f"the certificate of {url} is not trusted: {failure.cause}") from None
    except connections.ServiceRequestError as failure:
        raise errors.UnreachableError(f"the coordinator cannot reach {url}: {failure.cause}") from None
    if response.status == 200:
        with contextlib.suppress(msgspec.DecodeError, RecursionError):
            return msgspec.json.decode(response.body, type=shape)
    raise errors.ProtocolError(f"{url} sent no valid response (HTTP status {response.status})")
