"""Defines the payloads of the signed objects that are sent from tier to tier.

Each payload is wrapped in a `trust.signing.Envelope`. The payload of the trust bundle is defined elsewhere, as
`trust.signing.TrustBody`.

Invariant: objects of one kind are ordered only by their `Serial` (generation, seq). If two different objects have
the same serial number, they are in conflict.
"""

import enum
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import NamedTuple

import msgspec

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation.protocol import id_ranges


class Kind(enum.StrEnum):
    """The kinds of signed objects. An object's signature also covers its kind."""

    TARGET = "target"
    RECORD = "record"
    TRUST = "trust"
    ADMISSION = "admission"
    FRESH = "fresh"


class RevisionPointer(msgspec.Struct, frozen=True, array_like=True):
    """One revision and the digest of its document."""

    revision: int
    digest: names.Digest
    size_bytes: int = 0
    """The size of the document. A prepared revision has no revision record yet, so its size is known only from this
    field.
    """


class MinReadyReplicas(NamedTuple):
    """How many replicas stay up, and where they are counted."""

    replicas: int = 0
    per: str = ""


class EarlyServers(msgspec.Struct, frozen=True, array_like=True):
    """Selects the servers that a staged rollout has reached, which run the prepared revision before it becomes
    active. `effective.running_revision` evaluates the selection.
    """

    sites: tuple[names.SiteName, ...] = ()
    servers: tuple[names.ServerId, ...] = ()
    """The explicitly selected servers, at most `limits.EARLY_SERVERS` of them."""
    below: int = 0
    """The threshold that selects further servers for a staged rollout: those whose hash value
    (`effective.position`) is below this number.
    """
    hashed_with: int = 0
    """The revision number from which the hash values are computed, or 0 for the number of the prepared revision. The
    selection therefore stays the same when an urgent change gives the prepared revision a new number.
    """
    keep: int = 1
    keep_per: str = ""
    is_on_trial: bool = False
    """Whether the selected servers are pilots, which return to the active revision if they are cut off or reboot."""

    @property
    def keep_on_recovery(self) -> MinReadyReplicas:
        """The replicas that stay up if a recovery takes the revision back. Only the coordinator needs this limit."""
        return MinReadyReplicas(self.keep, self.keep_per)


class Unconfirmed(msgspec.Struct, frozen=True, array_like=True):
    """Marks the active revision as unconfirmed. If a server receives no confirmation in time, it automatically
    reverts to the revision `previous`.
    """

    previous: RevisionPointer
    """The revision to revert to. It includes `size_bytes`, because a server that lacks the document has to fetch
    it.
    """
    seconds: float
    """The confirmation timeout. On each server, the timeout starts when the server accepts the revision. If the
    server reboots, the timeout counts as expired, because the elapsed time is unknown.
    """
    keep: int = 0
    keep_per: str = ""

    @property
    def keep_on_revert(self) -> MinReadyReplicas:
        """The replicas that stay up while the servers revert."""
        return MinReadyReplicas(self.keep, self.keep_per)


