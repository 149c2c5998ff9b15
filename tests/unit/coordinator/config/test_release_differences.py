"""Validation warns about a setting whose meaning depends on the release, and only until the document settles it."""

import pytest

from tests.support import source_documents

ONE_SHOP = "{sites: {b002: null}, site_templates: {branch: {roles: {shop2: null}, structure: {b: [pg]}}}}"


def hints(word, *changes):
    result = source_documents.check(*changes)
    assert result.valid, result.findings
    return [one.hint for one in result.findings if f"without `{word}`" in one.message]


def test_auto_revert_without_keep_causes_a_warning_with_both_lines():
    (hint,) = hints("keep", "rollout: {auto_revert: true, stage_time: 2s}")
    assert ("`keep: 1`" in hint, "`keep: 0`" in hint) == (True, True)


@pytest.mark.parametrize("line", ["keep: 0", "keep: 1", "stages: [1, rest]", "auto_revert: false"])
def test_a_rollout_section_with_one_meaning_causes_no_warning(line):
    assert hints("keep", "rollout: {auto_revert: true}", f"rollout: {{{line}}}") == []


def test_auto_revert_without_replicas_causes_no_warning():
    assert hints("keep", "rollout: {auto_revert: true}", ONE_SHOP) == []


def group(**params):
    instances = {f"shop{order}": {"group": "shops", "order": order} for order in (1, 2)}
    shop = {"params": {"standby": ["follow", "{active}"], **params}}
    return {"templates": {"shop": shop}, "site_templates": {"branch": {"roles": instances}}}


def test_a_standby_that_declares_no_data_causes_one_warning_with_both_lines():
    (hint,) = hints("stateful", group())
    assert ("`stateful: true`" in hint, '`synced: ["true"]`' in hint) == (True, True)


@pytest.mark.parametrize(
    "params",
    [
        {"stateful": True},
        {"synced": ["true"]},
        {"data_directory": "{state}"},
        {"promote": ["p"]},
        {"position": ["p"]},
    ],
    ids=str,
)
def test_a_standby_that_takes_over_alike_in_every_release_causes_no_warning(params):
    assert hints("stateful", group(**params)) == []


def test_a_standby_command_without_a_second_instance_causes_no_warning():
    assert hints("stateful", {"templates": group()["templates"]}) == []
