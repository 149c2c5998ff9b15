"""Lets a pilot leave a revision on trial without the coordinator, because the revision may have cut it off. The module
is pure.

A trial is identified by the revision with which its rollout began. Invariants:

- A rescue has an effect only while the target says that the revision is on trial, so a revision that has passed stays.
- A server that has left a trial does not start it again, because the same revision would cut it off again.
- A server that has not started the revision only waits for the coordinator, and gives nothing up.
"""

from collections.abc import Collection

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation.child import freshness
from tiercast_core.propagation.protocol import effective, objects

CUT_OFF = "the server lost contact with the coordinator"
REBOOTED = "the server rebooted"


def trial_of(target: objects.Target, own: objects.Admission | None) -> names.Version | None:
    """Return the trial of which a server is a pilot. `target` is the view of one application."""
    early, prepared = target.early, target.prepared
    if own is None or early is None or prepared is None or not early.is_on_trial:
        return None
    is_pilot = effective.is_reached_by_staged_rollout(target, own.server_id, own.site)
    return names.Version(target.generation, early.hashed_with or prepared.revision) if is_pilot else None


class Rescue:
    """Remembers which trials the server has started and left."""

    def __init__(self) -> None:
        self.deadline: float | None = None
        """When the server counts as cut off unless a heartbeat arrives, or None if that would change nothing."""
        self.is_shutting_down = False
        """Whether the server is a pilot that has been told to stop."""
        self._is_cut_off = False
        self._watched_since: float | None = None
        self._left: set[names.Version] = set()
        self._stored = self._before_reboot = names.NO_VERSION

    def resume(self, began: effective.ConfirmationStart, machine: str) -> None:
        """Restore the last result of `take_new_trial`. `machine` is the id of the current boot."""
        self._stored = began.version
        self._before_reboot = names.NO_VERSION if began.machine == machine else began.version

    def take_new_trial(self, started: Collection[names.Version]) -> names.Version | None:
        """Return a trial that has just started. The caller must store it with the id of the boot."""
        if (newest := max(started, default=self._stored)) <= self._stored:
            return None
        self._stored = newest
        return newest

    def check_contact(
        self, trials: Collection[names.Version], started: Collection[names.Version],
        contact: freshness.StalenessTracker, now: float,
    ) -> bool:  # fmt: skip
        """Return whether the server has lost or regained contact while it is a pilot of some `trials`."""
        was_cut_off, self._is_cut_off, self.deadline = self._is_cut_off, False, None
        self._left.intersection_update(trials)
        if not trials:
            self._watched_since = None
            return False
        self._watched_since = now if self._watched_since is None else self._watched_since
        due_at = max(contact.received or 0.0, self._watched_since) + limits.TRIAL_SILENCE_S + contact.interval_s
        if now < due_at:
            self.deadline = due_at
        else:
            self._is_cut_off = True
            self._left.update(started)
        return self._is_cut_off != was_cut_off

    def reason_for_leaving(self, trial: names.Version | None) -> str:
        """Return why the server has left a trial for good, or an empty string."""
        if trial is not None and trial <= self._before_reboot:
            return REBOOTED
        return CUT_OFF if trial in self._left else ""

    def avoids(self, trial: names.Version | None) -> bool:
        """Return whether the server must run the active revision instead of the one on trial."""
        return trial is not None and (self._is_cut_off or bool(self.reason_for_leaving(trial)))
