"""The inputs and outputs of `lifecycle`, the state machine for the roles of one worker process.

The role host carries out the state machine's outputs in order, and runs at most one operation per role at a time.
It responds to each `Start`, `Apply` and `Stop` with exactly one input. After `RoleStarted` and `RoleAppliedHot`,
it also sends the role's health as `HealthReported`.
"""

from collections.abc import Callable

import msgspec

from nodeagent.basedrole import acks
from nodeagent.supervision import stop_order
from tiercast.common import limits
from tiercast_core import names, role
from tiercast_core.document import artifact_references, expansion, long_stops


class DesiredRole(msgspec.Struct, frozen=True):
    """A role that the configuration document places in this worker process, with its parameters, server, site and
    address.
    """

    name: names.RoleName
    type: names.RoleTypeName
    params: dict[str, object]
    server: names.ServerName
    site: names.SiteName
    address: str
    """The address of the role's interface."""
    written: dict[str, object] | None = None
    """If the parameters refer to other roles, the parameters before those references were filled in."""
    references: dict[str, str] = {}
    """The values of those references."""

    @property
    def state_name(self) -> names.RoleName:
        """The name of the role's state directory."""
        return expansion.identity(self.name, self.type, self.params)

    @property
    def restart_triggering_fields(self) -> tuple[str, ...]:
        """The role's type, server, site, address and data. Changing any of them requires a restart of the role."""
        return (self.type, self.server, self.site, self.address, self.state_name)

    @property
    def start_after(self) -> tuple[str, ...]:
        """The roles that start before this role and stop after it."""
        return stop_order.start_after(self.type, self.params)

    @property
    def drain_timeout_s(self) -> float:
        """How long the role may drain, or 0 if it stops within the usual time."""
        return long_stops.drain_timeout_s(self.type, self.params)

    @property
    def has_stop_delay(self) -> bool:
        return long_stops.delay_s(self.type, self.params) > 0

    @property
    def artifacts(self) -> tuple[artifact_references.Reference, ...]:
        return artifact_references.from_params(self.type, self.params)


class CrashLoop(msgspec.Struct, frozen=True):
    """Reports that the worker process crashed repeatedly with the current configuration. Its roles therefore fall
    back to their last good parameters.
    """

    code: str
    detail: str


class Configured(msgspec.Struct, frozen=True):
    """The server has accepted a configuration. `roles` lists all roles of this worker process."""

    view: role.View
    roles: tuple[DesiredRole, ...]
    given_up: CrashLoop | None = None
    awaiting: dict[names.RoleName, str] = msgspec.field(default_factory=dict)
    """Maps each role that cannot start yet to a code that says whether the server lacks its artifacts or its
    secrets.
    """
    addresses: dict[str, str] = {}
    """The addresses of the active instances, for earlier parameters that refer to other roles than `roles` do."""


class MissingDownloadsChanged(msgspec.Struct, frozen=True):
    """An input that reports the arrival of artifacts or secrets. `roles` lists the roles that still lack an
    artifact or a secret.
    """

    roles: dict[names.RoleName, str]


class LastGoodLoaded(msgspec.Struct, frozen=True):
    """An input with the last good parameters that an earlier worker process stored on disk. The role host sends
    this input before the first configuration.
    """

    roles: tuple[DesiredRole, ...]
    latest: tuple[DesiredRole, ...] = ()
    """The `latest` parameters of the roles that have them; see `SaveLastGood`."""


class Retry(msgspec.Struct, frozen=True):
    """An input that asks the worker process to retry the parameters that were rejected or have failed."""

    name: str = ""
    """The role, or an empty string for all roles."""


class Restart(msgspec.Struct, frozen=True):
    """A request to restart this role, whatever its state."""

    name: names.RoleName
    on_acknowledged: Callable[[], None] = lambda: None
    """Called as soon as the acknowledgement shows that the role is no longer ready."""


class StopAll(msgspec.Struct, frozen=True):
    """A request to stop all roles. The state machine responds with `AllStopped`."""

    is_pause: bool = False
    """Whether the roles are meant to go on later. Their next start may already have new parameters, so the running
    parameters are saved as they are before a change.
    """


class Tick(msgspec.Struct, frozen=True):
    """Time has passed. The host sends this input when the state machine's `deadline` is reached."""


