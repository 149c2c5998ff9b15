"""A head office and three branches as real processes: b1 is online, b2 goes offline, and b3 never has a line.

The servers of b3 run only while the head office is switched off, so they never reach it.
"""

import hashlib
import json

import pytest

from bench.demo import addresses
from nodeagent.supervision import memory_directory
from tests.integration import two_site_cluster
from tests.support import loaded_commands

pytestmark = [pytest.mark.integration, pytest.mark.story, pytest.mark.system]

PLACES = {
    place.name: place
    for place in (
        addresses.ServerAddress("c1", "central", "127.0.57.1"),
        addresses.ServerAddress("s1", "b1", "127.0.57.11"),
        addresses.ServerAddress("s2", "b2", "127.0.57.21"),
        addresses.ServerAddress("s3", "b3", "127.0.57.31"),
        addresses.ServerAddress("s4", "b3", "127.0.57.32"),
    )
}
CHECK = "echo {server} >> runs; cat {files}/word; test ! -e broken"


class Fleet:
    def __init__(self, world):
        self.world = world

    def run(self, command, *more, code=0):
        ran = self.world.run(*command.split(), *map(str, more))
        assert ran.code == code, f"{command}: {ran}"
        return ran

    def on(self, server, command, *more, code=0):
        return self.run(f"server {command}", *more, "--dir", self.world.directory(server), code=code)

    def state(self, server):
        return self.world.directory(server) / "state" / f"check-{server}"

    def jobs(self):
        return {job["server"]: job for job in json.loads(self.run("jobs -o json").out)["jobs"]}

    def is_reached_through_its_relay(self, server):
        status = json.loads(self.on(server, "status -o json").out)
        return status["parent"].startswith(f"{server} ") and self.world.run("logs", f"check-{server}").code == 0

    def document(self, word, **at_s4):
        roles = {
            "mic1": {"type": "mic"},
            "dc1": {"type": "dc"},
            "ws1": {"type": "ws"},
            "ic-central": {"type": "ic"},
        }
        structure = {"central": {"c1": list(roles)}}
        sites = {"central": {"type": "master_communication", "domains": ["acme"]}}
        for name, place in list(PLACES.items())[1:]:
            params = {"command": ["sh", "-c", CHECK], "files": {"word": word}, "schedule": "0 2 29 2 *"}
            params |= at_s4 if name == "s4" else {}
            own = {f"check-{name}": {"type": "job", "params": params}}
            if place.site not in sites:
                sites[place.site] = {"type": "communication", "timezone": "Asia/Tokyo"}
                own[f"ic-{place.site}"] = {"type": "ic"}
            roles |= own
            structure.setdefault(place.site, {})[name] = list(own)
        document = {
            "schema": "tiercast/2",
            "general": {"master_domain": "acme"},
            "domains": {"acme": {"fqdn": "acme.example"}},
            "keys": {"publish": ["flags/"]},
            "sites": sites,
            "servers": {name: {"interfaces": {"lan": place.address}} for name, place in PLACES.items()},
            "roles": roles,
            "structure": structure,
        }
        path = self.world.root / "fleet.json"
        path.write_text(json.dumps(document))
        return path


@pytest.fixture(scope="module")
def fleet():
    with loaded_commands.World(PLACES) as world:
        fleet = Fleet(world)
        fleet.on("c1", "init --name c1 --site central --master-domain acme --address", PLACES["c1"].address)
        world.start("c1")
        two_site_cluster.until(lambda: world.run("status").code == 0, "the API responds")
        for name in list(PLACES)[1:]:
            fleet.run(f"server enroll {name} -o", world.root / f"{name}.identity")
        for name in ("s1", "s2"):
            world.start(name, world.root / f"{name}.identity")
        two_site_cluster.until(
            lambda: all(world.run("describe", name).out.count("parked") for name in ("s1", "s2")), "enrolled"
        )
        fleet.run("apply --yes --wait none", fleet.document("first"))
        two_site_cluster.until(
            lambda: world.run("roles", "--type", "job").out.count(" ready ") == 2, "the jobs are ready"
        )
        # A server is out of reach for a moment when it moves from the coordinator to its own relay.
        for name in ("s1", "s2"):
            two_site_cluster.until(lambda name=name: fleet.is_reached_through_its_relay(name), f"{name} has moved")
        yield fleet
        memory_directory.remove_all(world.directory("s4"))


def test_run_prints_each_result_and_a_failure_shows_everywhere_but_in_the_rollout(fleet):
    assert fleet.run("logs check-s1").out == ""
    (fleet.state("s2") / "broken").touch()
    runs = json.loads(fleet.run("run check* --site b1,b2 --at-once 1 -o json", code=5).out)["runs"]
    assert [(run["server"], run["exit_code"], run["output"]) for run in runs] == [
        ("s1", 0, "first"),
        ("s2", 1, "first"),
    ]
    two_site_cluster.until(lambda: all(fleet.jobs()[server]["last_run"] for server in ("s1", "s2")), "both runs end")
    jobs = fleet.jobs()
    assert (jobs["s1"]["last_run"]["result"], jobs["s2"]["last_run"]["result"]) == ("succeeded", "failed")
    assert jobs["s1"]["next_run"] % 86400 == 17 * 3600  # 02:00 in Tokyo
    status = json.loads(fleet.world.run("status", "-o", "json").out)
    assert status["failed_jobs"] == ["check-s2"]
    assert {site["site"]: site["sync"] for site in status["sites"]}["b2"] == "converged"
    two_site_cluster.until(lambda: "job check-s2" in fleet.run("events").out, "the failure is an event")
    assert "programs.run" in fleet.run("audit").out


