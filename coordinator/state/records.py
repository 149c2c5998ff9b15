"""The records that the coordinator keeps in its store in addition to the signed objects.

Stores keep these records for years, so new fields must be added last and have a default.
"""

from collections.abc import Mapping

import msgspec

from tiercast_core import names
from tiercast_core.document import standby
from tiercast_core.propagation import convergence

RECOVERY_AUTHOR = "store recover"
"""The author of the history entry with which a recovery begins a generation."""


class Rollout(msgspec.Struct, frozen=True, array_like=True):
    """The history entry for one activation of a revision. The entry identifies the request, and gets the result
    when the rollout ends.
    """

    id: names.RolloutId
    version: names.Version
    digest: names.Digest
    started: float
    """When the revision was activated, as Unix time."""
    roles: int
    sites: int
    asked: int
    author: str
    request: str = ""
    """The request's id, which is used to detect retries."""
    state: str = convergence.RolloutState.RUNNING
    ready: int = 0
    reachable: int = 0
    converged_ms: float | None = None
    """The time from the activation to the last ack, or None while an ack is missing."""
    request_digest: str = ""
    """The digest of the whole request. A different request with the same id is rejected."""
    overtaken: str = ""
    """The rollout's state when the next rollout superseded it."""
    keep: int = 0
    """How many replicas the rollout kept up, if it restarted replicas in turn. A rollback does the same."""
    keep_per: str = ""
    was_scheduled: bool | None = None
    """Whether servers were waiting for a window or a thaw when the next rollout superseded this one. The value is None
    if that was not recorded, for example by release 0.4.0.
    """
    is_step: bool = False
    """Whether the revision is an intermediate document of a migration, or only carries the staged releases of
    applications.
    """
    already_failing: tuple[names.RoleName, ...] = ()
    """The roles that were failing when the revision was activated. The list may be truncated."""
    implies_keep: bool | None = None
    """False in new entries, because 0.12.0 would otherwise infer a compatibility mode after a downgrade."""
    applications: tuple[str, ...] = ()
    """The applications that the revision has changed, or nothing if the system had no applications."""
    keeps_versions: bool = False
    """Whether the revision has at most added or removed servers with their roles, or has changed no role at all."""
    is_refresh: bool = False
    """Whether the revision only replaces outdated worker processes, which a rollback cannot undo."""
    first_revision: int = 0
    """The revision with which the release began, if other changes have since given the release this revision."""
    outcome_of: int = 0
    """If this revision has passed a rollout, and `overtaken` is the outcome of that rollout, its first revision."""
    is_replaced: bool = False
    """Whether the revision's staged release was aborted because a later change replaced it."""
    is_of_team: bool = False
    """Whether a team's token has started the revision's release."""
    reason: str = ""
    """Why the revision's release was aborted or reverted."""
    unproven: tuple[names.ServerId, ...] | None = None
    """Once the rollout has ended, the servers that have been offline or failing ever since. Only they can still change
    its outcome. In a superseded entry, the field is empty if the rollout had succeeded, and otherwise None.
    """
    unfit_for: tuple[str, ...] | None = None
    """The tracks in which a rollback skips the revision, because its own change did not work or was never tried. The
    value is None until the next revision has superseded this one, and in the entries of release 0.13.0 or older.
    """
    discarded_by: str = ""
    """If the revision was only prepared, the account that has withdrawn or replaced it."""


class Draft(msgspec.Struct, frozen=True, array_like=True):
    """The metadata of a draft. The draft's text is stored in chunks under another key."""

    id: names.DraftId
    digest: names.Digest
    size_bytes: int
    valid: bool
    author: str
    message: str
    saved: float
    request: str = ""
    """The request's id, which is used to detect retries."""
    request_digest: str = ""
    """The digest of the whole request. A different request with the same id is rejected."""


class Preparation(msgspec.Struct, frozen=True, array_like=True):
    """The record of a request that prepared or withdrew a revision. It is kept so that a retry of the request can
    be recognised.
    """

    request: str
    author: str
    request_digest: str
    """The digest of the operation and the whole request."""
    version: names.Version
    digest: str
    base: names.Version
    """The version that was active when the request was handled."""


