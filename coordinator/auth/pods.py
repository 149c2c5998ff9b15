"""Defines the stored settings for the login of pods, and decides which rights a service account has.

A service account has no Tiercast account. The session of each of its pods is an API token whose name starts with
`NAME_PREFIX`. The name of an account cannot contain a colon, so a pod is never mistaken for an account.
"""

import re

import msgspec

from coordinator.auth import accounts, scopes
from coordinator.store import port
from tiercast.api import pods as api

SETTINGS = b"/private/pods/settings"
NAME_PREFIX = "pod:"
SERVICE_ACCOUNT = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?/[a-z0-9](?:[a-z0-9.-]{0,61}[a-z0-9])?", re.ASCII)
"""A namespace and a name, which together fit into an audit entry."""


class ChartAccess(msgspec.Struct, frozen=True):
    """How a member that the Helm chart has installed reads the chart's settings from the Kubernetes API."""

    config_map: str
    """The ConfigMap with the settings, as `NAMESPACE/NAME`."""
    url: str
    credentials: str
    """The directory with the files `token` and `ca.crt` of the member's own service account."""


class Settings(msgspec.Struct, frozen=True):
    """The trusted Kubernetes cluster, and the scopes of its service accounts by `NAMESPACE/NAME`."""

    issuer: str = ""
    audience: str = api.AUDIENCE
    ca_pem: str = ""
    keys: bytes = b""
    """The issuer's public keys as a JSON array. They are stored so that a login never waits for the issuer."""
    is_from_chart: bool = False
    from_chart: dict[str, accounts.Scopes] = {}
    added: dict[str, accounts.Scopes] = {}

    def scopes_of(self, service_account: str) -> accounts.Scopes:
        """Return the scopes of a service account. Without any, its pods may not log in."""
        return tuple(dict.fromkeys((*self.from_chart.get(service_account, ()), *self.added.get(service_account, ()))))


def rank_for(granted: accounts.Scopes) -> accounts.Rank:
    """Return the lowest access role that can use these scopes. A pod is never an administrator."""
    writes = any(scope.writes and scope.area not in scopes.ADDING for scope in granted)
    return accounts.Rank.OPERATOR if writes else accounts.Rank.VIEWER


def is_session(token: accounts.TokenRecord) -> bool:
    return token.name.startswith(NAME_PREFIX)


STORED = msgspec.msgpack.Decoder(Settings)


async def load(store: port.Store) -> Settings | None:
    """Return the stored settings, or None if the login of pods is off."""
    item = await store.get(SETTINGS)
    return None if item is None else STORED.decode(item.value)


async def sessions(store: port.Store) -> tuple[accounts.TokenRecord, ...]:
    """Return the sessions of all pods. There are at most `limits.POD_SESSIONS`."""
    return tuple(filter(is_session, await accounts.tokens_of(store)))
