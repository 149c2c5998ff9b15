"""Choose which revision of the accepted target this server and its worker processes run. Pure.

`effective.running` makes the choice, which takes effect as soon as the revision's document is stored here. A
server and its worker processes always run the same revision. If the target is neither staged nor unconfirmed, its
content is used unchanged.
"""

from coordinator import names
from coordinator.propagation import mirror
from coordinator.propagation.child import intake, prepared_body
from coordinator.propagation.protocol import effective, objects
from nodeagent.servershell import trial


class Running:
    """The revision that this server runs."""

    def __init__(self, server: names.ServerId, accepted: intake.Intake, floor: names.Version) -> None:
        """`floor` is the version that was accepted before the agent started."""
        self._floor = floor
        self._server = server
        self._intake = accepted
        self.trial = trial.Trial(accepted.content.target)
        self.content: mirror.Content = accepted.content
        """The accepted objects; `version` and `digest` are those of the revision that runs."""
        self.refused: tuple[names.Version, names.Digest, intake.Refusal] | None = None
        """A revision that this server was asked to run before the revision becomes active, but that it cannot
        run.
        """

    @property
    def lost(self) -> str:
        """Return a message if the document that this server was running is lost, and otherwise an empty string.

        The worker processes keep running until the document has been fetched again.
        """
        content = self._intake.content
        own = content.admissions.get(self._server)
        may_run = own is None or own.content.state is objects.AdmissionState.PLACED
        is_lost = may_run and content.target is None and self._floor != names.NO_VERSION
        return (
            "the local copy of the document is damaged and is being fetched again; running roles are not affected"
            if is_lost
            else ""
        )

    def resume(self, began: effective.Began, machine: str) -> None:
        """Resume the timer of an unconfirmed revision that an earlier agent has stored."""
        target = self._intake.content.target
        self.trial.resume(None if target is None else target.content, began, machine)

    def choose(self, own: objects.Admission | None, now: float) -> bool:
        """Choose again after the accepted objects or the time have changed. Return whether the timer of an
        unconfirmed revision starts now.
        """
        content, self.refused = self._intake.content, None
        if content.target is None:
            self.content = content
            return False
        target = content.target.content
        begins = self.trial.follow(target, now)
        if target.early is None and target.unconfirmed is None:
            self.content = content
            return begins
        site = names.SiteName("") if own is None else own.site
        pointer = effective.running(target, self._server, site, expired=self.trial.expired)
        here = pointer is not target.active and pointer.digest in self._intake.shelf
        self.content = content.running(pointer if here else None)
        if pointer is target.prepared and not here:
            self.refused = self._refusal(target, pointer)
        return begins

    def _refusal(
        self, target: objects.Target, pointer: objects.Pointer
    ) -> tuple[names.Version, names.Digest, intake.Refusal] | None:
        held = self._intake.holding
        if held.stage is not prepared_body.Stage.REFUSED or held.refusal is None:
            return None
        return effective.version(target, pointer), pointer.digest, held.refusal

    @property
    def reverted(self) -> str:
        """Why the previous revision is running again, or an empty string if it is not."""
        target = self.content.target
        unconfirmed = None if target is None else target.content.unconfirmed
        if target is None or unconfirmed is None or self.content.runs != unconfirmed.previous:
            return ""
        when = "before a restart" if self.trial.restarted else f"within {unconfirmed.seconds:g} s"
        return f"{target.content.version} was not confirmed {when}"