class Hold(msgspec.Struct, frozen=True, array_like=True):
    """A maintenance period or a change freeze. A maintenance period covers a server or a site. A freeze covers a
    site or the whole system.
    """

    kind: str
    """The kind of hold: `maintenance` or `freeze`."""
    server: str
    site: str
    """The site to which the hold applies. The site and the server are both empty for a system-wide freeze."""
    until: float
    """When the maintenance period or freeze ends, as Unix time."""
    since: float
    author: str
    message: str = ""

    @property
    def subject(self) -> tuple[str, str, str]:
        """Return the kind, the server and the site of this maintenance period or freeze. At most one hold exists
        for each such combination.
        """
        return self.kind, self.server, self.site


class ActiveInstance(msgspec.Struct, frozen=True, array_like=True):
    """The active instance of a standby group."""

    server: names.ServerName
    role: names.RoleName
    next_server: str = ""
    """The server of the instance that takes over once the active instance has stopped, or an empty string."""
    next_role: str = ""

    @property
    def instance(self) -> standby.Instance:
        return standby.Instance(self.server, self.role)

    @property
    def following(self) -> standby.Instance | None:
        """Return the instance that will become active next, or None if no successor has been chosen."""
        if not self.next_server:
            return None
        return standby.Instance(names.ServerName(self.next_server), names.RoleName(self.next_role))


class Cohort(msgspec.Struct, frozen=True, array_like=True):
    """One stage of a rollout, with the servers that it adds."""

    text: str
    servers: tuple[names.ServerId, ...]


class LegacyStagedRollout(msgspec.Struct, frozen=True, array_like=True):
    """The summary of the most recent staged rollout."""

    version: names.Version
    """The prepared revision."""
    digest: names.Digest
    base: names.Version
    stages: tuple[Cohort, ...]
    stage_s: float
    keep: int
    author: str
    message: str
    started: float
    """When the staged rollout started, as Unix time."""
    state: str
    """The state of the rollout: `running`, `paused`, `stopped`, `aborted` or `done`."""
    stage: int = 0
    reason: str = ""
    asks: bool = False
    """Whether the rollout pauses before the last stage, which covers the remaining servers."""
    restarts: Mapping[names.ServerId, tuple[str, ...]] = {}
    """The kinds of roles that restart on each server."""
    request: str = ""
    """The request's id, which is used to detect retries."""
    request_digest: str = ""
    rollout: names.RolloutId = names.RolloutId("")
    """The rollout id that the revision gets once it is active everywhere. The id is chosen in advance, so that the
    caller can use it for tracing.
    """


class UnconfirmedRevision(msgspec.Struct, frozen=True, array_like=True):
    """The summary of the most recent revision that needed a confirmation."""

    version: names.Version
    previous: names.Version
    """The version that is restored if the revision is not confirmed."""
    seconds: float
    until: float
    """The deadline for confirming the revision, as Unix time."""
    author: str
    state: str = "waiting"
    """The state of the confirmation: `waiting`, `confirmed` or `reverted`."""
    by: str = ""
    """The user who confirmed the revision."""


class LegacyMigration(msgspec.Struct, frozen=True, array_like=True):
    """The summary of the most recent migration. `rollout_record` describes the fields."""

    id: str
    author: str
    message: str
    begun: float
    base: names.Version
    goal: names.Digest
    before: names.Digest
    state: str = "running"
    """The state of the migration: `running`, `paused`, `done` or `cancelled`."""
    done: int = 0
    total: int = 0
    pause_after: int = 0
    stranded: tuple[names.ServerName, ...] = ()
    back: bool = False
    request: str = ""
    request_digest: str = ""


class LoginAttempts(msgspec.Struct, frozen=True, array_like=True):
    """The saved counts of login attempts, in the form of `domains.login_limits.SavedLimits`."""

    wall: float
    """The Unix time at which the counts were taken."""
    spent: tuple[tuple[tuple[str, ...], float], ...] = ()
    entered: tuple[tuple[str, ...], ...] = ()


class Text(msgspec.Struct, frozen=True, array_like=True):
    """The name and text of one uploaded file of a document."""

    name: str
    text: str


class LastKnownSiteState(msgspec.Struct, frozen=True, array_like=True):
    """The last known state of a site's servers."""

    servers: Mapping[names.ServerId, convergence.Seen]
    left_out: int = 0
    """The number of servers that did not fit into the stored value."""


class AuditEntry(msgspec.Struct, frozen=True, array_like=True):
    """An entry of the audit log, which records a change or a rejected request together with its caller."""

    wall: float
    who: str
    source: str
    verb: str
    request: str
    outcome: str
    """The result of the request: `ok`, or the error code with which it was rejected."""
    detail: str
    version: names.Version
    """The version that was active at that moment."""
    digest: str = ""
    """The SHA-256 digest of the request, or an empty string if the request contained a secret."""