class HeldServers(msgspec.Struct, frozen=True, array_like=True):
    """Selects the servers that must not start a pending revision yet, even if their maintenance window is open."""

    everyone: bool = False
    servers: tuple[names.ServerId, ...] = ()
    """The individual servers that must not start the pending revision yet."""
    for_replicas: bool = False
    """Marks a stored hold that only made servers wait for other replicas. Such a hold is ignored."""
    ranges: bytes = b""
    """If set, `everyone` means only the servers in these `id_ranges`."""

    @classmethod
    def select(cls, servers: Collection[names.ServerId], known: Collection[names.ServerId]) -> HeldServers:
        """Return a hold for these servers. `known` has all servers of the system."""
        if len(servers) <= limits.EARLY_SERVERS:
            return cls(servers=tuple(sorted(servers)))
        held = set(servers)
        return cls(everyone=True, ranges=b"" if held.issuperset(known) else id_ranges.encode(held, known))

    @property
    def is_held_by_halted_rollout(self) -> bool:
        """Whether a rollout that is paused or has stopped holds any server back."""
        return (self.everyone or bool(self.servers)) and not self.for_replicas

    def halts(self, server: names.ServerId) -> bool:
        """Return whether a rollout that is paused or has stopped holds this server back."""
        is_covered = id_ranges.contains(self.ranges, server) if self.ranges else self.everyone
        return (is_covered or server in self.servers) and not self.for_replicas

    def union(self, halt: HeldServers) -> HeldServers:
        """Return a hold that also holds the servers of `halt`."""
        if halt == HeldServers():
            return self
        if any(one.everyone and not one.ranges for one in (self, halt)):
            return HeldServers(everyone=True)
        ranges = id_ranges.union(self.ranges, halt.ranges)
        servers = sorted(one for one in {*self.servers, *halt.servers} if not id_ranges.contains(ranges, one))
        return HeldServers(bool(ranges), tuple(servers), ranges=ranges)


class RestartConditions(msgspec.Struct, frozen=True, array_like=True):
    """The conditions under which a server may restart its roles for a change. `restarts` interprets them."""

    period: str = ""
    """The maintenance window, `restarts.DOCUMENT`, or an empty string if the change has no window."""
    keep: int = 0
    keep_per: str = ""
    kind: str = ""
    together: bool = False
    """Whether the servers must start the change in one go, so that its `keep` replaces that of earlier changes."""
    forced: bool = False
    """Whether the restart ignores the `restart_when` check of programs."""
    overdue: bool = False
    """Whether the change reverts a revision that was not confirmed in time, which limits the wait for other
    replicas.
    """
    ignores_offline: bool = False
    """Whether the plan has announced that the server restarts although other replicas of its site are offline."""
    rotates: bool = False
    """Whether the change rotates a secret that the server shares with other servers of its site."""


class PendingChange(msgspec.Struct, frozen=True, array_like=True):
    """A change that some of its servers may not have started yet."""

    revision: int
    conditions: RestartConditions
    withdrawn: bool = False
    """Whether the revision was aborted before it became active. The conditions then apply to leaving the revision."""
    listed: bytes = b""
    """The servers that owe the change, as a compressed bitmap over the sorted servers of the active document."""
    others: tuple[names.ServerName, ...] = ()
    """The servers that owe the change and that the active document does not list."""
    application: str = ""
    """The application whose roles wait for the change, or an empty string for all roles."""


class Freeze(msgspec.Struct, frozen=True, array_like=True):
    """Delays the pending changes of some sites, or of all sites if `sites` is empty, until a Unix time."""

    until: float
    sites: tuple[names.SiteName, ...] = ()