class RoleStarted(msgspec.Struct, frozen=True):
    """The result of `Start`: the role is now running with the requested parameters."""

    name: names.RoleName
    patience_s: float = limits.READY_TIMEOUT_S
    """How long the role may now take to become healthy."""
    steady_s: float = 0.0
    """How long the role must then stay healthy to count as ready, if its parameters are new."""
    is_on_trial: bool = False
    """Whether the server is a pilot of the release."""


class RoleAppliedHot(msgspec.Struct, frozen=True):
    """A result of `Apply`: the role now runs with the new parameters, and did not need a restart."""

    name: names.RoleName
    patience_s: float = limits.READY_TIMEOUT_S
    is_on_trial: bool = False


class RoleRestartNeeded(msgspec.Struct, frozen=True):
    """A result of `Apply`: nothing has changed yet, and the role must be restarted to use the new parameters."""

    name: names.RoleName


class RoleRefused(msgspec.Struct, frozen=True):
    """A result of `Start` or `Apply`: the parameters cannot run on this server, and nothing has changed."""

    name: names.RoleName
    code: str
    detail: str
    passes: bool = False
    """Whether a problem of this machine, rather than the parameters, caused the rejection. If so, the operation
    is retried automatically.
    """


class RoleFailed(msgspec.Struct, frozen=True):
    """An input that reports that a role failed to start, change or stop, or failed while it was running."""

    name: names.RoleName
    code: str
    detail: str


class RoleCancelled(msgspec.Struct, frozen=True):
    """An input that reports that the start or reconfiguration of a role was cancelled, and that nothing has
    changed.
    """

    name: names.RoleName


class RoleStopped(msgspec.Struct, frozen=True):
    """The result of `Stop`: no process or task of the role is running any more."""

    name: names.RoleName


class HealthReported(msgspec.Struct, frozen=True):
    """An input with a role's current health. Either the role announced a change, or the role host polled the role."""

    name: names.RoleName
    report: role.Report


RoleInput = (
    RoleStarted
    | RoleAppliedHot
    | RoleRestartNeeded
    | RoleRefused
    | RoleFailed
    | RoleCancelled
    | RoleStopped
    | HealthReported
)
Input = Configured | MissingDownloadsChanged | LastGoodLoaded | Retry | Restart | StopAll | Tick | RoleInput


class Start(msgspec.Struct, frozen=True):
    """An output that tells the host to create and start an instance of the role's type."""

    name: names.RoleName
    wanted: DesiredRole


class Apply(msgspec.Struct, frozen=True):
    """An output that tells the role host to apply new parameters to a running role. The role's type, server, site
    and address stay the same.
    """

    name: names.RoleName
    old: DesiredRole
    new: DesiredRole


class Stop(msgspec.Struct, frozen=True):
    """An output that tells the host to stop a role, either for a restart or permanently."""

    name: names.RoleName
    why: str = "change"
    """Why the role is stopped. The values are those of `role.Context.stopping`."""
    follows_failover: bool = False


class Cancel(msgspec.Struct, frozen=True):
    """An output that marks a role's current `Start` or `Apply` operation as obsolete. The role host may abandon the
    operation and respond with `RoleCancelled`.
    """

    name: names.RoleName


class NotifyConfigured(msgspec.Struct, frozen=True):
    """An output that tells the role host to pass a new configuration to the role's `configured` method. The host
    does not respond to this output.
    """

    name: names.RoleName
    view: role.View


class SaveLastGood(msgspec.Struct, frozen=True):
    """An output that tells the role host to store a role's last good parameters on disk, so that they survive a
    restart of the worker process. The host does not respond to this output.
    """

    name: names.RoleName
    good: DesiredRole
    latest: DesiredRole | None = None
    """Newer parameters with which the role has been healthy, although not long enough for them to be good."""


class StoredRole(DesiredRole, frozen=True, omit_defaults=True):
    """The content of a `SaveLastGood` output, as stored on disk."""

    latest: DesiredRole | None = None


class AckReady(msgspec.Struct, frozen=True):
    """An output with the worker process's new acknowledgement (status report), which is to be sent to the server
    agent.
    """

    ack: acks.NodeAck


class AllStopped(msgspec.Struct, frozen=True):
    """All roles of the worker process have stopped."""


RoleOutput = Start | Apply | Stop | Cancel | NotifyConfigured | SaveLastGood
Output = RoleOutput | AckReady | AllStopped