class Event(msgspec.Struct, frozen=True, array_like=True):
    """One entry of the event log, as `tiercast events --since` shows it."""

    wall: float
    """When the event was recorded, as Unix time."""
    kind: str
    """The kind of event: `revision`, `rollout`, `server`, `stages`, `hold` (maintenance or a freeze), or `site`
    if many servers changed together.
    """
    version: names.Version
    """The version that was active at the time."""
    site: str = ""
    server: str = ""
    before: str = ""
    now: str = ""
    reason: str = ""
    author: str = ""
    message: str = ""
    changed: str = ""
    """A one-line summary of what the revision changed."""
    trace: str = ""
    """The id of the trace in which the revision was applied."""
    applications: tuple[str, ...] = ()
    """The applications that the event concerns, or nothing if it concerns the whole system."""
    first_revision: int = 0
    """The revision with which the release began, if other changes have since given the release this revision."""


class Trace(msgspec.Struct, frozen=True, array_like=True):
    """The trace of one revision's rollout."""

    cause: str = ""
    """The W3C `traceparent` header of the request that caused the rollout."""
    plan_ms: float = 0.0
    """The time from the request to the commit. Negative if the coordinator made the change automatically."""
    view: bytes = b""
    """The timings of the rollout, as an `tiercast.api.traces.TraceView` in JSON. The field is empty until the rollout
    has ended.
    """


class Term(msgspec.Struct, frozen=True, array_like=True):
    """The coordinator's leadership term. The coordinator that last wrote this record is the leader."""

    term: int
    server: names.ServerId
    nonce: str
    """A random value that distinguishes two coordinators that have the same term number."""
    lease_epoch: int = 0
    """The first term since which all leaders have kept the lease clock. Releases before 0.8.0 omit the field."""


class LeaseTime(msgspec.Struct, frozen=True, array_like=True):
    """A time on the lease clock (see `keyspace.lease_table`), which starts from 0 in each `Term.lease_epoch`."""

    epoch: int = 0
    seconds: float = 0.0


class UserLease(msgspec.Struct, frozen=True, array_like=True):
    """A lease that a user created. The lease's id is part of this record's store key."""

    ttl_s: float
    holder: str
    scopes: tuple[str, ...] = ()
    """The scopes of the token that created the lease. They are recorded because the account's other tokens may not
    be allowed to delete the lease's keys.
    """
    key_writer: str = ""
    """For a key lease, the account whose put has created it. `holder` is then empty."""
    renewed: LeaseTime = LeaseTime()
    """When the lease was granted or, if it is a long one, last renewed. Releases before 0.8.0 omit the field."""
    renewed_wall: float = 0.0
    """The same moment on the wall clock, which is only for display."""

    @property
    def account(self) -> str:
        return self.key_writer or self.holder


def encode(entry: msgspec.Struct) -> bytes:
    return msgspec.msgpack.encode(entry)


ROLLOUT = msgspec.msgpack.Decoder(Rollout)
DRAFT = msgspec.msgpack.Decoder(Draft)
TEXTS = msgspec.msgpack.Decoder(tuple[Text, ...])
PREPARATIONS = msgspec.msgpack.Decoder(tuple[Preparation, ...])
HOLDS = msgspec.msgpack.Decoder(tuple[Hold, ...])
STAGED = msgspec.msgpack.Decoder(LegacyStagedRollout)
UNCONFIRMED = msgspec.msgpack.Decoder(UnconfirmedRevision)
MIGRATION = msgspec.msgpack.Decoder(LegacyMigration)
TRIED = msgspec.msgpack.Decoder(LoginAttempts)
HOLDER = msgspec.msgpack.Decoder(ActiveInstance)
SITE_SEEN = msgspec.msgpack.Decoder(LastKnownSiteState)
AUDIT_ENTRY = msgspec.msgpack.Decoder(AuditEntry)
EVENTS = msgspec.msgpack.Decoder(tuple[Event, ...])
LEASE_TIME = msgspec.msgpack.Decoder(LeaseTime)
USER_LEASE = msgspec.msgpack.Decoder(UserLease)
TRACE = msgspec.msgpack.Decoder(Trace)
TERM = msgspec.msgpack.Decoder(Term)
