"""Installs a head office and three branches from a release, and upgrades them while clients use their shops.

Every machine has its own network namespace without a way to a package index, and the branches are behind NAT. The story
can be played on its own with `python -m tests.soak.fleet DIRECTORY`, as root.
"""

import contextlib
import http.client
import json
import os
import pathlib
import shlex
import signal
import subprocess
import sys
import threading
import time

from tests.drill import chain, network
from tests.soak import rounds
from tests.support import conditions, release_builds
from tiercast_core import program

_NAMESPACES = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
_MACHINE = ["unshare", "--mount", "sh", "-c", 'mount -t tmpfs none /run && exec sh -c "$0"']  # hides systemd
HEAD_OFFICE = network.HEAD_OFFICE
SERVERS = {
    "hq1": (HEAD_OFFICE, 1),
    "n1": ("north", 1),
    "n2": ("north", 2),
    "s1": ("south", 1),
    "e1": ("east", 1),
}
SHOPS = ("n1", "n2", "s1", "e1")
PATIENCE_S = 600
CRASHES = ("nodeagent/main/run_server.py", "\nROOM_S =", "\nraise RuntimeError\nROOM_S =")
CANNOT_CONNECT = (
    ("nodeagent/servershell/core.py", "parents = placement.parents(", "parents = () and placement.parents("),
    ("nodeagent/servershell/upgrades/upgrade.py", "TRIAL_S = 180.0", "TRIAL_S = 30.0"),
)
SLOW_PROBATION = ("nodeagent/servershell/upgrades/upgrade.py", "PROOF_S = 3.0", "PROOF_S = 15.0")


class Client(threading.Thread):
    """Requests a page from the shop of one server, ten times a second."""

    def __init__(self, server):
        super().__init__(daemon=True)
        self.server, self.requests, self.failures, self.is_done = server, 0, [], False

    def request(self):
        address = network.address(*SERVERS[self.server])
        with contextlib.closing(http.client.HTTPConnection(address, 8000, timeout=30)) as connection:
            try:
                connection.request("HEAD", "/")
                return "" if connection.getresponse().status == 200 else "wrong status"
            except (OSError, http.client.HTTPException) as error:
                return repr(error)

    def run(self):
        network.enter(SERVERS[self.server][0])
        while self.request():
            time.sleep(0.2)
        while not self.is_done:
            self.requests += 1
            self.failures += filter(None, [self.request()])
            time.sleep(0.1)


class Fleet:
    def __init__(self, root):
        self.root, self.began = root, time.monotonic()
        (root / "bin").mkdir()
        (root / "bin" / "python3").symlink_to(release_builds.PYTHON)
        self._environment = {
            "PATH": f"{root}/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            "HOME": str(root),
            "COLUMNS": "200",
        }
        network.add_backbone()
        for number, site in enumerate((HEAD_OFFICE, "north", "south", "east"), 1):
            network.add_site(site, number)
        for server, place in SERVERS.items():
            network.add_machine(server, *place)

    def shell(self, server, line, codes=(0,)):
        command = [*network.inside(server), *_MACHINE, line]
        done = subprocess.run(
            command,
            capture_output=True,
            text=True,
            env=self._environment,
            cwd=self.root,
            stdin=subprocess.DEVNULL,
            check=False,
        )
        if "upgrade status -o json" not in line:
            print(
                f"[{time.monotonic() - self.began:4.0f}] {server}$ {line}\n{done.stderr}{done.stdout}",
                flush=True,
            )
        assert done.returncode in codes, f"{server}$ {line[:200]}: exit {done.returncode}: {done.stderr[-500:]}"
        return done

    def places(self, server):
        return f"--prefix {self.root}/{server}/opt --dir {self.root}/{server}/data"

    def local(self, server, words, codes=(0,)):
        return self.shell(server, f"{server}/opt/bin/tiercast server {words} --dir {self.root}/{server}/data", codes)

    def tiercast(self, *words, codes=(0,)):
        return self.shell("hq1", shlex.join(["hq1/opt/bin/tiercast", *map(str, words)]), codes)

    def power_on(self, server):
        command = f"{server}/opt/bin/tiercast server run --dir {self.root}/{server}/data"
        self.shell(server, f"{command} >> {server}/boot.log 2>&1 &")

    def power_off(self, server):
        while running := network.processes(server):
            for process in running:
                with contextlib.suppress(ProcessLookupError):
                    conditions.stopped([process])  # so that no process sees another one die
            for process in running:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(process, signal.SIGKILL)

    def state(self, server):
        with contextlib.suppress(FileNotFoundError):
            return json.loads((self.root / server / "opt" / "state.json").read_bytes())
        return {}

    def status(self):
        done = self.tiercast("upgrade", "status", "-o", "json", codes=range(12))
        return {one["server"]: one for one in json.loads(done.stdout)["servers"]} if not done.returncode else {}

    def wait(self, what, condition):
        if not chain.until(condition, PATIENCE_S):
            self.tiercast("upgrade", "status", "--all")
            raise AssertionError(f"timed out: {what}")

    def wait_for(self, version, servers=tuple(SERVERS), state="current"):
        def is_reached():
            time.sleep(2)
            status = self.status()
            return all(status and (status[one]["state"], status[one]["version"]) == (state, version) for one in servers)

        self.wait(f"{', '.join(servers)} {state} on {version}", is_reached)

    def upgrade(self, *words, codes=(0, 7)):
        return self.tiercast("upgrade", *words, "--stage-time", "2s", "--yes", "--timeout", "15m", codes=codes)


