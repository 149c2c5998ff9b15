"""Delivers a trust bundle that revokes identities to a parent."""

import msgspec

from tests.security import cluster
from tiercast_core.propagation import master, mirror
from tiercast_core.propagation.protocol import events, messages, objects


def revoking(made: cluster.Cluster, *servers: str) -> mirror.SignedTrust:
    """Return a newer trust bundle that revokes these identities."""
    body = msgspec.structs.replace(
        made.trust.content, seq=made.trust.content.seq + 1, revoked=tuple(cluster.sid(one) for one in servers)
    )
    return mirror.SignedTrust(made.sign(objects.Kind.TRUST, body), body)


def learn(parent: cluster.Machine, made: cluster.Cluster, trust: mirror.SignedTrust) -> tuple[object, ...]:
    """Deliver a newer trust bundle to the parent, as happens in production."""
    if isinstance(parent, master.Master):
        served = msgspec.structs.replace(parent.served, content=parent.served.content.with_object(trust))
        return parent.serve(served, 5.0)
    link = parent.subscriber.link or cluster.linked_upwards(parent, made)
    outputs = cluster.hear(parent, link, messages.Offer((trust.raw,), None), 5.0)
    tickets = [one.ticket for one in outputs if isinstance(one, events.Store)]
    for ticket in tickets:
        outputs += parent.handle(events.StoreResult(ticket), 5.0)
    return outputs
