"""Selects the pending changes of the target that set the conditions of one switch, and the earlier revision that a
server runs before it makes that switch. The module is pure.
"""

import msgspec

from nodeagent.servershell.restarts import revert_timer, rotation, site_documents
from tiercast_core import names
from tiercast_core.document import applications
from tiercast_core.propagation import site_reader
from tiercast_core.propagation.protocol import objects, restarts


class RevisionSwitch(msgspec.Struct, frozen=True):
    """A switch between two revisions under one application's view of the target."""

    target: objects.Target
    active_body: bytes
    runs: names.Version
    desired: names.Version
    roles_from: int
    """See `KeptRevision.roles_from`."""
    timer: revert_timer.RevertTimer
    application: str = applications.DEFAULT

    def conditions(self, server: names.ServerName) -> objects.RestartConditions | None:
        """Return the conditions under which a server may make the switch, or None if there are none."""
        restart_policy = self.target.restart_policy
        unconfirmed = self.target.unconfirmed
        runs = self.runs
        wanted = self.desired
        servers = () if restart_policy is None else site_reader.server_names(self.active_body)
        if self.timer.expired and wanted > runs:
            # The unconfirmed revision may have ended the wait of a server that has since returned.
            returned = (one for one in self._returns(server) if one.waiting.revision == runs.revision)
            if (entry := next(returned, None)) is not None:
                return entry.waiting.conditions
        if self.roles_from and wanted.generation == runs.generation and restart_policy is not None:
            # The revision that is taken back may have withdrawn a change for which the server was waiting.
            owed = restarts.conditions(restart_policy, servers, server, self.roles_from, wanted.revision)
            if owed is not None and (wanted < runs or owed.period):
                return owed
        if unconfirmed is not None and self.timer.expired and wanted < runs:
            return None if self.timer.restarted else restarts.overdue_conditions(unconfirmed)
        since = runs.revision if runs.generation == wanted.generation else 0
        if restart_policy is None:
            return None
        owed = restarts.conditions(restart_policy, servers, server, since, wanted.revision)
        if owed is not None and owed.kind == restarts.REVERT and self.timer.overdue_return(runs):
            return msgspec.structs.replace(owed, forced=True, overdue=True)
        return owed

    def _returns(self, server: names.ServerName) -> list[objects.Return]:
        if not self.target.returns or self.runs.generation != self.target.generation:
            return []
        servers = site_reader.server_names(self.active_body)
        return [
            one
            for one in self.target.returns
            if one.waiting.application in {"", self.application}
            and restarts.changes_of_server((one.waiting,), servers, server)
        ]

    def revision_to_return_to(self, server: names.ServerName) -> int:
        """If the switch leaves an unconfirmed revision and would start a release outside its window, return the
        revision that the server ran before. Otherwise, return 0.
        """
        for entry in self._returns(server):
            if self.runs.revision == entry.unconfirmed != self.desired.revision:
                earlier = names.Version(self.runs.generation, entry.waiting.revision)
                owed = msgspec.structs.replace(self, runs=earlier).conditions(server)
                return earlier.revision if owed is not None and owed.period else 0
        return 0

    def postponed_fix(self, own: objects.Admission) -> int:
        """Return the revision of an urgent fix or an undo that would wait for the rest of the switch, or 0."""
        if (restart_policy := self.target.restart_policy) is None or not restart_policy.pending:
            return 0
        since = self.runs.revision if self.runs.generation == self.desired.generation else 0
        changes = restarts.changes_of_server(
            (one for one in restart_policy.pending if restarts.applies_to_switch(one, since, self.desired.revision)),
            site_reader.server_names(self.active_body),
            own.name,
        )
        if (previous := self.timer.overdue_return(self.runs)) and restarts.undo_prefix_length(changes):
            return restarts.undo_revision(changes) or previous
        if previous := restarts.return_before_delay(self.target, changes, own.site):
            # A canary that has never started the changes of that revision goes straight to the later one.
            back = msgspec.structs.replace(self, desired=names.Version(self.desired.generation, previous))
            owed = back.conditions(own.name) if self.roles_from else None
            return 0 if owed is not None and owed.period else previous
        fix = restarts.postponed_fix(
            changes,
            is_halted=restart_policy.hold.halts(own.server_id),
            is_frozen=bool(restarts.frozen_until(restart_policy, objects.RestartConditions(), own.site)),
        )
        return fix if fix > self.runs.revision else 0  # after a recovery, a server may be past the fix

    def for_next_start(self, own: objects.Admission, version: names.Version) -> RevisionSwitch:
        """Return the switch whose conditions apply if the server starts `version` first. Only an urgent fix has
        conditions of its own.
        """
        fix = 0 if version == self.desired else self.postponed_fix(own)
        if not fix or self.with_staged_release(fix) != version.revision:
            return self
        target = self.target
        if target.restart_policy is not None and self.timer.overdue_return(self.runs):
            # The coordinator has queued the later change, and does not know of this deadline.
            unqueued = msgspec.structs.replace(target.restart_policy, queued=(), queued_ranges=b"")
            target = msgspec.structs.replace(target, window=unqueued)
        return msgspec.structs.replace(self, target=target, desired=names.Version(version.generation, fix))

    def with_staged_release(self, revision: int) -> int:
        """Return the earlier revision that the server starts for `revision`, so that a canary keeps its release."""
        if self.runs.generation == self.target.generation:
            for one in self.target.earlier_revisions:
                if one.instead_of == revision and self.runs.revision in one.canaries_run:
                    return one.pointer.revision
        return revision

    def interrupts_rotation(self, server: names.ServerName) -> bool:
        """Return whether the running revision is a rotation that the target still lists as pending for a server."""
        restart_policy = self.target.restart_policy
        rotations = [
            one
            for one in (restart_policy and restart_policy.pending) or ()
            if one.conditions.rotates and not one.withdrawn and one.revision == self.runs.revision
        ]
        if not rotations or self.desired <= self.runs:
            return False
        return bool(restarts.changes_of_server(rotations, site_reader.server_names(self.active_body), server))

    def conditions_of_partners(self, shared: rotation.Rotation | None) -> objects.RestartConditions | None:
        """Return the conditions of a rotation, for a server that has joined its site since the rotation was applied."""
        of_partners = map(self.conditions, () if shared is None else shared.partners)
        return next((one for one in of_partners if one is not None and one.rotates), None)


