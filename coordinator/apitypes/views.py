"""Requests for lists: servers, nodes and roles by page, deviations, differences, events.

Same rules as `coordinator.apitypes.base`. Every list is a page: `next` is the cursor of the next request, empty after
the last page.
"""

from collections.abc import Mapping

import msgspec

from coordinator import names
from coordinator.apitypes import base
from coordinator.support import measurements

Counts = Mapping[str, int]


class Drafts(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """All saved drafts, newest first; their number is bounded."""


class DraftsView(msgspec.Struct, frozen=True):
    drafts: tuple[base.DraftView, ...]


class Servers(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """By site and name, the parked ones last."""

    site: str = ""
    not_converged: bool = False
    after: str = ""
    limit: int = 500


class ServersView(msgspec.Struct, frozen=True):
    version: names.Version
    servers: tuple[base.ServerView, ...]
    next: str


class Nodes(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Worker nodes of the active document, by site, server and name."""

    site: str = ""
    server: str = ""
    after: str = ""
    limit: int = 500


class NodeRow(msgspec.Struct, frozen=True):
    """One worker node; `state` is the worst of its roles."""

    node: str
    server: str
    site: str
    state: str
    roles: tuple[str, ...]


class NodesView(msgspec.Struct, frozen=True):
    """`counts` cover everything that matches the request, not only this page."""

    version: names.Version
    total: int
    counts: Counts
    nodes: tuple[NodeRow, ...]
    next: str


class Roles(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Enabled roles, by site, server and name."""

    site: str = ""
    server: str = ""
    type: str = ""
    after: str = ""
    limit: int = 500


class RoleRow(msgspec.Struct, frozen=True):
    """`state` is `ready`, the problem that the role reports, or the state of its server."""

    role: str
    type: str
    node: str
    server: str
    site: str
    state: str
    reason: str = ""


class RolesView(msgspec.Struct, frozen=True):
    """`counts` by type and state cover everything that matches the request, not only this page."""

    version: names.Version
    total: int
    counts: Mapping[str, Counts]
    roles: tuple[RoleRow, ...]
    next: str


class State(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Request the deviations from the desired state."""

    after: str = ""
    limit: int = 500


class Deviation(msgspec.Struct, frozen=True):
    """`role` is empty where the whole server is affected; `since_s` seconds ago."""

    site: str
    server: str
    role: str
    state: str
    reason: str
    since_s: float


class StateView(msgspec.Struct, frozen=True):
    """No deviation: healthy. `total` counts servers; an unhealthy server also lists its unhealthy roles."""

    version: names.Version
    coordinator: str
    total: int
    deviations: tuple[Deviation, ...]
    next: str


class Diff(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The differences from `old` to `new`; an empty source is the active revision."""

    old: base.Source | None = None
    new: base.Source | None = None
    full: bool = False


class Differs(msgspec.Struct, frozen=True):
    """`text` is the difference for people; `difference` the same as data."""

    old: str
    new: str
    old_digest: str
    new_digest: str
    same: bool
    text: str
    difference: msgspec.Raw
    left_out: int = 0
    """Lines and items that `text` counts and does not show; `full` asks for them."""


class Events(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The events after the one with that id; empty: from now on."""

    after: str = ""
    wait_s: float = 0.0


class Event(msgspec.Struct, frozen=True, omit_defaults=True):
    """One change since the event before; intermediate states may be missing."""

    id: str
    kind: str
    """`revision`, `rollout`, `server`, or `site` where so many servers changed at once that they are counted.

    Of events that are kept also `stages`: a rollout in stages began, stopped, paused, went on or was aborted, or a revision
    was confirmed; and `hold`: maintenance or a freeze began, or ended before its time.
    """
    wall: float
    """Seconds since 1970."""
    version: names.Version
    site: str = ""
    server: str = ""
    before: str = ""
    now: str = ""
    reason: str = ""
    rollout: str = ""
    ready: int = 0
    reachable: int = 0
    asked: int = 0
    counts: Counts = {}
    author: str = ""
    message: str = ""
    changed: str = ""
    """What a revision changed, in a line; of events that are kept alone."""
    trace: str = ""
    """Id of the trace in which a revision was applied; likewise."""


class EventsView(msgspec.Struct, frozen=True):
    """`state` is set at the start, and after a `reset`: the requested events are not kept any more."""

    last: str
    reset: bool
    events: tuple[Event, ...]
    state: base.StatusView | None = None


class PastEvents(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Events that are kept: the newest of those that match."""

    since: float = 0.0
    """Seconds since 1970."""
    site: str = ""
    server: str = ""
    before: int = 0
    """Only events with smaller numbers; 0: all."""
    limit: int = 200


class PastEventsView(msgspec.Struct, frozen=True):
    """Oldest first; `id` of each is its number."""

    events: tuple[Event, ...]
    next: int
    """Ask again with `before` this for older ones; 0: that was all."""
    first: float
    """Wall second of the oldest event that is kept; 0: none is."""


class Metrics(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Request the metrics of the system, or of one server."""

    server: str = ""


class MetricsView(msgspec.Struct, frozen=True):
    """What `/metrics` shows as text."""

    families: tuple[measurements.Family, ...]
