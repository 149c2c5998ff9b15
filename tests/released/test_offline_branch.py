"""A system of a release is upgraded while its branch is off, and then uses a key that the release rejects."""

import subprocess
import sys

import pytest

from coordinator import program
from tests.released import check_0_1, system
from tests.support import release_builds

pytestmark = pytest.mark.timeout(1800)

ADDRESSES = {"c1": "127.0.71.1", "a1": "127.0.72.1", "a2": "127.0.72.2"}
NEW_KEY = (
    (
        "coordinator/config/model.py",
        "\n    publish: Annotated[",
        "\n    example: bool = False\n    publish: Annotated[",
    ),
    (
        "coordinator/features.py",
        '"Keys.publish"),',
        '"Keys.publish"), *keys(max(RELEASES), "Keys.example"),',
    ),
)
"""The edits that give the new version a key of its own, so that the test does not depend on what it really adds."""
DOCUMENT = """schema: tiercast/2
sites:
  north:
    servers:
      a1: {address: 127.0.72.1, roles: [ic1, shop1]}
      a2: {address: 127.0.72.2, roles: [shop2]}
roles:
  ic1: {type: ic}
  shop1: {type: process, params: {command: [sh, -c, "echo WORD >> lives; exec sleep 9999"]}}
  shop2: {type: process, params: {command: [sh, -c, "echo WORD >> lives; exec sleep 9999"]}}
"""


@pytest.fixture(scope="module")
def archive(tmp_path_factory):
    return release_builds.Builder(tmp_path_factory.mktemp("dist")).build(program.VERSION, *NEW_KEY)


def install(running, server, earlier, *setup):
    """Install a release for one server, set the server up with a command of that release, and start it."""
    prefix = running.root / f"opt-{server}"
    subprocess.run(
        [release_builds.PYTHON, earlier, "--prefix", prefix, "--dir", prefix], check=True, capture_output=True
    )
    running.programs[server] = str(prefix / "bin" / "tiercast")
    assert (
        running.background("setup", server, "server", *setup, "--dir", running.directory(server)).wait() == 0
    )
    running.start(server, ADDRESSES[server])


def apply(running, text):
    (running.root / "system.yaml").write_text(text, encoding="utf-8")
    return running.do("apply", "system.yaml", "--yes", "--wait", "none")


def lives(running, number):
    return (running.directory(f"a{number}") / f"state/shop{number}/lives").read_text(encoding="utf-8").split()


def wait_for_upgrade(running, server):
    def is_current():
        rows = running.ask("upgrade", "status", "--all", codes=check_0_1.SETTLED)["servers"]
        row = next(one for one in rows if one["server"] == server)
        if (row["state"], row["version"]) != ("current", program.VERSION):
            raise system.WrongError(f"{row}; {system.problems(running.root)}")
        return True

    system.until(is_current, f"{server} runs the new version", 300)


@pytest.mark.parametrize("release", release_builds.UPGRADABLE, ids=str)
def test_a_branch_that_cannot_read_the_document_upgrades_itself(release, archive, tmp_path_factory):
    earlier, root = release_builds.released(release), tmp_path_factory.mktemp("s")
    with system.System(sys.executable.rpartition("/")[0] + "/tiercast", root) as running:
        install(running, "c1", earlier, "init", "--name", "c1", "--address", ADDRESSES["c1"])
        check_0_1.log_in_within(
            lambda: running.do("login", "ada", "--password-stdin", given="the first login\n")
        )
        apply(running, DOCUMENT.replace("WORD", "old"))
        system.until(
            lambda: running.ask("status", codes=check_0_1.SETTLED)["rollout"]["ready"], "c1 is ready"
        )
        for name in ("a1", "a2"):
            token = running.ask("token", "create", "--server", name)
            install(
                running,
                name,
                earlier,
                "join",
                token["line"],
                "--at",
                token["at"][0],
                "--local-address",
                ADDRESSES[name],
            )
        running.converged()
        running.kill("a1", "a2")

        running.do("upgrade", archive, "--yes", "--stage-time", "1s", "--wait", "none")
        wait_for_upgrade(running, "c1")
        system.until(
            lambda: not running.ask("upgrade", "status", codes=check_0_1.SETTLED)["revision"],
            "the upgrade is active",
        )
        changed = DOCUMENT.replace("WORD", "old", 1).replace("WORD", "new") + "keys: {example: true}\n"
        system.until(lambda: apply(running, changed), "the key is applied")

        # The first server is behind its own old relay, and the second one behind the upgraded relay.
        for name in ("a1", "a2"):
            running.start(name, ADDRESSES[name])
            wait_for_upgrade(running, name)
        system.until(lambda: lives(running, 2)[-1] == "new", "the changed shop restarts")
        assert (lives(running, 1), lives(running, 2)) == (["old", "old"], ["old", "old", "new"])

        # The worker process of the unchanged shop cannot read the key either.
        words = ("server", "refresh", "--all", "--dir", running.directory("a1"))
        assert running.background("refresh", "a1", *words).wait() == 0
        running.converged()
