"""`runs_with` places a template beside the roles of another, and `count` takes a variable and 0."""

import json

import pytest

from tests.support import source_documents, team_documents
from tests.support.team_documents import (
    TEMPLATES,
    branch_roles,
    check,
    compiled,
    errors,
    only_error,
    params,
    roles,
    section,
    templates,
)
from tiercast_core.document import application_parts, reading

PROGRAM = "type: process, params: {user: signs, command: [x]}"
MIGRATE = templates(
    "migrate: {type: process, runs_with: signs, params: {user: signs, command: [migrate], ready: {done: true}}}"
)
AFTER_MIGRATE = params("start_after: [migrate]")
STANDBY = params("{standby: [signs], synced: ['true']}")


def test_a_migration_step_runs_before_each_role_and_changes_only_its_application():
    placed = roles(MIGRATE, AFTER_MIGRATE)
    for site in ("b1", "b2"):
        assert placed[f"{site}-signs--migrate"].server == f"{site}-a"
        assert placed[f"{site}-signs"].params["start_after"] == [f"{site}-signs--migrate"]
    before, after = compiled(), compiled(MIGRATE, AFTER_MIGRATE)
    assert application_parts.changed_applications(before, after) == {"signs"}
    assert not application_parts.shared_parts_differ(before, after)
    assert application_parts.merge_applications(before, after, {"signs"}) == after


@pytest.mark.parametrize(
    ("change", "name"),
    [
        ("{roles: {x: {like: signs}}, structure: {b1: {b1-b: [x]}}}", "x"),
        ("{roles: {x: {like: signs}}, sites: {b1: {servers: {b: {address: 10.1.1.12, roles: [x]}}}}}", "x"),
        ("site_templates: {branch: {roles: {x: {like: signs, run_on: all}}}}", "b1-b-x"),
    ],
)
def test_a_companion_follows_a_role_however_it_is_placed(change, name):
    placed = roles(MIGRATE, AFTER_MIGRATE, change)
    assert placed[f"{name}--migrate"].server == "b1-b"
    assert placed[name].params["start_after"] == [f"{name}--migrate"]


def test_a_companion_has_the_variables_of_its_role_and_refers_to_that_role_by_its_template():
    worker = templates("w: {like: signs, runs_with: signs, params: {command: ['{var:q}', '{address:signs}']}}")
    second = "site_templates: {branch: {roles: {x: {like: signs, variables: {q: two}}}, structure: {b: [x]}}}"
    placed = roles(worker, second, section("variables: {q: one}"))
    assert placed["b1-signs--w"].params["command"] == ["one", "{address:b1-signs}"]
    assert placed["b1-x--w"].params["command"] == ["two", "{address:b1-x}"]


def test_a_companion_never_takes_over_a_short_name_of_another_application():
    reference = {"applications": {"signs2": {"templates": {"other": {"params": {"command": ["{address:db}"]}}}}}}
    database = "site_templates: {branch: {roles: {db: {like: base}}, structure: {b: [db]}}}"
    base = "templates: {base: {type: process, params: {command: [db]}}}"
    placed = roles(reference, database, base, templates(f"db: {{runs_with: signs, {PROGRAM}}}"))
    assert placed["b1-other"].params["command"] == ["{address:b1-db}"]


def test_chains_and_extended_templates_are_followed():
    placed = roles(
        MIGRATE,
        templates(f"{{seed: {{runs_with: migrate, {PROGRAM}}}, big: {{like: signs}}}}"),
        "sites: {b2: {roles: {signs: {like: big}}}}",
    )
    assert {"b1-signs--seed", "b2-signs--seed", "b2-signs--migrate"} <= placed.keys()


def test_the_copies_of_a_role_share_one_companion():
    worker = templates("w: {like: signs, runs_with: signs, params: {start_after: [signs]}}")
    placed = roles(
        MIGRATE,
        AFTER_MIGRATE,
        worker,
        branch_roles("signs: {count: 2}"),
        "sites: {b2: {roles: {signs: {count: 0}}}}",
    )
    assert sorted(name for name in placed if "signs" in name) == [
        "b1-signs--migrate",
        "b1-signs--w",
        "b1-signs-1",
        "b1-signs-2",
    ]
    assert placed["b1-signs-2"].params["start_after"] == ["b1-signs--migrate"]
    assert placed["b1-signs--w"].params["start_after"] == ["b1-signs-1", "b1-signs-2"]


def test_a_team_cannot_start_a_companion_of_a_disabled_role():
    placed = roles(MIGRATE, templates("migrate: {enabled: true}"), "sites: {b2: {roles: {signs: {enabled: false}}}}")
    assert (placed["b1-signs--migrate"].enabled, placed["b2-signs--migrate"].enabled) == (True, False)