class KeepOfSwitch:
    """Remembers the `keep` of the switch that is due or has last taken place, for the copies of a role on
    this server.
    """

    def __init__(self) -> None:
        self.replicas = 0
        self._staged: dict[int, int] = {}
        """The `keep` of the last staged revision. The target that activates the revision no longer has it."""

    def note_target(self, target: objects.Target, desired: names.Version | None) -> None:
        """Take `keep` from the stage, because a switch has no conditions while the coordinator releases the servers.
        `desired` is None if no switch is due.
        """
        if target.early is not None and target.prepared is not None:
            self._staged = {target.prepared.revision: target.early.keep}
        if desired is not None:
            self.replicas = self._staged.get(desired.revision, 0)

    def note_conditions(self, owed: objects.RestartConditions) -> None:
        """Take `keep` from the conditions of the switch. The revert of an unconfirmed change must not wait."""
        self.replicas = 0 if owed.overdue else max(self.replicas, owed.keep)


def removes_unknown_role(
    documents: site_documents.Documents, running: names.Digest, wanted: names.Digest, own: objects.Admission
) -> bool:
    """Return whether a switch of `default` removes a role that may belong to any application. That happens if the
    applications were declared, and one of them removed the role, while the server was offline.
    """
    before, after = documents.site_excerpt(running, own), documents.site_excerpt(wanted, own)
    if before is None or after is None or before.document.applications:
        return False
    known = {*documents.owners, *(placed.identity for placed in after.by_server.get(own.name, ()))}
    nodes = documents.nodes(running, own, applications.DEFAULT)
    return any(placed.identity not in known for node in nodes for placed in node.roles)


def with_all_changes(view: objects.Target, target: objects.Target) -> objects.Target:
    """Return an application's view of a target with the pending changes of all applications."""
    if target.restart_policy is None:
        return view
    restart_policy = msgspec.structs.replace(
        view.restart_policy or objects.RestartPolicy(""), pending=target.restart_policy.pending
    )
    return msgspec.structs.replace(view, window=restart_policy)
