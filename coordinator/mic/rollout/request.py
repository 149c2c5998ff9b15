"""Defines a request to change the configuration (`ChangeRequest`), and the result of planning that request
(`Proposal`).
"""

import msgspec

from coordinator import errors, names
from coordinator.apitypes import base
from coordinator.apitypes import stages as stage_types
from coordinator.config import maintenance_windows, model, replica_sets, rollout_settings
from coordinator.config.changes import removal_guard, transition
from coordinator.config.migration import steps
from coordinator.host import durations
from coordinator.mic.config import document_source
from coordinator.mic.request import context
from coordinator.mic.secrets import versions
from coordinator.mic.state import migrations, rollout_record
from coordinator.propagation.protocol import restarts
from coordinator.support import wording

CONFIRM_MIN_S = 5.0  # an operator needs time to check the change
CONFIRM_MAX_S = 86400.0  # a day later, nobody remembers why the change is reverted
_DEFAULTS = stage_types.Options()


class ChangeRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The common representation of an apply, a rollback, a preparation or a plan."""

    source: base.Source
    options: stage_types.Options = _DEFAULTS
    message: str = ""
    if_revision: int = 0
    if_generation: int = 0
    if_digest: str = ""
    if_base_digest: str = ""
    dry_run: bool = False
    allow_removals: int = removal_guard.UNSAID
    steps: int = 0
    """How many migration steps to run. 0 rejects a change that needs a migration, -1 runs all steps, and a
    positive number pauses the migration after that many steps.
    """
    is_rollback: bool = False
    has_keep: bool = False
    """Whether the request sets `keep` itself. Otherwise a rollback takes it from the changes that it undoes."""
    prepare_only: bool = False
    digest: str = ""
    """The digest of the API request, which is used to recognise a retry."""
    rotations: tuple[versions.Rotation, ...] = ()
    """The secret versions to roll out, if the change rotates secrets. The change then starts from the active
    document and ignores `source`.
    """
    adopted: document_source.Prepared | None = None
    """A document that a site has kept from before a recovery. It replaces `source`, and keeps its versions of
    secrets and artifacts even if the store has lost them.
    """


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
    way: steps.Way | None = None
    """The steps of a migration, if the rules reject the change as a single step."""
    merged: migrations.Documents | None = None
    """The documents of the migration in progress, with this change included."""
    passes: bool = False
    """Whether the change is urgent and leaves the rollout in progress running."""
    staged: document_source.Prepared | None = None
    """The document of the staged rollout that the change passes, with this change included."""

    @property
    def is_unchanged(self) -> bool:
        """Whether there is nothing to commit. A change of only the source files still needs a commit, because a new
        revision must store those files.
        """
        stores_source = self.document.has_new_source and not self.request.prepare_only
        return self.plan.verdict == "unchanged" and not stores_source

    @property
    def stores_only_source(self) -> bool:
        """Whether the new revision would have the same compiled document as the active revision, and differ only in
        its source files.
        """
        return self.plan.verdict == "unchanged" and not self.is_unchanged

    @property
    def repeats_running(self) -> bool:
        """Whether the request submits the same document as the staged rollout in progress. If so, no new rollout
        starts, and the caller waits for the existing rollout.
        """
        running = self.running
        if (
            running is None
            or running.activated
            or running.migration
            or self.request.options.replace
            or self.passes
        ):
            return False
        return running.steps[0].digest == self.document.digest and bool(
            self.policy.stages or self.policy.window
        )

    @property
    def migration_steps(self) -> tuple[steps.Step, ...]:
        """Return the steps of the migration that makes the change, if a migration is needed and possible."""
        return () if self.way is None or self.way.refusals else self.way.steps

    @property
    def refusals(self) -> tuple[transition.Refusal, ...]:
        """The reasons why the change rules reject the change.

        Normally, the reasons explain why a single step is not enough. If a migration is impossible too, only the
        reasons against the migration are listed.
        """
        way, refusals = self.way, self.plan.refusals
        return steps.standing(way, refusals) if way and way.refusals else refusals

    @property
    def stranded(self) -> tuple[names.ServerName, ...]:
        return tuple(sorted(set(map(names.ServerName, self.request.options.strand))))


class RuledOutError(errors.RefusedError):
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


def check_options(request: ChangeRequest) -> None:
    """Raise `UsageError` for rollout options that are invalid regardless of the document's content."""
    options = request.options
    if request.prepare_only and (options.is_given or options.stages or options.auto_revert or options.urgent):
        raise errors.UsageError(
            "rollout options cannot be used here, because preparing or withdrawing a revision does not roll it out",
            hint="pass the options when you activate the revision with `tiercast apply --prepared`",
        )
    if options.urgent and (
        options.at_once or options.window or options.by or (options.stages and not options.stages_default)
    ):
        raise errors.UsageError(
            "--urgent cannot be combined with --now, --window, --stages or --by",
            hint="an urgent change starts immediately, one replica at a time; omit --urgent to use those options",
        )
    rollout_settings.check_stages(options.stages, lenient=options.stages_default)
    if options.window:
        maintenance_windows.Window.parse(options.window)
    rollout_settings.check_stage_time(options.stage_s)
    if options.keep < 0:
        raise errors.UsageError(f"the number of replicas to keep must not be negative, but is {options.keep}")
    if options.confirm_s and not CONFIRM_MIN_S <= options.confirm_s <= CONFIRM_MAX_S:
        raise errors.UsageError(
            f"the confirmation time must be between 5 s and 24 h, not {options.confirm_s:g} s"
        )


