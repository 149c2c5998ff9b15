"""Which peer may send which request to a ServerShell: the table verb x kind of peer, deny by default. Pure."""

import enum

from coordinator.propagation import bundles
from coordinator.propagation.parent import requests
from coordinator.propagation.protocol import join_messages
from coordinator.support import job_messages
from nodeagent.servershell import events


class Asker(enum.Enum):
    """The kind of link over which a request came."""

    PARENT = "parent"
    PEER = "peer"
    """A server that follows this one because it has no other parent."""
    LOCAL = "local"
    """A program of this machine."""
    OTHER = "other"
    """A node of this server, or a closed link."""


class Fate(enum.Enum):
    """How a request is handled."""

    STATUS = "status"
    RAISE_BOOT = "raise boot"
    LOOK = "look"
    """The shell answers, which reaches the machine; of an order it verifies the signature."""
    UPWARDS = "upwards"
    """MIC answers."""
    ACT = "act"
    """The nodes are changed, see `LOCAL`."""
    RENEW = "renew"
    ORDER = "order"
    """MIC's signature decides."""
    DECIDE = "decide"
    """As `ORDER`."""
    RESTART = "restart"
    """A technician on this machine restarts a role."""
    REFUSE = "refuse"


DOWNWARD = frozenset({"status"})
"""Requests that a parent may send too: read-only."""
PROMOTE = "promote"
MEASURED = frozenset({requests.METRICS, requests.COUNTS})
LOCAL: dict[str, events.NodeInput] = {
    "stop": events.StopNodes(),
    "rest": events.Rest(),
    "refresh": events.Refresh(everything=False),
    "refresh-all": events.Refresh(everything=True),
    requests.RETRY: events.Retry(),
}
"""Requests of a local program that change the nodes."""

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
    """The row of the table."""
    return _TABLE.get(asker, {}).get(request.verb, Fate.REFUSE)
