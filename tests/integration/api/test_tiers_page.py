"""The calls and the document on the page about the four tiers."""

import json
import os
import re
import subprocess

import pytest

from bench.demo import addresses, cluster
from tests.support import conditions, manual
from tiercast.connection import contexts

pytestmark = [pytest.mark.integration, pytest.mark.system]
PAGE = (manual.DOCS / "tiers.md").read_text(encoding="utf-8")
BLOCKS = dict(re.findall(r"^```(bash|yaml)\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL))
C1, N1 = addresses.ServerAddress("c1", "central", "127.0.37.1"), addresses.ServerAddress("n1", "north", "127.0.47.1")
WAIT_S = 180


def succeed(world, *words):
    ran = world.run(*words)
    assert ran.code == 0, ran
    return ran.out


def test_a_draft_is_uploaded_validated_and_applied_and_the_coordinator_moves_to_another_site():
    with cluster.World({"c1": C1, "n1": N1}, command_s=WAIT_S) as world:
        succeed(world, "server", "init", "--name", "c1", "--address", C1.address, "--dir", str(world.directory("c1")))
        world.start("c1")
        conditions.until(lambda: world.run("status").code == 0, "the API answers", WAIT_S)
        succeed(world, "server", "enroll", "n1", "-o", str(world.root / "n1.identity"))
        world.start("n1", world.root / "n1.identity")
        succeed(world, "kv", "put", "kept", "yes")

        known = contexts.read(world.context_file)
        context = known.contexts[known.current]
        (world.root / "ca.pem").write_text(context.ca)
        (world.root / "system.yaml").write_text(
            f"schema: tiercast/2\nsites: {{north: {{servers: {{n1: {N1.address}}}}}}}\n"
        )
        variables = {"TIERCAST_SERVER": context.servers[0], "TIERCAST_CA": "ca.pem", "TIERCAST_TOKEN": context.token}
        printed = subprocess.check_output(
            ["bash", "-ec", BLOCKS["bash"]], cwd=world.root, env=os.environ | variables, text=True
        )
        assert json.JSONDecoder().raw_decode(printed)[0]["valid"]
        conditions.until(
            lambda: '"converged"' in world.run("kv", "get", "/acks/north/n1").out, "n1 acknowledges", WAIT_S
        )

        moved = BLOCKS["yaml"].replace("10.1.0.11", C1.address).replace("10.2.0.11", N1.address)
        (world.root / "system.yaml").write_text(moved)
        assert "the store is copied to n1" in succeed(world, "plan", "system.yaml")
        succeed(world, "apply", "system.yaml", "--yes")
        world.cut_power(["c1"])
        assert succeed(world, "kv", "get", "kept").strip() == "yes"
