"""Defines the requests and responses with which a pod exchanges its service account's token for a session."""

import msgspec

AUDIENCE = "tiercast"
"""The default audience of a pod's projected token."""


class Login(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Starts or extends the session of a pod. This request needs no Tiercast token."""

    service_account_token: str
    """The projected token, as the kubelet has written it."""

    def __repr__(self) -> str:
        return "Login()"


class Configure(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Trusts the service accounts of a Kubernetes cluster. The request replaces the earlier cluster."""

    issuer: str
    """The cluster's service account issuer, which must serve its discovery document without authentication."""
    audience: str = AUDIENCE
    ca_pem: str = ""
    """The CA certificates of the issuer, or an empty string to use the operating system's CA certificates."""


class Disable(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Turns the login of pods off: removes its settings and service accounts, and ends all of its sessions."""


class Allow(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Gives scopes to a service account, in place of those that an administrator has given it before."""

    service_account: str
    """The service account, as `NAMESPACE/NAME`."""
    scopes: tuple[str, ...]


class Remove(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Takes away the scopes that an administrator has given to a service account."""

    service_account: str


class ServiceAccountView(msgspec.Struct, frozen=True):
    """The rights of a service account's pods."""

    service_account: str
    role: str
    chart_scopes: tuple[str, ...]
    """The scopes from the values of the Helm chart."""
    added_scopes: tuple[str, ...]
    """The scopes from an administrator."""
    sessions: int
    """The number of sessions that have not expired."""


class SettingsView(msgspec.Struct, frozen=True, kw_only=True):
    """The trusted Kubernetes cluster and its allowed service accounts."""

    issuer: str
    audience: str
    from_chart: bool
    """Whether the Helm chart determines the issuer and the audience."""
    signing_keys: int
    service_accounts: tuple[ServiceAccountView, ...]
    warnings: tuple[str, ...]
    """What the coordinator could not read, apply or publish at its last attempt."""
