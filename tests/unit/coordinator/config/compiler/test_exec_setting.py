"""The `exec` setting of a document, a site template and a site."""

import pytest

from coordinator.config import exec_policy
from tests.support import source_documents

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
