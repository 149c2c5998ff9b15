"""The inputs and outputs of the server agent's state machine that concern its worker processes."""

from collections.abc import Mapping
from typing import Literal

import msgspec

from tiercast_core import effects, names
from tiercast_core.document import applications, topology
from tiercast_core.propagation import revision_package
from tiercast_core.propagation.parent import restart_permits
from tiercast_core.propagation.protocol import activity, effective, rotation_progress


class NodeAdopted(msgspec.Struct, frozen=True):
    """An input that reports a worker process that is still running from before the server agent restarted."""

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


class AdoptionFinished(msgspec.Struct, frozen=True):
    """An input that reports that the server agent has adopted the running worker processes, and can now apply the
    stored configuration.
    """


class Retry(msgspec.Struct, frozen=True):
    """A request to retry everything that was rejected or has failed."""


class StopNodes(msgspec.Struct, frozen=True):
    """A request to stop every worker process, and then the server agent."""


class SuspendNodes(msgspec.Struct, frozen=True):
    """A request to stop every worker process while the server agent keeps running. The processes stay stopped until
    a `Retry` request.
    """


class RestartOutdatedWorkers(msgspec.Struct, frozen=True):
    """Restart the worker processes that run another version than the agent. Worker processes that run users'
    roles are included only if `everything` is set.
    """

    everything: bool


class JobsIdle(msgspec.Struct, frozen=True):
    """The jobs of a worker process have nothing to do, so the process may exit."""

    name: names.NodeName


class JobDue(msgspec.Struct, frozen=True):
    """A job of a dormant worker process has a run to start."""

    name: names.NodeName


class WakeDormantWorker(msgspec.Struct, frozen=True):
    """A request to start the roles of a dormant worker process from scratch."""

    name: names.NodeName


class Download(msgspec.Struct, frozen=True):
    """The download progress of one role's artifacts."""

    detail: str
    failure: str = ""
    """An error code if the download cannot continue until someone fixes the cause."""
    is_repair: bool = False
    """Whether the download replaces a damaged copy of the artifact. The program may still be running from that
    copy.
    """


class Downloads(msgspec.Struct, frozen=True):
    """The download progress of every role that is waiting for an artifact."""

    roles: Mapping[names.RoleName, Download]


class StoredItemsChanged(msgspec.Struct, frozen=True):
    """Which of the needed artifacts or releases (by digest) or secrets (by pin) are stored on this server."""

    kind: Literal["artifacts", "secrets", "releases"]
    items: frozenset[str]


class UpgradeProgressChanged(msgspec.Struct, frozen=True):
    """An input that reports that `Shell.upgrade` has changed."""


class PeersResponded(msgspec.Struct, frozen=True):
    """The outcome of `AskPeers`: the request for a permit, completed with the responses of the other servers."""

    number: int
    request: restart_permits.Request


class PartnersResponded(msgspec.Struct, frozen=True):
    """The outcome of `AskPartners`: the progress of the servers that have responded."""

    reports: Mapping[names.ServerName, rotation_progress.Progress]
    application: str = applications.DEFAULT


class SiteLookedUp(msgspec.Struct, frozen=True):
    """The revision that the server's site still runs, or None if the server starts the wanted revision."""

    revision: revision_package.VerifiedPackage | None
    is_guess: bool = False
    application: str = applications.DEFAULT


class WallClock(msgspec.Struct, frozen=True):
    """The outcome of `ReadClock`: the number of seconds since 1970, and whether that time is uncertain."""

    wall: float
    is_doubtful: bool = False


class AssessChange(msgspec.Struct, frozen=True):
    """An output that asks whether a change restarts all programs of an outdated worker process."""

    running: topology.Node
    planned: topology.Node


class ChangeAssessed(msgspec.Struct, frozen=True):
    """The response to `AssessChange`."""

    planned: topology.Node
    restarts: bool


class ReplaceNode(msgspec.Struct, frozen=True):
    """Restart an outdated worker process in place of its only program."""

    name: names.NodeName