def test_a_technician_reads_logs_restarts_a_role_and_runs_a_job(fleet):
    (fleet.state("s2") / "broken").unlink()
    assert fleet.on("s2", "run-job check-s2").out == "first"
    assert fleet.on("s2", "logs check-s2").out.count("first") == 2
    assert "ready after" in fleet.on("s2", "restart check-s2").out
    assert "check-s2" in fleet.on("s2", "run-job chek-s2", code=1).stderr
    assert fleet.jobs()["s2"]["last_run"]["trigger"] == "local"


def test_an_operator_of_one_site_sees_and_runs_only_its_jobs(fleet):
    fleet.run("admin add local --role operator --site b1 --no-password")
    token = json.loads(fleet.run("admin token create local -o json").out)["token"]
    ran = fleet.world.run("run", "check*", TIERCAST_TOKEN=token)
    assert (ran.code, "check-s1" in ran.out, "s2" in ran.out + ran.stderr) == (0, True, False)
    assert fleet.world.run("history", TIERCAST_TOKEN=token).code == 9


def test_a_queued_run_happens_once_with_the_newest_revision_when_the_branch_returns(fleet):
    fleet.world.cut_power(["s2"])
    two_site_cluster.until(lambda: not fleet.jobs()["s2"]["online"], "s2 is offline")
    fleet.run("apply --yes --wait none", fleet.document("second"))
    assert "1 queued" in fleet.run("run check-s2 --when-back 1h", code=7).stderr
    fleet.world.start("s2")
    two_site_cluster.until(lambda: fleet.jobs()["s2"]["last_run"]["trigger"] == "request", "the queued run has started")
    # The server is out of reach for a moment when it moves from the coordinator to its own relay.
    two_site_cluster.until(lambda: "second" in fleet.world.run("logs", "check-s2").out, "its output has arrived")
    assert (fleet.state("s2") / "runs").read_text().split() == ["s2"] * 3


def test_a_site_without_a_line_gets_revisions_secrets_and_artifacts_by_file(fleet):
    world, root = fleet.world, fleet.world.root
    fleet.run("bundle create --site b3 -o", root / "old.bundle")
    (root / "build").mkdir()
    (root / "build" / "version").write_text("release 2")
    fleet.run("artifact put --name shop/2", root / "build")
    assert world.run("secret", "put", "db", given="open sesame").code == 0
    fleet.run("kv put flags/sale on --no-wait")
    uses = {
        "command": ["sh", "-c", "cat {artifact:app}/version {secret:db} > seen"],
        "artifacts": {"app": "shop/2"},
        "secrets": {"db": {"from": "db"}},
    }
    fleet.run("apply --yes --wait none", fleet.document("third", **uses))
    for site in ("b3", "b1"):
        fleet.run(f"bundle create --site {site} -o", root / f"{site}.bundle")
    content = (root / "b3.bundle").read_bytes()
    assert b"open sesame" not in content
    altered = content[:-32].replace(b"s4", b"s5")
    (root / "altered.bundle").write_bytes(altered + hashlib.sha256(altered).digest())
    (root / "cut.bundle").write_bytes(content[:-1])

    world.cut_power(["c1", "s1", "s2"])
    for name in ("s3", "s4"):
        world.start(name, root / f"{name}.identity")
    for name in ("s3", "s4"):
        two_site_cluster.until(
            lambda name=name: world.run("server", "status", "--dir", str(world.directory(name))).code == 0,
            name,
        )
    fleet.on("s4", "import --timeout 0s", root / "old.bundle", code=6)  # from which s4 learns where its relay is
    assert fleet.on("s3", "import --timeout 50s", root / "b3.bundle").out == "s3: ready\ns4: ready\n"
    fleet.on("s4", "run-job check-s4")
    assert (fleet.state("s4") / "seen").read_text() == "release 2open sesame"
    assert fleet.run("kv get --local flags/sale --dir", world.directory("s4")).out.strip() == "on"
    for name, code, cause in (
        ("old", 4, "older"),
        ("b1", 4, "site b1"),
        ("altered", 4, "signature"),
        ("cut", 10, "incomplete"),
    ):
        assert cause in fleet.on("s3", "import", root / f"{name}.bundle", code=code).stderr

    world.cut_power(["s3", "s4"])
    world.start("c1")
    two_site_cluster.until(lambda: two_site_cluster.mic_answers(world), "the head office is back")
    receipt = root / "b3.bundle.receipt"
    (root / "altered.receipt").write_bytes(receipt.read_bytes()[:-1] + bytes([receipt.read_bytes()[-1] ^ 1]))
    fleet.run("bundle receipt", root / "altered.receipt", code=4)
    fleet.run("bundle receipt", receipt)
    fleet.run("bundle receipt", root / "old.bundle.receipt", code=7)
    listed = json.loads(fleet.run("servers --site b3 -o json").out)
    revision = f"r{json.loads(world.run('status', '-o', 'json').out)['version'][1]}"
    assert [(one["revision"], one["level"], one["linked"]) for one in listed] == [(revision, "ready", False)] * 2
