"""The interface between a role type and the role host, which runs roles inside a worker process.

Role types are registered in the entry-point group `nodeagent.roles`. Each entry point is a `RoleType`, which must
be cheap to import; its `load` imports the implementation only in the worker process that runs the role.

`apply` must be atomic: it either changes nothing and returns `RestartNeeded` or `Refused`, or it returns
`AppliedHot` and the role runs with the new parameters.
"""

import dataclasses
import enum
import re
import typing
from collections.abc import Awaitable, Callable, Mapping
from typing import Annotated, Any, ClassVar, Protocol

import msgspec

from tiercast.common import limits
from tiercast_core import effects, names, pydantic_params
from tiercast_core.support import dns_names


class Health(enum.StrEnum):
    """The health that a role reports. Only `HEALTHY` counts as ready."""

    HEALTHY = "healthy"
    PROGRESSING = "progressing"
    DEGRADED = "degraded"
    FAILED = "failed"
    STOPPED = "stopped"


DRIFT = "drift"
"""The status code of a healthy role whose files were modified on the server. To restore the files, the host calls
`apply` with the current parameters.
"""

STOP_IGNORED = "stop_ignored"
"""The status code of a healthy role whose program had to be killed the last time it was stopped."""
UNSTABLE = "unstable"
"""The status code of a healthy role whose program has crashed several times without a long healthy run in between."""
PROBE_FAILED = "probe_failed"
"""The status code of a degraded role whose program runs, but no longer passes its health probe."""
EARLIER_RUN = "earlier_run"
"""The status code of a healthy role that has accepted new parameters, but is still finishing work that it began with
earlier parameters. The server keeps the artifacts of those parameters while the role reports this code.
"""
DONE = "done"
"""The status code of a healthy role whose one-off program has exited with status 0."""
STANDBY = "standby"
"""The status code of a healthy role whose program runs as a standby."""
LIMIT_LOWERED = "limit_lowered"
"""The status code of a program that runs with a lower limit than its parameters ask for."""
CERTIFICATE_EXPIRES = "certificate_expires"
"""The status code of a healthy role whose operator must soon replace its certificate."""
NEAR_LIMIT = "near_limit"
"""The status code of a healthy role that will soon have to refuse clients."""
CONNECTION_ERRORS = "connection_errors"
"""The status code of a healthy role or a server whose connections repeatedly end in an unexpected exception."""
NOT_LISTENING = "not_listening"
"""The status code of a healthy role or a server that cannot open one of its sockets, and keeps trying."""
PROGRAM_PROBLEM = "program_problem"
"""The status code of a healthy role whose program, such as `kv render`, keeps reporting an error or a warning."""
TRYING_SETTINGS = "trying_settings"
"""The status code of a role that is not ready because it changes to other settings, or tries some that it can give up.
That time does not count against its parameters.
"""
COMPARE_WITH_EARLIER = "compare_with_earlier"
"""The status code of a healthy program whose requests look worse with a release on trial. The role host returns to the
last good parameters, without blaming the new ones, until the role reports `TRY_AGAIN`.
"""
TRY_AGAIN = "try_again"
SETTINGS_POSTPONED = "settings_postponed"
"""The status code of a healthy role whose program has to wait before it restarts for new settings. It is no warning."""
SETTINGS_MISSING = "settings_missing"
"""The status code of a role whose folder of settings has no usable keys on the server. The role keeps trying."""
REMARKS = frozenset({DRIFT, STOP_IGNORED})
"""The status codes that a server reports even though the role is healthy."""


class Report(msgspec.Struct, frozen=True):
    """A role's health and its reason. `code` is a stable identifier, and `detail` is a sentence for users."""

    health: Health
    code: str = ""
    detail: str = ""
    old_settings: str = ""
    """Why the role does not use its current settings, whatever its `code`: `postponed`, `rejected` or nothing."""


class AppliedHot(msgspec.Struct, frozen=True):
    """A result of `Role.apply`: the role now runs with the new parameters, and did not need a restart."""


class RestartNeeded(msgspec.Struct, frozen=True):
    """A result of `Role.apply`: nothing has changed yet, and the host must restart the role with the new
    parameters.
    """

    reason: str = ""


class Refused(msgspec.Struct, frozen=True):
    """A result of `Role.apply`: the new parameters cannot run on this server, so the role keeps its old
    parameters.
    """

    code: str
    detail: str


Applied = AppliedHot | RestartNeeded | Refused


class RoleRefusedError(Exception):
    """Raised by `Role.start` if the role cannot run with its parameters on this server."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code
        self.detail = detail


class View(msgspec.Struct, frozen=True):
    """The configuration that the role's server has accepted."""

    version: names.Version
    digest: names.Digest
    body: bytes
    """The whole configuration document as canonical JSON. A role type without `reads_document` may get an excerpt."""
    second_schema: bool = False
    """Whether the document was written in `tiercast/2`."""
    is_unconfirmed: bool = False
    """Whether the server reverts this revision unless it is confirmed in time."""


