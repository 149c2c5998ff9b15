"""A running system of the released version takes this one server by server, and goes back."""

import os
import pathlib
import subprocess
import sys

import pytest

from tests.released import check_0_1, releases, system
from tests.support import installation, released_program

pytestmark = [pytest.mark.integration, pytest.mark.timeout(480)]
ROOT = pathlib.Path(__file__).parents[3]
ADDRESSES = {"c1": "127.0.78.1", "c2": "127.0.78.2"}
PROGRAMS = """schema: tiercast/2
keys: {publish: [flags/]}
sites:
  central:
    servers:
      c1: {address: 127.0.78.1, roles: [db1]}
      c2: {address: 127.0.78.2, roles: [relay, db2, shop, once]}
templates:
  db:
    type: process
    params:
      command: [sh, -c, "echo active >> lives; exec sleep 9999"]
      synced: ["true"]
      standby: [sh, -c, "echo standby >> lives; exec sleep 9999"]
      lease: 5m
roles:
  relay: {type: ic, params: {etcd_port: 2479, etcd_tokens: ["0123456789ab"]}}
  db1: {like: db, group: db, order: 1}
  db2: {like: db, group: db, order: 2}
  shop: {type: process, params: {command: [sh, -c, "echo start >> lives; exec sleep 9999"]}}
  once: {type: process, params: {command: [sh, -c, "echo run >> lives"], ready: {done: true}}}
"""


@pytest.fixture
def old(tmp_path: pathlib.Path) -> pathlib.Path:
    try:
        return released_program.install(tmp_path, releases.PREVIOUS.commit)
    except LookupError as shallow:
        pytest.skip(str(shallow))


@pytest.mark.system
def test_a_running_system_is_upgraded_server_by_server(old: pathlib.Path) -> None:
    new = installation.command()
    words = [sys.executable, "-m", "tests.released.rolling", str(old), str(new), "--brief"]
    ran = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr


def apply(running: system.System, text: str) -> system.Ran:
    (running.root / "system.yaml").write_text(text, encoding="utf-8")
    return running.do("apply", "system.yaml", "--yes")


def set_up(running: system.System) -> None:
    running.do("server", "init", "--name", "c1", "--address", ADDRESSES["c1"], "--dir", running.directory("c1"))
    running.start("c1", ADDRESSES["c1"])
    check_0_1.log_in_within(lambda: running.do("login", "ada", "--password-stdin", given="the first login\n"))
    token = running.ask("token", "create", "--server", "c2")
    place = ("--local-address", ADDRESSES["c2"], "--dir", running.directory("c2"))
    running.do("server", "join", token["line"], "--at", token["at"][0], *place)
    running.start("c2", ADDRESSES["c2"])
    apply(running, PROGRAMS)
    running.converged()


def lives(running: system.System) -> dict[str, list[str]]:
    return {
        file.parent.name: file.read_text(encoding="utf-8").split() for file in running.root.glob("c?/state/*/lives")
    }


@pytest.mark.system
@pytest.mark.skipif(os.geteuid() != 0, reason="the programs run as root")
def test_an_upgrade_by_hand_restarts_no_program_before_a_refresh(old, tmp_path_factory):
    with system.System(str(old), tmp_path_factory.mktemp("s")) as running:
        set_up(running)
        running.programs[""] = str(installation.command())
        for server in ("c2", "c1"):
            running.detach(server)
            running.start(server, ADDRESSES[server])
            system.until(lambda name=server: running.own(name)["level"] == "ready", f"{server} is ready")
            running.do("server", "refresh", "--dir", running.directory(server))
            running.converged()
        system.until(lambda: running.ask("status")["old_workers"] == ["c1", "c2"], "the old workers are known")
        running.do("check-downgrade", releases.PREVIOUS.version)
        assert lives(running) == {"db1": ["active"], "db2": ["standby"], "shop": ["start"], "once": ["run"]}

        running.do("server", "refresh", "--all", "--dir", running.directory("c2"))
        system.until(lambda: running.ask("status")["old_workers"] == ["c1"], "c2 has no old worker process")
        running.converged()
        assert (lives(running)["shop"], lives(running)["once"]) == (["start", "start"], ["run"])