class RestartPolicy(msgspec.Struct, frozen=True, array_like=True):
    """Tells each server to keep its current revision until the conditions of its restart are met.

    `period`, `keep` and `keep_per` are set only in a stored target of release 0.3.0, and apply to every restart.
    """

    period: str
    """The daily maintenance window in local time, such as `22:00-05:00`. If it is empty, servers may restart at any
    time of day, but they still take turns.
    """
    keep: int = 0
    """The number of replicas that must stay up while servers restart. `document.replica_sets.restart_order` derives the
    order of the restarts from this number.
    """
    keep_per: str = ""
    hold: HeldServers = HeldServers()
    promoted: tuple[names.ServerName, ...] = ()
    """The servers on which a standby has become the active instance. These servers restart after the servers of the
    other instances.
    """
    exempt: tuple[names.ServerId, ...] = ()
    """The servers that an operator has allowed to restart even if that violates `keep`."""
    pending: tuple[PendingChange, ...] | None = None
    """The changes that servers still owe, in the order in which they were made. The value is None if a coordinator of
    release 0.3.0 signed the target, in which case `period` and `keep` apply to all servers.
    """
    queued: tuple[names.ServerId, ...] = ()
    """The connected servers that wait for replicas which their site relay cannot see."""
    frozen: tuple[Freeze, ...] = ()
    cleared: tuple[names.ServerId, ...] | None = None
    """The servers whose turn has come according to the coordinator, because their site cannot see that. The value is
    None if the coordinator has not evaluated the turns.
    """
    queued_ranges: bytes = b""
    """All queued servers as `id_ranges`, if there are too many for `queued`."""
    uninstalled: tuple[names.ServerName, ...] = ()
    """The servers that have never connected. Their replicas do not count when the servers work out their turns."""
    uninstalled_ranges: bytes = b""
    """The names of those servers as `id_ranges`, if there are too many for `uninstalled`."""

    def uninstalled_among(self, servers: Iterable[names.ServerName]) -> frozenset[names.ServerName]:
        """Return the `servers` that have never connected."""
        listed, ranges = frozenset(self.uninstalled), self.uninstalled_ranges
        found = (one for one in servers if one in listed or id_ranges.contains(ranges, one))
        return frozenset(found if listed or ranges else ())

    @property
    def has_window(self) -> bool:
        """Whether some restart waits for a maintenance window."""
        return bool(self.period) if self.pending is None else any(one.conditions.period for one in self.pending)

    def is_queued(self, server: names.ServerId) -> bool:
        """Return whether a server waits for replicas which its site relay cannot see."""
        return id_ranges.contains(self.queued_ranges, server) or server in self.queued

    @property
    def conditions_of_0_3(self) -> RestartConditions:
        """The conditions of every restart if `pending` is None. Otherwise, each pending change has its own."""
        return RestartConditions(self.period, self.keep, self.keep_per)


class Application(msgspec.Struct, frozen=True, array_like=True):
    """The part of a target that concerns one application. `by_application.target_for_application` interprets it."""

    name: str
    early: EarlyServers | None = None
    restart_policy: RestartPolicy | None = msgspec.field(default=None, name="window")
    """The application's settings, without its pending changes. Those are listed in `Target.restart_policy`."""
    joint_hold: HeldServers = HeldServers()
    """The servers that a joint release of several applications holds back."""


class EarlierRevision(msgspec.Struct, frozen=True, array_like=True):
    """An earlier revision that the servers of some sites may have to run while a later one waits for its window. Only
    those sites store the revision.
    """

    pointer: RevisionPointer
    sites: tuple[names.SiteName, ...]
    instead_of: int = 0
    """If this is a staged revision, the revision that has passed its release and therefore lacks it."""
    canaries_run: tuple[int, ...] = ()
    """The earlier revisions of that release. Only a server that runs one of them starts this revision."""
    withdrawn: tuple[int, ...] = ()
    """The withdrawn staged revisions whose canaries return to this revision if they cannot start a later one."""


class Return(msgspec.Struct, frozen=True, array_like=True):
    """Selects the servers that were waiting for a release when an unconfirmed revision withdrew that release. If the
    revision is reverted, these servers return to the revision that they ran, and wait again.
    """

    unconfirmed: int
    waiting: PendingChange
    """The servers, the revision that they ran, and the conditions with which they waited."""