class Params(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The base class for the parameters of a role type."""


SECRET_MISSING = "secret_missing"  # noqa: S105 a code
"""The status code of a role whose secret has not reached the server. The host keeps retrying."""
SECRET_NAME = r"(?=.{1,200}\Z)[A-Za-z0-9_][A-Za-z0-9_.-]*(?:/[A-Za-z0-9_][A-Za-z0-9_.-]*)*"  # noqa: S105 a pattern
SECRET_NAME_RULE = "use at most 200 letters, digits, '_', '.' and '-', with '/' between the parts, as in db/b001"  # noqa: S105 a sentence
SECRET_PIN = r"[1-9][0-9]{0,9}-[0-9a-f]{32}"  # noqa: S105 a pattern


class Secret(Params, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One entry of a role's `secrets` parameter."""

    name: Annotated[str, msgspec.Meta(description="The name of the secret, such as `db/{site}`.")] = msgspec.field(
        name="from"
    )
    pin: Annotated[
        str,
        msgspec.Meta(
            description=(
                "The version of the secret that the role uses. The coordinator sets this field, so do "
                "not write it yourself."
            )
        ),
    ] = ""
    generate: Annotated[
        bool,
        msgspec.Meta(
            description="If `true` and the secret does not exist, the coordinator creates it with a random password."
        ),
    ] = False

    def __post_init__(self) -> None:
        """Raise `ValueError` if the name is invalid."""
        if re.fullmatch(SECRET_NAME, self.name) is None:
            raise ValueError(f"invalid secret name {self.name[:80]!r}: {SECRET_NAME_RULE}")


def _raise_secret_missing(secret: Secret) -> bytes:
    raise RoleRefusedError(SECRET_MISSING, f"the secret {secret.name} is not available to this role")


class Context(msgspec.Struct, frozen=True):
    """The role's environment on its server. The directories exist and are created with mode 0700."""

    role: names.RoleName
    server: names.ServerName
    site: names.SiteName
    address: str
    """The IP address on which the role listens. It is 0.0.0.0 if the server's address is a DNS name or `auto`."""
    node_directory: str
    """The directory of the worker process, `nodes/<node>/`. It is removed together with the worker process."""
    state_directory: str
    """The role's own directory, `state/<role>/`. The directory is kept when the role is removed or moves to
    another worker process.
    """
    server_directory: str
    """The server's directory, which contains `identity/`."""
    log_path: str
    socket: str
    """The socket on which programs can watch the server's configuration (`TIERCAST_SOCKET`)."""
    clock: effects.Clock
    random: effects.Random
    launcher: effects.Launcher
    view: Callable[[], View]
    """Returns the configuration that the server has accepted most recently."""
    changed: Callable[[], None]
    """The callback with which the role tells the role host that its health (the result of `Role.report`) may have
    changed.
    """
    background: Callable[[Callable[[], Awaitable[None]]], None]
    """Runs a coroutine function in the event loop of the worker process, and cancels the task after `stop` has
    returned. If the function raises an exception, this role fails and is stopped; other roles are not affected.
    """
    stopping: Callable[[], str] = lambda: ""
    """Returns why `stop` is being called: `change` (a restart with other parameters), `request` (a restart with
    the same parameters), `crash` (the role has failed) or `stop` (the role is no longer wanted).
    """
    secret: Callable[[Secret], bytes] = _raise_secret_missing
    """Returns the value of an entry of the `secrets` parameter. Call this function in `start` and `apply`; the
    role host makes sure that the value has arrived before it calls those methods. Keep the result, because the
    server deletes versions that are no longer in use.
    """
    is_resumed: bool = False
    """Only for jobs: whether the role was ready with the same parameters before its worker process became dormant."""
    is_leaving: Callable[[], bool] = lambda: False
    """Only for jobs: returns whether the worker process is about to become dormant, so that no run may start."""
    dns_name: str = ""
    """The DNS name under which others reach the role, if the server's address is a name."""
    follows_failover: Callable[[], bool] = lambda: False
    """Returns whether `stop` is being called because a standby group that the role refers to has failed over. All
    replicas of the role then restart together.
    """
    is_on_trial: Callable[[], bool] = lambda: False
    """Only for programs: returns whether the server runs its revision as a pilot of the default stages."""
    memory: dict[str, object] = {}
    """Only for programs: values that the role's next instance in the same worker process gets too."""

    def __post_init__(self) -> None:
        if dns_names.is_name(self.address):
            msgspec.structs.force_setattr(self, "dns_name", self.address)
            msgspec.structs.force_setattr(self, "address", dns_names.WILDCARD)


class Role(Protocol):
    """One instance of a role. All methods run in the asyncio event loop of the worker process and must not block
    it.
    """

    async def start(self, params: Any, context: Context) -> None:  # noqa: ANN401 the type's own params struct
        """Start the role, and return once it is running, which may be before it is ready. Raises
        `RoleRefusedError` if the role cannot run on this server.
        """
        ...

    async def apply(self, old: Any, new: Any) -> Applied:  # noqa: ANN401
        """Change the parameters of the running role from `old` to `new`."""
        ...

    async def configured(self, view: View) -> None:
        """Notify the role of a new configuration. The role's own parameters may be unchanged."""
        ...

    async def stop(self) -> None:
        """Stop the role, and return once all of its work has ended. The role host enforces a timeout on this call."""
        ...

    def report(self) -> Report:
        """Return the role's current health. The role host calls this method often, so it must be cheap."""
        ...


class Doubt(msgspec.Struct, frozen=True):
    """A warning about a parameter value that is valid but is probably a mistake."""

    path: tuple[str | int, ...]
    """The path of the value, relative to the role's parameters."""
    message: str
    hint: str = ""
    rejects_change: bool = False
    """Whether the warning is an error for a role that a change adds or alters."""


class RoleType(msgspec.Struct, frozen=True):
    """Describes a role type, so that documents can be validated, placed and planned without importing the
    implementation.
    """

    name: names.RoleTypeName
    params: type[Params]
    load: Callable[[], Callable[[], Role]]
    """Imports the implementation of the role type, and returns the function that creates a role."""
    stateful: Callable[[Params], bool] = lambda _params: False
    ports: Callable[[Params], tuple[int, ...]] = lambda _params: ()
    """Returns every TCP port that the role listens on, so that rule S15 can detect conflicts."""
    hot: Callable[[Params, Params], bool] = lambda _old, _new: False
    """Returns whether a role can switch from the old to the new parameters without a restart. A plan uses the
    result to show whether the role restarts.
    """
    check: Callable[[Params], tuple[str, ...]] = lambda _params: ()
    """Returns one sentence for each reason why the parameters cannot work on this machine. The function is called
    in a thread when a revision is prepared. It may read files, but must not start anything.
    """
    unique_order: bool = False
    """Whether each instance in a group must have a different `order`, as active/passive roles require (rule S12)."""
    rehearse: Callable[[Params, Context], Awaitable[str]] | None = None
    """Tests whether a program would accept the parameters of a prepared revision, while the current role keeps
    running. The function returns the problem as a sentence, or an empty string, and must leave no process behind.
    """
    keeps_data: bool = False
    """Whether the role's data stays in `state/<role>/` on the server when the role is removed."""
    patience_s: Callable[[Params], float] = lambda _params: limits.READY_TIMEOUT_S
    """Returns how long the role may take to become healthy after a start or a change."""
    doubts: Callable[[Params], tuple[Doubt, ...]] = lambda _params: ()
    """Returns warnings about parameter values that are valid but probably mistaken (rule S18). The function sees
    only the parameters.
    """
    cancellable: bool = False
    """Whether the host may cancel `start` and `apply` when a newer revision makes them obsolete. The host calls `stop`
    after a cancelled `start`. A cancelled `apply` must leave the role running with its old parameters.
    """
    takes_secrets: bool = False
    """Whether the role type has a parameter `secrets: dict[str, Secret]`. If so, the coordinator records the
    versions of those secrets in the document and delivers their values.
    """
    reads_document: bool = True
    """Whether the role reads other parts of the document from `View.body`. If no role of a worker process does, the
    process receives only an excerpt with its own roles and site, so its cost does not grow with the system.
    """
    program: Callable[[Params, Context], effects.Command] | None = None
    """Returns the environment, directory and user of the role's program, for `tiercast exec --as`. The function runs in
    the server agent, and must not start anything.
    """
    steady_s: Callable[[Params], float] = lambda _params: 0.0
    """Returns how long the role must stay healthy after a restart with new parameters before it is ready."""

    ENTRY_POINTS: ClassVar[str] = "nodeagent.roles"

    def read(self, params: Mapping[str, Any]) -> Params:
        """Convert a role's parameters from plain data to this role type's parameter class (`self.params`). Raises
        `msgspec.ValidationError` if the data does not match that class.
        """
        if pydantic_params.is_model(self.params):
            data: Params = pydantic_params.convert_to_model(self.params, params)
            return data
        return msgspec.convert(params, self.params)

    def params_schema(self) -> Mapping[str, Any]:
        """Return the JSON Schema of the parameters."""
        if pydantic_params.is_model(self.params):
            schema, definitions = pydantic_params.schema(self.params, str(self.name))
            return {**schema, "$defs": definitions}
        return msgspec.json.schema(self.params)


def fault(value: object) -> str:
    """Check whether the value of an entry point is a usable role type. Return the reason if it is not, and
    otherwise an empty string.
    """
    if not isinstance(value, RoleType):
        return f"the entry point must be a tiercast_core.role.RoleType, but it is of type {type(value).__name__}"
    kind: Any = value.params
    if pydantic_params.is_model(kind):
        return ""
    structs = isinstance(kind, type) and issubclass(kind, msgspec.Struct)
    if structs or typing.is_typeddict(kind) or dataclasses.is_dataclass(kind) or hasattr(kind, "__attrs_attrs__"):
        return ""
    return f"params must be a subclass of tiercast_core.role.Params or a pydantic 2 model, but it is {kind!r:.80}"


Catalogue = Mapping[names.RoleTypeName, RoleType]
"""All installed role types, by name."""
