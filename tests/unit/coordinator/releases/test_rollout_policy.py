"""The policy for every combination of the kind of a change, its options and the document's settings."""

import itertools

import msgspec
import pytest

from coordinator.releases.rollout.rules import policy
from coordinator.releases.rollout.rules.policy import Kind, Situation
from tests.support import branches
from tiercast import errors
from tiercast.api import stages
from tiercast_core.document import maintenance_windows, model
from tiercast_core.propagation.protocol.objects import MinReadyReplicas

NIGHT, SUNDAY = "22:00-05:00", "Sun 02:00-06:00"
WRITTEN = {
    "stages": ("site:a", "rest"),
    "by": "site",
    "stage_time": "10m",
    "keep": 2,
    "keep_per": "site",
    "window": NIGHT,
    "auto_revert": True,
}
SECTIONS = [None, WRITTEN, *({name: value} for name, value in WRITTEN.items())]
CHOICES = [
    [{}, {"stages": ("3", "rest")}, {"stages": ("3", "rest"), "stages_default": True}],
    [{}, {"at_once": True}, {"urgent": True}],
    [{}, {"by": "server"}],  # these three equal the defaults, and must still replace the document's values
    [{}, {"stage_s": 30.0}],
    [{}, {"keep": 1}],
    [{}, {"keep_per": "system"}],
    [{}, {"window": SUNDAY}],
    [{}, {"confirm_s": 60.0}],
    [{}, {"auto_revert": True}],
]
OPTIONS = [
    stages.Options(**{name: value for part in parts for name, value in part.items()})
    for parts in itertools.product(*CHOICES)
]
UNDOS = {Kind.ROLLBACK, Kind.ABORT, Kind.DEADLINE}
PLAIN = branches.document()


def document(section):
    return msgspec.structs.replace(PLAIN, rollout=None if section is None else model.Rollout(**section))


def resolved(kind=Kind.APPLY, section=None, situation=policy.AT_REST, **options):
    return policy.resolve(kind, stages.Options(**options), document(section), situation)


def is_rejected(kind, options):
    is_gradual = options.by or options.window or (options.stages and not options.stages_default)
    # A released client may send the former defaults of `keep` and `stage_s` with every request.
    has_options = msgspec.structs.replace(options, at_once=False, keep=None, stage_s=None) != stages.Options()
    return (kind is Kind.PREPARE and has_options) or bool(options.urgent and is_gradual)


def expected(kind, options, section):
    """Return the value and the origin of each setting, as the manual describes them."""
    written, is_hurried = section or {}, options.at_once or options.urgent
    starts_now = kind in UNDOS or (kind is Kind.UPGRADE_ROLLBACK and not (options.window or options.by))
    unscheduled = "option" if is_hurried else "kind" if starts_now else None
    undone = "kind" if kind in UNDOS else None

    def merged(option, name, default, set_aside=None, value=None):
        if option:
            return option, "option"
        if name not in written:
            return default, "default"
        return (default, set_aside) if set_aside else (value or written[name], "document")

    is_refresh = kind is Kind.REFRESH  # has neither default stages nor a default revert
    given_stages = () if options.stages_default and (is_hurried or is_refresh) else options.stages
    result = {
        "stages": merged(given_stages, "stages", (), unscheduled),
        "by": merged(options.by, "by", "server", unscheduled),
        "stage_time": merged(options.stage_s, "stage_time", 30.0, undone, 600.0),
        "window": merged(options.window, "window", "", unscheduled),
        "confirm": merged(options.confirm_s, "confirm", 0.0),
        "auto_revert": merged(options.auto_revert, "auto_revert", False, "kind" if is_refresh else undone),
        "keep_per": merged(options.keep_per, "keep_per", "site" if "by" in written and not options.by else ""),
    }
    if is_refresh and not given_stages:
        result["stages"] = (), "default"
    elif not result["stages"][0] and (result["by"][0] == "site" or (kind is Kind.UPGRADE and not options.at_once)):
        result["stages"] = ("1", "rest"), "default"
    wants_turns = result["stages"][0] or result["window"][0] or options.urgent or options.keep_per
    if options.keep or (options.at_once and not wants_turns):
        result["keep"] = options.keep or 0, "option"
    else:
        result["keep"] = merged(None, "keep", 1)
    return result


def actual(result):
    values = {
        "stages": result.stages,
        "by": "site" if result.by_site else "server",
        "stage_time": result.healthy_s,
        "keep": result.keep,
        "keep_per": result.keep_per,
        "window": result.window,
        "confirm": result.confirm_s,
        "auto_revert": result.auto_revert,
    }
    return {name: (value, result.origins[name]) for name, value in values.items()}


