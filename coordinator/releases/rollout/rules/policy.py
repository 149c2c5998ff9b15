"""Resolves the rollout policy of a change from its kind, its options and the document's `rollout` section.

`resolve` is pure, it is the only function that builds the policy of a new change, and nothing rewrites its result.
Each setting is resolved on its own: an option replaces the document's value, which replaces the default. The kind of
the change can fix a value, and the policy records the origin of every value.
"""

import enum
from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from coordinator.state.rollout_record import Policy, PolicyValueSource
from tiercast import errors
from tiercast.api import staged_changes
from tiercast.api import stages as stage_types
from tiercast.common import durations, limits, wording
from tiercast_core.document import maintenance_windows, model, replica_sets, rollout_settings
from tiercast_core.propagation.protocol import objects, restarts

CONFIRM_MIN_S = 5.0  # an operator needs time to check the change
CONFIRM_MAX_S = 86400.0  # a day later, nobody remembers why the change is reverted
ONE_CANARY = ("1", rollout_settings.REST)
MANY_SITES = 30  # with fewer sites, a stage of 10% would add too few to be worth its time

_DEFAULTS = model.Rollout()


class Kind(enum.StrEnum):
    """The reason for a new revision."""

    APPLY = "apply"
    PREPARE = "prepare"
    SOURCE = "source"
    """An apply that changes only the source text, and therefore no role."""
    ROTATION = "rotation"
    """New versions of secrets."""
    ROLLBACK = "rollback"
    ADOPTION = "adoption"
    """A revision that a site has kept from before a recovery."""
    UPGRADE = "upgrade"
    UPGRADE_ROLLBACK = "upgrade rollback"
    REFRESH = "refresh"
    """The replacement of outdated worker processes. It has no stages, which would block other changes for days, and a
    revert could not bring the old processes back.
    """
    ABORT = "abort"
    """An abort by an operator, or an automatic revert after a failure."""
    DEADLINE = "deadline"
    """The revert of a change that was not confirmed in time."""


REVERTS = frozenset({Kind.ABORT, Kind.DEADLINE})
UNDOS = REVERTS | {Kind.ROLLBACK}
"""The kinds that restore an earlier document. They ignore that document's stages, window and auto-revert."""


class Trial(msgspec.Struct, frozen=True, kw_only=True):
    """What the default stages must know about a change of running programs."""

    sites: int
    restarts: bool
    """Whether a program starts or restarts. Otherwise, all of them reload."""
    may_revert: bool
    """Whether a failure may revert the change although nobody has asked for that."""


class Situation(msgspec.Struct, frozen=True, kw_only=True):
    """The facts about the running system on which a policy depends."""

    undone: objects.MinReadyReplicas = objects.MinReadyReplicas()
    """The `keep` of the changes that an undo takes back, or that servers still owe."""
    awaited_window: str = ""
    """A window for which connected servers are waiting."""
    site_windows: frozenset[str] = frozenset()
    """The window of each affected site, if any site of the active or the new document has its own window."""
    passes_rollout: bool = False
    """Whether the change takes effect while the rollout in progress continues."""
    joins_migration: bool = False
    """Whether the change is merged into the migration in progress."""
    is_irreversible: bool = False
    """Whether the change is a migration with a step that cannot be reverted."""
    affects_service: bool = True
    """Whether the change affects a server that already runs a role."""
    restores_untried: bool = False
    """Whether the change is a rollback to a revision with a release that is waiting, and that no server has started."""
    is_pin_or_rotation: bool = False
    """Whether the change passes the rollout as an owed release, which can be reverted."""
    replaces_release: bool = False
    """Whether the change replaces the rollout in progress without the option `--replace`."""
    leaves_halted_release: bool = False
    """Whether `--replace` leaves a paused or stopped joint release in force, for the sake of other applications."""
    is_of_team: bool = False
    """Whether only the scope `deploy:NAME` allows the change."""
    overruled_teams: tuple[str, ...] = ()
    """The applications with a grant that alone ask for `auto_revert`, although the change is not only theirs."""
    trial: Trial | None = None
    """Set if the change is one that gets the default stages, unless its options or its document say otherwise."""


AT_REST = Situation()
"""A system in which no other change is in progress or waiting."""


class _Setting[Value](NamedTuple):
    value: Value
    origin: PolicyValueSource


