"""Defines the requests that list servers, worker processes, roles, deviations, differences and events.

Every list is returned in pages. `next` is the cursor for the following request, and is empty on the last page.
"""

from collections.abc import Mapping

import msgspec

from tiercast.api import base, group_states, job_messages, measurements
from tiercast.common import names

Counts = Mapping[str, int]


class Drafts(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Requests the list of all saved drafts, newest first. The coordinator keeps only a limited number of drafts."""


class DraftsView(msgspec.Struct, frozen=True):
    drafts: tuple[base.DraftView, ...]


class Servers(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Lists the servers by site and name. Unassigned servers come last."""

    site: str = ""
    not_converged: bool = False
    after: str = ""
    limit: int = 500
    server: str = ""
    label: str = ""
    """Comma-separated conditions on the labels of a server and its site: `key=value`, `key!=value` or `key`."""
    like: str = ""
    """Template names or patterns, separated by commas. The request selects the roles that are based on these
    templates, and the servers of those roles.
    """


class SiteWindow(msgspec.Struct, frozen=True):
    """A maintenance window of a site."""

    periods: str
    timezone: str
    is_open: bool
    opens: float = 0.0
    """If the window is closed, when it opens next, as Unix time."""


class SiteDetails(msgspec.Struct, frozen=True):
    """What a site runs, and when it may restart its programs."""

    releases: tuple[str, ...] = ()
    """The artifacts that the site's roles run or last ran, with the most common one first."""
    window: SiteWindow | None = None
    owes: str = ""
    """The restart that the site's servers still owe."""
    pending_window: SiteWindow | None = None
    """The window for which that restart waits. A release may have another window than the document."""


class ServersView(msgspec.Struct, frozen=True):
    version: names.Version
    servers: tuple[base.ServerView, ...]
    next: str
    site_labels: Mapping[str, Mapping[str, str]] = {}
    """The labels of the sites of these servers, by site. Sites without labels are omitted."""
    unmatched: tuple[str, ...] = ()
    """The site and server names in the request that match nothing, as in `site=nroth`."""
    site_details: Mapping[str, SiteDetails] = {}
    """The releases and windows of the sites of these servers. Sites that have neither are omitted."""


class Nodes(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Lists the worker processes of the active document by site, server and name."""

    site: str = ""
    server: str = ""
    after: str = ""
    limit: int = 500
    label: str = ""
    """Comma-separated conditions on the labels of a server and its site: `key=value`, `key!=value` or `key`."""
    like: str = ""
    """Template names or patterns, separated by commas. The request selects the roles that are based on these
    templates, and the servers of those roles.
    """


class NodeRow(msgspec.Struct, frozen=True):
    """One row in the list of worker processes. `state` is the worst state among the roles of the process."""

    node: str
    server: str
    site: str
    state: str
    roles: tuple[str, ...]


class NodesView(msgspec.Struct, frozen=True):
    """A page of worker processes. `counts` covers everything that matches the request, not only this page."""

    version: names.Version
    total: int
    counts: Counts
    nodes: tuple[NodeRow, ...]
    next: str
    unmatched: tuple[str, ...] = ()
    """The site and server names in the request that match nothing, as in `site=nroth`."""


class Roles(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Lists the enabled roles by site, server and name."""

    site: str = ""
    server: str = ""
    type: str = ""
    after: str = ""
    limit: int = 500
    label: str = ""
    """Comma-separated conditions on the labels of a server and its site: `key=value`, `key!=value` or `key`."""
    like: str = ""
    """Template names or patterns, separated by commas. The request selects the roles that are based on these
    templates, and the servers of those roles.
    """
    application: str = ""
    """List only the roles of this application."""


class RoleRow(msgspec.Struct, frozen=True):
    """One row in the list of roles. `state` is `ready`, the problem that the role reports, or the state of its
    server.
    """

    role: str
    type: str
    node: str
    server: str
    site: str
    state: str
    reason: str = ""
    artifacts: tuple[str, ...] = ()
    """The names of the artifacts that the role is actually running."""
    template: str = ""
    revision: str = ""
    """The revision that the role's server last acknowledged."""
    online: bool = True
    """Whether the role's server is connected. If it is not, `state` is based on the server's last report."""
    group: group_states.Group | None = None
    """The state of the role's standby group."""
    failed_run: job_messages.Run | msgspec.UnsetType = msgspec.UNSET
    """If the role is a job whose last finished run did not succeed, that run."""
    health: str = ""
    """`healthy`, `degraded` or `failed`, as last reported. Empty if the health is unknown."""
    progress: str = ""
    """`current`, `scheduled` or `changing`. Empty if the role's server has never reported."""
    presence: str = ""
    """The presence of the role's server: `online`, `offline` or `not_installed`."""


class RolesView(msgspec.Struct, frozen=True):
    """One page of the list of roles. `counts` gives the number of roles by type and state for everything that
    matches the request, not only for this page.
    """

    version: names.Version
    total: int
    counts: Mapping[str, Counts]
    roles: tuple[RoleRow, ...]
    next: str
    artifacts: Mapping[str, Counts] = {}
    """For each artifact, the number of matching roles that run it, by state: `running`, `offline`, `fell_back`,
    `failed` or `updating`.
    """
    unmatched: tuple[str, ...] = ()
    """The site and server names in the request that match nothing, as in `site=nroth`."""
    application: str | msgspec.UnsetType = msgspec.UNSET
    """The application that the request named, which confirms that the response is limited to that application."""
    removed: tuple[RoleRow, ...] = ()
    """The matching roles that the active document has removed from a server, and that still run there. Only the last
    page lists them, and they are not in `total` or `counts`.
    """
    removed_left_out: int = 0
    """How many more such roles there are."""


class State(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Requests the list of servers and roles that deviate from the desired state."""

    after: str = ""
    limit: int = 500


class Deviation(msgspec.Struct, frozen=True):
    """A deviation from the desired state that began `since_s` seconds ago. `role` is empty if the whole server is
    affected.
    """

    site: str
    server: str
    role: str
    state: str
    reason: str
    since_s: float


class StateView(msgspec.Struct, frozen=True):
    """The servers and roles that deviate from the desired state. The list is empty if the system is healthy. Each
    unhealthy server is followed by its unhealthy roles, and `total` counts only the servers.
    """

    version: names.Version
    coordinator: str
    total: int
    deviations: tuple[Deviation, ...]
    next: str


class Diff(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Requests the differences between the documents `old` and `new`. If either field is empty, the active
    revision is used in its place.
    """

    old: base.Source | None = None
    new: base.Source | None = None
    full: bool = False
    source: base.Source | msgspec.UnsetType = msgspec.UNSET
    """Another name for `new` in an HTTP request."""


class Differs(msgspec.Struct, frozen=True):
    """The difference between two documents: `text` is formatted for reading, and `difference` has the same
    content as data.
    """

    old: str
    new: str
    old_digest: str
    new_digest: str
    same: bool
    text: str
    difference: msgspec.Raw
    left_out: int = 0
    """The number of lines and items that `text` omits. Set `full` in the request to get them."""


class Events(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Requests the events after the given event id, or from now on if the id is empty."""

    after: str = ""
    wait_s: float = 0.0


class Event(msgspec.Struct, frozen=True, omit_defaults=True):
    """One change in the state of the system. A state that lasts only briefly might not produce an event."""

    id: str
    kind: str
    """The kind of event: `revision`, `rollout`, `server` or `site`. A `site` event counts the changed servers when
    there are too many to list. Commands cause further kinds. `stages` means that a staged rollout started,
    stopped, paused, resumed or was aborted, or that a revision was confirmed. `hold` means that a maintenance
    period or a freeze started or was ended early. `settings` is a step of a staged change of settings.
    """
    wall: float
    """When the event happened, as Unix time."""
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
    """A one-line summary of what a revision changed. A streamed `revision` event lacks it."""
    trace: str = ""
    """The id of the trace in which a revision was applied. A streamed `revision` event lacks it."""
    applications: tuple[str, ...] = ()
    """The applications that the event concerns, or nothing if it concerns the whole system."""
    first_revision: int = 0
    """The revision with which the release began, if other changes have since given the release this revision."""

    def concerns(self, application: str) -> bool:
        """Return whether the event matters to an application. An empty name stands for all applications."""
        return not application or not self.applications or application in self.applications


class EventsView(msgspec.Struct, frozen=True):
    """A batch of events. `reset` means that the requested events are no longer available. The full system status
    (`state`) is included in the first batch and after a reset.
    """

    last: str
    reset: bool
    events: tuple[Event, ...]
    state: base.StatusView | None = None
    output_hidden: bool = False
    """Whether the caller may not read logs, so that the output of programs was left out."""


class PastEvents(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Requests the newest stored events that match the filters."""

    since: float = 0.0
    """Omit events that are older than this Unix time."""
    site: str = ""
    server: str = ""
    before: int = 0
    """Return only events with a smaller number. 0 means no limit."""
    limit: int = 200
    application: str = ""
    """Omit the events that concern only other applications."""


class PastEventsView(msgspec.Struct, frozen=True):
    """A page of stored events, oldest first. The `id` of each event is its number."""

    events: tuple[Event, ...]
    next: int
    """The value of `before` that returns older events, or 0 if there are none."""
    first: float
    """The Unix time of the oldest stored event, or 0 if there is none."""
    unmatched: tuple[str, ...] = ()
    """The site and server names in the request that match nothing, as in `site=nroth`."""
    application: str | msgspec.UnsetType = msgspec.UNSET
    """The application that the request named, which confirms that the response is limited to that application."""


class Metrics(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Requests the metrics of the whole system or of one server."""

    server: str = ""
    machines: bool = False
    """Request the last known facts about all machines instead."""


class MetricsView(msgspec.Struct, frozen=True):
    """The metrics that `/metrics` serves as text."""

    families: tuple[measurements.Family, ...]
