"""Two edits of a source file are combined by content if a merge of the texts fails or has the wrong result."""

import json

import pytest
import yaml

from coordinator.releases.migration import merging
from coordinator.state import records


def merge(*texts):
    files = merging.merged_files(*((records.Text("chain.yaml", text),) for text in texts))
    return files[0].text if files else None


def test_an_edit_that_both_sides_contain_is_made_once():
    roles = "sites:\n  north:\n    servers:\n      a:\n        roles: [{}]  # tills\n".format
    assert merge(roles("ic"), roles("ic, shop"), roles("ic, shop, sign")) == roles("ic, shop, sign")
    assert merge(roles("ic, shop"), roles("ic"), roles("ic, shop, sign")) == roles("ic, sign")


def test_only_the_entries_that_must_change_are_written_anew():
    head, tail = (
        "# Prices\nvariables:\n  version: 1.10  # pinned\nroles:\n  shop:\n    like: shop\n",
        "  db: {like: db}\n",
    )
    staged = f"{head}    params:\n      port: 81\n{tail}"
    requested = f"{head}    params:\n      port: 81\n      user: till  # not root\n{tail}"
    assert merge(staged, head + tail, requested) == f"{head}    params:\n      user: till  # not root\n{tail}"


def test_both_sides_can_add_the_same_map_in_any_yaml_document():
    head = "schema: tiercast/2\n---\n# Shops\nroles:\n  shop:\n    like: shop\n"
    merged = merge(head, f"{head}    labels:\n      ring: 1.10\n", f"{head}    labels:\n      team: till  # ours\n")
    assert merged == f"{head}    labels:\n      team: till  # ours\n      ring: 1.10\n"


def test_a_json_file_stays_json():
    merged = merge('{"labels": {"a": 1}}', '{"labels": {"a": 1.10}}', '{"roles": {}, "labels": {"b": 2, "a": 1}}')
    assert json.loads(merged, parse_float=str) == {"roles": {}, "labels": {"b": 2, "a": "1.10"}}


def test_edits_of_one_string_are_merged_as_text():
    script = "script: |\n  echo {}\n  sleep 1\n  echo {}\n".format
    assert merge(script("a", "b"), script("A", "b"), script("a", "B")) == script("A", "B")


@pytest.mark.parametrize("one", ["roles: {shop: {like: till}}", "roles: {db: {like: db}}"])
def test_a_value_that_both_sides_change_is_a_conflict(one):
    assert merge("roles: {shop: {like: shop}}", one, "roles: {shop: {like: sign}}") is None


def test_the_comments_of_a_rewritten_entry_move_above_it():
    head, tail = "# Chain\nstructure:\n  north:\n", "    b: ['no # comment']\n"
    roles = f"{head}    a:\n      # the relay\n      - ic\n{{}}{tail}".format
    merged = merge(roles("      - shop  # tills\n"), roles(""), roles("      - shop  # old\n      - sign  # Zoë\n"))
    assert merged == f"{head}    # the relay\n    # old\n    # Zoë\n    a: [ic, sign]\n{tail}"


def test_a_comment_survives_in_an_entry_that_only_one_side_has_added():
    head = "roles:\n  shop:\n    like: shop\n    labels:\n"
    merged = merge(head.removesuffix("    labels:\n"), f"{head}      ring: 1  # pilot\n", f"{head}      team: till\n")
    assert merged == f"{head}      team: till\n      # pilot\n      ring: 1\n"


def test_conflicting_comments_are_both_kept():
    text = "script: |  # runs {}\n  # no comment\n  echo\nport: {}\n".format
    merged = merge(text("hourly", 80), text("daily", 81), text("weekly", 80))
    assert merged == "# runs weekly\n" + text("daily", 81)


def test_a_file_in_flow_style_keeps_its_comments():
    text = "{{\n  labels: {{{}}},  # of all sites\n  port: 80\n}}\n".format
    merged = merge(text("a: 1, b: 1"), text("a: 2, b: 1"), text("b: 3, a: 1"))
    assert merged.count("# of all sites") == 1
    assert yaml.safe_load(merged) == {"labels": {"a": 2, "b": 3}, "port": 80}
