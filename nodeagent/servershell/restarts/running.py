"""Chooses which revision this server and its worker processes run. The module is pure.

The coordinator's signed *target* names the active revision, and may name another revision for some servers.
`effective.running_revision` selects this server's revision, which takes effect as soon as the server has stored its
document.

If the target sets conditions for the restart, `deferral` decides when that revision starts. Until then, the worker
processes keep their current configuration. A revision that is due still waits while it would endanger data
(`data_guard`). An urgent fix does not wait for a later revision (`earlier_revisions`). If the document has
applications, all of this applies to each of them separately (`running_set`).

A server that has no record of what it ran starts nothing while its site may be waiting for a change. It first looks up
the revision that its site runs (`downloads.site_revision`), and then waits like the other servers.

An unconfirmed revision starts only when the server holds the artifacts and secrets of the revision to which it would
revert. The unconfirmed revision may cut the server off, so the server cannot fetch them later.
"""

import functools
from collections.abc import Callable, Sequence

import msgspec

from nodeagent.servershell.restarts import (
    calls,
    data_guard,
    deferral,
    earlier_revisions,
    joining,
    owed_changes,
    planning,
    rescue,
    revert_timer,
    rotation,
    site_documents,
)
from tiercast import errors
from tiercast_core import names
from tiercast_core.document import applications, expansion, model, release_labels, replica_sets, secret_references
from tiercast_core.propagation import mirror, needs, revision_package
from tiercast_core.propagation.child import object_verifier, prepared_body
from tiercast_core.propagation.protocol import by_application, effective, messages, objects, restarts, rotation_progress


class _Conflict(msgspec.Struct, frozen=True):
    """A revision that waits for another application; see `conflicts`."""

    revision: int
    reason: str
    since: float