def _document():
    sites = {}
    for server in SHOPS:
        site = sites.setdefault(SERVERS[server][0], {"network": "private", "servers": {}})
        site["servers"][server] = {"address": network.address(*SERVERS[server]), "roles": ["shop"]}
    shop = {"user": "root", "command": [release_builds.PYTHON, "-m", "http.server", "8000"], "ready": {"tcp": 8000}}
    return json.dumps({"schema": "tiercast/2", "sites": sites, "roles": {"shop": {"type": "process", "params": shop}}})


def install(fleet, archive):
    """Two branches use the printed lines, and one branch that has no line uses a prepared file and a bundle. The
    server n2 starts from the checkout, as after an installation with pip.
    """
    fleet.shell("hq1", f"python3 {archive} {fleet.places('hq1')}")
    fleet.local("hq1", f"init --name hq1 --address {network.address(HEAD_OFFICE, 1)}")
    fleet.power_on("hq1")
    fleet.wait("the head office responds", lambda: not fleet.tiercast("history", codes=range(12)).returncode)
    (fleet.root / "fleet.json").write_text(_document(), encoding="utf-8")
    fleet.tiercast("apply", "fleet.json", "--yes", codes=(0, 7))
    lines = fleet.tiercast("token", "create", "--site", "north", "--install").stdout.splitlines()
    lines.append(fleet.tiercast("token", "create", "--server", "s1", "--install").stdout.strip())
    fleet.shell("s1", f"{lines[2].replace('tc1.', 'tc2.')} {fleet.places('s1')}", codes=(1,))
    assert not (fleet.root / "s1").exists(), "a wrong token has changed the machine"
    network.set_line("south", "slow")
    fleet.shell("s1", f"timeout -s KILL 25 sh -c {shlex.quote(f'{lines[2]} ' + fleet.places('s1'))}", codes=(137, -9))
    fleet.power_off("s1")
    network.set_line("south", "up")
    for server, line in (("n1", lines[0]), ("s1", lines[2]), ("s1", lines[2])):
        fleet.shell(server, f"{line} {fleet.places(server)}")
    pip = pathlib.Path(sys.executable).with_name("tiercast")
    join = fleet.tiercast("token", "create", "--server", "n2", "--dir", fleet.root / "n2" / "data").stdout.strip()
    fleet.shell("n2", f"{pip.parent}/{join} && ({pip} server run --dir {fleet.root}/n2/data > n2/pip.log 2>&1 &)")
    network.set_line("east", "cut")
    line = fleet.tiercast("token", "create", "--server", "e1", "--install", "--file", "e1.pyz").stdout.strip()
    fleet.shell("e1", f"{line} {fleet.places('e1')}")
    carry_bundle(fleet)
    fleet.wait_for(program.VERSION, ("hq1", "n1", "s1", "e1"))


def convert(fleet):
    fleet.wait_for(program.VERSION, ("n2",), "unmanaged")
    assert "token create --install --server n2" in fleet.tiercast("upgrade", "status").stdout
    line = fleet.tiercast("token", "create", "--install", "--server", "n2").stdout.strip()
    fleet.shell("n2", f"{line} {fleet.places('n2')}")
    fleet.wait_for(program.VERSION)


def carry_bundle(fleet):
    (fleet.root / "east.bundle").unlink(missing_ok=True)
    fleet.tiercast("bundle", "create", "--site", "east", "-o", "east.bundle")
    fleet.local("e1", "import east.bundle --timeout 10m")
    fleet.tiercast("bundle", "receipt", "east.bundle.receipt")


