"""Two branches with the same LAN addresses, each behind a router that masquerades, run one source document."""

import json
import os
import shutil
import subprocess

import pytest

from bench.demo import addresses
from tests.integration import two_site_cluster
from tests.support import loaded_commands

pytestmark = [pytest.mark.root, pytest.mark.skipif(shutil.which("nft") is None, reason="needs nftables")]

HEAD_OFFICE = "10.92.0.1"
PLACES = {
    "hq1": addresses.ServerAddress("hq1", "hq", HEAD_OFFICE),
    "b1-a": addresses.ServerAddress("b1-a", "b1", "192.168.1.11"),
    "b1-b": addresses.ServerAddress("b1-b", "b1", "192.168.1.12"),
    "b2-a": addresses.ServerAddress("b2-a", "b2", "192.168.1.11"),
}
DOCUMENT = """\
schema: tiercast/2
general: {master_domain: acme}
domains: {acme: {fqdn: acme.example}, branch: {fqdn: branch.acme.example}}
variables: {word: WORD}
site_templates:
  branch:
    type: communication
    domains: [branch]
    network: private
    servers: {a: 192.168.1.11}
    roles:
      ic: {type: ic}
      till: {type: greeter, params: {port: 9000, greeting: "{var:word} {site}"}}
    structure: {a: [ic, till]}
sites:
  hq: {type: master_communication, domains: [acme]}
  b1: {like: branch, servers: {b: 192.168.1.12}, structure: {b: [till]}}
  b2: {like: branch}
servers: {hq1: {interfaces: {lan: 10.92.0.1}}}
roles: {mic1: {type: mic, order: 1}, dc1: {type: dc, order: 1}, ws1: {type: ws, order: 1}, ic1: {type: ic}}
structure: {hq: {hq1: [mic1, dc1, ws1, ic1]}}
"""
MASQUERADE = "table ip nat { chain out { type nat hook postrouting priority 100; oifname wan masquerade; }; }"
READ_GREETING = "exec 3<>/dev/tcp/$0/9000; head -1 <&3"


def inside(name):
    return ("ip", "netns", "exec", f"tcnat{os.getpid()}-{name}")


def ip(name, *lines):
    subprocess.run([*inside(name), "ip", "-batch", "-"], input="\n".join(lines), text=True, check=True)


@pytest.fixture
def network():
    """The head office has no route into the branches, so it sees only the routers' addresses."""
    spaces = {name: inside(name)[-1] for name in ("hq", "b1-router", "b1", "b2-router", "b2")}
    try:
        for name, space in spaces.items():
            subprocess.run(["ip", "netns", "add", space], check=True)
            ip(name, "link set lo up")
        ip("hq", "link add wan type bridge", f"addr add {HEAD_OFFICE}/24 dev wan", "link set wan up")
        for number, site in enumerate(("b1", "b2"), 101):
            router = f"{site}-router"
            ip(
                "hq",
                f"link add {site} type veth peer name wan netns {spaces[router]}",
                f"link set {site} master wan up",
            )
            ip(
                router,
                f"link add lan type veth peer name lan netns {spaces[site]}",
                "link set lan up",
                "link set wan up",
            )
            ip(router, f"addr add 10.92.0.{number}/24 dev wan", "addr add 192.168.1.1/24 dev lan")
            ip(
                site,
                *(f"addr add {place.address}/24 dev lan" for place in PLACES.values() if place.site == site),
            )
            ip(site, "link set lan up", "route add default via 192.168.1.1")
            subprocess.run([*inside(router), "sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"], check=True)
            subprocess.run([*inside(router), "nft", "-f", "-"], input=MASQUERADE, text=True, check=True)
        yield
    finally:
        for space in spaces.values():
            subprocess.run(["ip", "netns", "del", space], check=False, capture_output=True)


def greeting(server):
    command = [*inside(PLACES[server].site), "bash", "-c", READ_GREETING, PLACES[server].address]
    return subprocess.run(command, capture_output=True, text=True, timeout=10, check=False).stdout


def test_branches_behind_nat_run_their_own_roles_and_follow_a_change(network):
    with loaded_commands.World(PLACES) as world:
        world.inside = {"": inside("hq"), **{name: inside(place.site) for name, place in PLACES.items()}}

        def run(*words):
            result = world.run(*words)
            assert result.code == 0, f"{result}\n{world.log_ends(20)}"
            return result.out

        def apply(word):
            (world.root / "system.yaml").write_text(DOCUMENT.replace("WORD", word))
            run("apply", "system.yaml", "--yes", "--wait", "all")

        place = ("--name", "hq1", "--address", HEAD_OFFICE, "--site", "hq")
        run("server", "init", *place, "--master-domain", "acme", "--dir", str(world.directory("hq1")))
        world.start("hq1")
        two_site_cluster.until(lambda: world.run("status").code == 0, "the API responds")
        for name in ("b1-a", "b1-b", "b2-a"):
            run("server", "enroll", name, "-o", f"{name}.identity")
            world.start(name, world.root / f"{name}.identity")
        for word in ("open", "closed"):
            apply(word)
            assert greeting("b1-b").startswith(f"{word} b1 from b1-till")
            assert greeting("b2-a").startswith(f"{word} b2 from b2-till")
        assert run("show", "active", "--document") == DOCUMENT.replace("WORD", "closed")
        assert json.loads(run("status", "-o", "json"))["rollout"]["state"] == "converged"
