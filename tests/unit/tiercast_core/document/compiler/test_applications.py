"""The `applications` section compiles to the same roles as a document without it, and keeps applications apart."""

import json

import pytest

from tests.support import application_documents as documents
from tests.support import source_documents
from tiercast.api import findings
from tiercast_cli.console.output import document_text
from tiercast_core.document import applications, equivalence, expansion, model, reading
from tiercast_core.document.compiler import running
from tiercast_core.document.reading import document as document_reading

CATALOGUE = source_documents.CATALOGUE


def signs(**settings):
    return {"applications": {"signs": settings}}


def template(application, name, **settings):
    return {"applications": {application: {"templates": {name: settings}}}}


def command(document, role):
    return expansion.expand(document).roles[role].params["command"]


def only_finding(*changes):
    (finding,) = documents.check(*changes).findings
    return finding


def test_moving_templates_and_variables_into_applications_changes_no_role():
    before, after = source_documents.check_data(documents.undeclared()).document, documents.compiled()
    assert expansion.expand(before).roles == expansion.expand(after).roles
    assert after.applications == {
        "shop": model.Application(("pg", "shop")),
        "signs": model.Application(("signs",)),
    }
    assert not equivalence.same_system(before, after)


def test_counted_overriding_and_extended_roles_belong_to_the_application_of_their_template():
    document = documents.compiled(
        "templates: {base: {type: process, params: {nice: 5}}}",
        template("signs", "signs", like="base"),
        template("signs", "wall", like="signs"),
        "sites: {b001: {roles: {signs: {like: wall, count: 2}}}, b002: {roles: {signs: {params: {nice: 1}}}}}",
    )
    owned = [name for name in sorted(document.roles) if applications.of_role(document, name) == "signs"]
    assert owned == ["b001-signs-1", "b001-signs-2", "b002-signs"]


def test_a_more_specific_variable_wins_and_numbers_keep_their_spelling():
    whole = documents.data("variables: {banner: top}", "sites: {b002: {variables: {banner: site}}}")
    text = json.dumps(whole).replace('"welcome"', "1.10").replace('["signs", "{var', '[1.50, "{var')
    document = source_documents.check_text(text).document
    assert command(document, "b001-signs")[:2] == ["1.50", "1.10"]
    assert command(document, "b002-signs")[1] == "sale"
    assert command(documents.compiled("sites: {b001: {variables: {banner: site}}}"), "b001-signs")[1] == "site"


def test_the_rollout_is_merged_over_that_of_the_document_without_any_window():
    shared = "rollout: {stages: [1, rest], auto_revert: true, keep: 2, window: '01:00-02:00'}"
    document = documents.compiled(shared, signs(rollout={"auto_revert": False, "window": ["05:00-07:00"]}))
    assert document.applications["signs"] == model.Application(
        ("signs",), model.Rollout((1, "rest"), keep=2), "05:00-07:00"
    )
    assert document.applications["shop"].rollout is None
    for text in (document_text.yaml_text(document), model.canonical(document).decode()):
        assert source_documents.check_text(text).document == document


def test_formatting_a_source_keeps_every_section():
    whole = documents.data("{exec: {user: support}, notify: {ops: {url: 'https://ops.example'}}}")
    written = reading.read_traced([reading.Source("a", json.dumps(whole).encode())]).written
    assert json.loads(document_text.json_text(written)) == whole


def test_the_variables_of_a_site_follow_its_rename():
    whole = documents.data()
    whole["sites"]["mall"] = whole["sites"].pop("b002")
    basis = running.RunningSystem(model.canonical(documents.compiled()))
    result = reading.check([reading.Source("a", json.dumps(whole).encode())], CATALOGUE, basis)
    assert command(result.document, "mall-signs")[1] == "sale"
    assert {(one.severity, one.path[2:]) for one in result.findings} == {("warning", ("sites", "b002"))}


def test_the_memo_notices_every_change_of_an_application():
    memo = document_reading.Memo()
    moved = {"applications": {"signs": {"templates": {"signs": None}}, "shop": {"variables": {"banner": "x"}}}}
    for changes in (
        (),
        (signs(variables={"banner": "new"}),),
        (signs(sites={"b001": {"variables": {"banner": "own"}}}),),
        (moved, template("shop", "signs", **documents.undeclared()["templates"]["signs"])),
    ):
        source = reading.Source("a", json.dumps(documents.data(*changes)).encode())
        assert reading.check([source], CATALOGUE, memo=memo).document == documents.check(*changes).document