def upgrade_with_offline_branch(fleet, archive, version):
    network.set_line("south", "cut")
    fleet.wait("south is offline", lambda: fleet.status().get("s1", {}).get("detail") == "not connected")
    fleet.upgrade(archive, "--by", "site", "--stages", "1,10%,rest")
    fleet.wait_for(version, ("hq1", "n1", "n2"))
    fleet.wait_for(program.VERSION, ("s1", "e1"), "offline")
    assert any(name.startswith("n1-shop") for name in fleet.status()["n1"]["old_workers"])
    fleet.tiercast("upgrade", "status")
    network.set_line("south", "up")
    carry_bundle(fleet)
    fleet.wait_for(version)
    packs = [path.stat().st_size for path in fleet.root.glob("hq1/data/artifacts/packs/*-?*")]
    assert packs, "the release did not travel as a delta"
    assert "unchanged" in fleet.tiercast("apply", "fleet.json", "--yes", codes=(0, 7)).stdout
    return max(packs)


def upgrade_to_broken_release(fleet, archive, working, cause):
    done = fleet.upgrade(archive, "--stages", "server:n2,rest", codes=(5,))
    assert cause in done.stdout + done.stderr, "the command does not name the cause"
    fleet.wait_for(working, ("n2",), "failed")
    assert cause in fleet.tiercast("upgrade", "status").stdout
    assert {server["version"] for server in fleet.status().values()} == {working}
    fleet.tiercast("upgrade", "rollback", "--yes")
    fleet.wait_for(working)


def cut_power_during_upgrade(fleet, archive, version):
    fleet.upgrade(archive, "--stages", "server:s1,rest", "--wait", "none")
    for what, condition in (
        ("s1 installs the release", (fleet.root / "s1" / "opt" / "versions" / ".new").exists),
        ("s1 tries the release", lambda: fleet.state("s1").get("trial", {}).get("started")),
    ):
        fleet.wait(what, condition)
        fleet.power_off("s1")
        fleet.power_on("s1")
    fleet.wait_for(version, ("hq1", "n1", "n2", "s1"))


def story(root):
    builder, fleet = release_builds.Builder(root / "dist"), Fleet(root)
    good, later = f"{program.VERSION}+1", f"{program.VERSION}+4"
    install(fleet, builder.build(program.VERSION))
    clients = {server: Client(server) for server in SHOPS}
    for client in clients.values():
        client.start()
    fleet.wait("the shops respond", lambda: all(client.requests for client in clients.values()))
    convert(fleet)
    delta_bytes = upgrade_with_offline_branch(fleet, builder.build(good), good)
    upgrade_to_broken_release(fleet, builder.build(f"{program.VERSION}+2", CRASHES), good, "RuntimeError")
    upgrade_to_broken_release(fleet, builder.build(f"{program.VERSION}+3", *CANNOT_CONNECT), good, "no contact with")
    clients["s1"].is_done = True
    cut_power_during_upgrade(fleet, builder.build(later, SLOW_PROBATION), later)
    (restarted := Client("s1")).start()
    fleet.wait("the shop of s1 responds again", lambda: restarted.requests)
    fleet.wait(
        "the upgrade ends",
        lambda: fleet.tiercast("rollout", "status", "--exit-code", codes=range(12)).returncode in {0, 7},
    )
    fleet.upgrade("rollback")
    fleet.wait_for(good)
    counted = [*clients.values(), restarted]
    failures = [f"{client.server}: {failure}" for client in counted for failure in client.failures]
    assert not failures, f"{len(failures)} requests failed, first {failures[0]}"
    return {"requests": sum(client.requests for client in counted), "worst delta in bytes": delta_bytes}


def play(seed, base):
    release_builds.download_wheels()
    command = [sys.executable, "-m", __spec__.name, str(base)]
    done = subprocess.run(command, cwd=release_builds.CHECKOUT, stderr=subprocess.PIPE, text=True, check=False)
    if done.returncode:
        return rounds.Round(seed, 0.0, {}, (done.stderr[-1000:],))
    return rounds.Round(seed, 0.0, json.loads((base / "counts.json").read_bytes()))


SUITE = rounds.Suite("branches are installed with one line and upgraded through the tree, with faults", play)

if __name__ == "__main__":
    if os.getppid() != 1:
        os.execvp("unshare", [*_NAMESPACES, "bash", "-c", '"$@"; exit', "init", *sys.orig_argv])
    base = pathlib.Path(sys.argv[1]).absolute()
    base.mkdir(exist_ok=True)
    (base / "counts.json").write_text(json.dumps(story(base)), encoding="utf-8")
