"""Inputs and outputs of ServerShell's state machine that concern its worker nodes."""

import msgspec

from coordinator import effects, names
from coordinator.propagation.protocol import activity


class NodeAdopted(msgspec.Struct, frozen=True):
    """A node that an earlier ServerShell started still runs."""

    name: names.NodeName
    process: effects.ProcessId


class NodeStarted(msgspec.Struct, frozen=True):
    """Answers `SpawnNode`: the process runs."""

    name: names.NodeName
    process: effects.ProcessId


class NodeNotStarted(msgspec.Struct, frozen=True):
    """Answers `SpawnNode`: the process could not be started."""

    name: names.NodeName
    detail: str


class NodeExited(msgspec.Struct, frozen=True):
    """A node's process has ended."""

    name: names.NodeName
    exit: effects.Exit


class Begin(msgspec.Struct, frozen=True):
    """After boot, adoption is complete: apply the stored configuration."""


class Retry(msgspec.Struct, frozen=True):
    """A request to retry what was refused or failed."""


class StopNodes(msgspec.Struct, frozen=True):
    """Stop every node, and then the ServerShell."""


class Rest(msgspec.Struct, frozen=True):
    """Stop every node and continue without them, until `Retry`."""


class Refresh(msgspec.Struct, frozen=True):
    """Restart the nodes that run another program than the ServerShell; with `everything` also those that run roles of
    users.
    """

    everything: bool


class RestartNodes(msgspec.Struct, frozen=True):
    """Restart these nodes one after the other."""

    nodes: tuple[names.NodeName, ...]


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
)


class ContentChanged(msgspec.Struct, frozen=True):
    """The server runs another revision, or a newer object counts here: its addresses or its state may be others."""


class SpawnNode(msgspec.Struct, frozen=True):
    """Start the node's process; `given_up` is the reason to use its last good parameters, empty for the new ones."""

    name: names.NodeName
    given_up: str
    trust: bytes
    """The signed `trust` with which it starts."""


class SignalNode(msgspec.Struct, frozen=True):
    """Signal the node's process, or its whole process group."""

    name: names.NodeName
    process: effects.ProcessId
    signal: int
    group: bool


class NodeGone(msgspec.Struct, frozen=True):
    """The node does not run and is not wanted any more: its directory can be deleted."""

    name: names.NodeName


class RaiseBoot(msgspec.Struct, frozen=True):
    """Increase the boot counter above `known`, durably, and call `booted` with it."""

    known: int


class TrialBegan(msgspec.Struct, frozen=True):
    """The server runs an unconfirmed revision from this moment on: store that, so that the time continues."""

    version: names.Version


class Renew(msgspec.Struct, frozen=True):
    """A local program requests another certificate, with a new key if `new_key` is set."""

    new_key: bool


class Decided(msgspec.Struct, frozen=True):
    """MIC's decisions which instances are active: write them down, and answer request `id` of `link`."""

    link: names.LinkId
    id: int
    decisions: activity.Decisions


class AllStopped(msgspec.Struct, frozen=True):
    """Every node has stopped; ServerShell may exit."""


NodeOutput = (
    ContentChanged | SpawnNode | SignalNode | NodeGone | RaiseBoot | TrialBegan | Renew | Decided | AllStopped
)
