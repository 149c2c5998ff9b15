"""Decides which published keys a client may read at the etcd port of a site relay. The module is pure.

Invariant: a login can only reduce the rights of a certificate, because a relay cannot verify a token's secret.
"""

from collections.abc import Sequence

from tiercast import errors
from tiercast_core.document import core_params, published_keys
from tiercast_core.propagation.keys import messages

Prefixes = tuple[bytes, ...]
EVERYTHING: Prefixes = (published_keys.ROOT,)


def readable_prefixes(
    params: core_params.IcParams,
    grants: Sequence[messages.Grant] | None,
    wall: float,
    *,
    certificate: str,
    login: str | None,
) -> Prefixes:
    """Return the key prefixes that a client may read. Raises `NotAllowedError` if the client may not use the port.

    `certificate` is the token ID of the client's certificate, or an empty string for a server of the site. `login`
    is the token ID of the client's password, or None if the client has not logged in. `grants` is None if the
    coordinator has not sent any.
    """
    if certificate and certificate not in params.etcd_tokens:
        raise errors.NotAllowedError(f"token {certificate} is not listed in the relay's `etcd_tokens`")
    allowed = _granted_prefixes(certificate, grants, wall) if certificate else EVERYTHING
    if login is not None:
        of_login = _granted_prefixes(login, grants, wall) if login in params.etcd_tokens else ()
        allowed = published_keys.intersection(allowed, of_login)
    return allowed if params.etcd_scopes else EVERYTHING


def _granted_prefixes(token: str, grants: Sequence[messages.Grant] | None, wall: float) -> Prefixes:
    if grants is None:
        return ()
    grant = next((grant for grant in grants if grant.token == token), None)
    if grant is None or 0 < grant.expires <= wall:
        raise errors.NotAllowedError(f"token {token} has expired or was revoked")
    return grant.prefixes