class _Inputs(msgspec.Struct, frozen=True):
    kind: Kind
    options: stage_types.Options
    document: model.Document
    section: model.Rollout
    """The document's `rollout` section."""
    situation: Situation

    @property
    def ends_all_waits(self) -> bool:
        """Whether the change ends every wait for a window or for a busy program."""
        if self.kind is Kind.UPGRADE_ROLLBACK:
            return self.options.at_once or not (self.options.window or self.options.by)
        return self.options.at_once or self.kind is Kind.DEADLINE

    @property
    def leaves_untried_waiting(self) -> bool:
        """Whether a rollback must not start a release ahead of its window, because no server has tried the release."""
        return self.situation.restores_untried and not self.options.at_once

    @property
    def trial(self) -> Trial | None:
        """The trial of the change, if nobody has chosen another way to roll it out."""
        options, situation = self.options, self.situation
        has_stages = options.stages or self.section.stages or (options.by or self.section.by) == "site"
        is_chosen = options.at_once or options.urgent or options.confirm_s or (has_stages and not options.has_no_stages)
        return None if is_chosen or situation.passes_rollout or situation.joins_migration else situation.trial

    @property
    def schedule_override(self) -> PolicyValueSource | None:
        """What sets the document's stages and window aside, or None if they apply."""
        if self.options.at_once or self.options.urgent:
            return PolicyValueSource.OPTION
        return PolicyValueSource.KIND if self.kind in UNDOS or self.ends_all_waits else None


def check_options(kind: Kind, options: stage_types.Options) -> None:
    """Raise `UsageError` for options that are invalid, or that this kind of change cannot honour."""
    is_tuned = options.keep not in {None, _DEFAULTS.keep} or options.keep_per
    is_rolled_out = options.is_given or options.stages or options.auto_revert or options.urgent
    if kind is Kind.PREPARE and (is_rolled_out or is_tuned):
        raise errors.UsageError(
            "rollout options cannot be used here, because preparing or withdrawing a revision does not roll it out",
            hint="pass the options when you activate the revision with `tiercast apply --prepared`",
        )
    if options.urgent and (options.at_once or options.window or options.by or options.has_own_stages):
        raise errors.UsageError(
            "--urgent cannot be combined with --now, --window, --stages or --by",
            hint="an urgent change starts immediately, one replica at a time; omit --urgent to use those options",
        )
    if not options.has_no_stages:
        rollout_settings.check_stages(options.stages, lenient=options.stages_default)
    if options.window:
        maintenance_windows.Window.parse(options.window)
    if options.stage_s is not None:
        rollout_settings.check_stage_time(options.stage_s)
    if options.keep is not None and options.keep < 0:
        raise errors.UsageError(f"the number of replicas to keep must not be negative, but is {options.keep}")
    if options.confirm_s and not CONFIRM_MIN_S <= options.confirm_s <= CONFIRM_MAX_S:
        raise errors.UsageError(f"the confirmation time must be between 5 s and 24 h, not {options.confirm_s:g} s")


def resolve(
    kind: Kind, options: stage_types.Options, document: model.Document, situation: Situation = AT_REST
) -> Policy:
    """Return the policy of a change to `document`. Raises the errors of `check_options`."""
    check_options(kind, options)
    if kind in {
        Kind.PREPARE,
        Kind.SOURCE,
    }:  # no role changes, but --now still ends the wait for earlier changes
        return Policy(respects_windows=not options.at_once, forced=options.at_once)
    given = _Inputs(kind, options, document, rollout_settings.of_document(document), situation)
    by, window = _resolve_batch_unit(given), _resolve_window(given)
    is_site = by.value == "site"
    stages = _resolve_stages(given, by_site=is_site)
    is_gradual = bool(stages.value or window.value)
    keep = _resolve_keep(given, is_gradual=is_gradual)
    keep_per = _resolve_keep_per(given)
    stage_time, auto_revert = _resolve_stage_time(given), _resolve_auto_revert(given)
    return Policy(
        stages=stages.value,
        lenient=not options.has_own_stages,
        by_site=is_site,
        healthy_s=stage_time.value,
        keep=keep.value,
        keep_per=keep_per.value,
        window=window.value,
        confirm_s=options.confirm_s,
        auto_revert=auto_revert.value,
        kind=_restart_kind(given, is_gradual=is_gradual),
        respects_windows=_respects_windows(given),
        forced=given.ends_all_waits,
        from_document=window.origin is PolicyValueSource.DOCUMENT,
        skip_frozen=options.skip_frozen,
        is_of_team=situation.is_of_team,
        is_trial=given.trial is not None,
        origins={
            "stages": stages.origin,
            "by": by.origin,
            "stage_time": stage_time.origin,
            "keep": keep.origin,
            "keep_per": keep_per.origin,
            "window": window.origin,
            "confirm": PolicyValueSource.OPTION if options.confirm_s else PolicyValueSource.DEFAULT,
            "auto_revert": auto_revert.origin,
            **({"replace": PolicyValueSource.DOCUMENT} if situation.replaces_release else {}),
        },
    )


