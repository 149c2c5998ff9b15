"""The result of waiting for a change of the configuration."""

import msgspec

from tiercast.api import base


class Outcome(msgspec.Struct, frozen=True):
    """The state of a configuration change at the moment when `Client.wait` returned."""

    state: str
    """`converged` if all servers run the change, and `reached` if all reachable servers do. The other states are
    `running`, `paused`, `stopped`, `failed`, `aborted` and `superseded`.
    """
    reason: str = ""
    """The reason why the change's migration or staged rollout is not complete."""
    rollout: base.RolloutView | None = None
    """The servers' progress with the change. It is available once the change's final revision is active."""

    @property
    def succeeded(self) -> bool:
        """Return whether all reachable servers run the change."""
        return self.state in {"converged", "reached"}
