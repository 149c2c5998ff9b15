"""The result of waiting for a change of the configuration."""

import msgspec

from coordinator.apitypes import base


class Outcome(msgspec.Struct, frozen=True):
    """The state of a configuration change at the moment when `Client.wait` returned."""

    state: str
    """`converged` if all servers run the change, and `reached` if all reachable servers do. The other states are
    `running`, `paused`, `stopped`, `failed`, `aborted` and `superseded`.
    """
    reason: str = ""
    """Why the steps or stages of the change are not complete."""
    rollout: base.RolloutView | None = None
    """The progress of the servers, once the final revision is active."""

    @property
    def succeeded(self) -> bool:
        """Return whether all reachable servers run the change."""
        return self.state in {"converged", "reached"}
