"""The record of one rollout: its steps, its progress, and its outcome.

Every change is a rollout. A plain apply has one step, a staged rollout has one step per stage, and a migration
replaces its steps each time the planner produces the next document. The coordinator stores a record only if the
rollout continues after the request that started it, and keeps only the most recent such record. New fields must
come last and have a default.
"""

import enum
from collections.abc import Collection, Mapping

import msgspec

from tiercast.common import wording
from tiercast_core import names


class State(enum.StrEnum):
    """The state of a rollout."""

    RUNNING = "running"
    PAUSED = "paused"
    STOPPED = "stopped"
    """A step failed, and an operator must retry or abort."""
    ABORTED = "aborted"
    DONE = "done"


class Precondition(enum.StrEnum):
    """A condition that must hold before a step releases its revision to a server."""

    APPROVAL = "approval"
    """An operator has resumed the rollout."""
    KEEP = "keep"
    """Enough replicas of each template stay up."""
    WINDOW = "window"
    """The maintenance window of the server's site is open. Each server checks this itself."""
    DOWNLOAD = "download"
    """The affected servers have downloaded the artifacts of the revision."""


class OnFailure(enum.StrEnum):
    """What happens when a server fails during a step."""

    REPORT = "report"
    """The failure only appears in the status. The step ends as soon as its revision is active."""
    STOP = "stop"
    REVERT = "revert"


class PolicyValueSource(enum.StrEnum):
    """Where a value of a policy comes from."""

    OPTION = "option"
    DOCUMENT = "document"
    DEFAULT = "default"
    KIND = "kind"
    """The kind of the change has decided the value. For example, a rollback ignores the document's window."""


class Policy(msgspec.Struct, frozen=True, array_like=True):
    """The settings with which a change is rolled out. `rollout.rules.policy.resolve` builds the policy of a
    new change.
    """

    stages: tuple[str, ...] = ()
    lenient: bool = False
    """Whether the stages are defaults that the user did not ask for explicitly. If so, a stage that cannot be used
    for the change is dropped instead of causing an error.
    """
    by_site: bool = False
    healthy_s: float = 0.0
    keep: int = 0
    """How many replicas stay up. With 0, the replicas restart together."""
    keep_per: str = ""
    """Whether `keep` applies to each site or to the whole system. If the field is empty, `keep` replicas must stay
    up in the whole system, and (unless `keep` is 0) one at each site.
    """
    window: str = ""
    confirm_s: float = 0.0
    auto_revert: bool = False
    kind: str = ""
    """`restarts.URGENT` for an urgent change or a rollback, `restarts.REVERT` for an abort, and otherwise empty."""
    respects_windows: bool = False
    """Whether the windows of earlier changes stay in force although this change has no window. Otherwise, the change
    ends the wait of the servers that it affects and, if it is `forced`, of all others too.
    """
    forced: bool = False
    """Whether the operator passed `--now` or, in a revert, whether the confirmation has expired."""
    from_document: bool = False
    """Whether each site uses the window that the document sets for it. `window` then only describes those windows."""
    skip_frozen: bool = False
    origins: Mapping[str, PolicyValueSource] = {}
    """The origin of each setting, by its name in the `rollout` section."""
    is_of_team: bool = False
    """Whether a team's token has started the release, which therefore hurries no change of the platform."""
    is_trial: bool = False
    """Whether the release has the defaults of a change for which nobody has chosen stages; see `planning.trials`."""

    @property
    def has_replaced(self) -> bool:
        """Whether the change has ended the rollout of an earlier release without the option `--replace`."""
        return "replace" in self.origins

    @property
    def is_plain(self) -> bool:
        return not (self.stages or self.window or self.confirm_s or self.auto_revert or self.is_trial)


class Step(msgspec.Struct, frozen=True, array_like=True):
    """One step of a rollout. In each step, a set of servers is instructed to run the revision. The last step makes the
    revision active everywhere.
    """

    version: names.Version
    digest: names.Digest
    stage: str
    servers: tuple[names.ServerId, ...] = ()
    preconditions: tuple[Precondition, ...] = ()
    healthy_s: float = 0.0
    on_failure: OnFailure = OnFailure.REPORT

    @property
    def is_gradual(self) -> bool:
        """Whether servers may run the revision before it is active."""
        return Precondition.KEEP in self.preconditions


class Confirmation(msgspec.Struct, frozen=True, array_like=True):
    """The state and deadline of the confirmation that a rollout with `--confirm` requires."""

    state: str = "waiting"
    """The state of the confirmation: `waiting`, `confirmed` or `reverted`."""
    until: float = 0.0
    """The deadline in wall-clock seconds, or 0 until the first server receives the change."""
    by: str = ""