class RevisionTracker:
    """Tracks which revision this server runs. That revision can differ from the active one during a staged rollout,
    after an auto-revert, or before a maintenance window.
    """

    _left_trial = ""
    """Why the server has left the revision of which it is a pilot, if it has."""

    def __init__(
        self,
        server: names.ServerId,
        accepted: object_verifier.Verifier,
        floor: names.Version,
        application: str = applications.DEFAULT,
        documents: site_documents.Documents | None = None,
    ) -> None:
        """Create the tracker of the running revision. `floor` is the version that the server had accepted before
        the server agent started.
        """
        self.application = application
        self.documents = documents or site_documents.Documents(accepted.bodies.get)
        self._floor = floor
        self._server = server
        self._verifier = accepted
        self.revert_timer, self.rescue = revert_timer.RevertTimer(accepted.content.target), rescue.Rescue()
        self.deferral = deferral.PendingRestart()
        self.data_guard = data_guard.Guard(accepted.bodies.get, self.documents, application)
        self._conflict: _Conflict | None = None
        self._change: object = None
        """The worker processes and the release of Tiercast that this application last wanted."""
        self._viewed: tuple[objects.Target, objects.Target] | None = None
        self.has_data = False
        self.is_cut_off = False
        """Whether the coordinator's heartbeats had stopped when the wall clock was last read for `deferral`."""
        self.stock: dict[str, frozenset[str]] = {}
        """The stored artifacts (by digest) and secrets (by pin), under the name of the task that reported them."""
        self.lacks_to_revert = ""
        """An artifact or a secret that must arrive before the unconfirmed revision may start."""
        self.opened: tuple[int, int] | None = None
        """The generation and the revision for which a local user has overridden the maintenance window."""
        self._kept: effective.KeptRevision | None = None
        self._is_upgrade_staged = False
        self.keep = owed_changes.KeepOfSwitch()
        self.earlier = earlier_revisions.EarlierRevisionChoice(self._available_items)
        self.roles_from = 0
        """See `KeptRevision.roles_from`."""
        self.is_guess = False
        """See `KeptRevision.is_guess`."""
        self.is_lost = False
        """Whether the server has no record of what it ran, and has yet to find out."""
        self.is_looking_up = False
        """Whether the server waits for `adopt`."""
        self._whole: tuple[tuple[names.Digest, names.Digest], expansion.Expanded] | None = None
        """The digests of a switch that waits for replicas at other sites, and the whole document for counting them."""
        self.content: mirror.Content = accepted.content
        """The signed objects that the server has accepted. Their `version` and `digest` identify the revision that
        the server runs.
        """
        self.refused: tuple[names.Version, names.Digest, object_verifier.Refusal] | None = None
        """The version, digest and reason for the rejection if the server cannot run a revision that it was instructed
        to run ahead of its activation.
        """

    def tracker_for_application(self, application: str) -> RevisionTracker:
        """Return a tracker for another application, which shares what concerns the whole server."""
        other = RevisionTracker(self._server, self._verifier, self._floor, application, self.documents)
        other.revert_timer, other.rescue = self.revert_timer, self.rescue
        other.stock = self.stock
        other.data_guard.records = self.data_guard.records
        return other

    def inherit(self, former: RevisionTracker) -> None:
        """Start from the revision of the application that has run this one's roles so far."""
        self.content, self.opened, self.is_guess = former.content, former.opened, former.is_guess
        self.roles_from = former.roles_from
        self.is_lost = former.is_lost
        self.is_cut_off = former.is_cut_off

    def view(self, target: objects.Target) -> objects.Target:
        """Return a target as this application sees it."""
        if not target.applications:
            return target
        if self._viewed is None or self._viewed[0] is not target:
            self._viewed = target, by_application.target_for_application(target, self.application)
        return self._viewed[1]

    @property
    def lost_document_message(self) -> str:
        """Return a message if the document that this server was running is lost, and otherwise an empty string.

        The worker processes keep running until the document has been fetched again.
        """
        content = self._verifier.content
        own = content.admissions.get(self._server)
        may_run = own is None or own.content.state is objects.AdmissionState.PLACED
        is_lost = may_run and content.target is None and self._floor != names.NO_VERSION
        return (
            "the local copy of the document is damaged and is being fetched again; running roles are not affected"
            if is_lost
            else ""
        )

    @property
    def is_undecided(self) -> bool:
        """Whether it is still unknown which revision the server runs, so that no worker process may start or stop."""
        return bool(self.lost_document_message) or self.is_looking_up or self.deferral.is_undecided

    def resume(self, began: effective.ConfirmationStart, machine: str) -> None:
        """Resume the auto-revert timer of an unconfirmed revision after a restart of the server agent. `began` is
        the stored start time, and `machine` is the id of the current boot.
        """
        target = self._verifier.content.target
        self.revert_timer.resume(None if target is None else target.content, began, machine)
        self.rescue.resume(began, machine)

    def trial(self, own: objects.Admission | None) -> names.Version | None:
        """Return the trial of which this server is a pilot for the application; see `rescue`."""
        target = self._verifier.content.target
        return None if target is None else rescue.trial_of(self.view(target.content), own)

    @property
    def runs_prepared(self) -> bool:
        target = self.content.target
        return target is not None and self.content.runs is not None and self.content.runs == target.content.prepared

    def restore(self, kept: effective.KeptRevision, stored_body: Callable[[names.Digest], bytes | None]) -> None:
        """Restore the running revision after a restart of the server agent, so that a newer revision still waits
        for its maintenance window.

        `kept` is the record that `record_to_save` returned before the restart. If the record is outdated or cannot be
        read, the server runs the revision that the coordinator specifies.
        """
        accepted = self._verifier.content
        if accepted.target is None:
            return
        try:
            signed = tuple(mirror.verify(raw, self._verifier.keyring) for raw in kept.signed)
        except errors.SignatureError:
            return
        content = accepted.with_objects(signed).with_running(kept.runs)
        body = stored_body(content.digest)
        if body is not None and kept.under >= accepted.target.content.serial:
            self._verifier.bodies.add(content.digest, body)
            self.content, self._kept = content, kept
            self._verifier.in_use |= {content.digest}
            self.roles_from, self.is_guess = kept.roles_from, kept.is_guess

    def mark_restore_complete(self) -> None:
        """Note that the server agent has restored all it can. Without a record of the running revision, the server
        will look up the revision of its site.
        """
        self.is_lost = self._kept is None

    def adopt(self, site: revision_package.VerifiedPackage | None, *, is_guess: bool = False) -> None:
        """End the lookup with the revision that the site runs, or with None to start the wanted revision. `is_guess`
        means that nobody has responded.
        """
        self.is_guess = is_guess
        self.is_lost = self.is_looking_up = False
        if site is not None:
            self._verifier.bodies.add(site.content.digest, site.body)
            self.content = site.content
            self._verifier.in_use |= {site.content.digest}

    def record_to_save(self, others: Sequence[RevisionTracker] = ()) -> effective.KeptRevision | None:
        """Return a record of the running revision for the caller to store, or None if nothing needs to be stored.
        After a restart, the server agent uses the record to keep running that revision until the maintenance window
        opens. `others` are the trackers of the other applications.

        Call this method at two points:

        - before a new signed target from the coordinator is stored,
        - before the server switches to the revision that `choose` has selected.
        """
        accepted, everyone = self._verifier.content.target, (self, *others)
        newest = self._verifier.target_being_stored or (None if accepted is None else accepted.content)
        if newest is None:
            return None
        is_kept = self._kept is not None and self._kept.under >= newest.serial
        if not (_may_delay_switch(newest) or is_kept or any(one.has_data for one in everyone)):
            return None
        groups: dict[tuple[tuple[bytes, ...], objects.RevisionPointer | None, int, bool], list[str]] = {}
        for one in everyone:
            content = one.content
            if content.target is None or content.record is None or one.is_lost:
                return None
            state = (content.record.raw, content.target.raw), content.runs, one.roles_from, one.is_guess
            groups.setdefault(state, []).extend(() if one is self else (one.application,))
        parts = tuple(effective.KeptApplications(tuple(group), *state) for state, group in groups.items() if group)
        before = self._kept
        owners, undone = self.documents.owners, self.revert_timer.undone_deadlines(newest)
        self._kept = effective.KeptRevision(newest.serial, *next(iter(groups)), parts, owners, undone)
        return None if self._kept == before else self._kept

    def choose(self, own: objects.Admission | None, now: float) -> bool:
        """Decide which revision this server runs. Call this method when the configuration has changed or time has
        passed.

        Return True if this call has started the auto-revert timer of an unconfirmed revision.
        """
        target = self._verifier.content.target
        timer_starts = target is not None and self.revert_timer.update(target.content, now)
        due = self.due_revision(own, now)
        self.start_if_allowed(own, None if due is None or self.deferral.renew_expired_permit(now) else due, now)
        self._verifier.in_use = frozenset({self.content.digest})
        return timer_starts

    def due_revision(
        self, own: objects.Admission | None, now: float, *, follows_call: bool = False
    ) -> mirror.Content | None:
        """Return the revision that may start now, or None. This is the first half of `choose`. With `follows_call`, no
        window applies, because the other side of a call has switched; see `calls`.
        """
        accepted, self.refused = self._verifier.content, None
        wanted, current = self.desired_content(own), self.content
        if self._must_look_up(own, wanted):
            self.content = msgspec.structs.replace(accepted, target=None, record=None, runs=None)
            return None
        self._left_trial = self.rescue.reason_for_leaving(self.trial(own))
        self.lacks_to_revert = self._missing_for_revert(own, wanted)
        if self._conflict is not None and now >= self._conflict.since + data_guard.PATIENCE_S:
            self._conflict = None
            self.deferral.set_schedule(None, now)
        if self.data_guard.is_reminder_due(now):
            self.deferral.set_schedule(None, now)
        self._plan(own, wanted, now, follows_call=follows_call)
        is_due = self.deferral.schedule is None or self.deferral.is_due
        if is_due and not self.lacks_to_revert and not self._awaits_document(own):
            return wanted if self.data_guard.allows_switch(own, current, wanted, now) else None
        self.data_guard.release()
        if self.lacks_to_revert and current.target is None:
            # A new server needs a document to find its relays.
            assert accepted.target is not None
            self.content = accepted.with_running(
                effective.running_revision(accepted.target.content, self._server, names.SiteName(""), expired=True)
            )
        return None

    def _plan(self, own: objects.Admission | None, wanted: mirror.Content, now: float, *, follows_call: bool) -> None:
        """Pass the conditions of the `wanted` revision to `deferral`. A change to another application gives the waiting
        change a new revision number, but must not make its wait start again.
        """
        waiting, is_divided = self.deferral.schedule, self.documents.has_several_applications
        is_in_transit = self._awaits_document(own) or (
            wanted.digest == self.content.digest and self.lacks_prepared(own)
        )
        if is_divided and waiting is not None and is_in_transit and not self._has_window_ended(own, wanted):
            return
        before, self._change = self._change, self._change_fingerprint(own, wanted) if is_divided else None
        is_renumbered = is_divided and waiting is not None and before == self._change
        if is_renumbered and waiting and self.opened == (wanted.version.generation, waiting.revision):
            self.opened = wanted.version.generation, wanted.version.revision
        has_no_schedule = self.lacks_to_revert or (self._left_trial and self.runs_prepared)
        schedule = None if has_no_schedule else self._schedule(own, wanted, follows_call=follows_call)
        if is_renumbered and schedule is not None:
            self.deferral.renumber(schedule)
        self.deferral.set_schedule(schedule, now)

    def _has_window_ended(self, own: objects.Admission | None, wanted: mirror.Content) -> bool:
        """Return whether the server still waits for a window that the revision in transit no longer has."""
        wait, target = self.deferral.wait, None if wanted.target is None else self.view(wanted.target.content)
        if own is None or target is None or wait is None or wait.reason is not restarts.Reason.WINDOW:
            return False
        move = self._switch_to(target, wanted.with_running(target.prepared))
        owed = None if move is None else move.conditions(own.name)
        return owed is not None and not owed.period

    def _change_fingerprint(self, own: objects.Admission | None, wanted: mirror.Content) -> object:
        site = self.documents.site_excerpt(wanted.digest, own) if self.application == applications.DEFAULT else None
        release = None if site is None else release_labels.current(site.document)
        return self.documents.nodes(wanted.digest, own, self.application), release

    def start_if_allowed(
        self, own: objects.Admission | None, due: mirror.Content | None, now: float, *, conflict: str = ""
    ) -> None:
        """Start the revision that `due_revision` has returned, unless `conflict` gives a reason against that."""
        current, since = self.content, now if self._conflict is None else self._conflict.since
        self._conflict = _Conflict(due.version.revision, conflict, since) if due and conflict else None
        if due is None or conflict:
            self.content = msgspec.structs.replace(
                self._verifier.content, target=current.target, record=current.record, runs=current.runs
            )
        else:
            self.deferral.set_schedule(None, now)
            self.roles_from = self._origin_of_roles(own, due)
            self.is_guess = self.is_guess and (current.target is None or current.version == due.version)
            self.content = due
        self.has_data = self.data_guard.has_data(own, self.content)
        if self.deferral.schedule is None:
            self._whole = None
            self.earlier.forget_partners()

    def application_excerpt(self, digest: names.Digest, own: objects.Admission) -> expansion.Expanded | None:
        """Return the site's excerpt of a document, in which the servers run only this application's roles."""
        return self.documents.application_excerpt(digest, own, self.application)

    def affects(self, old: expansion.Expanded, new: expansion.Expanded, server: names.ServerName) -> bool:
        """Return whether a switch between two results of `application_excerpt` changes what this application governs on
        a server.
        """
        return self._upgrades(old, new) or planning.changes_roles(old, new, server)

    def _upgrades(self, old: expansion.Expanded, new: expansion.Expanded) -> bool:
        return self.application == applications.DEFAULT and planning.is_upgrade(old, new)

    def _origin_of_roles(self, own: objects.Admission | None, wanted: mirror.Content) -> int:
        """Return `KeptRevision.roles_from` for the time after the switch to `wanted`."""
        runs = self.content.version
        target = None if wanted.target is None else self.view(wanted.target.content)
        if own is None or target is None or runs.generation != target.generation:
            return 0
        if target.unconfirmed is None and wanted.runs is None:
            return 0
        if wanted.version == runs:
            return self.roles_from
        if target.restart_policy is None:
            return 0
        old = self.application_excerpt(self.content.digest, own)
        new = self.application_excerpt(wanted.digest, own)
        is_same = old is not None and new is not None and not self.affects(old, new, own.name)
        return self.roles_from or runs.revision if is_same else 0

    def _must_look_up(self, own: objects.Admission | None, wanted: mirror.Content) -> bool:
        is_placed = own is not None and own.state is objects.AdmissionState.PLACED
        if self.is_lost and own is not None and is_placed and wanted.target is not None:
            body = self._verifier.bodies.get(wanted.target.content.active.digest)
            self.is_lost = body is not None and joining.site_may_run_other_revision(
                self.view(wanted.target.content), body, own
            )
        self.is_looking_up = self.is_lost and is_placed and wanted.target is not None
        return self.is_looking_up

    def desired_pins(self, own: objects.Admission) -> tuple[str, ...]:
        """Return the versions of the secrets in the revision that this server should run."""
        expanded = self.application_excerpt(self.desired_content(own).digest, own)
        if expanded is None:
            return ()
        return tuple(sorted(one.pin for one in secret_references.of_server(expanded, own.name)))

    def settled_calls(self, own: objects.Admission) -> set[rotation_progress.CallSide]:
        """Return this application's part of `Progress.calls`."""
        if self.is_lost or not self.documents.has_several_applications:
            return set()
        current = self.application_excerpt(self.content.digest, own)
        desired = self.application_excerpt(self.desired_content(own).digest, own)
        return calls.settled_sides(current, desired, own.name) if current and desired else set()

    def desired_content(self, own: objects.Admission | None) -> mirror.Content:
        """Return the configuration that this server should start next, ignoring any maintenance window."""
        newest, current = self._newest_content(own), self.content
        if own is None or newest.target is None or not newest.target.content.earlier_revisions:
            return newest
        if current.target is None or current.digest == newest.digest or self.is_lost:
            return newest
        named = effective.earlier_revisions(newest.target.content, own.site)
        stored = [pointer for pointer in named if pointer.digest in self._verifier.bodies]
        if not stored or (switch := self._switch_to(self.view(newest.target.content), newest)) is None:
            return newest
        excerpt = functools.partial(self.application_excerpt, own=own)
        pointer = self.earlier.choose(own, switch, stored, (current.digest, newest.digest), excerpt)
        return newest if pointer is None else newest.with_running(pointer)

    def _switch_to(self, target: objects.Target, wanted: mirror.Content) -> owed_changes.RevisionSwitch | None:
        if (active_body := self._verifier.bodies.get(target.active.digest)) is None:
            return None
        versions = self.content.version, wanted.version
        return owed_changes.RevisionSwitch(
            target, active_body, *versions, self.roles_from, self.revert_timer, self.application
        )

    def _newest_content(self, own: objects.Admission | None) -> mirror.Content:
        """Return the configuration that this server should run in the end. During a staged rollout or after an
        auto-revert, this may not be the configuration of the active revision.
        """
        content = self._verifier.content
        target = None if content.target is None else self.view(content.target.content)
        if target is None or (target.early is None and target.unconfirmed is None):
            return content
        if self.rescue.avoids(self.trial(own)):
            return content
        site = names.SiteName("") if own is None else own.site
        pointer = effective.running_revision(target, self._server, site, expired=self.revert_timer.expired)
        is_stored = pointer is not target.active and pointer.digest in self._verifier.bodies
        if pointer is target.prepared and not is_stored:
            self.refused = self._refusal(target, pointer)
        return content.with_running(pointer if is_stored else None)

    def _missing_for_revert(self, own: objects.Admission | None, wanted: mirror.Content) -> str:
        """If `wanted` is an unconfirmed revision that has not started yet, describe the first artifact or secret that
        a revert would lack. Otherwise, return an empty string.
        """
        unconfirmed = None if wanted.target is None else wanted.target.content.unconfirmed
        if own is None or unconfirmed is None or own.state is not objects.AdmissionState.PLACED:
            return ""
        digest = unconfirmed.previous.digest
        previous = None if wanted.digest in {digest, self.content.digest} else self.application_excerpt(digest, own)
        if previous is None:
            return ""
        return next(needs.items(previous, own.name).describe_missing(self._available_items(previous)), "")

    def _available_items(self, wanted: expansion.Expanded) -> frozenset[str]:
        """Return the items for which a switch to `wanted` need not wait. Only `default` waits for
        Tiercast's release.
        """
        release = None if self.application == applications.DEFAULT else release_labels.current(wanted.document)
        return frozenset(() if release is None else (release.digest,)).union(*self.stock.values())

    @property
    def status_note(self) -> tuple[str, str]:
        """The ack code and the message that explain why a newer revision has not started, or two empty strings."""
        if reason := self.data_guard.reason:
            return (
                messages.TURN_PENDING,
                f"revision {self.data_guard.revision} cannot start yet: {reason}",
            )
        if conflict := self._conflict:
            return messages.TURN_PENDING, f"revision {conflict.revision} cannot start yet: {conflict.reason}"
        if not self.lacks_to_revert:
            return self.deferral.status_note
        return messages.ARTIFACT_PENDING, (
            f"waiting for {self.lacks_to_revert}, which the server needs to revert the unconfirmed revision"
        )

    @property
    def waiting_revision(self) -> tuple[int, str]:
        """The revision that waits for the conditions of its restart and the reason, or 0 and an empty string."""
        if self.data_guard.reason:
            return self.data_guard.revision, restarts.Reason.DATA.value
        if self._conflict is not None:
            return self._conflict.revision, restarts.Reason.CONFLICT.value
        waiting, wait = self.deferral.schedule, self.deferral.wait
        return (0, "") if waiting is None or wait is None else (waiting.revision, wait.reason.value)

    def _awaits_document(self, own: objects.Admission | None) -> bool:
        """Return whether this server is a canary whose rollout has got a new revision that has not arrived yet. The
        server must not start the active revision in the meantime, even if it is still waiting to start the staged one.
        """
        target = self._verifier.content.target
        if target is None or self.content.target is None or not self.lacks_prepared(own):
            return False
        # An urgent change takes a waiting release along, but never an upgrade of Tiercast.
        is_current = self.content.digest == target.content.active.digest
        return self.content.runs is not None or not (is_current or self._is_upgrade_staged)

    def lacks_prepared(self, own: objects.Admission | None) -> bool:
        """Return whether this server should run the prepared revision, and is still fetching its document."""
        target = self._verifier.content.target
        if own is None or target is None or self.refused or self.revert_timer.expired:
            return False
        prepared = target.content.prepared
        is_early = effective.is_reached_by_staged_rollout(self.view(target.content), self._server, own.site)
        return is_early and prepared is not None and prepared.digest not in self._verifier.bodies

    def _schedule(
        self, own: objects.Admission | None, wanted: mirror.Content, *, follows_call: bool
    ) -> planning.Schedule | None:
        """Return when the `wanted` revision may start, or None if the revision may start now."""
        if wanted.target is None or own is None or own.state is not objects.AdmissionState.PLACED:
            return None
        target = self.view(wanted.target.content)
        self.keep.note_target(target, None if wanted.digest == self.content.digest else wanted.version)
        if self._removes_unknown_role(wanted.digest, own):
            target = owed_changes.with_all_changes(target, wanted.target.content)
        if wanted.digest == self.content.digest or (target.restart_policy is None and not self.revert_timer.expired):
            return None
        move = self._switch_to(target, self._newest_content(own))
        new_body = self._verifier.bodies.get(wanted.digest)
        old = self.application_excerpt(self.content.digest, own)
        new = self.application_excerpt(wanted.digest, own)
        active = self.documents.site_excerpt(target.active.digest, own)
        if not (old and new and active and move and new_body) or self._awaits_document(own):
            return None
        if wanted.runs is not None and wanted.runs not in effective.earlier_revisions(target):
            self._is_upgrade_staged = self._upgrades(active, new)
        if not self.affects(old, new, own.name):
            return None
        awaited = calls.for_switch(old, new, own.name)
        follows_call = follows_call or awaited.must_follow(self.deferral.reported_calls)
        # An urgent fix, whose document may still be in transit, starts first and may bring the value of the call.
        follows_call = follows_call and not move.postponed_fix(own)
        move = move.for_next_start(own, wanted.version)
        owed = move.conditions(own.name) or move.conditions_of_partners(rotation.for_switch(old, new, own.name))
        if owed is None:
            return None
        self.keep.note_conditions(owed)
        period = restarts.maintenance_window_text(owed, own.site, new.document, active.document)
        if self.opened == (target.generation, wanted.version.revision):
            owed, period = msgspec.structs.replace(owed, forced=True, ignores_offline=True), ""
        pointer = objects.RevisionPointer(wanted.version.revision, wanted.digest)
        restart_policy = move.target.restart_policy or objects.RestartPolicy("")
        read_whole = functools.partial(self._read_whole, wanted.digest, new_body, own, restart_policy)
        switch = planning.Switch(
            own, pointer, old, new, read_whole, interrupts_rotation=move.interrupts_rotation(own.name)
        )
        if self.documents.has_several_applications:
            is_in_use = self.documents.has_nodes(self.content.digest, own)
            switch = msgspec.structs.replace(switch, application=self.application, is_server_in_use=is_in_use)
        return planning.schedule(
            restart_policy,
            msgspec.structs.replace(owed, period="" if follows_call else period),
            switch,
            is_cut_off=self.is_cut_off,
            stock=self._available_items(new),
            call_partners=awaited.partners if period else None,
        )

    def _removes_unknown_role(self, digest: names.Digest, own: objects.Admission) -> bool:
        is_default = self.documents.has_several_applications and self.application == applications.DEFAULT
        return is_default and owed_changes.removes_unknown_role(self.documents, self.content.digest, digest, own)

    def _read_whole(
        self, digest: names.Digest, body: bytes, own: objects.Admission, restart_policy: objects.RestartPolicy
    ) -> expansion.Expanded:
        digests = self.content.digest, digest
        if self._whole is None or self._whole[0] != digests:
            current, wanted = (
                expansion.expand(model.decode(one), referring=False)
                for one in (self._verifier.bodies.get(self.content.digest) or body, body)
            )
            self._whole = digests, replica_sets.without_added_replicas(current, wanted, own.site)
        absent = restart_policy.uninstalled_among(self._whole[1].by_server) - {own.name}
        return replica_sets.without_servers(self.documents.restrict_to(self._whole[1], self.application), absent)

    def _refusal(
        self, target: objects.Target, pointer: objects.RevisionPointer
    ) -> tuple[names.Version, names.Digest, object_verifier.Refusal] | None:
        prepared = self._verifier.holding
        if prepared.stage is not prepared_body.DownloadStage.REFUSED or prepared.refusal is None:
            return None
        return effective.version(target, pointer), pointer.digest, prepared.refusal

    @property
    def revert_message(self) -> str:
        """A message that explains why the server has reverted an unconfirmed revision or left a trial, or an empty
        string if it has done neither.
        """
        if self._left_trial:
            return f"{self._left_trial} while it tried the change, so it has returned to the earlier revision"
        target = self.content.target
        unconfirmed = None if target is None else target.content.unconfirmed
        if target is None or unconfirmed is None or not self.revert_timer.expired:
            return ""
        earlier = (one.waiting.revision for one in target.content.returns)
        if (runs := self.content.runs) is None or (runs != unconfirmed.previous and runs.revision not in earlier):
            return ""
        when = "before a restart" if self.revert_timer.restarted else f"within {unconfirmed.seconds:g} s"
        return f"{target.content.version} was not confirmed {when}"


def _may_delay_switch(target: objects.Target) -> bool:
    """Return whether a server may keep its revision for a time after it has accepted this target."""
    is_staged = any(
        one.early or one.restart_policy or one.joint_hold.is_held_by_halted_rollout for one in target.applications
    )
    return is_staged or target.restart_policy is not None or target.unconfirmed is not None
