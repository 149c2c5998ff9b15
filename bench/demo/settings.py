"""The steps of the demo for an application's settings: one change reaches north late, a program rejects another, and a
third stops at the first site.
"""

import dataclasses
import json
import sys

import tiercast
from bench.demo import cluster, story
from bench.demo.observe import UnseenError

FOLDER = "shop/"
BRANCH_SERVER = "n2"
REJECTED = 5  # the exit code of `kv apply`
_SCHEMA = {"type": "object", "properties": {"price": {"type": "integer"}, "pool_size": {"type": "integer"}}}
_PROGRAM = """\
import dataclasses, signal, sys, tiercast

@dataclasses.dataclass
class Settings:
    price: int
    pool_size: int

    def __post_init__(self):
        if self.pool_size >= 100:
            raise ValueError("pool_size must be below 100")

def show(settings):
    print(f"price {settings.price}, pool_size {settings.pool_size}", flush=True)

source = tiercast.Local(sys.argv[1]) if sys.argv[1:] else tiercast.Client()
show(source.settings("shop/", Settings, on_change=show).current)
signal.pause()
"""


@dataclasses.dataclass
class _Till:
    price: int
    pool_size: int


def publish(position: story.Story) -> None:
    """Give the folder a schema and values, and start a program that follows them at the site central."""
    root = position.world.root
    with position.show.step("publish a shop's settings to both sites: `kv apply shop.yaml shop/ --schema ...`"):
        (root / "shop.schema.json").write_text(json.dumps(_SCHEMA), encoding="utf-8")
        (root / "shop.py").write_text(_PROGRAM, encoding="utf-8")
        story.good(_apply(position, price=10, pool_size=20))
        position.world.launch("shop", [sys.executable, str(root / "shop.py")])
        position.until(lambda: _used_at_central(position) == "price 10, pool_size 20", "the shop has its settings")
        position.until(lambda: _price_at_north(position) == 10, "north has the price 10")
        position.show.seen(f"the program shop at central has the price 10, and so has the copy on {BRANCH_SERVER}")


def change_without_north(position: story.Story) -> None:
    """Change a setting while the site north is offline."""
    with position.show.step("raise the price to 12 while north is offline: `kv apply`"):
        ran = story.good(_apply(position, price=12, pool_size=20))
        _expect_at_central(position, "price 12, pool_size 20")
        if BRANCH_SERVER not in ran.out:
            raise UnseenError(f"`kv apply` should have reported {BRANCH_SERVER} as offline, but printed {ran.out!r}")
        position.show.seen(*_answers(ran))


def reach_north(position: story.Story) -> None:
    """Check that the site north has received the setting that it missed."""
    with position.show.step("read the settings at north, from its own copy: `tiercast.Local().settings(...)`"):
        position.until(lambda: _price_at_north(position) == 12, "north has the price 12")
        position.show.seen(f"{BRANCH_SERVER} has caught up with the price 12; nobody had to apply it again")


def reject(position: story.Story) -> None:
    """Apply a value that fits the schema but not the program, and check that it goes back by itself."""
    with position.show.step("set pool_size to 500, which the schema allows but the program rejects: `kv apply`"):
        ran = _apply(position, price=12, pool_size=500)
        if ran.code != REJECTED or "rejected by shop" not in ran.out:
            raise UnseenError(f"`kv apply` should have reported a rejection, but printed {ran.out + ran.stderr!r}")
        _expect_at_central(position, "price 12, pool_size 20")
        if (size := position.run("kv", "get", f"{FOLDER}pool_size").out.strip()) != "20":
            raise UnseenError(f"pool_size should have gone back to 20, but is {size}")
        position.show.seen(*ran.out.splitlines()[-2:], f"exit code {ran.code}")


def stop_at_pilot(position: story.Story) -> None:
    """Apply the wrong value again while north has a program too, and check that only north gets it."""
    with position.show.step("start the shop at north too, and set pool_size to 500 again: `kv apply`"):
        world = position.world
        world.launch("pilot", [sys.executable, str(world.root / "shop.py"), str(world.directory(BRANCH_SERVER))])
        position.until(lambda: BRANCH_SERVER in _reporting_servers(position), "the shop at north has its settings")
        ran = _apply(position, price=15, pool_size=500)
        if ran.code != REJECTED or f"stage 1 of 2: rejected by shop on {BRANCH_SERVER}" not in ran.out:
            raise UnseenError(f"the change should have stopped at north, but printed {ran.out + ran.stderr!r}")
        position.until(lambda: _price_at_north(position) == 12, "north has the price 12 again")
        if (price := position.run("kv", "get", f"{FOLDER}price").out.strip()) != "12":
            raise UnseenError(f"the site central should still have the price 12, but has {price}")
        position.show.seen(*ran.out.splitlines()[-2:], f"exit code {ran.code}, and nobody had to revert anything")


def _reporting_servers(position: story.Story) -> set[str]:
    listed = json.loads(position.run("kv", "readers", FOLDER, "-o", "json").out)["readers"]
    return {one["server"] for one in listed if one["state"] == "current"}


def _apply(position: story.Story, *, price: int, pool_size: int) -> cluster.Ran:
    (position.world.root / "shop.yaml").write_text(f"price: {price}\npool_size: {pool_size}\n", encoding="utf-8")
    words = ("kv", "apply", "shop.yaml", FOLDER, "--schema", "shop.schema.json")
    return position.world.run(*words, "--yes", "--wait", "--timeout", story.WAIT)


def _answers(ran: cluster.Ran) -> list[str]:
    """Return what `--wait` has printed, which follows the difference and the new revision."""
    return ran.out.partition("\nrevision ")[2].splitlines()[1:]


def _used_at_central(position: story.Story) -> str:
    """Return the last settings that the program has printed."""
    lines = position.world.log("shop").read_text(encoding="utf-8").splitlines()
    return next((line for line in reversed(lines) if line.startswith("price ")), "")


def _expect_at_central(position: story.Story, expected: str) -> None:
    if (used := _used_at_central(position)) != expected:
        raise UnseenError(f"the program shop should use {expected!r}, but uses {used!r}")


def _price_at_north(position: story.Story) -> int:
    try:
        with tiercast.Local(position.world.directory(BRANCH_SERVER)).settings(FOLDER, _Till) as settings:
            return settings.current.price
    except tiercast.TiercastError as error:
        raise UnseenError(f"cannot read the settings on {BRANCH_SERVER}: {error.message}") from error
