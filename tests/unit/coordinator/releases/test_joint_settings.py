"""The settings of a joint release protect each application at least as well as its own."""

import pytest

from coordinator.releases.rollout.rules import cohorts, joint_settings
from tiercast_core.document import model

MEMBERS = [
    cohorts.AffectedServer(
        f"id-{site}{server}", f"{site}{server}", site, True, labels={"ring": "pilot"} if site == "a" else {}
    )
    for site in "abcde"
    for server in "12"
]


def combine(shop, signs):
    return joint_settings.combine({"shop": model.Rollout(**shop), "signs": model.Rollout(**signs)}, MEMBERS)


def stages(text):
    listed, _, by = text.partition(" by ")
    return {"stages": tuple(filter(None, listed.split(","))), "by": by or "server"}


@pytest.mark.parametrize(
    ("shop", "signs", "expected"),
    [
        ("site:a,rest", "", "site:a,rest"),
        ("site:a,rest", "site:a,site:b,rest", "site:a,site:b,rest"),
        ("site:a,rest", "label:ring=pilot,rest", "site:a,label:ring=pilot,rest"),
        ("site:a,rest", "server:a2,rest", "server:a2,site:a,rest"),
        ("site:a,rest", "50%,rest", "site:a,50%,rest"),
        ("site:b,rest", "1,rest", "server:b1,site:b,rest"),
        ("50%,rest", "1,3,rest", "1,3,50%,rest"),
        ("site:a", "server:a1,rest", "server:a1,site:a"),
        ("site:a,rest by site", "label:ring=pilot,rest", "site:a,label:ring=pilot,rest"),
        ("site:a,rest", "site:b,rest", None),
        ("site:a,site:b,rest", "site:a,site:c,rest", None),
        ("site:a,site:b,rest", "3,rest", None),
        ("site:a", "site:a,site:b,rest", None),
        ("site:a,rest by site", "server:a1,rest", None),
        (" by site", "1,rest", None),
    ],
)
def test_the_stages_let_no_application_get_ahead_of_its_own(shop, signs, expected):
    section, contradictions = combine(stages(shop), stages(signs))
    assert (None if "stages" in contradictions else ",".join(section.stages)) == expected


def test_the_strictest_keep_stage_time_and_revert_apply():
    section, contradictions = combine(
        {"keep": 2, "keep_per": "site", "stages": ("1", "rest"), "stage_time": "90s"},
        {"keep": 0, "auto_revert": True, "stage_time": "2m"},
    )
    assert (section.keep, section.keep_per, section.stage_time, section.auto_revert) == (
        2,
        "site",
        "2m",
        True,
    )
    assert not contradictions


@pytest.mark.parametrize(("keep", "contradictions"), [(1, []), (2, ["keep_per"])])
def test_keep_per_system_fits_only_with_one_replica_per_site(keep, contradictions):
    result = combine({"keep_per": "system"}, {"keep_per": "site", "keep": keep})
    assert list(result.contradictions) == contradictions


def test_applications_that_all_count_replicas_in_the_whole_system_do_not_contradict_each_other():
    section, contradictions = combine({"keep_per": "system"}, {"keep_per": "system", "keep": 2})
    assert (section.keep_per, contradictions) == ("system", {})