class Target(msgspec.Struct, frozen=True, array_like=True):
    """The object that says which revision is active and which revision is prepared. The active coordinator signs
    it.
    """

    generation: int
    seq: int
    active: RevisionPointer
    prepared: RevisionPointer | None
    rollout: names.RolloutId
    term: int
    early: EarlyServers | None = None
    unconfirmed: Unconfirmed | None = None
    record: bytes = b""
    """The sha256 of the active revision's signed record. `signed_revision` sets and reads this field."""
    compatible: bool = False
    """With `compatible_0_2`, `recent_mode` and `commands_0_6`, the modes of 0.12.0; see `mic.old_data.modes`."""
    window: RestartPolicy | None = None
    """Read this field as `restart_policy`. The field keeps the name that released programs pass to the constructor."""
    compatible_0_2: bool = False
    second_schema: tuple[int, ...] = ()
    """Those of the target's revisions whose source is a `tiercast/2` document. A compiled document does not show
    that.
    """
    recovered: tuple[names.Serial, ...] = ()
    """For each generation that a recovery has ended, the newest target that the coordinator knows of. A server with
    a still newer target keeps it until an operator has decided; see `is_unrecovered`.
    """
    freezes: tuple[Freeze, ...] | None = None
    """All freezes, so that a recovery finds those that its backup lacks. The value is None if no coordinator of release
    0.5.0 or later has recorded them. They delay a restart for settings; `RestartPolicy.frozen` delays a revision.
    """
    applications: tuple[Application, ...] = ()
    """All applications, including `default`, if the document declares any. Servers then ignore `early`, and all fields
    of `restart_policy` except `pending`, which describe a joint release for the coordinator.
    """
    recent_mode: str = ""
    earlier_revisions: tuple[EarlierRevision, ...] = ()
    """The revisions of the urgent fixes that servers owe, of the secrets that sites use, and of `returns`."""
    returns: tuple[Return, ...] = ()
    commands_0_6: bool = False

    @property
    def restart_policy(self) -> RestartPolicy | None:
        return self.window

    @property
    def serial(self) -> names.Serial:
        return names.Serial(self.generation, self.seq)

    @property
    def version(self) -> names.Version:
        return names.Version(self.generation, self.active.revision)

    def follows(self, other: Target) -> bool:
        """Return whether this target is an ordinary successor of `other`: it has the same generation, a higher
        serial number and a higher revision.

        A result of False does not mean that this target is older. To find out which target is older, compare
        `serial` and `version` separately.
        """
        return (
            self.generation == other.generation
            and self.seq > other.seq
            and self.active.revision > other.active.revision
        )


def is_unrecovered(held: names.Serial, recovered: tuple[names.Serial, ...]) -> bool:
    """Return whether a server's target `held` was issued before a recovery that did not find it. `recovered` is the
    field of the current target. Sending the current target to such a server would undo the server's revision.
    """
    return any(held.generation == known.generation and held.seq > known.seq for known in recovered)


def extend_recovered_serials(recovered: tuple[names.Serial, ...], *known: names.Serial) -> tuple[names.Serial, ...]:
    """Return the value of `Target.recovered` that also covers the targets `known`."""
    return tuple({serial.generation: serial for serial in sorted((*recovered, *known))}.values())


class Record(msgspec.Struct, frozen=True, array_like=True):
    """The metadata of one revision. It is signed once, when the revision receives its number."""

    generation: int
    revision: int
    parent: str
    """The digest of the document that this revision replaced. It is empty for the first revision."""
    digest: names.Digest
    size_bytes: int
    author: str
    message: str
    issued: float
    """The wall-clock time of issue. It is only displayed and is never used for ordering."""
    requester: str = ""
    """For a step that takes a migration forward, the account that began the migration. Release 0.13.0 omits it."""

    @property
    def serial(self) -> names.Serial:
        return names.Serial(self.generation, self.revision)

    def describes_active_revision(self, target: Target) -> bool:
        """Return whether this record describes the active revision of `target`."""
        return self.revision == target.active.revision and self.generation == target.generation


class AdmissionState(enum.StrEnum):
    """Whether a server is in the document (`placed`), unassigned (`parked`) or revoked (`expelled`)."""

    PLACED = "placed"
    PARKED = "parked"
    EXPELLED = "expelled"

    @classmethod
    def _missing_(cls, value: object) -> AdmissionState | None:
        """Treat an unknown membership state, which a newer version of Tiercast may send, as unassigned (`parked`)."""
        return cls.PARKED if isinstance(value, str) else None


class ParentAddress(msgspec.Struct, frozen=True, array_like=True):
    """The address of a parent to which a server can connect before it has received a document."""

    server: names.ServerName
    address: str
    port: int


