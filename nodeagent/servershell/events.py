"""The inputs and outputs of the server agent's state machine that concern its worker processes."""

from collections.abc import Mapping

import msgspec

from coordinator import effects, names
from coordinator.propagation.protocol import activity, effective


class NodeAdopted(msgspec.Struct, frozen=True):
    """A worker process that an earlier agent started is still running."""

    name: names.NodeName
    process: effects.ProcessId


class NodeStarted(msgspec.Struct, frozen=True):
    """The outcome of `SpawnNode`: the process is running."""

    name: names.NodeName
    process: effects.ProcessId


class NodeNotStarted(msgspec.Struct, frozen=True):
    """The outcome of `SpawnNode`: the process could not be started."""

    name: names.NodeName
    detail: str


class NodeExited(msgspec.Struct, frozen=True):
    """A worker process has exited."""

    name: names.NodeName
    exit: effects.Exit


class Begin(msgspec.Struct, frozen=True):
    """The agent has adopted the running worker processes, and can apply the stored configuration."""


class Retry(msgspec.Struct, frozen=True):
    """A request to retry everything that was rejected or has failed."""


class StopNodes(msgspec.Struct, frozen=True):
    """Stop every worker process, and then the agent."""


class Rest(msgspec.Struct, frozen=True):
    """Stop every worker process and keep them stopped until `Retry`."""


class Refresh(msgspec.Struct, frozen=True):
    """Restart the worker processes that run another version than the agent. Worker processes that run users'
    roles are included only if `everything` is set.
    """

    everything: bool


class RestartNodes(msgspec.Struct, frozen=True):
    """Restart these worker processes one after the other."""

    nodes: tuple[names.NodeName, ...]


class Download(msgspec.Struct, frozen=True):
    """The download progress of one role's artifacts."""

    detail: str
    failure: str = ""
    """An error code if the download cannot continue until someone fixes the cause."""
    is_repair: bool = False
    """Whether the server has a damaged copy, from which the program may be running."""


class Downloads(msgspec.Struct, frozen=True):
    """The progress of all roles that lack an artifact."""

    roles: Mapping[names.RoleName, Download]


class WallClock(msgspec.Struct, frozen=True):
    """The outcome of `ReadClock`: the number of seconds since 1970."""

    wall: float


NodeInput = (
    NodeAdopted
    | NodeStarted
    | NodeNotStarted
    | NodeExited
    | Begin
    | Retry
    | StopNodes
    | Rest
    | Refresh
    | RestartNodes
    | Downloads
    | WallClock
)


class ContentChanged(msgspec.Struct, frozen=True):
    """The server has switched to a different revision, or has stored a newer version of a signed object. Its
    addresses or its state may therefore have changed.

    """


class SpawnNode(msgspec.Struct, frozen=True):
    """Start a worker process. If `given_up` is set, it is the reason why the process must use its last good
    parameters.
    """

    name: names.NodeName
    given_up: str
    trust: bytes
    """The signed `trust` object with which the worker process starts."""


class SignalNode(msgspec.Struct, frozen=True):
    """Signal the worker process, or its whole process group."""

    name: names.NodeName
    process: effects.ProcessId
    signal: int
    group: bool


class NodeGone(msgspec.Struct, frozen=True):
    """The worker process has exited and is no longer wanted, so its directory can be deleted."""

    name: names.NodeName


class RaiseBoot(msgspec.Struct, frozen=True):
    """Increase the boot counter above `known`, store it durably, and call `booted` with the new value."""

    known: int


class TrialBegan(msgspec.Struct, frozen=True):
    """The server has begun to run an unconfirmed revision. Store the time, so that the timer survives a restart
    of the agent.
    """

    version: names.Version


class ReadClock(msgspec.Struct, frozen=True):
    """Read the wall clock, and respond with `WallClock`."""


class Keep(msgspec.Struct, frozen=True):
    """An output that tells the caller to store which revision the server runs. The caller must do so before it
    carries out any later output.
    """

    kept: effective.Kept


class Renew(msgspec.Struct, frozen=True):
    """Tells the caller that a local program has requested a new certificate. If `new_key` is set, the key is
    replaced too.
    """

    new_key: bool


class Decided(msgspec.Struct, frozen=True):
    """An output with the coordinator's verified message about active instances. The caller must handle the
    message, and respond to request `id` on the connection `link`.
    """

    link: names.LinkId
    id: int
    decisions: activity.Decisions


class AllStopped(msgspec.Struct, frozen=True):
    """Every worker process has stopped, so the agent may exit."""


NodeOutput = (
    ContentChanged
    | SpawnNode
    | SignalNode
    | NodeGone
    | RaiseBoot
    | TrialBegan
    | Renew
    | Decided
    | AllStopped
    | ReadClock
    | Keep
)
