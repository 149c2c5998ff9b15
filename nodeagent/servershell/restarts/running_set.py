"""Chooses a revision for each application of this server. The module is pure.

Each application behaves like a server of its own, with its own `RevisionTracker`. Without applications, `default`
governs all roles. `default` also governs everything that is not a role, such as the parents and the release of
Tiercast.

- A new application starts from the revision of the application that has run its roles so far.
- An application that the target no longer lists follows the instructions for `default`, until `default` can take over
  its roles without a restart.

Each role's application is stored too, because the running revision may be older than the application.
"""

from collections.abc import Callable, Iterable

from nodeagent.servershell.restarts import calls, conflicts, running, site_documents
from tiercast_core import names
from tiercast_core.document import applications, expansion, topology
from tiercast_core.propagation import mirror
from tiercast_core.propagation.child import freshness, object_verifier
from tiercast_core.propagation.failover import departures, records
from tiercast_core.propagation.protocol import by_application, effective, objects


class RevisionTrackers:
    """Tracks which revision each application runs."""

    def __init__(self, server: names.ServerId, accepted: object_verifier.Verifier, floor: names.Version) -> None:
        self._verifier = accepted
        self.default = running.RevisionTracker(server, accepted, floor)
        self.documents = self.default.documents
        self.by_name = {applications.DEFAULT: self.default}
        self.records: Callable[[], Iterable[records.Record]] = tuple
        """See `data_guard.Guard.records`."""
        self.default.data_guard.records = lambda: self.records()  # noqa: PLW0108 the attribute is set later

    @property
    def digests(self) -> site_documents.Digests:
        return {name: one.content.digest for name, one in self.by_name.items()}

    @property
    def oldest(self) -> mirror.Content:
        """The oldest revision that an application runs, which counts as the revision of the server."""
        return min((one.content for one in self.by_name.values()), key=lambda content: content.version)

    @property
    def is_looking_up(self) -> bool:
        return any(one.is_looking_up for one in self.by_name.values())

    @property
    def is_undecided(self) -> bool:
        return any(one.is_undecided for one in self.by_name.values())

    @property
    def departures(self) -> dict[str, departures.RevisionPrerequisite]:
        """What the waiting revisions need from each failover set."""
        guards = (one.data_guard for one in self.by_name.values())
        return {name: departure for guard in guards for name, departure in guard.departures.items()}

    @property
    def deadlines(self) -> list[float]:
        waits = (part for one in self.by_name.values() for part in (one.deferral, one.data_guard))
        timers = self.default.revert_timer, self.default.rescue
        return [part.deadline for part in (*timers, *waits) if part.deadline is not None]

    def is_due(self, now: float) -> bool:
        """Return whether a timer has expired, so that the caller must call `choose`."""
        return self.default.revert_timer.poll_expired(now) or any(
            one.data_guard.is_due(now) for one in self.by_name.values()
        )

    def check_trials(self, own: objects.Admission | None, contact: freshness.StalenessTracker, now: float) -> bool:
        """Return whether a pilot has lost or regained contact with the coordinator, so that the caller must call
        `choose`.
        """
        trials = [trial for one in self.by_name.values() if (trial := one.trial(own))]
        return self.default.rescue.check_contact(trials, self._started_trials(own) if trials else (), contact, now)

    def announce_shutdown(self, own: objects.Admission | None) -> bool:
        """Let a pilot's ack say that the server stops. Return whether that ack has yet to reach the coordinator."""
        rescue = self.default.rescue
        if rescue.is_shutting_down:
            return False
        rescue.is_shutting_down = any(one.trial(own) for one in self.by_name.values())
        return rescue.is_shutting_down

    def take_new_trial(self, own: objects.Admission | None) -> names.Version | None:
        """See `Rescue.take_new_trial`."""
        return self.default.rescue.take_new_trial(self._started_trials(own))

    def _started_trials(self, own: objects.Admission | None) -> list[names.Version]:
        return [trial for one in self.by_name.values() if one.runs_prepared and (trial := one.trial(own))]

    def tracker_for(self, application: str) -> running.RevisionTracker:
        """Return the tracker of an application, or that of `default` if the application is unknown."""
        return self.by_name.get(application, self.default)

    def expanded(self, own: objects.Admission | None) -> expansion.Expanded | None:
        """Return the site's excerpt that shows each role as its application runs it."""
        return self.documents.composed_excerpt(self.digests, own)

    def nodes(self, own: objects.Admission | None) -> dict[str, list[topology.Node]]:
        """Return the worker processes that each application wants on this server."""
        return {name: self.documents.nodes(digest, own, name) for name, digest in self.digests.items()}

    # --- restarts of the agent ----------------------------------------------------------------------------------------

    def restore(self, kept: effective.KeptRevision, stored_body: Callable[[names.Digest], bytes | None]) -> None:
        """Restore the revision of each application; see `RevisionTracker.restore`."""
        target = self._verifier.content.target
        if target is None or kept.under < target.content.serial:
            return
        self.documents.owners = kept.owners
        self.default.restore(kept, stored_body)
        self.default.revert_timer.restore(kept.undone)
        for part in kept.applications:
            record = effective.KeptRevision(kept.under, part.signed, part.runs, part.roles_from, part.is_guess)
            for name in part.names:
                self.by_name[name] = self.default.tracker_for_application(name)
                self.by_name[name].restore(record, stored_body)

    def mark_restore_complete(self) -> None:
        """See `RevisionTracker.mark_restore_complete`."""
        for one in self.by_name.values():
            one.mark_restore_complete()

    def record_to_save(self) -> effective.KeptRevision | None:
        """Return one record for all applications; see `RevisionTracker.record_to_save`."""
        return self.default.record_to_save([one for one in self.by_name.values() if one is not self.default])

    # --- choosing -----------------------------------------------------------------------------------------------------

    def choose(self, own: objects.Admission | None, now: float) -> bool:
        """Decide which revision each application runs; see `RevisionTracker.choose`."""
        target = self._verifier.content.target
        timer_starts = target is not None and self.default.revert_timer.update(target.content, now)
        while self._start_due_revisions(own, now):
            pass
        self.default.revert_timer.forget_before(self.oldest.version)
        self._verifier.in_use = frozenset(self.digests.values())
        named = () if target is None else (target.content.active, *effective.other_revisions(target.content))
        self.documents.retain_only(self._verifier.in_use.union(pointer.digest for pointer in named))
        return timer_starts

    def _start_due_revisions(self, own: objects.Admission | None, now: float) -> bool:
        """Return whether the revisions must be chosen again. That is the case if an application has started an earlier
        revision, so that its next revision begins to wait, or if it has switched one side of a call.
        """
        self._sync_trackers_with_target(own)
        before = {one: one.content.version for one in self.by_name.values()}
        followers = self._following_applications(own)
        due = {
            name: wanted
            for name, one in self.by_name.items()
            if (wanted := one.due_revision(own, now, follows_call=name in followers))
        }
        reasons = self._conflicts(due, own)
        if renewing := [
            name for name in due if name not in reasons and self.tracker_for(name).deferral.renew_expired_permit(now)
        ]:
            due = {name: wanted for name, wanted in due.items() if name not in renewing}
            reasons = self._conflicts(due, own)
        for name, one in self.by_name.items():
            one.start_if_allowed(own, due.get(name), now, conflict=reasons.get(name, ""))
        if len(self.by_name) > 1:
            self._sync_trackers_with_target(
                own
            )  # a switch may have ended the difference that kept a role with its application
        target = self._verifier.content.target
        earlier = () if target is None else effective.earlier_revisions(target.content)
        switched = [one for one, ran in before.items() if one.content.version != ran]
        return bool(switched) and (
            any(one.content.runs in earlier for one in switched) or self._following_applications(own) != followers
        )

    def _following_applications(self, own: objects.Admission | None) -> set[str]:
        """Return the applications that must follow the other side of a call."""
        if own is None or len(set(self.digests.values())) == 1:
            return set()
        positions = {}
        for name, one in self.by_name.items():
            current = one.application_excerpt(one.content.digest, own)
            desired = one.application_excerpt(one.desired_content(own).digest, own)
            if current is not None and desired is not None:
                roles = tuple(role for role in current.by_server.get(own.name, ()) if role.running)
                positions[name] = calls.Position(roles, current, desired)
        return calls.following_applications(positions)

    def _sync_trackers_with_target(self, own: objects.Admission | None) -> None:
        if (target := self._verifier.content.target) is None:
            return
        listed, active = by_application.application_names(target.content), target.content.active.digest
        unlisted = sorted(self.by_name.keys() - {applications.DEFAULT, *listed})
        if not (listed or unlisted):
            return
        for name in (name for name in listed if name not in self.by_name):
            self.by_name[name] = self.default.tracker_for_application(name)
            self.by_name[name].inherit(self.tracker_for(self.documents.former_application(name, active, own)))
        self.documents.assign_roles(active, self.digests, own)
        if dropped := [name for name in unlisted if self._can_drop(name, own)]:
            self.by_name = {name: one for name, one in self.by_name.items() if name not in dropped}
            self.documents.assign_roles(active, self.digests, own)

    def _can_drop(self, name: str, own: objects.Admission | None) -> bool:
        digests = self.by_name[name].content.digest, self.default.content.digest
        return self.documents.nodes(digests[0], own, name) == self.documents.nodes(digests[1], own, name)

    def _conflicts(self, due: dict[str, mirror.Content], own: objects.Admission | None) -> dict[str, str]:
        """Return why some of the applications that are due must not switch yet."""
        digests = self.digests
        if len({due[name].digest if name in due else digests[name] for name in digests}) == 1:
            return {}  # one revision has no conflicts
        current = self.nodes(own)
        wanted = {name: self.documents.nodes(due[name].digest, own, name) for name in due}
        changing = {name: conflicts.held_resources(nodes) for name, nodes in wanted.items() if nodes != current[name]}
        if not changing:
            return {}
        return conflicts.blocked_applications(
            {name: conflicts.held_resources(nodes) for name, nodes in current.items()}, changing
        )
