"""The API types for the timing of a rollout. The conventions of `tiercast.api.base` apply."""

import msgspec

from tiercast.common import names


class Trace(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    rollout: str
    """The rollout to report on: its id, its revision number, or `active`."""


class Step(msgspec.Struct, frozen=True):
    """One timed step in the delivery of a revision, either on one machine or between two machines."""

    tier: str
    """The tier at which the step happened: `mic` (coordinator), `ic` (site relay), `server` or `role`."""
    name: str
    what: str
    """The kind of step: `plan`, `commit`, `link` (the network round trip), `store`, `start`, or `all` if the
    machine reports no breakdown.
    """
    took_ms: float


class SiteTrace(msgspec.Struct, frozen=True):
    """The timing of a rollout at one site, in milliseconds since the revision was activated. `first_ms` is when the
    coordinator learned that the site's first server was ready. `last_ms` is the same for the site's last server.
    """

    site: str
    servers: int
    ready: int
    first_ms: float
    last_ms: float
    slowest: str
    steps: tuple[Step, ...] = ()
    """The timed steps of the site's slowest server. Steps are reported only for the slowest sites."""


class TraceView(msgspec.Struct, frozen=True):
    """The timing of a rollout. `critical` lists the steps of the critical path, and `traceparent` identifies the
    rollout.
    """

    rollout: str
    version: names.Version
    state: str
    started: float
    """When the rollout started, as Unix time on the coordinator's clock."""
    total_ms: float
    """The milliseconds from the change request to the most recent acknowledgement from a server."""
    critical: tuple[Step, ...]
    sites: tuple[SiteTrace, ...]
    """The sites, slowest first."""
    traceparent: str = ""
    caused_by: str = ""
    """The tracing span of the caller that requested the change."""
