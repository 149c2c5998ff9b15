"""A grant limits what an application may contain, and keeps everything else away from what its team controls."""

import json

import msgspec
import pytest

from tests.support import source_documents, team_documents
from tests.support.team_documents import (
    SECTION,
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
from tiercast_core.document import application_parts, expansion, grants, model, reading, schema
from tiercast_core.document.compiler import source
from tiercast_core.document.reading import application_sections

PARAMS = (*TEMPLATES, "signs", "params")
STANDBY = "standby: [signs], synced: ['true']"
DENIED = [
    ("user: root", "user: root"),
    ("user: '0'", "user: 0"),
    ("user: other", "user: other"),
    ("user: signs2", "user: signs2"),
    ("user: '{literal:var:x}'", "user: {var:x}"),
    ("group: root", "group: root"),
    ("files: {f: {text: x, owner: root}}", "files.f.owner: root"),
    ("directory: /root", "directory: /root"),
    ("{artifacts: {a: signs/1}, directory: '{artifact:a}/../..'}", "directory: {artifact:a}/../.."),
    ("{artifacts: {a: signs/1}, directory: '{artifact:a}x'}", "directory: {artifact:a}x"),
    ("data_directory: /etc", "data_directory: /etc"),
    ("data_directory: '{state}/../pg'", "data_directory: {state}/../pg"),
    ("identity: 'b1-relay'", "identity: b1-relay"),
    ("group_identity: pg", "group_identity: pg"),
    (f"{{{STANDBY}, standby_on: b}}", "standby_on: b1-b"),
    (f"{{{STANDBY}, voters: {{only: [b1-b]}}}}", "voters: "),
    ("nice: -1", "nice: -1"),
    ("io_priority: high", "io_priority: high"),
    ("secrets: {s: {from: sso/client}}", "secrets.s.from: sso/client"),
    ("secrets: {s: {from: signs2/db, generate: true}}", "secrets.s.from: signs2/db"),
    ("secrets: {s: {from: signs}}", "secrets.s.from: signs"),
    ("secrets: {s: {from: signs/../db}}", "secrets.s.from: signs/../db"),
    ("artifacts: {a: signs2/1}", "artifacts.a: signs2/1"),
    ("keys: [signs/, signs2/]", "keys[1]: signs2/"),
    ("settings: till/", "settings: till/"),
    ("settings: sites/b2/signs/", "settings: sites/b2/signs/"),
    ("keys: [signs]", "keys[0]: signs"),
    ("keys: [/kv/]", "keys[0]: /kv/"),
    ("keys: ['sales/{server}/']", "keys[0]: sales/b1-a/"),
    ("keys: [sites/b2/signs/]", "keys[0]: sites/b2/signs/"),
    ("sandbox: {no_new_privileges: false}", "sandbox.no_new_privileges: false"),
    ("environment: {TIERCAST_NO_NEW_PRIVILEGES: '0'}", "environment.TIERCAST_NO_NEW_PRIVILEGES: 0"),
    ("future: 1", "future: 1"),
]


@pytest.mark.parametrize(("written", "shown"), DENIED)
def test_a_denied_parameter_is_rejected_with_its_value_its_path_and_the_grant(written, shown):
    error = next(one for one in errors(params(written)) if one.rule == "S20")
    assert error.path[: len(PARAMS)] == PARAMS
    assert f"the grant of signs does not allow `{shown}" in error.message
    assert error.line > 1
    assert check(params(written)).document is None


@pytest.mark.parametrize("written", [written for written, _ in DENIED if "literal" not in written])
def test_a_denied_parameter_is_rejected_in_a_template_that_no_role_uses(written):
    spare = {
        "type": "process",
        "params": params(written)["applications"]["signs"]["templates"]["signs"]["params"],
    }
    found = errors({"applications": {"signs": {"templates": {"spare": spare}}}})
    assert {(one.rule, one.path[:4]) for one in found} == {("S20", (*TEMPLATES, "spare"))}


def test_everything_that_the_grant_covers_is_accepted():
    role = roles(
        params("""
            artifacts: {app: signs/4}
            directory: "{artifact:app}/bin"
            data_directory: "{state}/{role}"
            secrets: {db: {from: "signs/{site}", generate: true, environment: DB}}
            keys: [signs/flags, /kv/signs/, "sites/{site}/signs/"]
            settings: sites/{site}/signs/
            files: {f: {template: "{{ site }}", mode: "0644"}}
            ready: {http: {port: 80}}
            pre_start: [prepare]
            environment: {PG: "{address:pg}"}
            nice: 5
            io_priority: low
        """)
    )["b1-signs"]
    assert role.params["keys"][2] == role.params["settings"] == "sites/b1/signs/"


def test_a_document_without_grants_is_not_restricted_or_marked():
    assert roles("grants: null", params("user: root"))["b1-signs"].params == {
        "user": "root",
        "command": ["signs"],
    }


def test_a_user_is_required():
    error = only_error(params("user: null"))
    assert (error.rule, error.path) == ("S20", (*PARAMS, "user"))


@pytest.mark.parametrize(
    ("change", "key"), [("type: greeter", "type"), ("type: plugin", "type"), ("interface: lan", "interface")]
)
def test_a_template_chooses_no_other_type_and_no_interface(change, key):
    found = errors(templates(f"signs: {{{change}}}"))
    assert {one.path for one in found if one.rule == "S20"} == {(*TEMPLATES, "signs", key)}


def test_the_type_job_is_denied_if_a_plug_in_has_that_name():
    catalogue = {**source_documents.CATALOGUE, "builtin:job": source_documents.CATALOGUE["job"]}
    for kind, is_valid in (("job", False), ("builtin:job", True)):
        text = json.dumps(team_documents.data(templates(f"signs: {{type: '{kind}'}}")))
        assert reading.check([reading.Source("a", text.encode())], catalogue).valid is is_valid


BY_VARIABLE = params("user: '{var:account}'")
OVERRIDE = branch_roles("signs: {params: {user: signs}}")


@pytest.mark.parametrize(
    ("changes", "cause"),
    [
        ((params("user: root"), OVERRIDE), ""),
        ((params("user: root"), templates("signs: {enabled: false}")), ""),
        ((params("user: root"), branch_roles("signs: {count: 0}")), ""),
        ((branch_roles("signs: {params: {user: root}}"),), ""),
        ((params("user: alias://paths/u"), "aliases: {paths: {u: root}}"), ""),
        (
            (
                params("user: null"),
                templates("signs: {like: base}"),
                "templates: {base: {type: process, params: {user: root}}}",
            ),
            "",
        ),
        ((BY_VARIABLE, OVERRIDE, section("variables: {account: root}")), "applications.signs.variables.account"),
        (
            (BY_VARIABLE, section("{variables: {account: signs}, sites: {hq: {variables: {account: root}}}}")),
            "sites.hq.variables.account",
        ),
        (
            (
                branch_roles("signs: {params: {user: '{var:account}'}}"),
                "variables: {account: signs}",
                section("variables: {account: root}"),
            ),
            "applications.signs.variables.account",
        ),
    ],
)
def test_no_override_variable_or_inheritance_hides_a_denied_value(changes, cause):
    error = only_error(*changes)
    assert error.rule == "S20"
    assert "`user: root`" in error.message
    assert cause in error.message


def test_a_variable_cannot_carry_a_whole_map_past_the_grant():
    change = section("variables: {all: {s: {from: sso/client}}}")
    assert "secrets.s.from: sso/client" in only_error(change, params("secrets: '{var:all}'")).message


def test_a_variable_that_only_the_platform_defines_is_checked_in_each_role():
    assert (
        roles(BY_VARIABLE, branch_roles("signs: {variables: {account: signs}}"))["b1-signs"].params["user"] == "signs"
    )


def test_only_a_role_outside_the_section_may_state_an_identity():
    assert roles(branch_roles("signs: {params: {identity: '{site}-old'}}"))["b1-signs"].identity == "b1-old"
    by_team = (
        branch_roles("signs: {params: {identity: '{var:old}'}}"),
        section("variables: {old: '{site}-relay'}"),
    )
    assert {one.rule for one in errors(*by_team)} == {"S20"}


@pytest.mark.parametrize(
    "change",
    [
        branch_roles("pg: {params: {user: signs}}"),
        branch_roles("pg: {enabled: false, params: {user: signs}}"),
        branch_roles("pg: {params: {files: {f: {text: x, owner: signs}}}}"),
        branch_roles("pg: {params: {secrets: {s: {from: signs/db}}}}"),
        branch_roles("pg: {params: {artifacts: {a: signs/4}}}"),
        "exec: {user: signs}",
        "site_templates: {branch: {exec: {user: signs}}}",
        "notify: {team: {url: {secret: signs/hook}}}",
    ],
)
def test_nothing_else_uses_what_a_team_controls(change):
    error = only_error(change)
    assert error.rule == "S20"
    assert "belongs to the grant of signs," in error.message


def test_a_numeric_user_of_another_role_causes_a_warning():
    (warning,) = check(branch_roles("pg: {params: {user: '1001'}}")).findings
    assert (warning.rule, warning.severity) == ("S20", "warning")


@pytest.mark.parametrize(
    "change",
    [
        "{roles: {x: {like: signs}}, sites: {hq: {servers: {hq1: {address: 10.0.0.11, roles: [coordinator, x]}}}}}",
        "site_templates: {branch: {roles: {web: {type: ws, params: {admin: true}}}, structure: {a: [signs, web]}}}",
    ],
)
def test_no_granted_role_shares_a_server_with_the_coordinator_or_the_administration_api(change):
    assert {one.rule for one in errors(change)} == {"S20"}


@pytest.mark.parametrize(
    "change",
    [
        (templates("signs: {node: x}"), branch_roles("pg: {node: x}")),
        (params("start_after: [pg]"),),
        (templates("report: {type: job, runs_with: signs, params: {user: signs, command: [x], follows: pg}}"),),
        (templates("signs: {like: other}"),),
    ],
)
def test_ties_to_other_applications_are_rejected(change):
    assert {one.rule for one in errors(*change)} == {"S08"}


@pytest.mark.parametrize(
    ("written", "rule"),
    [
        ("signs: {users: [signs, root]}", "S20"),
        ("signs: {users: [signs, '00']}", "S20"),
        ("signs: {users: [signs, other]}", "S20"),
        ("signs: {users: []}", "S00"),
        ("default: {users: [x]}", "S20"),
        ("a/b: {users: [x]}", "S20"),
        ("signs2: {keys: [signs/a/]}", "S20"),
        ("signs2: {keys: [/kv/sites/]}", "S20"),
        ("signs2: {keys: [sites/b1/signs/]}", "S20"),
        ("signs2: {keys: ['{site}/x/']}", "S20"),
        *((f"signs2: {{keys: ['{prefix}']}}", "S00") for prefix in ("x", "", "/", "/kv/", "/private/", "x{site}/")),
    ],
)
def test_an_unsafe_grant_is_rejected(written, rule):
    assert {(one.rule, one.path[0]) for one in errors(f"grants: {{{written}}}")} == {(rule, "grants")}


def test_a_grant_without_an_application_causes_a_warning():
    (warning,) = check("grants: {sings: {users: [x]}}").findings
    assert (warning.severity, warning.path) == ("warning", ("grants", "sings"))


@pytest.mark.parametrize("name", ["pg", "ic", "job"])
def test_a_template_does_not_join_the_replicas_of_the_platform_by_its_name(name):
    error = only_error(templates(f"{name}: {{type: process}}"))
    assert (error.rule, error.path) == ("S20", (*TEMPLATES, name))


def test_extending_an_unused_template_of_the_platform_changes_only_the_application():
    base = "templates: {base: {type: process, params: {nice: 3}}}"
    before = check(base)
    assert [one.path for one in before.findings] == [("templates", "base")]
    after = compiled(base, templates("signs: {like: base}"))
    assert application_parts.changed_applications(before.document, after) == {"signs"}


def _file(text):
    return {"applications": {"signs": {"templates": {"signs": {"params": {"files": {"f": {"template": text}}}}}}}}


@pytest.mark.parametrize(
    "expression",
    [
        "(-999999) | _spend",
        "[-999999] | map('_spend') | list",
        "[1] | _looped(-9) | list",
        "1 | _spelled(site)",
    ],
)
def test_a_file_template_cannot_call_the_filters_of_the_meter(expression):
    assert only_error(_file(f"{{% set x = {expression} %}}")).rule == "S08"


def test_a_granted_application_gets_only_its_share_of_the_work_even_with_a_memo(monkeypatch):
    monkeypatch.setattr("tiercast_core.document.compiler.sandbox.STEPS_PER_DOCUMENT", 25_000)
    loop, memo = _file("{% for i in range(500) %}{% endfor %}"), reading.Memo()
    third = "sites: {b3: {like: branch, servers: {a: 10.1.3.11, b: 10.1.3.12}}}"

    def read(*changes):
        text = json.dumps(team_documents.data(loop, *changes))
        return reading.check([reading.Source("a", text.encode())], source_documents.CATALOGUE, memo=memo)

    assert read().valid
    assert [(one.rule, one.path) for one in read(third).findings] == [("S19", (*TEMPLATES, "signs"))]
    assert read(third, "grants: null").valid


@pytest.mark.parametrize(
    "change",
    [
        {"variables": {f"v{number}": "x" * 60_000 for number in range(60)}},
        {"templates": {"signs": {"params": {"files": {f"f{n}": {"template": str(n)} for n in range(101)}}}}},
    ],
)
def test_a_granted_section_has_a_size_limit(change):
    error = only_error({"applications": {"signs": change}})
    assert (error.rule, error.path) == ("S19", SECTION)


@pytest.mark.parametrize("own", [{}, {"environment": None}, {"environment": {model.NO_NEW_PRIVILEGES_VARIABLE: None}}])
def test_every_granted_role_has_no_new_privileges(own):
    whole = team_documents.data(params("environment: {A: a}"))
    whole["site_templates"]["branch"]["roles"]["signs"]["params"] = own
    document = source_documents.check_data(whole).document
    expanded = expansion.expand(document)
    inherited = {} if own == {"environment": None} else {"A": "a"}
    assert expanded.roles["b1-signs"].params["environment"] == {
        **inherited,
        model.NO_NEW_PRIVILEGES_VARIABLE: "1",
    }
    assert not grants.is_granted_role(expanded.roles["b1-pg"])
    assert b"grants" not in model.canonical(document)


def test_the_grants_come_from_the_shared_part_and_never_from_a_spliced_file():
    expected = check().grants
    assert expected["signs"] == grants.Grant(("signs",), ("signs/", "sites/{site}/signs/"))
    given = team_documents.files("grants: {signs: {users: [postgres]}}", params("nice: 1"))
    spliced = application_sections.with_sections(team_documents.files(), given, ("signs",))
    assert application_sections.declared_grants(spliced) == expected
    assert application_sections.declared_grants(team_documents.files("grants: null")) == {}


def _unclassified(described, table, definitions, path=()):
    """Yield the keys of a JSON Schema that a table does not name. Only a denial or a list may cover several keys."""
    if "$ref" in described:
        described = definitions[described["$ref"].rpartition("/")[2]]
    for choice in described.get("anyOf", ()):
        yield from _unclassified(choice, table, definitions, path)
    if path in {("voters",), ("templates",)}:
        return
    rules = table if isinstance(table, dict) else {}
    if isinstance(entries := described.get("additionalProperties"), dict):
        yield from _unclassified(entries, rules.get(grants.ANY_NAME), definitions, (*path, "*"))
    for key, below in described.get("properties", {}).items():
        yield from (_unclassified(below, rules[key], definitions, (*path, key)) if key in rules else [(*path, key)])


@pytest.mark.parametrize(
    ("name", "table"),
    [
        ("ProcessParams", grants.PARAMETERS),
        ("JobParams", grants.PARAMETERS),
        ("SourceApplication", grants.SECTION_KEYS),
    ],
)
def test_every_parameter_and_every_key_of_a_section_is_classified(name, table):
    definitions = schema.json_schema(source_documents.CATALOGUE)["$defs"]
    assert list(_unclassified(definitions[name], table, definitions)) == []
    first = next(iter(definitions[name]["properties"]))
    fewer = {key: rule for key, rule in table.items() if key != first}
    assert list(_unclassified(definitions[name], fewer, definitions)) == [(first,)]


def test_every_key_of_a_template_is_classified():
    assert {field.name for field in msgspec.structs.fields(source.SourceTemplate)} == set(grants.TEMPLATE_KEYS)
