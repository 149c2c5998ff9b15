"""Chooses which revision this server and its worker processes run. The module is pure.

The coordinator's signed *target* names the active revision, and may name another revision for some servers.
`effective.running` selects this server's revision, which takes effect as soon as the server has stored its
document.

If the target sets conditions for the restart, `deferral` decides when that revision starts. Until then, the worker
processes keep their current configuration. A server and its worker processes always run the same revision. A revision
that is due still waits while it would endanger data (`data_guard`).

A server that has no record of what it ran starts nothing while its site may be waiting for a change. It first looks up
the revision that its site runs (`downloads.site_revision`), and then waits like the other servers.

An unconfirmed revision starts only when the server holds the artifacts and secrets of the revision to which it would
revert. The unconfirmed revision may cut the server off, so the server cannot fetch them later.
"""

import functools
from collections.abc import Callable

import msgspec

from coordinator import errors, names
from coordinator.config import expansion, model, release_labels, secret_references
from coordinator.propagation import mirror, needs, revision_package, site_reader
from coordinator.propagation.child import intake, prepared_body
from coordinator.propagation.protocol import effective, messages, objects, restarts
from nodeagent.servershell.restarts import data_guard, deferral, joining, planning, rotation, trial


class Running:
    """Tracks which revision this server runs. That revision can differ from the active one during a staged rollout,
    after an auto-revert, or before a maintenance window.
    """

    def __init__(self, server: names.ServerId, accepted: intake.Intake, floor: names.Version) -> None:
        """Create the tracker of the running revision. `floor` is the version that the server had accepted before
        the server agent started.
        """
        self._floor = floor
        self._server = server
        self._intake = accepted
        self.trial = trial.Trial(accepted.content.target)
        self.deferral = deferral.Deferral()
        self.data_guard = data_guard.Guard(accepted.shelf.get)
        self._has_data = False
        self.is_cut_off = False
        """Whether the coordinator's heartbeats had stopped when the wall clock was last read for `deferral`."""
        self.stock: dict[str, frozenset[str]] = {}
        """The stored artifacts (by digest) and secrets (by pin), under the name of the task that reported them."""
        self.lacks_to_revert = ""
        """An artifact or a secret that must arrive before the unconfirmed revision may start."""
        self.opened: tuple[int, int] | None = None
        """The generation and the revision for which a local user has overridden the maintenance window."""
        self._kept: effective.Kept | None = None
        self._is_upgrade_staged = False
        self._roles_from = 0
        """See `Kept.roles_from`."""
        self.is_guess = False
        """See `Kept.is_guess`."""
        self._is_lost = False
        self.is_looking_up = False
        """Whether the server waits for `adopt`."""
        self._whole: tuple[bytes, expansion.Expanded] | None = None
        """The whole document of a revision that waits for replicas at other sites, encoded and expanded."""
        self.content: mirror.Content = accepted.content
        """The signed objects that the server has accepted. Their `version` and `digest` identify the revision that
        the server runs.
        """
        self.refused: tuple[names.Version, names.Digest, intake.Refusal] | None = None
        """The version, digest and reason for the rejection if the server cannot run a revision that it was told to
        run ahead of its activation.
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

    @property
    def is_undecided(self) -> bool:
        """Whether it is still unknown which revision the server runs, so that no worker process may start or stop."""
        return bool(self.lost) or self.is_looking_up or self.deferral.is_undecided

    def resume(self, began: effective.Began, machine: str) -> None:
        """Resume the auto-revert timer of an unconfirmed revision after a restart of the server agent. `began` is
        the stored start time, and `machine` is the id of the current boot.
        """
        target = self._intake.content.target
        self.trial.resume(None if target is None else target.content, began, machine)

    def restore(self, kept: effective.Kept, stored_body: Callable[[names.Digest], bytes | None]) -> None:
        """Restore the running revision after a restart of the server agent, so that a newer revision still waits
        for its maintenance window.

        `kept` is the record that `to_keep` returned before the restart. If the record is outdated or cannot be
        read, the server runs the revision that the coordinator specifies.
        """
        accepted = self._intake.content
        if accepted.target is None:
            return
        try:
            signed = tuple(mirror.verify(raw, self._intake.keyring) for raw in kept.signed)
        except errors.SignatureError:
            return
        content = accepted.take_all(signed).running(kept.runs)
        body = stored_body(content.digest)
        if body is not None and kept.under >= accepted.target.content.serial:
            self._intake.shelf.add(content.digest, body)
            self.content, self._kept, self._intake.in_use = content, kept, content.digest
            self._roles_from, self.is_guess = kept.roles_from, kept.is_guess

    def note_start(self) -> None:
        """Note that the server agent has restored all it can. Without a record of the running revision, the server
        will look up the revision of its site.
        """
        self._is_lost = self._kept is None

    def adopt(self, site: revision_package.Unpacked | None, *, is_guess: bool = False) -> None:
        """End the lookup with the revision that the site runs, or with None to start the wanted revision. `is_guess`
        means that nobody has responded.
        """
        self.is_guess = is_guess
        self._is_lost = self.is_looking_up = False
        if site is not None:
            self._intake.shelf.add(site.content.digest, site.body)
            self.content, self._intake.in_use = site.content, site.content.digest

    def to_keep(self) -> effective.Kept | None:
        """Return a record of the running revision for the caller to store, or None if nothing needs to be stored.
        After a restart, the server agent uses the record to keep running that revision until the maintenance window
        opens.

        Call this method at two points:

        - before a new signed target from the coordinator is stored,
        - before the server switches to the revision that `choose` has selected.
        """
        accepted, content = self._intake.content.target, self.content
        newest = self._intake.storing_target or (None if accepted is None else accepted.content)
        if newest is None or content.target is None or content.record is None or self._is_lost:
            return None
        is_kept = self._kept is not None and self._kept.under >= newest.serial
        if not (_may_wait(newest) or self._has_data or is_kept):
            return None
        before, signed = self._kept, (content.record.raw, content.target.raw)
        self._kept = effective.Kept(newest.serial, signed, content.runs, self._roles_from, self.is_guess)
        return None if self._kept == before else self._kept

    def choose(self, own: objects.Admission | None, now: float) -> bool:
        """Decide which revision this server runs. Call this method when the configuration has changed or time has
        passed.

        Return True if this call has started the auto-revert timer of an unconfirmed revision.
        """
        accepted, self.refused = self._intake.content, None
        timer_starts = accepted.target is not None and self.trial.follow(accepted.target.content, now)
        wanted, current = self.wanted(own), self.content
        if self._must_look_up(own, wanted):
            self.content = msgspec.structs.replace(accepted, target=None, record=None, runs=None)
            return timer_starts
        self.lacks_to_revert = self._missing_for_revert(own, wanted)
        if self.data_guard.has_lost_patience(now):
            self.deferral.follow(None, now)
        self.deferral.follow(None if self.lacks_to_revert else self._schedule(own, wanted), now)
        is_due = self.deferral.schedule is None or self.deferral.is_due
        is_due = is_due and not self.lacks_to_revert and not self._awaits_document(own)
        if not is_due:
            self.data_guard.release()
        if (
            self.lacks_to_revert and current.target is None
        ):  # a new server needs a document to find its relays
            assert accepted.target is not None
            self.content = accepted.running(
                effective.running(accepted.target.content, self._server, names.SiteName(""), expired=True)
            )
        elif (
            is_due
            and self.data_guard.allows(own, current, wanted, now)
            and not self.deferral.renews_permit(now)
        ):
            self.deferral.follow(None, now)
            self._roles_from = self._origin_of_roles(own, wanted)
            self.is_guess = self.is_guess and (current.target is None or current.version == wanted.version)
            self.content = wanted
        else:
            self.content = msgspec.structs.replace(
                accepted, target=current.target, record=current.record, runs=current.runs
            )
        self._intake.in_use = self.content.digest
        self._has_data = self.data_guard.has_data(own, self.content)
        if self.deferral.schedule is None:
            self._whole = None
        return timer_starts

    def _origin_of_roles(self, own: objects.Admission | None, wanted: mirror.Content) -> int:
        """Return `Kept.roles_from` for the time after the switch to `wanted`."""
        runs, target = self.content.version, None if wanted.target is None else wanted.target.content
        if own is None or target is None or runs.generation != target.generation:
            return 0
        if target.unconfirmed is None and wanted.runs is None:
            return 0
        if wanted.version == runs:
            return self._roles_from
        old_body, new_body = map(self._intake.shelf.get, (self.content.digest, wanted.digest))
        if target.window is None or old_body is None or new_body is None:
            return 0
        old, new = (site_reader.read(body, own.name, own.site) for body in (old_body, new_body))
        return 0 if planning.affects(old, new, own.name) else self._roles_from or runs.revision

    def _must_look_up(self, own: objects.Admission | None, wanted: mirror.Content) -> bool:
        is_placed = own is not None and own.state is objects.AdmissionState.PLACED
        if self._is_lost and own is not None and is_placed and wanted.target is not None:
            body = self._intake.shelf.get(wanted.target.content.active.digest)
            self._is_lost = body is not None and joining.may_wait(wanted.target.content, body, own)
        self.is_looking_up = self._is_lost and is_placed and wanted.target is not None
        return self.is_looking_up

    def wanted_pins(self, own: objects.Admission) -> tuple[str, ...]:
        """Return the versions of the secrets in the revision that this server should run."""
        body = self._intake.shelf.get(self.wanted(own).digest)
        expanded = None if body is None else site_reader.read(body, own.name, own.site)
        return (
            ()
            if expanded is None
            else tuple(sorted(one.pin for one in secret_references.of_server(expanded, own.name)))
        )

    def wanted(self, own: objects.Admission | None) -> mirror.Content:
        """Return the configuration that this server should run, ignoring any maintenance window. During a staged
        rollout or after an auto-revert, this may not be the configuration of the active revision.
        """
        content = self._intake.content
        target = None if content.target is None else content.target.content
        if target is None or (target.early is None and target.unconfirmed is None):
            return content
        site = names.SiteName("") if own is None else own.site
        pointer = effective.running(target, self._server, site, expired=self.trial.expired)
        is_stored = pointer is not target.active and pointer.digest in self._intake.shelf
        if pointer is target.prepared and not is_stored:
            self.refused = self._refusal(target, pointer)
        return content.running(pointer if is_stored else None)

    def _missing_for_revert(self, own: objects.Admission | None, wanted: mirror.Content) -> str:
        """If `wanted` is an unconfirmed revision that has not started yet, describe the first artifact or secret that
        a revert would lack. Otherwise, return an empty string.
        """
        unconfirmed = None if wanted.target is None else wanted.target.content.unconfirmed
        if own is None or unconfirmed is None or own.state is not objects.AdmissionState.PLACED:
            return ""
        digest = unconfirmed.previous.digest
        body = self._intake.shelf.get(digest)
        if wanted.digest in {digest, self.content.digest} or body is None:
            return ""
        return next(needs.items(site_reader.read(body, own.name), own.name).lacking(self._stock), "")

    @property
    def _stock(self) -> frozenset[str]:
        return frozenset[str]().union(*self.stock.values())

    @property
    def remark(self) -> tuple[str, str]:
        """The ack code and the message that explain why a newer revision has not started, or two empty strings."""
        if reason := self.data_guard.reason:
            return (
                messages.TURN_PENDING,
                f"revision {self.data_guard.revision} cannot start yet: {reason}",
            )
        if not self.lacks_to_revert:
            return self.deferral.remark
        return messages.ARTIFACT_PENDING, (
            f"waiting for {self.lacks_to_revert}, which the server needs to revert the unconfirmed revision"
        )

    @property
    def awaited(self) -> tuple[int, str]:
        """The revision that waits for the conditions of its restart and the reason, or 0 and an empty string."""
        if self.data_guard.reason:
            return self.data_guard.revision, restarts.Reason.DATA.value
        waiting, wait = self.deferral.schedule, self.deferral.wait
        return (0, "") if waiting is None or wait is None else (waiting.revision, wait.reason.value)

    def _awaits_document(self, own: objects.Admission | None) -> bool:
        """Return whether this server is a canary whose rollout has got a new revision that has not arrived yet. The
        server must not start the active revision in the meantime, even if it is still waiting to start the staged one.
        """
        target = self._intake.content.target
        if own is None or target is None or self.content.target is None or self.refused or self.trial.expired:
            return False
        # An urgent change takes a waiting release along, but never an upgrade of Tiercast.
        is_current = self.content.digest == target.content.active.digest
        if self.content.runs is None and (is_current or self._is_upgrade_staged):
            return False
        prepared = target.content.prepared
        is_early = effective.is_early(target.content, self._server, own.site)
        return is_early and prepared is not None and prepared.digest not in self._intake.shelf

    def _schedule(self, own: objects.Admission | None, wanted: mirror.Content) -> planning.Schedule | None:
        """Return when the `wanted` revision may start, or None if the revision may start now."""
        if wanted.target is None or own is None or own.state is not objects.AdmissionState.PLACED:
            return None
        target = wanted.target.content
        if wanted.digest == self.content.digest or (target.window is None and not self.trial.expired):
            return None
        digests = (self.content.digest, target.active.digest, wanted.digest)
        old_body, active_body, new_body = map(self._intake.shelf.get, digests)
        if old_body is None or active_body is None or new_body is None or self._awaits_document(own):
            return None
        old, active, new = (
            site_reader.read(body, own.name, own.site) for body in (old_body, active_body, new_body)
        )
        if wanted.runs is not None:
            self._is_upgrade_staged = release_labels.current(active.document) != release_labels.current(
                new.document
            )
        if not planning.affects(old, new, own.name):
            return None
        owed = self._conditions(target, own.name, active_body, wanted.version)
        if owed is None and (shared := rotation.of(old, new, own.name)) is not None:
            # A server that has joined its site since the rotation was applied has no conditions of its own.
            of_partners = (
                self._conditions(target, one, active_body, wanted.version) for one in shared.partners
            )
            owed = next((one for one in of_partners if one is not None and one.rotates), None)
        if owed is None:
            return None
        period = restarts.period(owed, own.site, new.document, active.document)
        if self.opened == (target.generation, wanted.version.revision):
            owed, period = msgspec.structs.replace(owed, forced=True, ignores_offline=True), ""
        pointer = objects.Pointer(wanted.version.revision, wanted.digest)
        return planning.schedule(
            target.window or objects.Window(""),
            msgspec.structs.replace(owed, period=period),
            planning.Switch(own, pointer, old, new, functools.partial(self._read_whole, new_body)),
            is_cut_off=self.is_cut_off,
            stock=self._stock,
        )

    def _read_whole(self, body: bytes) -> expansion.Expanded:
        if self._whole is None or self._whole[0] is not body:
            self._whole = body, expansion.expand(model.decode(body), referring=False)
        return self._whole[1]

    def _conditions(
        self,
        target: objects.Target,
        server: names.ServerName,
        active_body: bytes,
        wanted: names.Version,
    ) -> objects.Conditions | None:
        runs, unconfirmed = self.content.version, target.unconfirmed
        if self._roles_from and wanted < runs and target.window is not None:
            # The revision that is taken back may have withdrawn a change for which the server was waiting.
            servers = site_reader.server_names(active_body)
            owed = restarts.conditions(target.window, servers, server, self._roles_from, wanted.revision)
            if owed is not None:
                return owed
        if unconfirmed is not None and self.trial.expired and wanted < runs:
            return None if self.trial.restarted else restarts.overdue(unconfirmed)
        if target.window is None:
            return None
        since = runs.revision if runs.generation == wanted.generation else 0
        servers = site_reader.server_names(active_body)
        return restarts.conditions(target.window, servers, server, since, wanted.revision)

    def _refusal(
        self, target: objects.Target, pointer: objects.Pointer
    ) -> tuple[names.Version, names.Digest, intake.Refusal] | None:
        prepared = self._intake.holding
        if prepared.stage is not prepared_body.Stage.REFUSED or prepared.refusal is None:
            return None
        return effective.version(target, pointer), pointer.digest, prepared.refusal

    @property
    def reverted(self) -> str:
        """A message that explains why the server has reverted an unconfirmed revision, or an empty string if the
        server has not reverted one.
        """
        target = self.content.target
        unconfirmed = None if target is None else target.content.unconfirmed
        if (
            target is None
            or unconfirmed is None
            or self.content.runs != unconfirmed.previous
            or not self.trial.expired
        ):
            return ""
        when = "before a restart" if self.trial.restarted else f"within {unconfirmed.seconds:g} s"
        return f"{target.content.version} was not confirmed {when}"


def _may_wait(target: objects.Target) -> bool:
    """Return whether a server may keep its revision for a time after it has accepted this target."""
    return target.window is not None or target.unconfirmed is not None