@pytest.mark.parametrize("kind", Kind)
def test_every_setting_is_honoured_or_rejected(kind):
    for section in SECTIONS:
        wanted = document(section)
        for options in OPTIONS:
            if is_rejected(kind, options):
                with pytest.raises(errors.UsageError):
                    policy.resolve(kind, options, wanted)
                continue
            result = policy.resolve(kind, options, wanted)
            if kind in {Kind.PREPARE, Kind.SOURCE}:  # no role changes
                assert (result.is_plain, result.keep, result.forced) == (True, 0, options.at_once)
            else:
                assert actual(result) == expected(kind, options, section), (options, section)


@pytest.mark.parametrize(
    ("kind", "options", "restart_kind", "respects_windows", "forced"),
    [
        (Kind.APPLY, {}, "", False, False),
        (Kind.APPLY, {"at_once": True}, "", False, True),
        (Kind.APPLY, {"urgent": True}, "urgent", True, False),
        (Kind.PREPARE, {}, "", True, False),
        (Kind.SOURCE, {}, "", True, False),
        (Kind.SOURCE, {"at_once": True}, "", False, True),
        (Kind.ROTATION, {}, "", True, False),
        (Kind.ROTATION, {"at_once": True}, "", False, True),
        (Kind.ROLLBACK, {}, "urgent", False, False),
        (Kind.ROLLBACK, {"urgent": True}, "urgent", True, False),
        (Kind.ROLLBACK, {"at_once": True}, "urgent", False, True),
        (Kind.ROLLBACK, {"window": NIGHT}, "", False, False),
        (Kind.ADOPTION, {}, "", False, False),
        (Kind.UPGRADE, {}, "", False, False),
        (Kind.UPGRADE_ROLLBACK, {}, "", False, True),
        (Kind.UPGRADE_ROLLBACK, {"window": NIGHT}, "", False, False),
        (Kind.ABORT, {}, "revert", True, False),
        (Kind.DEADLINE, {}, "revert", True, True),
    ],
)
def test_the_kind_decides_what_happens_to_waiting_changes(kind, options, restart_kind, respects_windows, forced):
    result = resolved(kind, **options)
    assert (result.kind, result.respects_windows, result.forced) == (restart_kind, respects_windows, forced)


@pytest.mark.parametrize(
    ("kind", "section", "situation", "options", "name", "setting"),
    [
        (Kind.ROLLBACK, {"keep": 2}, Situation(undone=MinReadyReplicas(3, "system")), {}, "keep", (3, "kind")),
        (Kind.ABORT, None, Situation(undone=MinReadyReplicas(3, "system")), {}, "keep_per", ("system", "kind")),
        (Kind.ROLLBACK, None, Situation(undone=MinReadyReplicas(3)), {"stages": ("1",)}, "keep", (3, "kind")),
        (Kind.ROLLBACK, None, Situation(undone=MinReadyReplicas(3)), {"keep": 0}, "keep", (0, "option")),
        (Kind.ROLLBACK, None, Situation(undone=MinReadyReplicas(3)), {"at_once": True}, "keep", (0, "option")),
        (Kind.APPLY, {"keep": 0}, Situation(), {"urgent": True}, "keep", (0, "document")),
        (Kind.APPLY, None, Situation(), {"by": "site"}, "keep_per", ("site", "default")),
        (Kind.UPGRADE_ROLLBACK, {"keep": 0}, Situation(), {}, "keep", (1, "kind")),
        (Kind.ROTATION, None, Situation(awaited_window=NIGHT), {}, "window", (NIGHT, "kind")),
        (Kind.ROTATION, None, Situation(awaited_window=NIGHT), {"urgent": True}, "window", ("", "default")),
        (
            Kind.APPLY,
            None,
            Situation(site_windows=frozenset({SUNDAY})),
            {},
            "window",
            (maintenance_windows.PER_SITE, "document"),
        ),
        (Kind.APPLY, WRITTEN, Situation(site_windows=frozenset({NIGHT})), {}, "window", (NIGHT, "document")),
    ],
)
def test_the_state_of_the_system_supplies_some_values(kind, section, situation, options, name, setting):
    assert actual(resolved(kind, section, situation, **options))[name] == setting


@pytest.mark.parametrize(
    ("situation", "options", "names"),
    [
        (Situation(), {}, []),
        (Situation(is_irreversible=True), {}, ["auto_revert"]),
        (Situation(passes_rollout=True), {"urgent": True}, ["auto_revert"]),
        (Situation(joins_migration=True), {}, ["stages", "auto_revert"]),
    ],
)
def test_a_safety_setting_that_cannot_apply_causes_a_warning(situation, options, names):
    warnings = policy.unused_setting_warnings(
        Kind.APPLY, resolved(Kind.APPLY, WRITTEN, situation, **options), situation
    )
    assert [warning.split("`")[1] for warning in warnings] == names
