"""Defines which requests the server agent accepts from each kind of peer. A request that is not listed is denied.
The module is pure.
"""

import enum

from coordinator.propagation import bundles
from coordinator.propagation.parent import requests
from coordinator.propagation.protocol import join_messages
from coordinator.support import job_messages
from nodeagent.servershell import events


class Asker(enum.Enum):
    """The kind of connection on which a request arrived."""

    PARENT = "parent"
    PEER = "peer"
    """Another server, which uses this server as its parent because it has no other parent."""
    LOCAL = "local"
    """A program of this machine."""
    OTHER = "other"
    """A worker process of this server, or a closed connection."""


class Fate(enum.Enum):
    """The way in which the server agent handles a request, such as answering, forwarding or denying it."""

    STATUS = "status"
    RAISE_BOOT = "raise boot"
    LOOK = "look"
    """The request needs I/O on this machine, so the state machine passes it to the caller. If the request must be
    signed by the coordinator, the caller verifies the signature.
    """
    UPWARDS = "upwards"
    """The request is forwarded to the coordinator."""
    ACT = "act"
    """The request changes the state of the worker processes. `LOCAL` lists these requests."""
    RENEW = "renew"
    ORDER = "order"
    """The request is carried out only if the coordinator has signed it."""
    DECIDE = "decide"
    """The request is a message about active instances, which is handled only if the coordinator has signed it."""
    RESTART = "restart"
    """The request comes from a local user and restarts a role, so it needs no signature."""
    REFUSE = "refuse"


DOWNWARD = frozenset({"status"})
"""The read-only requests that the server agent accepts from its parent as well as from local programs."""
PROMOTE = "promote"
MEASURED = frozenset({requests.METRICS, requests.COUNTS})
LOCAL: dict[str, events.NodeInput] = {
    "stop": events.StopNodes(),
    "rest": events.Rest(),
    "refresh": events.Refresh(everything=False),
    "refresh-all": events.Refresh(everything=True),
    requests.RETRY: events.Retry(),
}
"""The requests from local programs that change the worker processes."""

_TABLE: dict[Asker, dict[str, Fate]] = {
    Asker.PARENT: {
        **dict.fromkeys(DOWNWARD, Fate.STATUS),
        requests.RAISE_BOOT: Fate.RAISE_BOOT,
        **dict.fromkeys(
            (requests.CHECK, requests.LOG, requests.EXITS, requests.TRACE, requests.PORTS, *MEASURED),
            Fate.LOOK,
        ),
        requests.RESTART: Fate.ORDER,
        requests.STORE: Fate.LOOK,
        **dict.fromkeys(job_messages.VERBS, Fate.LOOK),
        requests.ACTIVITY: Fate.DECIDE,
    },
    Asker.PEER: dict.fromkeys((join_messages.LEAVE, requests.SECRET), Fate.UPWARDS),
    Asker.LOCAL: {
        "renew": Fate.RENEW,
        requests.RESTART: Fate.RESTART,
        bundles.IMPORT: Fate.LOOK,
        **dict.fromkeys(LOCAL, Fate.ACT),
        **dict.fromkeys(requests.UPWARD_VERBS, Fate.UPWARDS),
        **dict.fromkeys(DOWNWARD, Fate.STATUS),
        requests.METRICS: Fate.LOOK,
        PROMOTE: Fate.LOOK,
    },
}


def judge(request: requests.Asked, asker: Asker) -> Fate:
    """Return how the server agent must handle a request, given the kind of peer that sent it. Requests that the
    peer may not send are denied.
    """
    return _TABLE.get(asker, {}).get(request.verb, Fate.REFUSE)
