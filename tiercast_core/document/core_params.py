"""The parameters of the four core role types, for every component that reads a document.

`coordinator.role_types` combines them with the implementations.
"""

from typing import Annotated

import msgspec

from tiercast.common import limits
from tiercast_core import names, role

MIC = names.RoleTypeName("mic")
IC = names.RoleTypeName("ic")
DC = names.RoleTypeName("dc")
WS = names.RoleTypeName("ws")

SHARED_NODE = frozenset({IC, DC, WS})
"""The core role types that share one worker process on each server. The coordinator always has its own process."""
STATEFUL = frozenset({IC, DC})
MIRRORS = frozenset({IC, DC})
"""The core role types that only hold a copy of the coordinator's state, so that another instance can replace them."""

Port = Annotated[int, msgspec.Meta(ge=1, le=65535)]


class MicParams(role.Params, frozen=True):
    """The coordinator, which stores the revisions and sends them to the sites."""

    port: Annotated[
        Port,
        msgspec.Meta(
            description=(
                "The port on which the coordinator accepts connections from site relays, and from "
                "servers that have no site relay."
            )
        ),
    ] = limits.PORT_MIC
    etcd_port: Annotated[
        Port | None,
        msgspec.Meta(
            description=(
                "The port on which the active coordinator serves users' keys through the etcd v3 API. If no port is "
                "set, the etcd API is disabled."
            )
        ),
    ] = None
    etcd_certificates: Annotated[
        bool,
        msgspec.Meta(
            description=(
                "If `true`, clients of `etcd_port` must present a certificate. If `false`, a token is sufficient."
            )
        ),
    ] = True
    etcd_plain_port: Annotated[
        Port | None,
        msgspec.Meta(
            description=(
                "A second port for the etcd API, without TLS. It accepts only tokens that are limited to keys, and "
                "requires `etcd_port`."
            )
        ),
    ] = None
    certificate: Annotated[
        str,
        msgspec.Meta(
            description=(
                "The path of a PEM file on the server with a certificate and its chain. `etcd_port` presents this "
                "certificate to clients that request one of the host names in the certificate."
            )
        ),
    ] = ""
    certificate_key: Annotated[
        str, msgspec.Meta(description="The path of a PEM file with the private key for `certificate`.")
    ] = ""

    def __post_init__(self) -> None:
        _check_certificate_paths(self.certificate, self.certificate_key)
        if self.etcd_port is None and self.certificate:
            raise ValueError("certificate requires etcd_port, which is the only port that presents it")
        if self.etcd_port is None and self.etcd_plain_port is not None:
            raise ValueError("etcd_plain_port requires etcd_port, through which the coordinators forward requests")


def _check_certificate_paths(*paths: str) -> None:
    if any(paths) and not all(path.startswith("/") for path in paths):
        raise ValueError("certificate and certificate_key must be set together, and both must be absolute paths")


class IcParams(role.Params, frozen=True):
    """The site relay, which passes the configuration on to the servers of its site."""

    port: Annotated[Port, msgspec.Meta(description="The port to which the servers of the site connect.")] = (
        limits.PORT_IC
    )
    etcd_port: Annotated[
        Port | None,
        msgspec.Meta(
            description=(
                "The port on which the relay serves the site's published keys through the etcd v3 API. This parameter "
                "requires `schema: tiercast/2`."
            )
        ),
    ] = None
    etcd_tokens: Annotated[
        tuple[str, ...],
        msgspec.Meta(
            description=(
                "The IDs of the tokens whose client certificates are accepted on `etcd_port`. The certificates of the "
                "site's own servers are always accepted."
            )
        ),
    ] = ()
    etcd_scopes: Annotated[
        bool,
        msgspec.Meta(
            description=(
                "If `true`, a token in `etcd_tokens` can read only the keys that it can read at the coordinator. If "
                "`false`, the token can read all published keys of the site."
            )
        ),
    ] = True


def keeps_port(old: role.Params, new: role.Params) -> bool:
    """Return whether a coordinator or a site relay keeps its `port`. Both apply all other parameters in place."""
    assert isinstance(old, MicParams | IcParams)
    assert isinstance(new, MicParams | IcParams)
    return old.port == new.port


class DcParams(role.Params, frozen=True):
    """The domain centre, which has no parameters. Clients reach the domain centre through the web server."""


class WsParams(role.Params, frozen=True):
    """The web server, which serves the API and the web UI over HTTPS."""

    port: Annotated[Port, msgspec.Meta(description="The HTTPS port.")] = limits.PORT_WS
    admin: Annotated[
        bool,
        msgspec.Meta(
            description="If `true`, the role serves the administration API even if it is not on the master site."
        ),
    ] = False
    certificate: Annotated[
        str,
        msgspec.Meta(
            description=(
                "The path of a PEM file on the server with a certificate and its chain. The web server presents this "
                "certificate to clients that request one of the host names in the certificate."
            )
        ),
    ] = ""
    certificate_key: Annotated[
        str, msgspec.Meta(description="The path of a PEM file with the private key for `certificate`.")
    ] = ""

    def __post_init__(self) -> None:
        _check_certificate_paths(self.certificate, self.certificate_key)