@pytest.mark.parametrize(
    ("change", "rule", "path"),
    [
        ("schema: tiercast/1", "S00", "applications"),
        ("applications: {default: {}}", "S03", "applications.default"),
        ("applications: {a/b: {}}", "S03", "applications.a/b"),
        ({"applications": {f"a{number}": {} for number in range(31)}}, "S19", "applications"),
        ("templates: {signs: {type: process}}", "S03", "applications.signs.templates.signs"),
        (signs(sites={"b003": {}}), "S05", "applications.signs.sites.b003"),
        (signs(variables={"unused": 1}), "S06", "applications.signs.variables.unused"),
        (
            signs(sites={"b001": {"variables": {"tax": 1}}}),
            "S06",
            "applications.signs.sites.b001.variables.tax",
        ),
        (signs(window="noon"), "S19", "applications.signs.window"),
        (signs(rollout={"window": "noon"}), "S19", "applications.signs.rollout.window"),
        (signs(window="01:00-02:00", rollout={"window": "01:00-03:00"}), "S07", "applications.signs.window"),
        (signs(rollout={"stages": ["rest", 1]}), "S19", "applications.signs.rollout.stages"),
        (signs(rollout={"keep": "two"}), "S00", "applications.signs.rollout.keep"),
        (template("signs", "spare", type="process"), "S06", "applications.signs.templates.spare"),
        (template("signs", "signs", like="shop"), "S08", "applications.signs.templates.signs.like"),
        ("templates: {own: {like: shop}}", "S08", "templates.own.like"),
        (
            template("signs", "signs", params={"environment": {"TAX": "{var:tax}"}}),
            "S08",
            "applications.signs.templates.signs.params.environment.TAX",
        ),
    ],
)
def test_a_mistake_is_reported_once_at_its_place(change, rule, path):
    finding = only_finding(change)
    assert (finding.rule, findings.format_path(finding.path)) == (rule, path)


def test_the_hint_for_an_unused_variable_names_the_unplaced_template_that_uses_it():
    spare = template("signs", "spare", type="process", params={"command": ["show", "{var:font}"]})
    found = documents.check(spare, signs(variables={"font": "serif", "colour": "red"})).findings
    hints = {one.path[-1]: one.hint for one in found}
    assert "`like: spare`" in hints["font"]
    assert "remove it" in hints["colour"]


def test_a_grant_without_its_application_does_not_assume_that_the_application_is_yet_to_come():
    finding = only_finding({"grants": {"till": {"users": ["till"]}}})
    assert (finding.rule, finding.hint) == ("S06", "add the application, or remove the grant")


SECRET = {"params": {"secrets": {"db": {"from": "db/{site}", "environment": "PASSWORD"}}}}
STANDBY = {"group": "pair", "params": {"standby": {"command": ["wait"]}, "promote": ["go"]}}
JOB = {"type": "job", "params": {"follows": "shop1"}}


@pytest.mark.parametrize(
    ("of_signs", "of_shop"),
    [
        ({"node": "one"}, {"node": "one"}),
        (SECRET, SECRET),
        (STANDBY, STANDBY),
        ({"params": {"start_after": ["shop1"]}}, {}),
        (JOB, {}),
    ],
)
def test_a_tie_between_two_applications_is_an_error_with_both_places(of_signs, of_shop):
    result = documents.check(template("signs", "signs", **of_signs), template("shop", "shop", **of_shop))
    (tie,) = (one for one in result.findings if "independently" in one.message)
    assert not result.valid
    assert findings.format_path(tie.path).startswith("applications.signs.templates.signs.")
    assert "applications.shop.templates.shop" in tie.message


def test_the_roles_of_one_application_may_share_a_secret():
    assert documents.check(template("shop", "shop", **SECRET), template("shop", "pg", **SECRET)).valid


def test_a_core_role_cannot_belong_to_an_application():
    finding = only_finding(template("signs", "site", type="ic"), "roles: {ic1: {like: site}}")
    assert finding.path == ("roles", "ic1", "like")
    assert "applications.signs.templates.site" in finding.message


def test_a_role_that_changes_its_application_is_a_change():
    twin = template("shop", "twin", type="process", params={"command": ["a"]})
    both = (twin, template("signs", "signs", params={"command": ["a"]}, type="process"))
    one, other = (
        documents.check(*both, {"sites": {site: {"roles": {"signs": {"like": "twin"}}}}}).document
        for site in ("b001", "b002")
    )
    assert expansion.expand(one).roles == expansion.expand(other).roles
    assert not equivalence.same_system(one, other)
