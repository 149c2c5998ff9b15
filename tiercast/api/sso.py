"""Defines the requests and responses of single sign-on with OpenID Connect.

A login has two steps. `Start` returns the address of the provider's login page and a ticket, which the client
keeps. The provider then redirects the user to the client, which sends the redirect's query and the ticket in
`Finish`.
"""

import msgspec

from tiercast.api import people
from tiercast.common import limits

CALLBACK = "/sso/callback"
"""The path to which the provider redirects the user, both in the web UI and in the command line."""


class Offer(msgspec.Struct, frozen=True):
    """Whether users can log in through single sign-on, and the provider's name for the login page."""

    enabled: bool
    display_name: str = ""


class Start(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Starts a single sign-on login. This request needs no token."""

    origin: str
    """The scheme, host and port to which the provider redirects the user: one of the configured `web_urls`, or
    `http://127.0.0.1:PORT`.
    """


class Started(msgspec.Struct, frozen=True):
    """A single sign-on login that has been started and is waiting for the user to authenticate at the identity
    provider.
    """

    url: str
    """The provider's login page."""
    state: str
    """The value of the `state` parameter by which the client recognises the provider's redirect."""
    ticket: str
    """The encrypted secrets of this login. Only the client that holds the ticket can finish the login."""
    seconds: float
    """How long the ticket is valid."""

    def __repr__(self) -> str:
        return "Started()"


class Finish(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Finishes a single sign-on login after the identity provider has redirected the user. This request needs no
    token.
    """

    ticket: str
    query: str
    """The query string of the provider's redirect, without the question mark."""
    ttl_s: float = limits.LOGIN_TTL_MAX_S
    """The lifetime of the session. The configured lifetime applies if it is shorter."""

    def __repr__(self) -> str:
        return "Finish()"


class Configure(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Turns single sign-on on, or changes its settings. A field that is null keeps its current value."""

    issuer: str | None = None
    client_id: str | None = None
    secret_name: str | None = None
    """The name of the stored secret that holds the client secret, or an empty string for a public client."""
    ca_pem: str | None = None
    """The CA certificates of the provider, or an empty string to use the operating system's CA certificates."""
    proxy: str | None = None
    """The HTTP proxy through which the coordinator reaches the provider, or an empty string for none."""
    web_urls: tuple[str, ...] | None = None
    """The addresses at which users open the web UI."""
    oidc_scopes: tuple[str, ...] | None = None
    """The scopes to request from the provider in addition to `openid`."""
    username_claim: str | None = None
    groups_claim: str | None = None
    display_name: str | None = None
    session_ttl_s: float | None = None


class Disable(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Turns single sign-on off: removes its settings and group mappings, and ends all of its sessions."""


class MapGroup(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Maps a group of the identity provider to an access role, which the group's members then receive. The request
    replaces any earlier mapping of the group.
    """

    group: str
    role: str
    sites: people.SiteLimit | None = None
    scopes: tuple[str, ...] = ()


class UnmapGroup(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Removes the mapping from a group of the identity provider to an access role."""

    group: str


class Revoke(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Ends the single sign-on sessions of one user or of all users."""

    name: str = ""
    """The user's name, with or without the prefix `sso:`."""
    everyone: bool = False


class GroupView(msgspec.Struct, frozen=True):
    """The rights that the members of a group receive."""

    group: str
    role: str
    sites: people.SiteLimitView | None = None
    scopes: tuple[str, ...] = ()


class SettingsView(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of single sign-on. They contain the name of the client secret, but never its value."""

    issuer: str
    client_id: str
    secret_name: str
    ca_pem: str
    proxy: str
    web_urls: tuple[str, ...]
    oidc_scopes: tuple[str, ...]
    username_claim: str
    groups_claim: str
    display_name: str
    session_ttl_s: float
    groups: tuple[GroupView, ...]
    sessions: int
    """The number of sessions that have not expired."""
