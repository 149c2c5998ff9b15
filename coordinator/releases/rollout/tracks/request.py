"""Defines a request to change the configuration (`ChangeRequest`), and the result of planning that request
(`Proposal`).
"""

from collections.abc import Mapping

import msgspec

from coordinator.releases.revisions import document_source
from coordinator.releases.rollout.rules import policy as policies
from coordinator.request import context
from coordinator.secrets import versions
from coordinator.state import migrations, rollout_record
from tiercast import errors
from tiercast.api import base
from tiercast.api import stages as stage_types
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document.changes import diff, removal_guard, transition
from tiercast_core.document.migration import steps

_DEFAULTS = stage_types.Options()


class ChangeRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The common representation of an apply, a rollback, a preparation or a plan."""

    source: base.Source
    kind: policies.Kind = policies.Kind.APPLY
    options: stage_types.Options = _DEFAULTS
    message: str = ""
    if_revision: int = 0
    if_generation: int = 0
    if_digest: str = ""
    if_base_digest: str = ""
    dry_run: bool = False
    allow_removals: int = removal_guard.UNSAID
    overwrite: bool = False
    steps: int = 0
    """How many migration steps to run. 0 rejects a change that needs a migration, -1 runs all steps, and a
    positive number pauses the migration after that many steps.
    """
    digest: str = ""
    """The digest of the API request, which is used to recognise a retry."""
    rotations: tuple[versions.VersionToRollOut, ...] = ()
    """The secret versions to roll out, if the change rotates secrets. The change then starts from the active
    document and ignores `source`.
    """
    adopted: document_source.Prepared | None = None
    """A document that a site has kept from before a recovery. It replaces `source`, and keeps its versions of
    secrets and artifacts even if the store has lost them.
    """
    application: str = ""
    """The application whose section the request names."""
    applications: tuple[str, ...] = ()
    """The applications of the release that `routing` has made of the request, or nothing for the whole system."""
    sections: frozenset[str] = frozenset()
    """The sections of the source that this release changes."""
    repeats_rollout: bool = False
    """Whether the document is known to be that of the staged rollout in progress, although their digests may differ."""
    withdraws_release: bool = False
    """Whether the request is a rollback that undoes the staged rollout in progress, and keeps the active document."""
    withdraw_staged: bool = False
    """Whether a rollback to the active document or section is meant to withdraw the staged release."""
    other_applications: tuple[str, ...] = ()
    """If a whole document brings no change, its applications on which no part of the request acts."""
    spares_joint_release: bool = False
    """Whether `routing` has taken `--replace` out of the options, so that a staged joint release continues."""
    has_prepared_document: bool = False
    """Whether the whole document of the request is that of the prepared revision."""
    is_repair: bool = False
    """Whether `--urgent` makes the change in one step although it moves the store; see `repairs`."""

    @property
    def is_rollback(self) -> bool:
        return self.kind is policies.Kind.ROLLBACK

    @property
    def prepare_only(self) -> bool:
        return self.kind is policies.Kind.PREPARE

    @property
    def repairs_now(self) -> bool:
        return self.is_repair and self.options.urgent

    @property
    def stranded(self) -> tuple[names.ServerName, ...]:
        return tuple(sorted(set(map(names.ServerName, self.options.strand))))


def replacement_request(change: ChangeRequest, application: str) -> ChangeRequest:
    """Return the request with which a joint change replaces the rollout of a single application."""
    return ChangeRequest(
        source=base.Source(),
        options=stage_types.Options(replace=True),
        dry_run=change.dry_run,
        applications=(application,),
    )


class Amendment(msgspec.Struct, frozen=True):
    """What a change does to the staged release that it passes."""

    difference: diff.Difference
    """The difference between the old and the new document of the release."""
    before: diff.Difference
    after: diff.Difference
    """What the release alters in the active document, before and after the change."""
    pins: Mapping[tuple[str, ...], object] = {}
    """If the change is a pin, the new value of each variable by its path, or `UNSET` if it is removed."""


class Proposal(msgspec.Struct, frozen=True, kw_only=True):
    """A planned change that has not been checked or committed yet."""

    request: ChangeRequest
    caller: context.Caller
    requested: document_source.Prepared
    """The document that the request names."""
    document: document_source.Prepared
    """The document to activate. It differs from `requested` if it was merged with a migration in progress."""
    running: rollout_record.Record | None
    """The rollout that is already in progress, if there is one."""
    policy: rollout_record.Policy
    plan: transition.Plan
    way: steps.MigrationPlan | None = None
    """The steps of a migration, if the rules reject the change as a single step."""
    merged: migrations.Documents | None = None
    """The documents of the migration in progress, with this change included."""
    passes: bool = False
    """Whether the change leaves the rollout in progress running, because it is urgent, a pin or a rotation, or because
    it alters no existing role.
    """
    staged: document_source.Prepared | None = None
    """The document of the staged rollout that the change passes, with this change included."""
    amendment: Amendment | None = None
    is_pin_or_rotation: bool = False
    """Whether the change passes as a pin or a rotation. It then keeps its window and its automatic revert."""
    replaces: bool = False
    """Whether the change ends the rollout in progress without `--replace`; see `precedence`."""
    hurried: frozenset[names.ServerName] = frozenset()
    """The servers that stop waiting for their window, because an urgent request repeats the pin that they owe."""
    request_warnings: tuple[transition.RuleWarning, ...] = ()
    """The warnings of `plan` that do not come from the change rules, such as the one about a replaced release."""
    overlaps_staged: bool = False
    """Whether the change is a rollback that could not pass the staged rollout even with `--urgent`."""
    stopped_renames: tuple[str, ...] = ()
    """The staged renames that the change would stop, as `staged_renames.conflicts` describes them."""
    overwritten: tuple[base.Overwrite, ...] = ()
    """The work of other accounts that the change would undo or replace."""

    @property
    def amends_staged(self) -> bool:
        """Whether the change leaves the active document as it is, and alters only the staged release that it passes.
        Pinning a site to the version that it still runs is such a change.
        """
        return self.plan.verdict == "unchanged" and self.amendment is not None

    @property
    def ends_rollout(self) -> bool:
        """Whether the change ends the rollout in progress, whatever state that rollout is in."""
        return self.replaces or self.request.options.replace

    @property
    def leaves_rollout_owed(self) -> bool:
        """Whether the rollout in progress keeps its controls, although the change takes its place."""
        running = self.running
        if running is None or not running.activated:
            return False
        return self.replaces or (not running.is_system_wide and running.has_other_applications(self.applications))

    @property
    def is_unchanged(self) -> bool:
        """Whether there is nothing to commit. A change of only the source files still needs a commit, because a new
        revision must store those files.
        """
        stores_source = self.document.has_new_source and not self.request.prepare_only
        return self.plan.verdict == "unchanged" and not (stores_source or self.amends_staged)

    @property
    def stores_only_source(self) -> bool:
        """Whether the new revision would have the same compiled document as the active revision, and differ only in
        its source files.
        """
        return self.plan.verdict == "unchanged" and not (self.is_unchanged or self.amends_staged)

    @property
    def repeats_staged_rollout(self) -> bool:
        """Whether the request submits the same document as the staged rollout in progress. If so, no new rollout
        starts, and the caller waits for the existing rollout.
        """
        running = self.running
        if running is None or running.activated or running.migration or self.ends_rollout or self.passes:
            return False
        is_same = self.request.repeats_rollout or running.steps[0].digest == self.document.digest
        return is_same and bool(self.policy.stages or self.policy.window)

    @property
    def applications(self) -> tuple[str, ...]:
        return self.request.applications

    @property
    def migration_steps(self) -> tuple[steps.Step, ...]:
        """Return the steps of the migration that makes the change, if a migration is needed and possible."""
        return () if self.way is None or self.way.refusals else self.way.steps

    @property
    def warnings(self) -> tuple[transition.RuleWarning, ...]:
        """The warnings about the whole change. The steps of a migration list their own warnings."""
        if not self.migration_steps:
            return self.plan.warnings
        of_steps = {one for step in self.migration_steps if step.plan for one in step.plan.warnings}
        return tuple(one for one in self.request_warnings if one not in of_steps)

    @property
    def refusals(self) -> tuple[transition.Refusal, ...]:
        """The reasons why the change rules reject the change.

        Normally, the reasons explain why a single step is not enough. If a migration is impossible too, only the
        reasons against the migration are listed.
        """
        migration_plan, refusals = self.way, self.plan.refusals
        if migration_plan and migration_plan.refusals:
            return steps.permanent_obstacles(migration_plan, refusals)
        return refusals

    @property
    def stranded(self) -> tuple[names.ServerName, ...]:
        return self.request.stranded


class RuleViolationError(errors.RefusedError):
    """The change violates one or more change rules. The hint explains how to satisfy each rule."""

    def __init__(self, refusals: tuple[transition.Refusal, ...], hint: str = "") -> None:
        rules = ", ".join(dict.fromkeys(refusal.rule for refusal in refusals))
        causes = wording.listing((refusal.message for refusal in refusals), separator="; ")
        remedies: dict[str, str] = {}
        for refusal in refusals[: wording.NAMES_LISTED]:
            remedies.setdefault(refusal.rule, "; ".join(refusal.steps))
        hints = (f"{rule}: {remedy}" if len(remedies) > 1 else remedy for rule, remedy in remedies.items())
        super().__init__(f"refused by {rules}: {causes}", hint=hint or "; ".join(hints))
        self.refusals = refusals


class InProgressError(errors.ConflictError):
    """The change conflicts with a rollout in progress."""