class Migration(msgspec.Struct, frozen=True, array_like=True):
    """The progress of a migration, which is a change that passes through intermediate documents. `state.migrations`
    stores the migration's start and goal documents.
    """

    goal: names.Digest
    before: names.Digest
    done: int = 0
    total: int = 0
    """The number of steps that the migration is expected to take."""
    pause_after: int = 0
    stranded: tuple[names.ServerName, ...] = ()
    """The offline servers that the migration does not wait for (`--strand`)."""
    back: bool = False
    """Whether the migration was aborted and is returning to the document that it started from."""
    is_action_done: bool | None = None
    """Whether `done` includes the step that copies the store. None until that step begins."""


class Record(msgspec.Struct, frozen=True, array_like=True):
    """The stored record of one rollout, with its steps, its progress and its outcome."""

    id: str
    author: str
    message: str
    started: float
    """When the rollout started, as Unix time."""
    base: names.Version
    """The revision that was active before the rollout. An abort restores its document."""
    policy: Policy = Policy()
    request: str = ""
    """The idempotency key of the request."""
    request_digest: str = ""
    state: State = State.RUNNING
    reason: str = ""
    """Why the rollout was paused, stopped or aborted."""
    steps: tuple[Step, ...] = ()
    step: int = 0
    """The index of the current step, or `len(steps)` when all steps are complete."""
    previous: names.Version = names.NO_VERSION
    """The revision that was active before the current one was issued. During a migration, this can be newer than
    `base`.
    """
    activated: bool = False
    """Whether the revision that is being rolled out has become the active one."""
    rollout: names.RolloutId = names.RolloutId("")
    """The id under which the revision history lists the rollout of the current revision."""
    restarts: Mapping[names.ServerId, tuple[str, ...]] = {}
    """For each server, the replica set of every role that restarts there."""
    already_failing: tuple[names.RoleName, ...] = ()
    """The roles that were failing before the change started on their server, and that have not recovered since."""
    skipped: tuple[names.ServerId, ...] = ()
    """Servers that an operator has told the rollout not to wait for."""
    released_offline: tuple[names.ServerId, ...] = ()
    """The servers that were already offline when they were instructed to run the revision. The revision cannot have
    caused their outage.
    """
    retried: bool = False
    """Whether an operator has retried the current step. If so, failed servers get time to recover."""
    confirmation: Confirmation | None = None
    migration: Migration | None = None
    last_revision: int = 0
    """The active revision when the record was last written."""
    reverted_automatically: bool = False
    ignores_window: bool = False
    """Whether an operator has allowed the remaining servers to restart at any time of day."""
    promoted: tuple[names.ServerName, ...] = ()
    """The servers on which a standby has become the active instance, which therefore restart after the other
    instances. The list is fixed when the steps are chosen, so that the restart order does not change.
    """
    exempt: tuple[names.ServerId, ...] = ()
    """Servers that an operator has allowed to restart in their maintenance window even if that violates `--keep`."""
    first_revision: int = 0
    """The revision with which the rollout began, if another change has since given the rollout a new revision."""
    activated_as: int = 0
    """The revision that the rollout activated, if another change has since replaced that revision."""
    last_replicas: tuple[names.ServerId, ...] = ()
    """The servers that do not wait for the offline replicas of their site, as the plan has announced."""
    earlier_revisions: tuple[int, ...] = ()
    """The prepared revisions that the rollout had before other changes passed it."""
    owing: tuple[names.ServerName, ...] = ()
    """In an owed release, the servers that have yet to start the release and stay healthy."""
    is_replaced: bool = False
    """In an owed release, whether later changes have overwritten all its values."""
    applications: tuple[str, ...] = ()
    """The applications that take part in the release, or nothing for the whole system."""
    changes_shared_part: bool = False
    """Whether the release changes the document outside the sections of its applications."""
    switches_calls: bool = False
    """Whether two applications on different servers of a site must switch to a new address or port together."""
    skipped_until_start: tuple[names.ServerId, ...] = ()
    """Servers whose window an operator has told the rollout not to wait for. They are monitored once they restart."""
    is_paused_for_clients: bool = False
    """Whether a migration has paused itself, because clients still use an address that its next step closes."""

    @property
    def finishes_begun_sites(self) -> bool:
        """Whether a site that has begun the rollout finishes it during a pause."""
        return self.policy.by_site or self.switches_calls

    @property
    def is_system_wide(self) -> bool:
        """Whether the rollout needs the target for itself, so that no application can be released concurrently."""
        return self.migration is not None or self.awaits_confirmation

    @property
    def in_progress(self) -> bool:
        return self.state not in {State.DONE, State.ABORTED}

    @property
    def is_halted(self) -> bool:
        """Whether the rollout waits for an operator, because it is paused or has stopped."""
        return self.state in {State.PAUSED, State.STOPPED}

    @property
    def has_stopped(self) -> bool:
        """Whether the release has stopped after a failure, so that its fix or a rollback may replace it."""
        return self.state is State.STOPPED and not self.is_system_wide

    @property
    def is_on_trial(self) -> bool:
        """Whether the release is going through the default stages, so that the next release may replace it."""
        return self.state is State.RUNNING and self.policy.is_trial

    @property
    def yields_to_rollback(self) -> bool:
        """Whether a plain rollback withdraws the release while it is staged."""
        return self.has_stopped or self.is_on_trial

    @property
    def current(self) -> Step | None:
        return self.steps[self.step] if self.step < len(self.steps) else None

    @property
    def version(self) -> names.Version:
        """The version that is being rolled out. If a migration has not issued a revision yet, this is the version
        from which the migration started.
        """
        return self.steps[0].version if self.steps else self.base

    @property
    def first_version(self) -> names.Version:
        """The version with which the rollout began. It determines the order of the servers."""
        return names.Version(self.version.generation, self.first_revision or self.version.revision)

    @property
    def own_revision(self) -> int:
        """The revision that differs from the one before it only by the rollout's change."""
        return self.activated_as or self.version.revision

    @property
    def name(self) -> str:
        """The release's revision for a message. `--revision` takes `first_version`, which no other release shares."""
        return wording.revision(self.own_revision, self.first_revision)

    def has_other_applications(self, applications: Collection[str]) -> bool:
        """Return whether the release names an application that is not among `applications`. No names stand for all."""
        return bool(applications) and not set(self.applications).issubset(applications)

    def is_contained_in(self, version: names.Version) -> bool:
        """Return whether a revision contains the rollout's change."""
        own = names.Version(self.version.generation, self.own_revision)
        if version.generation == own.generation and version.revision in self.earlier_revisions:
            return True
        return version >= own if self.activated else version == own

    @property
    def is_staged(self) -> bool:
        """Whether the rollout distributes its revision in advance and activates it only in a later step."""
        return any(step.preconditions for step in self.steps)

    @property
    def servers(self) -> tuple[names.ServerId, ...]:
        """The servers that the revision affects."""
        return tuple(server for step in self.steps for server in step.servers)

    @property
    def restarts_together(self) -> bool:
        """Whether all affected servers must restart at the same time in their maintenance window, because the
        change cannot be rolled out in stages.
        """
        return self.is_staged and not self.steps[-1].is_gradual

    @property
    def is_replaceable(self) -> bool:
        """Whether a new change may replace this rollout. For that, the rollout's revision must already be active,
        and the servers must only be waiting for their maintenance windows.
        """
        is_guarded = (self.policy.auto_revert and not self.policy.is_trial) or self.is_system_wide
        return self.state is State.RUNNING and self.activated and not (is_guarded or self.restarts_together)

    @property
    def awaits_confirmation(self) -> bool:
        return self.confirmation is not None and self.confirmation.state == "waiting"


