"""Servers whose addresses are DNS names, with a real DNS server."""

import contextlib
import json
import signal

import pytest
import yaml

from tests.support import conditions, named_hosts
from tests.support.named_hosts import name_of

pytestmark = [pytest.mark.integration, pytest.mark.root, pytest.mark.timeout(900)]
WAIT_S = 180


@pytest.fixture
def network(tmp_path):
    with contextlib.closing(named_hosts.Network(tmp_path)) as result:
        yield result


def wait_until_ready(machine, count):
    last = [None]

    def is_ready():
        last[0] = machine.tiercast("status", check=False)
        return not last[0].returncode and f"{count}/{count} server" in last[0].stdout

    conditions.until(is_ready, lambda: last[0], WAIT_S, pause_s=2)


def join(first, machine):
    words = first.tiercast("token", "create", "--server", machine.name).stdout.split()
    machine.tiercast(*words[words.index("server") :])
    machine.start()


def edit(machine, change, *options):
    document = yaml.safe_load(machine.tiercast("show", "active", "--document").stdout)
    change(document)
    path = machine.volume.with_name("document.json")
    path.write_text(json.dumps(document))
    return machine.tiercast("apply", path, "--yes", *options, check=False)


def set_addresses(**addresses):
    def change(document):
        for server, address in addresses.items():
            document["servers"][server]["interfaces"]["lan"] = address

    return change


def form_cluster(network, address_of):
    c1, *others = members = [network.add(f"c{n}", 10 + n) for n in (1, 2, 3)]
    network.publish()
    c1.tiercast("server", "init", "--address", address_of(c1), "--etcd-port", "2379")
    c1.start()
    wait_until_ready(c1, 1)
    for other in others:
        join(c1, other)
    c1.tiercast("apply", "--add-coordinators", ",".join(f"{one.name}={address_of(one)}" for one in others), "--yes")
    wait_until_ready(c1, 3)
    return members


def put(machine, value):
    conditions.until(
        lambda: not machine.tiercast("kv", "put", "k", value, check=False).returncode, "a write", WAIT_S, pause_s=1
    )


def test_a_server_with_a_name_starts_at_a_new_address_without_a_revision(network):
    c1, other = network.add("c1", 11), network.add("other", 12)
    network.publish()
    for address, reason in ((name_of("typo"), "does not resolve"), (name_of("other"), "another machine")):
        refused = c1.tiercast("server", "init", "--address", address, check=False)
        assert (refused.returncode, reason in refused.stderr) == (64, True), refused.stderr
    c1.tiercast("server", "init", "--address", name_of("c1"))
    c1.start()
    put(other, "before")
    assert "its machine does not have" in edit(other, set_addresses(c1=name_of("other"))).stderr
    c1.stop()
    c1.plug_in(21)
    network.publish()
    c1.start()
    wait_until_ready(other, 1)
    assert other.tiercast("kv", "get", "k").stdout.strip() == "before"
    assert len(json.loads(other.tiercast("history", "-o", "json").stdout)["revisions"]) == 1


@pytest.mark.extended
def test_three_members_survive_swapped_addresses_stale_answers_and_an_outage_of_dns(network):
    members = form_cluster(network, lambda one: name_of(one.name))
    c1, c2, _ = members
    put(c1, "before")
    for one in members:
        one.stop(signal.SIGKILL)
    for one in members:
        one.unplug()
    for one, number in zip(members, (12, 13, 11), strict=True):
        one.plug_in(number)
        one.start()
    conditions.until(lambda: all((one.volume / "run/store.sock").exists() for one in members), "the members start")
    c1.tiercast("status", check=False)  # every name leads to the wrong member
    network.publish()
    wait_until_ready(c1, 3)
    assert c2.tiercast("kv", "get", "k").stdout.strip() == "before"

    with conditions.frozen(network.dns.pid):
        for one in members:  # one of them is the leader
            one.stop()
            survivor = members[members.index(one) - 1]
            survivor.environment["TIERCAST_SERVER"] = f"https://{survivor.address}:8443"
            put(survivor, one.name)
            for other in set(members) - {one}:  # as after a stale answer that has led to the wrong member
                (one.volume / "hosts" / name_of(other.name)).write_text(f"{one.address}\n{other.address}")
            one.start()
            wait_until_ready(survivor, 3)


@pytest.mark.extended
def test_three_members_change_from_ip_addresses_to_names(network):
    c1, *_ = members = form_cluster(network, lambda one: one.address)
    put(c1, "before")
    changed = edit(c1, set_addresses(**{one.name: name_of(one.name) for one in members}))
    assert not changed.returncode, changed.stdout + changed.stderr
    for number, one in enumerate(members, 21):
        one.stop()
        one.plug_in(number)
    network.publish()
    for one in members:
        one.start()
    wait_until_ready(c1, 3)
    assert c1.tiercast("kv", "get", "k").stdout.strip() == "before"


@pytest.mark.extended
def test_the_manual_repairs_a_head_office_whose_address_has_changed(network):
    hq, n1 = network.add("hq", 11), network.add("n1", 12)
    network.publish()
    hq.tiercast("server", "init", "--address", hq.address)
    hq.start()
    wait_until_ready(hq, 1)
    join(hq, n1)

    def add_branch(document):
        document["sites"]["north"] = {"type": "communication"}
        document["servers"]["n1"] = {"interfaces": {"lan": n1.address}}
        document["roles"] |= {"ic0": {"type": "ic"}, "ic1": {"type": "ic"}}
        document["structure"]["central"]["hq"].append("ic0")
        document["structure"]["north"] = {"n1": ["ic1"]}

    added = edit(hq, add_branch)
    assert not added.returncode, added.stdout + added.stderr
    hq.stop()
    hq.plug_in(99)
    network.publish()
    hq.shell("echo 1 > /proc/sys/net/ipv4/conf/all/arp_ignore")  # as if a router no longer led to the old address
    hq.start()

    hq.shell("ip address add 10.7.0.11/32 dev lo")
    put(hq, "repaired")
    changed = edit(hq, set_addresses(hq=name_of("hq")), "--strand", "n1")
    assert not changed.returncode, changed.stdout + changed.stderr
    hq.shell("ip address delete 10.7.0.11/32 dev lo")
    n1.stop()
    n1.start("tiercast", "server", "run", "--at", f"{name_of('hq')}:7401")
    wait_until_ready(hq, 2)
    assert hq.tiercast("kv", "get", "k").stdout.strip() == "repaired"
