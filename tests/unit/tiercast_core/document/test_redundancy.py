"""The lines that a plan prints must close the gap in each style of document, and must change nothing else."""

import msgspec
import pytest
import yaml

from coordinator import role_types
from tiercast_core.document import admin_access, expansion, initial_document, model, reading, redundancy
from tiercast_core.document.compiler import running

FIRST = initial_document.basic_document(
    server="c1", address="10.1.0.11", site="central", master_domain="main", fqdn="main.example"
)
NEW = {"c2": "10.1.0.12", "c3": "10.1.0.13"}
CATALOGUE = {kind.name: kind for kind in (role_types.MIC, role_types.IC, role_types.DC, role_types.WS)}
TOP_LEVEL = """
servers: {c1: {interfaces: {lan: 10.1.0.11}}, c2: {interfaces: {lan: 10.1.0.12}}, c3: {interfaces: {lan: 10.1.0.13}}}
"""
FLAT = f"""
schema: tiercast/1
general: {{master_domain: main}}
domains: {{main: {{fqdn: main.example}}}}
sites: {{central: {{type: master, domains: [main]}}}}
{TOP_LEVEL}
roles: {{mic1: {{type: mic}}, mic2: {{type: mic}}, mic3: {{type: mic}}, dc1: {{type: dc}}, ws1: {{type: ws}}}}
structure: {{central: {{c1: [mic1, dc1, ws1], c2: [mic2], c3: [mic3]}}}}
"""


def listed(c1, c2, c3, roles="{}"):
    return f"""
schema: tiercast/2
sites:
  central:
    servers:
      c1: {{address: 10.1.0.11, roles: [{c1}]}}
      c2: {{address: 10.1.0.12, roles: [{c2}]}}
      c3: {{address: 10.1.0.13, roles: [{c3}]}}
roles: {roles}
"""


NAMED = "mic1: {type: mic}, mic2: {type: mic}, mic3: {type: mic}"
STYLES = {
    "flat": FLAT,
    "words": listed("coordinator, web", "coordinator", "coordinator"),
    "web role by default": listed("mic1", "mic2", "mic3", f"{{{NAMED}}}"),
    "named web role": listed("mic1, ws1", "mic2", "mic3", f"{{{NAMED}, ws1: {{type: ws}}}}"),
    "another port": listed(*["coordinator"] * 3, "{ws1: {type: web, params: {port: 9443}}}"),
    "the name web is taken": listed(*["coordinator"] * 3, "{web: {type: dc}}"),
    "structure": f"schema: tiercast/2\n{TOP_LEVEL}sites: {{central: {{}}}}\nroles: {{{NAMED}}}\n"
    "structure: {central: {c1: [mic1], c2: [mic2], c3: [mic3]}}",
    "etcd port": listed(*["coordinator, web"] * 3, "{mic1: {type: mic, params: {etcd_port: 2379}}}"),
    "flat with an etcd port": FLAT.replace("mic1: {type: mic}", "mic1: {type: mic, params: {etcd_port: 2379}}"),
}


def compiled(content, system):
    sources = [reading.Source("system.json", msgspec.json.encode(content))]
    result = reading.check(sources, CATALOGUE, running.RunningSystem(model.canonical(system)))
    assert result.valid, result.findings
    return result.document


def merged(content, addition):
    if not isinstance(content, dict) or not isinstance(addition, dict):
        return addition
    return content | {key: merged(content.get(key), value) for key, value in addition.items()}


def places(document, kind=None):
    roles = expansion.expand(document).roles.values()
    return {(one.name, one.server) for one in roles if one.running and kind in {None, one.type}}


def check_lines(content, document, target):
    lines = redundancy.format_additions(document, target, content)
    result = compiled(merged(content, yaml.safe_load(lines)), document)
    assert redundancy.find_gaps(expansion.expand(result)) == []
    assert places(document) <= places(result), lines
    for kind in ("mic", "ws"):
        assert sorted(server for _, server in places(result, kind)) == ["c1", "c2", "c3"], lines


@pytest.mark.parametrize("style", STYLES)
def test_the_printed_lines_close_the_gap_and_keep_all_roles(style):
    content = yaml.safe_load(STYLES[style])
    document = compiled(content, FIRST)
    assert redundancy.find_gaps(expansion.expand(document))
    check_lines(content, document, redundancy.without_gaps(expansion.expand(document)))


def test_the_lines_list_the_servers_that_a_document_leaves_out():
    system = compiled(yaml.safe_load(STYLES["words"]), FIRST)
    content = {"schema": "tiercast/2"}
    document = compiled(content, system)
    check_lines(content, document, redundancy.without_gaps(expansion.expand(document)))


@pytest.mark.parametrize(
    "content",
    [
        msgspec.to_builtins(FIRST),
        {"schema": "tiercast/2"},
        {"schema": "tiercast/2", "sites": {"central": {"servers": {"c1": "10.1.0.11"}}}},
        {"schema": "tiercast/2", "roles": {"mic1": {"type": "mic", "params": {"etcd_port": 2379}}}},
    ],
)
def test_the_lines_for_new_coordinators_form_a_cluster(content):
    document = compiled(content, FIRST)
    assert redundancy.find_gaps(expansion.expand(document)) == []
    check_lines(content, document, redundancy.with_coordinators(document, NEW))


def test_a_web_role_announces_the_web_roles_of_its_site_with_their_public_addresses():
    content = yaml.safe_load(listed(*["coordinator, web"] * 3))
    content["sites"]["central"]["servers"]["c2"]["public"] = "hq.example"
    content["sites"]["north"] = {"servers": {"n1": {"address": "10.2.0.11", "roles": ["web"]}}}
    expanded = expansion.expand(compiled(content, FIRST))
    hosts = ("10.1.0.11", "10.1.0.12", "10.1.0.13", "hq.example")
    assert admin_access.announced_urls(expanded, "ws1") == tuple(f"https://{host}:8443" for host in hosts)
    assert admin_access.announced_urls(expanded, "north-web") == ("https://10.2.0.11:8443",)