class Admission(msgspec.Struct, frozen=True, array_like=True):
    """A server's membership record.

    The records of all servers are numbered by one counter (`seq`). A child therefore reports only its highest
    number, and the parent can tell which records the child lacks.
    """

    generation: int
    seq: int
    server_id: names.ServerId
    key_digest: str
    """The hexadecimal sha256 of the public key in the server's certificate. It is empty if the record identifies
    the server by its id alone.
    """
    state: AdmissionState
    name: names.ServerName
    site: names.SiteName
    """The server's site. It is empty while the server is unassigned."""
    parents: tuple[ParentAddress, ...]
    former: str = ""
    """The digest of the server's former key, which stays valid until the server reports that it uses the new one."""
    earlier: names.Serial | None = None
    """The serial number of this server's last record in an earlier generation. After a recovery, it shows which of
    two servers received a name later.
    """
    last_ran: names.Version | None = None
    """The revision that a revoked server last reported as running. The machine that replaces the server starts it."""
    applications_ran: Mapping[str, names.Version] = {}
    """The applications that ran another revision than `last_ran`."""

    def accepts_key(self, digest: str) -> bool:
        """Return whether the public key with this digest may authenticate as this server. If the membership record
        specifies no key, any key is accepted, and the server id alone identifies the server.
        """
        return not self.key_digest or digest in {self.key_digest, self.former or self.key_digest}

    @property
    def serial(self) -> names.Serial:
        return names.Serial(self.generation, self.seq)


class StorePoint(msgspec.Struct, frozen=True, array_like=True):
    """The commit position of the store at the time when the coordinator signed a heartbeat."""

    group: str
    """The id of the store's history of commits. Commit positions can be compared only if they have the same id."""
    index: int
    term: int


class CoordinatorHeartbeat(msgspec.Struct, frozen=True, array_like=True):
    """The coordinator's periodic signed heartbeat, which every tier relays. A receiver ignores the heartbeat unless
    its (generation, term, count) is higher than that of the previous heartbeat.
    """

    generation: int
    term: int
    count: int
    target: names.Serial
    trust: names.Serial
    wall: float = 0.0
    """The coordinator's wall-clock time. It is used to report clock skew, never for ordering."""
    store: StorePoint | None = None
    """The store's commit position, which reveals a store that was restored to an older state. It is None if the
    backend cannot provide one.
    """
    recovered: tuple[names.Serial, ...] = ()
    """A copy of `Target.recovered`, so that a server knows that its parent has a reason to withhold the target."""

    @property
    def order(self) -> tuple[int, int, int]:
        return (self.generation, self.term, self.count)


class SerialNumbers(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The highest serial number of each kind of signed object. A parent and a child exchange these numbers to find
    out which objects the child lacks.
    """

    target: names.Serial = names.NO_SERIAL
    trust: names.Serial = names.NO_SERIAL
    admission: names.Serial = names.NO_SERIAL


def encode(content: msgspec.Struct) -> bytes:
    """Encode the content of an object as msgpack, which gives the payload that the coordinator signs."""
    return msgspec.msgpack.encode(content)


_TARGET = msgspec.msgpack.Decoder(Target)
_RECORD = msgspec.msgpack.Decoder(Record)
_ADMISSION = msgspec.msgpack.Decoder(Admission)
_FRESH = msgspec.msgpack.Decoder(CoordinatorHeartbeat)


decode_target: Callable[[bytes], Target] = _TARGET.decode
"""Decode a target. Raises `msgspec.ValidationError` or `DecodeError` if the payload is malformed."""
decode_record: Callable[[bytes], Record] = _RECORD.decode
"""Decode a revision record. Raises the same exceptions as `decode_target`. Neither decoder has a wrapper
function, because every child calls both for every revision.
"""


def decode_admission(payload: bytes) -> Admission:
    """Decode a membership record. Raises `msgspec.ValidationError` or `DecodeError` if the payload is malformed."""
    return _ADMISSION.decode(payload)


def decode_heartbeat(payload: bytes) -> CoordinatorHeartbeat:
    """Decode the payload of a coordinator heartbeat. Raises `msgspec.ValidationError` or `DecodeError` if the
    payload is malformed.
    """
    return _FRESH.decode(payload)
