"""A short document gets its master site, domains and core roles by default, and no default moves a running role."""

import json

import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support import source_documents, terminal
from tiercast import errors
from tiercast.api import base
from tiercast_core.document import expansion, initial_document, model, reading
from tiercast_core.document.compiler import running
from tiercast_core.document.reading import explanation

NEW = initial_document.basic_document(
    server="c1", address="10.1.0.11", site="central", master_domain="acme", fqdn="acme.test"
)
SHORT = """\
schema: tiercast/2
sites:
  north:
    servers:
      n1: {address: 10.2.0.21, roles: [shop]}
roles:
  shop: {type: process, params: {command: [python3, -m, http.server, "8000"]}}
"""
HEAD_OFFICE = {"mic1": "c1", "dc1": "c1", "ws1": "c1", "central-relay": "c1"}


def traced(*changes, on=NEW, absent=(), text=SHORT, catalogue=source_documents.CATALOGUE):
    whole = yaml.safe_load(text)
    for change in changes:
        whole = expansion.merge_params(whole, yaml.safe_load(change) if isinstance(change, str) else change)
    files = [reading.Source("system.yaml", (json.dumps(whole, indent=1) if changes else text).encode())]
    return reading.read_traced(
        files, catalogue, running.RunningSystem(model.canonical(on) if on else b"", frozenset(absent))
    )


def compiled(*changes, **options):
    result = traced(*changes, **options).reading
    assert result.findings == ()
    if options.get("on", NEW):
        assert traced(*changes, **options | {"on": result.document}).reading.document == result.document
    return result.document


def error(*changes, **options):
    (finding,) = traced(*changes, **options).reading.findings
    assert finding.severity == "error"
    return finding


def places(document):
    return {name: role.server for name, role in expansion.expand(document).roles.items()}


def north(**servers):
    return {"sites": {"north": {"servers": servers}}}


def test_the_short_document_keeps_the_head_office_and_adds_a_relay_to_each_site():
    document = compiled()
    assert places(document) == HEAD_OFFICE | {"north-relay": "n1", "shop": "n1"}
    assert (document.schema, document.general, document.domains) == (model.SCHEMA, NEW.general, NEW.domains)
    assert document.sites == {**NEW.sites, "north": model.Site("communication")}
    assert document.servers == {**NEW.servers, "n1": model.Server({"lan": "10.2.0.21"})}
    assert document.roles["north-relay"] == model.Role(type="ic", order=1)
    assert all(document.roles[name] == role for name, role in NEW.roles.items())


def test_a_document_with_only_a_schema_describes_the_new_system():
    assert expansion.expand(compiled(text="schema: tiercast/2")).roles == expansion.expand(NEW).roles


@pytest.mark.parametrize("address", ["10.2.0.21", "127.0.0.1", "192.0.2.1", "{var:net}.1"])
def test_without_a_system_a_stand_in_takes_the_place_of_the_head_office(address):
    variables = {"variables": {"net": "127.0.0"}} if "{" in address else {}
    document = compiled(north(n1={"address": address}), variables, on=None)
    assert (places(document)["mic1"], document.general.master_domain) == ("head-office", "main")


def test_a_program_can_join_the_head_office():
    document = compiled("sites: {north: null, central: {servers: {c1: {address: 10.1.0.11, roles: [shop]}}}}")
    assert places(document) == HEAD_OFFICE | {"shop": "c1"}
    assert document.sites["central"] == model.Site("master_communication", ("acme",))


def test_a_server_that_sorts_first_takes_over_no_core_role():
    more = "sites: {central: {servers: {a1: 10.1.0.12}}, north: {servers: {a2: 10.2.0.22}}}"
    before = compiled()
    assert places(compiled(more, on=before)) == places(before)
    assert places(compiled(more))["north-relay"] == "a2"


def test_a_new_relay_avoids_a_server_without_a_fixed_address():
    document = compiled(north(a1="auto"), "sites: {north: {network: private}}")
    assert places(document)["north-relay"] == "n1"


def test_removing_the_server_of_a_running_relay_is_an_error_until_the_relay_is_placed():
    before = compiled(north(n2="10.2.0.22"))
    without = north(n1=None, n2={"address": "10.2.0.22", "roles": ["shop"]})
    assert error(without, on=before).rule == "S10"
    assert places(compiled(without, north(n2={"roles": ["shop", "relay"]}), on=before))["north-relay"] == "n2"


@pytest.mark.parametrize("is_stateful", [False, True])
@pytest.mark.parametrize("address", ["10.2.0.21", "10.2.0.{var:host}"])
def test_a_new_name_at_the_address_of_the_only_relay_gets_a_hint_that_works(address, is_stateful):
    shop = {"roles": {"shop": {"params": {"stateful": is_stateful}}}}
    renamed = north(n1=None, n2={"address": address, "roles": ["shop"], "variables": {"host": 21}})
    hint = error(shop, renamed, on=compiled(shop)).hint
    assert hint.startswith("keep the name n1")
    assert ("join n2 as a new server" in hint) != is_stateful


