"""The guide's set-up of one pipeline for each team, with two teams on a real system."""

import pathlib
import re
import shlex
import textwrap

import pytest
import yaml

from bench.demo import addresses, cleanup
from nodeagent.supervision import memory_directory
from tests.integration import two_site_cluster
from tests.support import loaded_commands

pytestmark = [pytest.mark.root, pytest.mark.system]
GUIDE = pathlib.Path(__file__).parents[3] / "docs" / "how-to" / "branches.md"
USERS = {"signs": "daemon", "shop": "nobody"}
"""The existing Unix users that stand in for those of the guide."""
SERVERS = {
    "c1": addresses.ServerAddress("c1", "central", "127.0.74.1"),
    "b1": addresses.ServerAddress("b1", "central", "127.0.74.2"),
}
NOT_ALLOWED, INVALID = 9, 3


@pytest.fixture
def world():
    with loaded_commands.World(SERVERS) as running:
        running.root.chmod(0o711)
        try:
            yield running
        finally:
            print(running.log_ends(10))
            cleanup.sweep(running.root)
            for name in SERVERS:
                memory_directory.remove_all(running.directory(name))


def guide_blocks(team):
    """Return the grant, the administrator's commands, the team's file and the team's commands."""
    text = GUIDE.read_text().partition("### One pipeline for each team")[2].partition("\n## ")[0]
    text = re.sub(r"(users?: \[?)signs", rf"\1{USERS[team]}", text).replace("signs", team)
    return [textwrap.dedent(block) for block in re.findall(r"```\w*\n(.*?) *```", text, re.DOTALL)]


def run(world, line, token="", code=0):
    variables = {"TIERCAST_TOKEN": token} if token else {}
    ran = world.run(*shlex.split(line.removeprefix("tiercast ")), **variables)
    assert ran.code == code, ran
    return ran.out


def start_system(world):
    """Start a coordinator and one more server, and return the platform's document."""
    run(world, f"server init --name c1 --address {SERVERS['c1'].address} --dir {world.directory('c1')}")
    world.start("c1")
    two_site_cluster.until(lambda: world.run("status").code == 0, "the API responds")
    run(world, "server enroll b1 -o b1.identity")
    world.start("b1", world.root / "b1.identity")
    platform = yaml.safe_load(run(world, "show active --document")) | {"schema": "tiercast/2"}
    platform["servers"]["b1"] = {"interfaces": {"lan": SERVERS["b1"].address}}
    platform["structure"]["central"]["b1"] = []
    (world.root / "chain.yaml").write_text(yaml.safe_dump(platform))
    run(world, "apply chain.yaml --yes --wait all")
    return platform


def set_up_team(world, platform, team):
    """Follow the guide for one team, and return the team's token."""
    grant, administration, section, pipeline = guide_blocks(team)
    platform.setdefault("grants", {}).update(yaml.safe_load(grant)["grants"])
    (world.root / "chain.yaml").write_text(yaml.safe_dump(platform))
    apply, create_token = administration.splitlines()
    run(world, f"{apply} --yes")
    token = run(world, create_token).strip()
    (world.root / f"{team}.yaml").write_text(section)
    (world.root / "build").mkdir(exist_ok=True)
    (world.root / "build" / "run.sh").write_text(f'echo "{team} runs as $(id -un)"; exec sleep 1000\n')
    for line in pipeline.splitlines():
        run(world, line, token)
    platform["roles"][team] = {"like": team}
    platform["structure"]["central"]["b1"].append(team)
    (world.root / "chain.yaml").write_text(yaml.safe_dump(platform))
    run(world, f"{apply} --yes")
    return token


def await_log(world, role, token, text):
    two_site_cluster.until(lambda: text in run(world, f"logs {role}", token), f"{role} has printed {text!r}")


def test_two_teams_release_with_their_own_tokens_and_one_adds_a_migration_step(world):
    platform = start_system(world)
    tokens = {team: set_up_team(world, platform, team) for team in USERS}
    for team, token in tokens.items():
        await_log(world, team, token, f"{team} runs as {USERS[team]}")

    shop = yaml.safe_load((world.root / "shop.yaml").read_text())
    templates = shop["applications"]["shop"]["templates"]
    step = {
        "user": USERS["shop"],
        "command": ["sh", "-c", "echo migrated by $(id -un)"],
        "ready": {"done": True},
    }
    templates["migrate"] = {"type": "process", "runs_with": "shop", "params": step}
    templates["shop"]["params"]["start_after"] = ["migrate"]
    (world.root / "shop.yaml").write_text(yaml.safe_dump(shop))
    run(world, "apply --app shop shop.yaml --yes", tokens["signs"], NOT_ALLOWED)
    run(world, "apply --app shop shop.yaml --yes", tokens["shop"])
    await_log(world, "migrate", tokens["shop"], f"migrated by {USERS['shop']}")
    run(world, "logs shop", tokens["signs"], NOT_ALLOWED)

    step["user"] = "root"
    (world.root / "shop.yaml").write_text(yaml.safe_dump(shop))
    run(world, "apply --app shop shop.yaml --yes", tokens["shop"], INVALID)
    assert run(world, "logs signs", tokens["signs"]).count("runs as") == 1
    run(world, "restart signs --yes", tokens["signs"])
    run(world, "rollback --app shop --yes", tokens["shop"])
