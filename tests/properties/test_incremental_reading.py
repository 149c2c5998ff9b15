"""Compiling, validating, expanding and comparing only the changed sites gives the same result as doing all of it."""

import json

import hypothesis
import pytest
from hypothesis import strategies as st

from tests.support import plans, source_documents
from tiercast.common import limits
from tiercast_core.document import expansion, model, reading, topology
from tiercast_core.document.changes import diff, undone
from tiercast_core.document.compiler import flatten, values
from tiercast_core.document.rules import parameters

CATALOGUE = source_documents.CATALOGUE
THIRD = "sites: {b003: {like: branch, servers: {a: 10.1.3.11, b: 10.1.3.12}}}"
SITE_EDITS = (
    "{variables: {tax: '1'}}",
    "{variables: {tax: 1}}",
    "{variables: {tax: true}}",
    "{variables: {tax: null}}",
    "{variables: {spare: x}}",
    "{variables: {tax: '{address:b002-pg}'}}",
    "{variables: {tax: '{port:d}'}}",
    "{labels: {ring: pilot}}",
    "{labels: {ring: late}}",
    "{timezone: Europe/Berlin}",
    "{network: private}",
    "{names: {role: '{role}-{site}'}}",
    "{servers: {b: 10.9.9.9}}",
    "{servers: {b: {paths: {data: /b}, interfaces: {lan: 10.9.9.8}}}}",
    "{servers: {a: {variables: {tax: '3'}, labels: {disk: ssd}, interfaces: {lan: 10.9.9.7}}}}",
    "{structure: {a: [shop2]}}",
    "{roles: {pg: {enabled: false}}}",
    "{roles: {pg: {params: {ready: {tcp: 5433}}}}}",
    "{roles: {pg: {params: {ready: {tcp: 7402}}}}}",
    "{roles: {shop2: {params: {ready: {tcp: 5432}}}}}",
    "{roles: {shop1: {params: {stateful: 1}}}}",
    "{roles: {shop1: {params: {stateful: true}}}}",
    "{roles: {shop1: {node: 'not a name'}}}",
    "{roles: {shop1: {interface: wan}}}",
    "{roles: {shop1: {variables: {tax: '{role}'}, id: 7}}}",
    "{roles: {shop1: {params: {start_after: [ws1]}}}}",
    "{roles: {pg: {params: {standby_on: a, standby: [x], synced: [x], promote: [x]}}}}",
    "{roles: {own: {type: unknown}}, structure: {b: [own]}}",
    "null",
)
PEERS = "{% for r in roles(like='pg', site=SITE) %}{{ r.name }} {{ r.site.labels }} {{ r.server.labels }}{% endfor %}"
SYSTEM_EDITS = (
    "variables: {tax: '20'}",
    "aliases: {paths: {data: /a}}",
    "aliases: {paths: {data: /c}}",
    "templates: {shop: {params: {directory: 'alias://paths/data'}}}",
    "templates: {shop: {params: {environment: {WEB: '{address:ws1}', OTHER: '{port:b001-pg}'}}}}",
    "templates: {pg: {enabled: false}}",
    "site_templates: {branch: {variables: {tax: '5'}}}",
    "site_templates: {branch: {roles: {log: {type: process, run_on: all, params: {command: ['{var:tax}']}}}}}",
    "roles: {log: {type: process, run_on: {site_labels: {ring: pilot}}, params: {command: ['{var:tax}']}}}",
    "roles: {ws1: {params: {port: 8444}}}",
    "roles: {d: {type: process, params: {command: [d]}}}",
    "{servers: {a: {interfaces: {lan: 10.8.0.1}}}, roles: {s: {like: shop}}, structure: {b001: {a: [s]}}}",
    "servers: {a: {variables: {tax: '4'}}}",
    "structure: {b001: {hq1: []}}",
    "structure: {hq: {b001-a: []}}",
    "servers: {hq1: {interfaces: {lan: 10.0.0.12}}}",
    *(
        source_documents.shop(files={"peers": {"template": PEERS.replace("SITE", site)}})
        for site in ("site.name", "'b002'", "'*'")
    ),
)
EDITS = [f"sites: {{{site}: {edit}}}" for site in ("b001", "b002") for edit in SITE_EDITS] + [*SYSTEM_EDITS]