def test_a_relay_on_a_server_that_never_joined_is_replaced():
    renamed = north(n1=None, n2={"address": "10.2.0.21", "roles": ["shop"]})
    document = compiled(renamed, on=compiled(), absent=["n1"])
    assert [role.server for role in expansion.expand(document).by_type["ic"] if role.site == "north"] == ["n2"]


def test_renamed_sites_keep_their_core_roles():
    before = compiled()
    renamed = (
        "sites: {north: null, hq: {servers: {c1: 10.1.0.11}}, up: {servers: {n1: {address: 10.2.0.21, roles: [shop]}}}}"
    )
    document = compiled(renamed, on=before)
    assert (places(document), document.sites["hq"].type) == (places(before), "master")


def test_another_master_site_does_not_take_the_coordinator_by_default():
    findings = traced("sites: {north: {type: master_communication, names: {server: '{server}'}}}").reading.findings
    assert "S09" in {finding.rule for finding in findings}
    document = compiled(north(n1={"roles": ["shop", "coordinator", "web"]}))
    assert places(document) == dict.fromkeys(["mic1", "ws1", "dc2", "north-relay", "shop"], "n1")


def test_new_core_roles_come_after_the_running_ones():
    servers = {
        name: {"address": f"10.1.0.{n}", "roles": ["coordinator"]} for n, name in enumerate(["c1", "a", "b"], 11)
    }
    document = compiled({"sites": {"central": {"servers": servers}}})
    coordinators = {role.server: (role.name, role.order) for role in expansion.expand(document).by_type["mic"]}
    assert coordinators == {"c1": ("mic1", 1), "a": ("mic2", 2), "b": ("mic3", 3)}


def test_a_role_that_is_left_out_keeps_its_settings_until_it_is_defined_again():
    before = compiled("roles: {ws1: {type: web, params: {certificate: '/{literal:a}', certificate_key: /b}}}")
    assert places(before)["ws1"] == "c1"
    assert compiled(on=before).roles["ws1"] == before.roles["ws1"] != NEW.roles["ws1"]
    assert compiled("roles: {ws1: {type: web}}", on=before).roles["ws1"] == NEW.roles["ws1"]


def test_removing_the_defaults_from_a_complete_document_changes_nothing():
    before = source_documents.compiled()
    shorter = """
    general: null
    domains: null
    servers: null
    roles: null
    structure: null
    sites: {hq: null}
    site_templates: {branch: {type: null, roles: {ic: null}, structure: {a: [shop1]}}}
    """
    document = compiled(shorter, text=source_documents.TEXT, on=before)
    assert expansion.expand(document).roles == expansion.expand(before).roles
    assert (document.sites, document.servers, document.domains) == (
        before.sites,
        before.servers,
        before.domains,
    )


def test_a_complete_document_does_not_depend_on_the_system_and_gets_no_web_role_or_order():
    changes = "{roles: {ws1: null, ic1: {order: null}}, structure: {hq: {hq1: [mic1, dc1, ic1]}}}"
    result = traced(changes, text=source_documents.TEXT).reading
    assert (result.findings, result.uses_defaults) == ((), False)
    assert "ws" not in expansion.expand(result.document).by_type
    assert result.document.roles["ic1"].order is None


def test_servers_keep_their_names_if_the_site_gets_a_type_or_a_template():
    for change in (
        "sites: {north: {type: communication}}",
        "{site_templates: {t: {}}, sites: {north: {like: t}}}",
    ):
        assert places(compiled(change, on=compiled()))["shop"] == "n1"
        assert places(compiled(change))["shop"] == "north-n1"


def test_a_role_on_a_second_server_is_copied_and_the_running_one_keeps_its_name():
    south = "sites: {south: {servers: {s1: {address: 10.3.0.21, roles: [shop]}}}}"
    both = compiled(south, on=compiled())
    assert (places(both)["shop"], places(both)["s1-shop"]) == ("n1", "s1")
    assert places(compiled(south, "sites: {north: null}", on=both))["s1-shop"] == "s1"
    assert {"n1-shop", "s1-shop"} <= compiled(south).roles.keys()


def test_a_reference_finds_the_copy_on_the_same_site():
    document = compiled("""
    site_templates: {branch: {servers: {a: {roles: [till]}, b: {roles: [shop]}}}}
    roles: {till: {type: process, params: {command: [till, "{address:shop}"]}}}
    sites: {b1: {like: branch, servers: {a: 10.4.0.1, b: 10.4.0.2}}}
    """)
    assert expansion.expand(document).roles["till"].running_params["command"] == ["till", "10.4.0.2"]