RestartInput = (
    StoredItemsChanged | UpgradeProgressChanged | PeersResponded | PartnersResponded | SiteLookedUp | WallClock
)
NodeInput = (
    NodeAdopted
    | NodeStarted
    | NodeNotStarted
    | NodeExited
    | AdoptionFinished
    | Retry
    | StopNodes
    | SuspendNodes
    | RestartOutdatedWorkers
    | ChangeAssessed
    | ReplaceNode
    | JobsIdle
    | JobDue
    | WakeDormantWorker
    | Downloads
    | RestartInput
)


class ContentChanged(msgspec.Struct, frozen=True):
    """An output that is sent when the server switches to another revision or stores a newer signed object. The
    server's addresses or state may have changed as a result.
    """


class StateChanged(msgspec.Struct, frozen=True):
    """An output that is sent, only while the state machine has observers, when the state of a role may have changed."""


class SpawnNode(msgspec.Struct, frozen=True):
    """An output that tells the caller to start a worker process. If `given_up` is not empty, the process must use
    its last good parameters, and `given_up` says why.
    """

    name: names.NodeName
    given_up: str
    trust: bytes
    """The signed list of trusted keys that the worker process receives."""
    resumes: bool = False
    """Whether the process was dormant, and starts with unchanged roles."""


class SignalNode(msgspec.Struct, frozen=True):
    """Signal the worker process, or its whole process group."""

    name: names.NodeName
    process: effects.ProcessId
    signal: int
    group: bool


class NodeGone(msgspec.Struct, frozen=True):
    """The worker process has exited and is no longer wanted, so its directory can be deleted."""

    name: names.NodeName


class RaiseBootCounter(msgspec.Struct, frozen=True):
    """An output that tells the caller to increase the server's boot counter above `known`, store it durably, and
    call `Shell.set_boot` with the new value.
    """

    known: int


class UnconfirmedStarted(msgspec.Struct, frozen=True):
    """An output that reports that the server has begun to run an unconfirmed revision. The caller must store the
    current time, so that the auto-revert timer survives a restart of the server agent.
    """

    version: names.Version


class ReadClock(msgspec.Struct, frozen=True):
    """An output that tells the caller to read the wall clock and respond with a `WallClock` input."""


class AskPeers(msgspec.Struct, frozen=True):
    """An output that tells the caller to ask other servers about their replicas, and to respond with
    `PeersResponded`.
    """

    number: int
    request: restart_permits.Request
    peers: tuple[restart_permits.Peer, ...]


class AskPartners(msgspec.Struct, frozen=True):
    """An output that tells the caller to ask the servers at these addresses how far they are with a rotated secret, and
    to respond with `PartnersResponded`.
    """

    addresses: Mapping[names.ServerName, str]
    application: str = applications.DEFAULT


class SaveRunningRevision(msgspec.Struct, frozen=True):
    """An output that tells the caller to record on disk which revision the server runs. The caller must finish this
    write before it carries out any later output.
    """

    kept: effective.KeptRevision


class RenewCertificate(msgspec.Struct, frozen=True):
    """Tells the caller that a local program has requested a new certificate. If `new_key` is set, the key is
    replaced too.
    """

    new_key: bool


class FailoverDecisionsReceived(msgspec.Struct, frozen=True):
    """An output with the coordinator's decision on which program instances are active. The signature has already
    been verified. The caller must apply the decision, and respond to request `id` on the connection `link`.
    """

    link: names.LinkId
    id: int
    decisions: activity.Decisions


class SayGoodbye(msgspec.Struct, frozen=True):
    """Tells the caller to announce the server's shutdown, and then to repeat `StopNodes`."""


class AllStopped(msgspec.Struct, frozen=True):
    """Every worker process has stopped, so the agent may exit."""


NodeOutput = (
    ContentChanged
    | StateChanged
    | SpawnNode
    | AssessChange
    | SignalNode
    | NodeGone
    | RaiseBootCounter
    | UnconfirmedStarted
    | RenewCertificate
    | FailoverDecisionsReceived
    | SayGoodbye
    | AllStopped
    | ReadClock
    | AskPeers
    | AskPartners
    | SaveRunningRevision
)
