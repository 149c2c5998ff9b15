"""Parses the address and credentials of an etcd cluster, and knows which etcd versions are safe to use. This
module does no I/O.

Invariant: a password is never displayed and never sent unencrypted to another machine.
"""

import ipaddress
import re
from typing import Final

import msgspec

from tiercast import errors
from tiercast.common import endpoints

SCHEME: Final = "etcd"
PORT: Final = 2379
_PREFIX = re.compile(r"(/[A-Za-z0-9._-]{1,64}){1,8}")
_VERSION = re.compile(r"(\d+)\.(\d+)\.(\d+)")
_NEWEST_BROKEN: Final = (
    3,
    5,
    5,
)  # a crash can corrupt data in this release series, up to and including this version
_OLDEST_34: Final = (3, 4, 22)  # the first version of each release series that fixes these bugs


class Address(msgspec.Struct, frozen=True):
    """A parsed etcd address of the form `etcd://host:port[,host:port]/prefix`."""

    endpoints: tuple[str, ...]
    """The endpoints as `host:port`, in the order in which they are tried."""
    prefix: str
    """The prefix of all keys of one Tiercast cluster. It starts with a slash and does not end with one."""

    def __str__(self) -> str:
        return f"{SCHEME}://{','.join(self.endpoints)}{self.prefix}"


class Access(msgspec.Struct, frozen=True):
    """The address of an etcd cluster, and the credentials for connecting to it."""

    address: Address
    ca_pem: str = ""
    """The CA that signed etcd's certificates; if it is set, every connection uses TLS."""
    user: str = ""
    password: str = ""
    cert_pem: str = ""
    """The client certificate, if etcd requires one. `key_pem` is its private key."""
    key_pem: str = ""

    def __repr__(self) -> str:
        return f"Access({self.address}, {'TLS' if self.ca_pem else 'clear'}, user {self.user or 'none'})"

    @property
    def scheme(self) -> str:
        return "https" if self.ca_pem else "http"


def parse_address(text: str) -> Address:
    """Parse an `etcd://` address. Raises `UsageError` if the address is invalid."""
    hint = "write the address in the form etcd://10.1.0.1:2379,10.1.0.2:2379/tiercast"
    scheme, hosts, path = endpoints.split_url(text)
    if scheme != SCHEME or any(item in text for item in "@?# "):
        raise errors.UsageError(f"{endpoints.redact_url(text, 200)} is not a valid etcd address", hint=hint)
    result = tuple(_parse_endpoint(word, hint) for word in hosts.split(","))
    if len(set(result)) != len(result):
        raise errors.UsageError(f"the etcd address lists an endpoint twice: {hosts[:200]!r}", hint=hint)
    prefix = path.removesuffix("/")
    if ".." in prefix or not _PREFIX.fullmatch(prefix):
        raise errors.UsageError(
            "the etcd address must end with a key prefix made of letters, digits, dots, dashes and "
            f"underscores, not {path[:200]!r}",
            hint=f"{hint}; each Tiercast system needs its own prefix",
        )
    return Address(result, prefix)


def parse_user(text: str) -> tuple[str, str]:
    """Parse `user:password` from the first line of a file. Raises `UsageError` if the line is malformed. The error
    message contains neither the user name nor the password.
    """
    user, colon, password = text.split("\n", 1)[0].rstrip("\r").partition(":")
    if not user or not colon or not password:
        raise errors.UsageError("the first line of the etcd user file does not have the form `user:password`")
    return user, password


def validate_credentials(access: Access) -> Access:
    """Validate the credentials and return `access`. Raises `UsageError` if a password would be sent unencrypted
    over a network, or if a client certificate is set without TLS.
    """
    remote_endpoints = [item for item in access.address.endpoints if not _is_loopback_endpoint(item)]
    if access.user and not access.ca_pem and remote_endpoints:
        raise errors.UsageError(
            f"the password of {access.user} would be sent unencrypted to {remote_endpoints[0]}",
            hint="enable TLS in etcd and specify its CA with --store-ca",
        )
    if access.cert_pem and not access.ca_pem:
        raise errors.UsageError(
            "a client certificate for etcd requires TLS, but TLS is off because no CA was given",
            hint="specify etcd's CA with --store-ca",
        )
    return access


def check_version(version: str, endpoint: str) -> None:
    """Check the version of an etcd member. Raises `RefusedError` if that version of etcd can lose acknowledged
    writes.
    """
    match = _VERSION.match(version)
    parts = tuple(int(part) for part in match.groups()) if match else (0, 0, 0)
    is_supported = parts >= _OLDEST_34 if parts < (3, 5, 0) else parts > _NEWEST_BROKEN
    if not is_supported:
        raise errors.RefusedError(
            f"etcd at {endpoint} runs an unsupported version: {version or 'unknown'} (supported: "
            "3.4.22 and later 3.4 releases, or 3.5.6 and later)",
            hint="upgrade etcd first; versions 3.5.0 to 3.5.5 can corrupt data after a crash",
        )


def _parse_endpoint(word: str, hint: str) -> str:
    endpoint = endpoints.parse(word, PORT)
    if endpoint is None:
        raise errors.UsageError(f"the etcd endpoint {word[:100]!r} is not a valid host and port", hint=hint)
    return str(endpoint)


def _is_loopback_endpoint(endpoint: str) -> bool:
    host = endpoint.rpartition(":")[0].strip("[]")
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False
