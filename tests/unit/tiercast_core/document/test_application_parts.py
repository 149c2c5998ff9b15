"""Two flat documents can be compared and combined application by application."""

import itertools

import pytest

from tests.support import application_documents as documents
from tests.support import source_documents
from tiercast_core.document import application_parts, model, validation

CHANGES = {
    "shop": "{applications: {shop: {variables: {tax: '20'}}}, sites: {b001: {roles: {shop2: {count: 2}}}}}",
    "signs": "{applications: {signs: {window: '05:00-07:00'}}, sites: {b001: {structure: {b: [signs]}}}}",
    "default": "{roles: {log: {type: process, run_on: all, params: {command: [log]}}}}",
    "shared": "sites: {b001: {timezone: Europe/Berlin}}",
}
BASE, OTHER = documents.compiled(), documents.compiled(*CHANGES.values())


@pytest.mark.parametrize("chosen", [one for size in range(5) for one in itertools.combinations(CHANGES, size)])
def test_a_combination_equals_the_compilation_of_the_combined_sources(chosen):
    wanted = set(chosen) - {"shared"}
    result = application_parts.merge_applications(BASE, OTHER, wanted, with_shared="shared" in chosen)
    assert model.canonical(result) == model.canonical(documents.compiled(*map(CHANGES.get, chosen)))
    assert application_parts.changed_applications(BASE, result) == wanted
    assert application_parts.shared_parts_differ(BASE, result) == ("shared" in chosen)


def test_unchanged_parts_are_shared():
    assert application_parts.merge_applications(BASE, OTHER, ()) is BASE
    assert application_parts.merge_applications(BASE, OTHER, CHANGES, with_shared=True) is OTHER
    result = application_parts.merge_applications(BASE, OTHER, ["signs"])
    assert result.roles["b001-shop1"] is BASE.roles["b001-shop1"]
    assert result.structure["b002"] is BASE.structure["b002"]


def test_an_older_version_leaves_out_its_roles_on_servers_that_are_gone():
    smaller = documents.compiled("sites: {b001: null}")
    result = application_parts.merge_applications(smaller, BASE, ["signs"])
    assert result.roles.keys() == smaller.roles.keys()
    assert validation.validate(result, source_documents.CATALOGUE) == ()
    assert application_parts.shared_parts_differ(smaller, BASE)


def test_a_template_that_changes_its_application_counts_for_both():
    before = source_documents.check_data(documents.undeclared()).document
    assert application_parts.changed_applications(before, BASE) == {"default", "shop", "signs"}
    assert not application_parts.shared_parts_differ(before, BASE)
    assert application_parts.merge_applications(BASE, before, ["default", "shop", "signs"]) == before


def test_another_order_of_the_roles_on_a_server_is_a_difference():
    other = documents.compiled("structure: {hq: {hq1: [dc1, mic1, ws1, ic1]}}")
    assert application_parts.changed_applications(BASE, other) == {"default"}
