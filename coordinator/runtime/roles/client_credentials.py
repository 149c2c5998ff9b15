"""Passes renewed credentials to the client through which a `ws` or `dc` role talks to the coordinator."""

from coordinator.runtime import credentials
from tiercast_core.hop import mic_client


def update(link: mic_client.Upstream, held: credentials.Credentials) -> None:
    """Update the credentials of `link`, the client through which a role talks to the coordinator. `held` contains
    the server's current trust bundle and membership record. If the server's previous certificate had expired or
    came from an older CA, the client also reconnects.

    Some roles receive no trust bundle over their own connection. Without this call, such a role could not verify
    the coordinator after a key rotation.
    """
    link.accept_signed_objects(tuple(raw for raw in (held.trust.raw, held.admission) if raw))
    if held.returned:
        link.redial()