def test_a_job_follows_the_standby_group_that_it_runs_with():
    pair = (
        "site_templates: {branch: {roles: {signs: {group: g, order: 1}, x: {like: signs, group: g, order: 2}}, "
        "structure: {b: [x]}}}"
    )
    job = templates("report: {type: job, runs_with: signs, params: {user: signs, command: [x], follows: signs}}")
    placed = roles(pair, STANDBY, job)
    assert (placed["b1-signs--report"].followed, placed["b1-x--report"].followed) == ("b1-signs", "b1-x")


@pytest.mark.parametrize(
    ("changes", "rule"),
    [
        ((templates("migrate: {runs_with: sings}"),), "S08"),
        ((templates("migrate: {runs_with: other}"),), "S08"),
        ((templates("migrate: {runs_with: base}"), "templates: {base: {type: process}}"), "S08"),
        ((templates("migrate: {runs_with: migrate}"),), "S08"),
        ((templates("signs: {runs_with: migrate}"),), "S08"),
        (("roles: {b1-signs--migrate: {type: process}}",), "S03"),
        (("grants: null", STANDBY, params("standby_on: b")), "S05"),
        ((STANDBY, templates("{signs: {group: g}, migrate: {like: signs}}")), "S05"),
        (
            (
                templates("migrate: {params: {stateful: true}}"),
                "roles: {x: {like: signs, run_on: {site_labels: {a: b}}}}",
                "sites: {b1: {labels: {a: b}}}",
            ),
            "S05",
        ),
    ],
)
def test_an_impossible_placement_is_reported_at_runs_with(changes, rule):
    assert (rule, (*TEMPLATES, "migrate", "runs_with")) in {(one.rule, one.path) for one in errors(MIGRATE, *changes)}


def test_runs_with_needs_an_application_and_excludes_a_role():
    assert only_error("templates: {t: {type: process, runs_with: signs}}").path == (
        "templates",
        "t",
        "runs_with",
    )
    assert only_error(MIGRATE, "roles: {m: {like: migrate}}").path == ("roles", "m", "like")


def test_a_companion_is_subject_to_the_grant_and_to_the_static_rules():
    assert only_error(MIGRATE, templates("migrate: {params: {user: root}}")).rule == "S20"
    error = only_error(MIGRATE, templates("migrate: {params: {restart: sometimes}}"))
    assert (error.rule, error.path) == ("S18", (*TEMPLATES, "migrate", "params", "restart"))
    assert {one.rule for one in errors(templates(f"{'m' * 60}: {{runs_with: signs, {PROGRAM}}}"))} == {"S03"}


COUNTED = branch_roles("signs: {count: '{var:n}'}")


def test_a_team_sets_a_count_for_each_site():
    placed = roles(COUNTED, section("{variables: {n: 2}, sites: {b2: {variables: {n: '0'}}}}"))
    assert sorted(name for name in placed if "signs" in name) == ["b1-signs-1", "b1-signs-2"]


def test_nothing_waits_for_a_role_without_copies_and_its_variables_count_as_used():
    worker = "w: {type: process, count: 0, variables: {q: a}, params: {command: ['{var:q}', '{var:r}', '{index}']}}"
    placed = roles(
        branch_roles(f"{{{worker}, pg: {{params: {{start_after: [w]}}}}}}"),
        "{variables: {r: b}, site_templates: {branch: {structure: {b: [w]}}}}",
    )
    assert placed["b1-pg"].params["start_after"] == []


def test_a_count_of_zero_everywhere_causes_no_warning_but_its_template_must_exist():
    none = branch_roles("signs: {count: 0}")
    assert [name for name in roles(MIGRATE, AFTER_MIGRATE, none) if "signs" in name] == []
    assert only_error(none, templates("signs: null")).path[-2:] == ("signs", "like")


@pytest.mark.parametrize("value", ["-1", "101", "1.5", "true", "many", "[1]", "null"])
def test_a_count_must_be_a_small_whole_number(value):
    error = only_error(COUNTED, section(f"variables: {{n: {value}}}"))
    assert (error.rule, error.path) == ("S08", ("site_templates", "branch", "roles", "signs", "count"))


def test_a_memo_does_not_change_the_result():
    memo = reading.Memo()
    for changes in (
        (section("variables: {n: 1}"),),
        (section("{variables: {n: 1}, sites: {b2: {variables: {n: 0}}}}"),),
        (section("variables: {n: 2}"), MIGRATE, AFTER_MIGRATE),
        (
            section("variables: {n: 2}"),
            MIGRATE,
            AFTER_MIGRATE,
            "sites: {b1: {roles: {signs: {enabled: false}}}}",
        ),
    ):
        text = json.dumps(team_documents.data(COUNTED, *changes))
        result = reading.check([reading.Source("a", text.encode())], source_documents.CATALOGUE, memo=memo)
        assert result.valid
        assert result.document == check(COUNTED, *changes).document