def policy_of(request: ChangeRequest, document: document_source.Prepared) -> rollout_record.Policy:
    """Combine the options of the request with the `rollout` section of the document. The request takes precedence,
    and a rollback ignores the document.
    """
    options = request.options
    if request.prepare_only or document.has_new_source:
        return rollout_record.Policy(respects_windows=not options.at_once, forced=options.at_once)
    settings = model.Rollout() if request.is_rollback else rollout_settings.of(document.document)
    stages, lenient = options.stages, options.stages_default
    healthy_s, keep = options.stage_s, options.keep
    if not stages:
        stages, lenient = () if options.at_once else tuple(map(str, settings.stages)), True
        healthy_s = durations.seconds(settings.stage_time) if healthy_s == _DEFAULTS.stage_s else healthy_s
        keep = settings.keep if keep == _DEFAULTS.keep else keep
    by_site = (options.by or ("" if options.at_once else settings.by)) == "site"
    policy = rollout_record.Policy(
        stages=stages or (("1", rollout_settings.REST) if by_site else ()),
        lenient=lenient,
        by_site=by_site,
        healthy_s=healthy_s,
        keep=keep,
        keep_per=options.keep_per or settings.keep_per or (replica_sets.SITE if by_site else ""),
        window=options.window or ("" if options.at_once else maintenance_windows.as_text(settings.window)),
        confirm_s=options.confirm_s,
        auto_revert=options.auto_revert or settings.auto_revert,
        respects_windows=bool(request.rotations) and not options.at_once,
        forced=options.at_once,
        from_document=bool(settings.window) and not (options.window or options.at_once),
        skip_frozen=options.skip_frozen,
    )
    if not options.urgent:
        return policy
    return msgspec.structs.replace(
        policy,
        stages=(),
        by_site=False,
        window="",
        from_document=False,
        kind=restarts.URGENT,
        respects_windows=True,
    )


def policy_of_0_2(policy: rollout_record.Policy, *, is_migration: bool) -> rollout_record.Policy:
    """Return the policy for a compatibility mode. Release 0.2.0 used no default stages for a confirmation or a
    migration, and counted replicas only across the whole system. A rollout with options that 0.2.0 lacks stays as it
    is.
    """
    if policy.by_site or policy.window:
        return policy
    stages = () if policy.lenient and (policy.confirm_s or is_migration) else policy.stages
    return msgspec.structs.replace(policy, stages=stages, keep_per=policy.keep_per or replica_sets.SYSTEM)
