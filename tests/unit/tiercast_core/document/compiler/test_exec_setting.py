"""The `exec` setting of a document, a site template and a site."""

import pytest

from tests.support import source_documents
from tiercast_core.document import exec_policy

TOP, TEMPLATE = "exec: {user: top}", "site_templates: {branch: {exec: {user: template}}}"


@pytest.mark.parametrize(
    ("changes", "user"),
    [
        ((), ""),
        ((TOP,), "top"),
        ((TOP, TEMPLATE), "template"),
        ((TEMPLATE, "sites: {b001: {exec: {user: own}}}"), "own"),
        ((TOP, TEMPLATE, "sites: {b001: {exec: false}}"), ""),
        ((TOP, "site_templates: {branch: {exec: false}}"), ""),
    ],
)
def test_the_nearest_setting_decides(changes, user):
    assert exec_policy.user(source_documents.compiled(*changes), "b001") == user


@pytest.mark.parametrize("value", [{}, {"user": ""}, {"user": "a b"}, {"user": "root\n"}, "support"])
def test_an_invalid_setting_is_reported_where_it_is_written(value):
    assert source_documents.only_finding({"sites": {"b001": {"exec": value}}}).path[:3] == (
        "sites",
        "b001",
        "exec",
    )


def test_a_user_alone_compiles_as_in_0_4_0_and_allows_nothing_more():
    document = source_documents.compiled(TOP)
    assert [key for key in document.sites["b001"].labels if key.startswith(exec_policy.LABEL)] == [exec_policy.LABEL]
    assert exec_policy.site_permissions(document, "b001") == exec_policy.SiteExecPermissions("top")


def test_further_consents_are_labels_that_name_the_roles_of_each_site():
    document = source_documents.compiled(
        "exec: {user: top, roles: [pg, b001-shop1, b002-shop2], upload: true, ports: [8080, 22]}"
    )
    assert exec_policy.site_permissions(document, "b001") == (
        "top",
        {"b001-pg", "b001-shop1"},
        True,
        {22, 8080},
    )


@pytest.mark.parametrize(("key", "value"), [("roles", ["shpo"]), ("ports", [0]), ("ports", ["http"])])
def test_an_unknown_role_or_port_is_reported(key, value):
    assert source_documents.only_finding({"exec": {"user": "top", key: value}}).path == ("exec", key, 0)
