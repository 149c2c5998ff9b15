"""Jobs that follow a standby group."""

import pytest

from tests.support import source_documents

GROUP = """
templates: {pg: {params: {standby: [follow], synced: [synced], promote: [promote]}}}
site_templates:
  branch:
    roles: {pg: {group: db, order: 1}, pg2: {like: pg, group: db, order: 2}}
    structure: {a: [ic, shop1, pg2]}
"""
PAIR = "templates: {pg: {params: {standby: [follow], synced: [synced], standby_on: a}}}"


def backup(follows, **fields):
    job = {"type": "job", "params": {"command": ["dump"], "follows": follows}, **fields}
    return {"site_templates": {"branch": {"roles": {"backup": job}}}}


@pytest.mark.parametrize(
    ("changes", "name", "on_a", "on_b"),
    [
        (GROUP, "db", "b002-pg2", "b002-pg"),
        (GROUP, "pg", "b002-pg2", "b002-pg"),
        (PAIR, "pg", "b002-pg", "b002-pg"),
        ({}, "pg", "", None),
    ],
)
def test_each_copy_follows_the_instance_on_its_own_server(changes, name, on_a, on_b):
    roles = source_documents.roles(changes, backup(name, run_on="all"))
    assert [roles[f"b002-{server}-backup"].running_params["follows"] for server in "ab"] == [on_a, on_b]


def test_an_unknown_group_is_an_error_and_an_instance_without_the_job_a_warning():
    unknown = source_documents.check(GROUP, backup("bd", run_on="all")).findings
    assert {(finding.rule, finding.severity) for finding in unknown} == {("S08", "error")}
    one_copy = {"site_templates": {"branch": {"structure": {"b": ["pg", "shop2", "backup"]}}}}
    incomplete = source_documents.check(GROUP, backup("db"), one_copy).findings
    assert {(finding.rule, finding.severity) for finding in incomplete} == {("S08", "warning")}
