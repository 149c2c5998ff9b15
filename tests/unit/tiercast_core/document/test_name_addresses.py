"""DNS names as the addresses of servers."""

import types

import pytest

from coordinator.api.etcd import about
from coordinator.servers import https_terms
from coordinator.store import membership
from tests.support import builders, mic_world
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import admin_access, expansion, topology, validation
from tiercast_core.host import role_types


def document(change=lambda _plain: None, **addresses):
    def build(plain):
        for server, address in addresses.items():
            plain["servers"][server]["interfaces"] = {"lan": address}
        change(plain)

    return builders.modify(build)


def errors_of(value):
    return [one.message for one in validation.validate(value, role_types.load()) if one.rule == "S14"]


@pytest.mark.parametrize("name", ["hq", "HQ.acme.example", "tiercast-0.peers.default.svc", "a_1.cafe", "1.hq"])
def test_a_name_is_valid(name):
    assert errors_of(document(c1=name)) == []
    assert membership.parse_addresses(f"c1={name}") == {"c1": name}


@pytest.mark.parametrize(
    "text",
    ["10.1.0", "10.1.0.256", "10.1.0.1x", "hq:7401", "hq.example.", "localhost", "bü.example", "a..b", "hq\n", ""],
)
def test_a_text_that_cannot_identify_a_server_is_rejected(text):
    assert len(errors_of(document(c1=text))) == 1


def test_two_servers_cannot_share_a_name_in_any_spelling():
    assert "already used" in errors_of(document(c1="hq.example", n1="HQ.example"))[0]


def test_an_instance_of_a_standby_group_cannot_have_a_name():
    def add_pair(plain):
        params = {"command": ["/bin/db"], "standby": ["/bin/db", "follow"], "standby_on": "n1"}
        plain["roles"]["db"] = {"type": "process", "params": params}
        plain["structure"]["central"]["c1"].append("db")

    assert "instances of db" in errors_of(document(add_pair, n1="n1.example"))[0]


def test_the_cluster_address_belongs_to_the_master_site_alone():
    value = document(lambda plain: plain["sites"]["central"].update(cluster_address="all.example"), c1="hq.example")
    assert https_terms.public_names(value, "c1") == ("hq.example", "all.example")
    assert https_terms.public_names(value, "n1") == ()
    urls = admin_access.announced_urls(expansion.expand(value), names.RoleName("ws1"))
    assert urls == ("https://hq.example:8443", "https://all.example:8443")
    assert errors_of(document(lambda plain: plain["sites"]["north"].update(cluster_address="all.example")))


@pytest.mark.anyio
async def test_the_member_list_of_the_etcd_port_has_both_names():
    def change(plain):
        plain["sites"]["central"]["cluster_address"] = "all.example"
        plain["roles"]["mic1"]["params"] = {"etcd_port": 2379}

    served, _tree = await mic_world.World().open()
    state = types.SimpleNamespace(content=served.ctx.state.content)
    state.expanded = expansion.expand(document(change, c1="hq.example"))
    ctx = types.SimpleNamespace(state=state, kv=served.ctx.kv, store=served.ctx.store, deps=served.ctx.deps)
    ctx.leadership = served.ctx.leadership
    (member,) = (await about.member_list(types.SimpleNamespace(ctx=ctx, is_plain=False))).members
    assert list(member.clientURLs) == ["https://hq.example:2379", "https://all.example:2379"]


def test_the_longest_names_give_short_and_different_worker_names():
    first, second = (topology.node_name(["mic1"], f"{'a' * 60}.{'b' * 60}.{'c' * 60}.{end}") for end in "xy")
    assert first != second
    assert len(first) <= limits.NODE_NAME_CHARACTERS
