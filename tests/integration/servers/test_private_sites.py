"""Two branches with the same LAN addresses, each behind a router that masquerades, run one source document."""

import json
import shutil
import subprocess

import pytest

from tests.integration import two_site_cluster
from tests.integration.servers import nat_network
from tests.integration.servers.nat_network import HEAD_OFFICE, PLACES, inside
from tests.support import loaded_commands

network = nat_network.network
pytestmark = [pytest.mark.root, pytest.mark.skipif(shutil.which("nft") is None, reason="needs nftables")]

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
READ_GREETING = "exec 3<>/dev/tcp/$0/9000; head -1 <&3"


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
