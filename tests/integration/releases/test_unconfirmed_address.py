"""An address change with `--confirm` cuts a branch off, and the whole system returns to the old address. Needs root."""

import subprocess

import msgspec
import pytest

from bench.demo import addresses
from tests.integration import two_site_cluster
from tests.support import loaded_commands, store_network
from tiercast_core.propagation.child import freshness

pytestmark = [pytest.mark.integration, pytest.mark.root]

NEW_ADDRESS = "10.91.0.99"
CONFIRM_S = freshness.QUIET_S + 15
"""Both steps must finish within this time. If the coordinator restarts before the branch has acknowledged the first
step, the second step waits for `QUIET_S`, after which the branch looks for another parent.
"""
DOCUMENT = """
schema: tiercast/1
general: {{master_domain: acme}}
domains: {{acme: {{fqdn: acme.example}}, branch: {{fqdn: branch.acme.example}}}}
sites:
  central: {{type: master_communication, domains: [acme]}}
  north: {{type: communication, domains: [branch]}}
servers:
  c1: {{interfaces: {{lan: "{c1}"}}}}
  n1: {{interfaces: {{lan: "{n1}"}}}}
roles:
  mic1: {{type: mic, order: 1}}
  dc1: {{type: dc, order: 1}}
  ws1: {{type: ws, order: 1}}
  icc1: {{type: ic, order: 1}}
  icn1: {{type: ic, order: 1}}
structure:
  central: {{c1: [mic1, dc1, ws1, icc1]}}
  north: {{n1: [icn1]}}
"""


@pytest.mark.system
@pytest.mark.alone
def test_a_branch_that_cannot_reach_the_new_address_returns_without_an_operator():
    network = store_network.Network(["c1", "n1"])
    hosts = network.hosts
    places = {
        name: addresses.ServerAddress(name, site, hosts[name]) for name, site in (("c1", "central"), ("n1", "north"))
    }
    with network, loaded_commands.World(places) as world:
        inside = network.inside()
        world.inside = {**inside, "": inside["c1"]}
        subprocess.run([*inside["c1"], "ip", "addr", "add", f"{NEW_ADDRESS}/24", "dev", "wire"], check=True)
        subprocess.run([*inside["n1"], "ip", "route", "add", "blackhole", NEW_ADDRESS], check=True)

        def run(*words):
            ran = world.run(*words)
            assert ran.code == 0, ran
            return ran.out

        def ask(*words):
            ran = world.run(*words, "-o", "json")
            return msgspec.json.decode(ran.out) if ran.code == 0 else {}

        def branch():
            return next((site["sync"] for site in ask("status").get("sites", ()) if site["site"] == "north"), "")

        def apply(address, *options):
            file = world.root / "system.yaml"
            file.write_text(DOCUMENT.format(c1=address, n1=hosts["n1"]), encoding="utf-8")
            run("apply", str(file), "--yes", *options)

        first = ["--name", "c1", "--address", hosts["c1"], "--site", "central", "--master-domain", "acme"]
        run("server", "init", *first, "--dir", str(world.directory("c1")))
        world.start("c1")
        two_site_cluster.until(lambda: ask("status"), "the API responds")
        run("server", "enroll", "n1", "-o", str(world.root / "n1.identity"))
        world.start("n1", world.root / "n1.identity")
        apply(hosts["c1"], "--wait", "all")
        before = ask("status")["digest"]

        apply(NEW_ADDRESS, "--confirm", f"{CONFIRM_S:.0f}s", "--wait", "none")
        two_site_cluster.until(lambda: ask("migration", "show").get("done") == 2, lambda: world.run("rollout"))
        two_site_cluster.until(lambda: branch() in {"lost", "pending"}, lambda: world.run("status"))
        two_site_cluster.until(lambda: ask("rollout", "show").get("state") == "aborted", lambda: world.run("rollout"))
        two_site_cluster.until(lambda: branch() == "converged", lambda: world.run("status"))
        assert ask("status")["digest"] == before
        assert "was not confirmed" in ask("rollout", "show")["reason"]
        assert world.run("rollout", "confirm").code == 4