def sources(*edits):
    return [reading.Source("system.json", json.dumps(source_documents.data(THIRD, *edits)).encode())]


def check_full_and_incremental(files, memo, earlier=None):
    """Return the document if it is valid."""
    result, whole = reading.check(files, CATALOGUE, memo=memo), reading.check(files, CATALOGUE)
    assert result.findings == whole.findings
    assert (result.document is None) == (whole.document is None)
    if not whole.valid:
        return None
    body = model.canonical(whole.document)
    document, fresh = model.normalise(result.document, earlier), model.decode(body)
    assert model.canonical(document) == body
    expanded = expansion.expand(document, earlier=earlier)
    assert repr(expanded) == repr(expansion.expand(fresh))  # unlike equality, this tells 1 from true
    return document


def check_difference(old, new):
    before, after = (expansion.expand(model.decode(model.canonical(one))) for one in (old, new))
    difference = diff.difference(old, new, CATALOGUE)
    assert difference == diff.compare_expanded(before, after, CATALOGUE)
    assert plans.apply_difference(difference, diff.running_roles(before)) == diff.running_roles(after)
    nodes = [
        {
            (server, node.name)
            for server in one.by_server
            for node in topology.nodes(one, server)
            if not node.roles[0].second
        }
        for one in (before, after)
    ]
    assert {(change.server, change.node) for change in difference.nodes} == nodes[0] ^ nodes[1]


@hypothesis.settings(max_examples=30)
@hypothesis.given(st.lists(st.sampled_from(EDITS), min_size=2, max_size=6))
def test_a_series_of_edits_gives_the_same_results_with_and_without_a_memo(edits):
    memo, kept = reading.Memo(), []
    history = [check_full_and_incremental(sources(), memo)]
    for edit in edits:
        if document := check_full_and_incremental(sources(*kept, edit), memo, history[-1]):
            check_difference(history[-1], document)
            kept.append(edit)
            history.append(document)
    *bodies, active = map(model.canonical, history)
    for before, after in zip(bodies, [*bodies[1:], active], strict=False):
        change = undone.Change(active, bodies[0])
        narrowed = (change.narrow(before), change.narrow(after), change.active, change.target)
        assert undone.find_undone_paths(*narrowed) == undone.find_undone_paths(before, after, active, bodies[0])


@pytest.mark.parametrize("template", SYSTEM_EDITS[-2:])
@pytest.mark.parametrize("edit", ["{labels: {ring: late}}", "{roles: {pg: {enabled: false}}}", "null"])
def test_a_file_that_lists_the_roles_of_another_site_follows_that_site(template, edit):
    memo = reading.Memo()
    check_full_and_incremental(sources(template), memo)
    check_full_and_incremental(sources(template, f"sites: {{b002: {edit}}}"), memo)


def test_a_change_at_one_site_compiles_and_validates_only_that_site(monkeypatch):
    memo, sites, checked = reading.Memo(), set(), []
    reading.check(sources(), CATALOGUE, memo=memo)
    fill, check = flatten._Flattener._fill_params, parameters._check_values
    monkeypatch.setattr(
        flatten._Flattener, "_fill_params", lambda *given: sites.add(given[1].site.name) or fill(*given)
    )
    monkeypatch.setattr(parameters, "_check_values", lambda *given: checked.append(given[0]) or check(*given))
    assert reading.check(sources("sites: {b002: {variables: {tax: '8'}}}"), CATALOGUE, memo=memo).valid
    assert sites == {"b002"}
    assert [params["command"][-1] for params in checked if "--tax" in params.get("command", ())] == ["8"]


@pytest.mark.parametrize(("module", "limit", "value"), [(values, "VALUES", 70), (limits, "DOCUMENT_BYTES", 3000)])
def test_the_limits_count_the_unchanged_sites_too(monkeypatch, module, limit, value):
    monkeypatch.setattr(module, limit, value)
    memo, outcomes = reading.Memo(), set()
    for count in range(0, 12, 2):
        sites = {f"c{n}": {"like": "branch", "servers": {"a": f"10.2.{n}.1", "b": f"10.2.{n}.2"}} for n in range(count)}
        outcomes.add(check_full_and_incremental(sources({"sites": sites}), memo) is None)
    assert outcomes == {False, True}