def settings(policy: Policy) -> Iterator[tuple[str, str, PolicyValueSource]]:
    """Yield the name, the value as a user would write it, and the origin of each setting. An empty value means none."""
    values = {
        "stages": ",".join(policy.stages),
        "by": "site" if policy.by_site else "server",
        "stage_time": durations.format_duration(policy.healthy_s),
        "keep": str(policy.keep),
        "keep_per": policy.keep_per,
        "window": policy.window,
        "confirm": durations.format_duration(policy.confirm_s) if policy.confirm_s else "",
        "auto_revert": "true" if policy.auto_revert else "false",
    }
    return ((name, values[name], origin) for name, origin in policy.origins.items() if name in values)


def unused_setting_warnings(kind: Kind, policy: Policy, situation: Situation) -> Iterator[str]:
    """Yield a message for each safety setting of the document that this change cannot use, although the user has not
    asked to set it aside.
    """
    unused: tuple[str, ...] = ("stages", "auto_revert")
    if situation.joins_migration:
        cause = "the change joins the migration in progress"
    elif situation.passes_rollout and situation.affects_service:
        cause = "the change passes the rollout in progress"
    elif situation.is_irreversible:
        cause = "a step of the migration cannot be reverted"
    elif situation.overruled_teams:
        unused = ("auto_revert",)
        teams = wording.listing(situation.overruled_teams)
        cause = (
            f"only {teams} asks for it, and a team cannot undo more than its own section; pass --auto-revert to use it"
        )
    else:
        return
    for name in () if kind in UNDOS else unused:
        if policy.origins.get(name) is PolicyValueSource.KIND:
            yield f"the setting `{name}` does not apply, because {cause}"


def keep_of(document: model.Document) -> objects.MinReadyReplicas:
    """Return the `keep` of a document."""
    section = rollout_settings.of_document(document)
    return objects.MinReadyReplicas(
        section.keep, section.keep_per or (replica_sets.SITE if section.by == "site" else "")
    )


def _from_document[Value](value: Value, default: Value, override: PolicyValueSource | None = None) -> _Setting[Value]:
    """Return the document's value of a setting, unless `override` sets that value aside."""
    if value == default:
        return _Setting(default, PolicyValueSource.DEFAULT)
    return _Setting(value, PolicyValueSource.DOCUMENT) if override is None else _Setting(default, override)


def _resolve_batch_unit(given: _Inputs) -> _Setting[str]:
    if given.options.by:
        return _Setting(given.options.by, PolicyValueSource.OPTION)
    return _from_document(str(given.section.by), _DEFAULTS.by, given.schedule_override)


def _resolve_stages(given: _Inputs, *, by_site: bool) -> _Setting[tuple[str, ...]]:
    options, situation = given.options, given.situation
    if options.has_no_stages:
        return _Setting((), PolicyValueSource.OPTION)
    if options.has_own_stages:
        return _Setting(options.stages, PolicyValueSource.OPTION)
    if given.trial is not None:
        is_large = given.trial.sites >= MANY_SITES
        return _Setting(staged_changes.STAGES if is_large else ONE_CANARY, PolicyValueSource.DEFAULT)
    if given.kind is Kind.REFRESH:
        return _Setting((), PolicyValueSource.DEFAULT)
    stages: _Setting[tuple[str, ...]]
    if options.stages and not (options.at_once or options.urgent):
        stages = _Setting(options.stages, PolicyValueSource.OPTION)
    else:
        stages = _from_document(tuple(map(str, given.section.stages)), (), given.schedule_override)
    if not stages.value and (by_site or (given.kind is Kind.UPGRADE and not given.ends_all_waits)):
        stages = _Setting(ONE_CANARY, PolicyValueSource.DEFAULT)
    if stages.value and (situation.joins_migration or situation.passes_rollout):
        return _Setting((), PolicyValueSource.KIND)
    return stages