def with_state(record: Record, state: State, reason: str = "") -> Record:
    """Return a copy of the rollout record with a new state and reason."""
    return msgspec.structs.replace(record, state=state, reason=reason, retried=False, is_paused_for_clients=False)


def mark_aborted(record: Record, reason: str) -> Record:
    """Return a copy of the rollout record that is marked as aborted. If the rollout was awaiting confirmation, the
    confirmation is marked as reverted.
    """
    confirmation = Confirmation("reverted", record.confirmation.until) if record.confirmation else None
    if record.awaits_confirmation:
        record = msgspec.structs.replace(record, confirmation=confirmation)
    return with_state(record, State.ABORTED, reason)


def with_migration(record: Record, **changes: object) -> Record:
    """Return the record with the given fields of its migration replaced."""
    assert record.migration is not None
    return msgspec.structs.replace(record, migration=msgspec.structs.replace(record.migration, **changes))


def advance_step(record: Record) -> Record:
    """Return a copy of the rollout record that has moved on to its next step. The rollout is paused if that step
    needs an operator's approval.
    """
    record = msgspec.structs.replace(record, step=record.step + 1, retried=False)
    if record.current is not None and Precondition.APPROVAL in record.current.preconditions:
        reason = "all listed stages are healthy, and the remaining servers need your approval"
        if not (passed := record.steps[record.step - 1]).servers:
            reason = (
                f"no server of stage {passed.stage} has tested the release, so the remaining servers need your approval"
            )
        return with_state(record, State.PAUSED, reason)
    return record


def after_migration_step(record: Record) -> Record:
    """Record that another step of the migration is complete. Pause the migration if it has run as many steps as
    the operator requested.
    """
    migration = record.migration
    assert migration is not None
    done = migration.done + 1
    record = with_migration(record, done=done, total=max(migration.total, done))
    return with_state(record, State.PAUSED) if migration.pause_after == done < migration.total else record


def finished_if_complete(record: Record, active: names.Digest) -> Record:
    """End the rollout if nothing is left to do. `active` is the digest of the active document."""
    if not record.in_progress or record.current is not None or record.awaits_confirmation:
        return record
    if not is_final_document_active(record, active):
        return record
    if record.migration is not None and record.migration.back:
        return with_state(record, State.ABORTED, record.reason)
    return with_state(record, State.DONE)


def is_final_document_active(record: Record, active: names.Digest) -> bool:
    """Return whether the active document is the rollout's final document."""
    migration = record.migration
    return migration is None or active == (migration.before if migration.back else migration.goal)
