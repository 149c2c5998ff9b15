"""When nobody gets in: real processes, a change that takes the only ws away, and the rollback on the machine of MIC."""

import datetime as dt
import json
from collections.abc import Iterator

import pytest

from bench.demo import addresses, cluster, observe
from tests.integration import two_site_cluster as clusters
from tests.support import loaded_commands
from tiercast.common import limits

pytestmark = pytest.mark.integration

C1 = addresses.ServerAddress("c1", "central", "127.0.61.1")
DOCUMENT = """
schema: tiercast/1
general: {{master_domain: acme}}
domains: {{acme: {{fqdn: acme.example}}}}
sites: {{central: {{type: master, domains: [acme]}}}}
servers: {{c1: {{interfaces: {{lan: "127.0.61.1"}}}}}}
roles:
  mic1: {{type: mic, order: 1}}
  dc1: {{type: dc, order: 1}}
  {ws}
structure: {{central: {{c1: [{placed}]}}}}
{rest}
"""
OVERRIDE = 'overrides: {D12: {reason: "a test", author: ann, expires: %s}}'


@pytest.fixture
def running() -> Iterator[cluster.World]:
    with loaded_commands.World({"c1": C1}) as made:
        words = ("--name", "c1", "--address", C1.address, "--site", "central", "--master-domain", "acme")
        assert made.run("server", "init", *words, "--dir", str(made.directory("c1"))).code == 0
        made.start("c1")
        clusters.until(lambda: made.run("status").code == 0, "the API answers")
        yield made


def written(running: cluster.World, name: str, **parts: str) -> str:
    given = {"ws": "ws1: {type: ws}", "placed": "mic1, dc1, ws1", "rest": "", **parts}
    file = running.root / f"{name}.yaml"
    file.write_text(DOCUMENT.format(**given), encoding="utf-8")
    return str(file)


def in_a_week() -> str:
    return str((dt.datetime.now(dt.UTC) + dt.timedelta(days=7)).date())


def test_a_removed_last_admin_endpoint_is_restored_on_the_coordinators_machine(
    running: cluster.World,
) -> None:
    refused = running.run(
        "apply", "--prepare", written(running, "moved", ws="ws1: {type: ws, params: {port: 9443}}"), "--yes"
    )
    assert refused.code == 4
    assert "D12" in refused.stderr
    assert "`tiercast apply` makes this change in steps" in refused.stderr

    gone = written(running, "gone", ws="", placed="mic1, dc1", rest=OVERRIDE % in_a_week())
    assert running.run("apply", gone, "--yes", "--wait", "none").code == 0
    clusters.until(lambda: not observe.answers((C1.address, limits.PORT_WS)), "nobody gets in any more")

    here = ("server", "rollback", "--local", "--dir", str(running.directory("c1")))
    result = running.run(*here)
    assert (result.code, "needs confirmation" in result.stderr) == (64, True)
    planned = running.run(*here, "--dry-run")
    assert (planned.code, planned.last) == (0, "dry run: nothing was changed")
    assert "ws1" in planned.stderr
    done = running.run(*here, "--yes", "-m", "nobody got in")
    assert done.code == 0, done
    assert done.last == "converged: revision 3 (1/1 server ready)"
    assert "converged" not in done.stderr, "the closing line comes once"
    assert "revision 3 is active and restores revision 1" in done.stderr

    clusters.until(lambda: running.run("status").code == 0, "the API answers again")
    history = json.loads(running.run("history", "-o", "json").out)["revisions"]
    assert (history[0]["author"], history[0]["message"]) == ("local root", "nobody got in")
    audit = running.run("audit", "-o", "json").out
    assert "server.rollback" in audit
    assert "c1, this machine" in audit

    missing = running.run(*here, "--yes", "--to", "77")
    assert missing.code == 1, missing
    assert "Traceback" not in missing.stderr