def test_domains_that_sites_list_are_subdomains_of_the_master_domain():
    for change in ("sites: {north: {domains: [shops]}}", "domains: {shops: {}}"):
        assert compiled(change).domains == {**NEW.domains, "shops": model.Domain("shops.acme.test")}


@pytest.mark.parametrize(
    ("change", "rule", "path"),
    [
        (north(n1={"roles": ["shpo"]}), "S05", ("roles", 0)),
        (north(n1={"roles": ["shop", "shop"]}), "S05", ("roles", 1)),
        ("roles: {shop: {run_on: all}}", "S05", ("roles", 0)),
        (north(n1={"interfaces": {"lan": "10.2.0.9"}}), "S07", ("address",)),
        (north(n1={"address": "10.1.0.11"}), "S14", ("address",)),
        (north(n1={"address": "shop.example:80"}), "S14", ("address",)),
    ],
)
def test_a_mistake_in_a_server_is_reported_where_it_is_written(change, rule, path):
    finding = error(change)
    assert (finding.rule, finding.path) == (rule, ("sites", "north", "servers", "n1", *path))


def test_the_new_type_names_mean_the_core_types():
    named = (
        "{roles: {mic1: {type: coordinator}, ws1: {type: web}}, site_templates: {branch: {roles: {ic: {type: relay}}}}}"
    )
    assert source_documents.compiled(named) == source_documents.compiled()


def test_a_plug_in_keeps_a_type_name():
    def kind(params, **options):
        change = {"roles": {"x": {"type": "web", "params": params}}, "structure": {"b001": {"b001-a": ["x"]}}}
        return traced(change, text=source_documents.TEXT, **options).reading.document

    with_plug_in = kind({"root": "/srv"})
    installed = {**source_documents.CATALOGUE, "web": source_documents.CATALOGUE["greeter"]}
    documents = with_plug_in, kind({}, on=with_plug_in), kind({"port": 80}, catalogue=installed), kind({})
    assert [document.roles["x"].type for document in documents] == ["web", "web", "web", "ws"]


def test_explain_tells_defaults_from_written_values():
    values = {
        value.name: (value.value, value.line) for value in explanation.explain_role(traced(), "north-relay").values
    }
    assert values == {
        "site": ("north", 3), "server": ("n1", 0), "address": ("10.2.0.21", 5), "type": ("ic", 0), "order": (1, 0)
    }  # fmt: skip


def test_compile_asks_the_system_for_defaults_and_says_so_if_it_cannot(tmp_path):
    cli = terminal.Terminal(tmp_path)
    cli.system.answers[base.Verb.BASIS] = base.Basis(model.canonical(NEW).decode())
    online = cli.run("compile", "-", "-o", "json", stdin=SHORT.encode())
    assert (model.decode(online.out.encode()), online.stderr) == (compiled(), "")
    cli.system.answers[base.Verb.BASIS] = errors.NoCoordinatorError("there is no coordinator")
    offline = cli.run("compile", "-", "-o", "json", stdin=SHORT.encode())
    assert model.decode(offline.out.encode()) == compiled(on=None)
    assert "new system" in offline.stderr
    assert cli.run("compile", "-", stdin=source_documents.TEXT.encode()).stderr == ""


LAYOUTS = st.dictionaries(st.sampled_from(["a", "c1", "m", "z"]), st.sampled_from(["central", "north", "south"]))


@settings(max_examples=40, deadline=None)
@given(st.lists(LAYOUTS, max_size=5))
def test_no_sequence_of_documents_moves_a_core_role(layouts):
    before = NEW
    for layout in layouts:
        sites = {site: {"servers": {}} for site in layout.values()}
        for server, site in layout.items():
            sites[site]["servers"][server] = "10.1.0.11" if server == "c1" else f"10.2.0.{ord(server)}"
        result = traced({"sites": sites}, text="schema: tiercast/2", on=before).reading
        if result.valid:
            old, new = places(before), places(result.document)
            assert all(new[name] == old[name] for name in old.keys() & new.keys())
            assert {"mic1", "dc1", "ws1"} <= new.keys()
            assert places(compiled({"sites": sites}, text="schema: tiercast/2", on=result.document)) == new
            before = result.document
        else:
            assert {finding.rule for finding in result.findings} <= {"S05", "S09", "S10"}


@pytest.mark.parametrize("section", ["notify: {ops: {url: 'https://hooks.example'}}", "exec: {user: support}"])
def test_a_removed_section_does_not_stay_with_a_master_site_that_the_document_omits(section):
    assert compiled(on=compiled(section)) == compiled() != compiled(section)