def _resolve_stage_time(given: _Inputs) -> _Setting[float]:
    if given.options.stage_s is not None:
        return _Setting(given.options.stage_s, PolicyValueSource.OPTION)
    written = durations.parse_seconds(given.section.stage_time)
    default = durations.parse_seconds(_DEFAULTS.stage_time)
    if written == default and given.trial is not None and given.trial.restarts:
        return _Setting(limits.PROBATION_S, PolicyValueSource.DEFAULT)
    return _from_document(written, default, PolicyValueSource.KIND if given.kind in UNDOS else None)


def _resolve_window(given: _Inputs) -> _Setting[str]:
    if given.options.window:
        return _Setting(given.options.window, PolicyValueSource.OPTION)
    common, situation = given.section.window, given.situation
    written = maintenance_windows.PER_SITE if situation.site_windows - {common} else common
    if written or given.schedule_override or given.kind is not Kind.ROTATION:
        return _from_document(written, "", given.schedule_override)
    if situation.awaited_window and not maintenance_windows.has_site_windows(given.document):
        # A rotation shows no plan, so it waits as long as the servers do unless it is asked not to.
        return _Setting(situation.awaited_window, PolicyValueSource.KIND)
    return _Setting("", PolicyValueSource.DEFAULT)


def _resolve_keep(given: _Inputs, *, is_gradual: bool) -> _Setting[int]:
    options = given.options
    if options.keep is not None:
        return _Setting(options.keep, PolicyValueSource.OPTION)
    asks_for_turns = is_gradual or options.urgent or bool(options.keep_per) or given.situation.is_pin_or_rotation
    if options.at_once and not asks_for_turns:
        return _Setting(0, PolicyValueSource.OPTION)
    if given.kind in UNDOS and given.situation.undone.replicas:
        return _Setting(given.situation.undone.replicas, PolicyValueSource.KIND)
    if given.kind is Kind.UPGRADE_ROLLBACK and not given.section.keep:  # the changes that servers owe still take turns
        return _Setting(_DEFAULTS.keep, PolicyValueSource.KIND)
    return _from_document(given.section.keep, _DEFAULTS.keep)


def _resolve_keep_per(given: _Inputs) -> _Setting[str]:
    options, undone = given.options, given.situation.undone
    if options.keep_per:
        return _Setting(options.keep_per, PolicyValueSource.OPTION)
    if given.kind in UNDOS and undone.replicas and not options.by:
        if undone.per:
            return _Setting(undone.per, PolicyValueSource.KIND)
    elif given.section.keep_per:
        return _Setting(given.section.keep_per, PolicyValueSource.DOCUMENT)
    elif (options.by or given.section.by) == "site":
        return _Setting(replica_sets.SITE, PolicyValueSource.DEFAULT)
    return _Setting("", PolicyValueSource.DEFAULT)


def _resolve_auto_revert(given: _Inputs) -> _Setting[bool]:
    if given.options.auto_revert:
        return _Setting(value=True, origin=PolicyValueSource.OPTION)
    situation = given.situation
    has_no_record = situation.passes_rollout and not situation.is_pin_or_rotation
    cannot_revert = (
        has_no_record or situation.joins_migration or situation.is_irreversible or bool(situation.overruled_teams)
    )
    override = PolicyValueSource.KIND if cannot_revert or given.kind in {*UNDOS, Kind.REFRESH} else None
    if given.trial is not None and given.trial.may_revert and not (override or given.section.auto_revert):
        return _Setting(value=True, origin=PolicyValueSource.DEFAULT)
    return _from_document(given.section.auto_revert, _DEFAULTS.auto_revert, override)


def _restart_kind(given: _Inputs, *, is_gradual: bool) -> str:
    if given.kind in REVERTS:
        return restarts.REVERT
    is_immediate_rollback = given.kind is Kind.ROLLBACK and not is_gradual
    if (
        is_immediate_rollback
        and given.leaves_untried_waiting
        and not (given.options.urgent or given.options.skip_frozen)
    ):
        return restarts.REVERT  # only the servers that have started the undone changes restart immediately
    overrides_halt = given.options.at_once and given.situation.leaves_halted_release and not is_gradual
    return restarts.URGENT if given.options.urgent or is_immediate_rollback or overrides_halt else ""


def _respects_windows(given: _Inputs) -> bool:
    """Return whether the change leaves the windows of earlier changes in force; see `Policy.respects_windows`."""
    if given.options.urgent or given.situation.passes_rollout or given.kind in REVERTS:
        return True
    if given.leaves_untried_waiting:
        return True
    if given.schedule_override:
        return False
    return given.kind in {Kind.ROTATION, Kind.REFRESH} or maintenance_windows.has_site_windows(given.document)
