"""Tracks whether a worker process that runs only jobs has exited to free its memory. The module is pure.

While the process is dormant, and while it starts again for a run, its last acknowledgement stands in for it. That
acknowledgement also counts for later revisions, as long as they change nothing about the process's roles.

Invariant: an acknowledgement stands in only if it reported every role as ready and without a warning, and only until
the configuration of the roles changes or the new process reports a result.
"""

import msgspec

from tiercast_core import names
from tiercast_core.propagation.protocol import messages


def is_healthy(ack: messages.AckState | None) -> bool:
    """Return whether a worker process reports that all of its roles are ready and have no warning."""
    if ack is None or ack.level is not messages.Level.READY or ack.outcome is not messages.Outcome.OK:
        return False
    return not any(role.code for role in ack.roles)


class Dormancy:
    """The dormancy of one worker process."""

    def __init__(self) -> None:
        self.is_leaving = False
        """Whether the process has been asked to exit as soon as it is idle, so that its exit is not a crash."""
        self.is_dormant = False
        self.stand_in: messages.AckState | None = None
        self._is_outdated = False
        self._revision: tuple[names.Version, names.Digest] | None = None

    def ask_to_leave(self) -> None:
        self.is_leaving, self._is_outdated = True, False

    def on_disconnected(self, last: messages.AckState | None) -> None:
        """Note that the process has closed its connection, after reporting `last`."""
        if self.is_leaving and not self._is_outdated and is_healthy(last):
            self.stand_in = last
            self._update_ack_revision()

    def on_exited(self) -> None:
        """Note the exit of a process that was asked to leave. Without a stand-in, the process starts again at once."""
        self.is_leaving, self.is_dormant = False, self.stand_in is not None

    def resume(self) -> None:
        """Let the process start again for a run."""
        self.is_dormant = False

    def on_report(self, ack: messages.AckState | None) -> None:
        """Note a report of the running process, which replaces the stand-in unless the roles are still starting."""
        if ack is not None and (
            ack.level is messages.Level.READY
            or ack.outcome is not messages.Outcome.OK
            or any(role.code for role in ack.roles)
        ):
            self.stand_in = None

    def end(self) -> None:
        """Discard the stand-in, so that the process starts and reports like any other."""
        self.is_dormant, self._is_outdated, self.stand_in = False, True, None

    def set_revision(self, version: names.Version, digest: names.Digest) -> None:
        """Note the revision that the server runs. If it changes the roles, the caller must call `end`."""
        self._revision = version, digest
        self._update_ack_revision()

    def _update_ack_revision(self) -> None:
        if self.stand_in is not None and self._revision is not None:
            version, digest = self._revision
            self.stand_in = msgspec.structs.replace(self.stand_in, version=version, digest=digest)
