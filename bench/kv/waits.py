"""Measures how long a person waits for a change of settings, with real programs and the default stages.

Each kind of program has a folder of its own, and all kinds are measured at the same time, because they mostly wait.
"""

import concurrent.futures
import functools
import json
import os
import pathlib
import shutil
import time
from collections.abc import Callable
from typing import Final

from bench import measures
from bench.chain import branches, servers
from bench.demo import addresses, cleanup, cluster, story
from bench.kv import load
from tiercast import errors

HEAD_OFFICE: Final = addresses.ServerAddress("office", "central", "127.0.48.1")
SHOPS: Final = [addresses.ServerAddress(f"b{one}-a", f"b{one}", f"127.0.48.1{one}") for one in range(1, 6)]
REPLICAS: Final = 3
WARM_UP_S: Final = 70.0  # a program's first values are on probation for a minute
POLL_S: Final = 0.005
_FIRST_PORT: Final = 18_471
_PYTHON: Final = """
import dataclasses, os, signal, sys, tiercast
file = os.open(sys.argv[1], os.O_WRONLY | os.O_APPEND | os.O_CREAT)
model = dataclasses.make_dataclass("Shop", [("price", int), ("pool", int)])
settings = tiercast.Client().settings("python/", model, on_change=lambda new: os.write(file, b"%d\\n" % new.price))
signal.pause()
"""
_NODE: Final = "require('http').createServer((_, out) => out.end(process.env.WEB_PRICE)).listen(+process.argv[1], '{}')"

type _Times = dict[str, tuple[float, float]]
"""The seconds of some work and of its baseline, by the name of the case."""


def _run(world: cluster.World, *words: str) -> float:
    return story.good(world.run(*words, is_timed=True)).took_s


def _apply(world: cluster.World, folder: str, **values: int) -> float:
    (file := world.root / f"{folder}.json").write_text(json.dumps(values), encoding="utf-8")
    return _run(world, "kv", "apply", str(file), f"{folder}/", "--yes")


def _start_shops(world: cluster.World) -> None:
    params = {"command": branches.PROGRAM, "settings": "till/", "ready": {"exec": ["true"]}}
    till = {"type": "process", "params": params}
    sites = {one.site: {"like": "shop", "servers": {"a": {"address": one.address, "roles": ["till"]}}} for one in SHOPS}
    document = {"schema": "tiercast/2", "keys": {"publish": ["till/"]}, "sites": sites}
    document["site_templates"] = {"shop": {"roles": {"till": till}}}
    (file := world.root / "shops.json").write_text(json.dumps(document), encoding="utf-8")
    _run(world, "apply", str(file), "--yes", "--wait", "none")
    for place in SHOPS:
        servers.join(world, HEAD_OFFICE, place)
        world.start(place.name)


def _are_current(world: cluster.World, folder: str, count: int) -> bool:
    return bool(json.loads(story.good(world.run("kv", "readers", folder, "-o", "json")).out)["current"] == count)


def _start(world: cluster.World) -> None:
    servers.start_first_server(world, HEAD_OFFICE)
    for folder in ("python", "node", "till"):
        _apply(world, folder, price=1, pool=8)
    _start_shops(world)
    python, host = str(pathlib.Path(cluster.command()).with_name("python")), HEAD_OFFICE.address
    for port in map(str, range(_FIRST_PORT, _FIRST_PORT + REPLICAS)):
        world.launch("python", [python, "-c", _PYTHON, str(world.root / "prices")])
        options = ("--restart", "--turns", "web", "--env-prefix", "WEB_", "--ready", f"http://{host}:{port}/")
        world.launch(
            "node", [cluster.command(), "kv", "exec", "node/", *options, "--", "node", "-e", _NODE.format(host), port]
        )
    for folder, count in (("python/", REPLICAS), ("node/", REPLICAS), ("till/", len(SHOPS))):
        servers.until(functools.partial(_are_current, world, folder, count), f"the readers of {folder} did not start")


def _time_put(world: cluster.World, folder: str, programs: str) -> _Times:
    staged_s = _run(world, "kv", "put", f"{folder}/price", "2")
    urgent_s = _run(world, "kv", "put", f"{folder}/pool", "9", "--urgent", "--wait")
    return {f"`kv put` to {programs}; `--urgent --wait`": (staged_s, urgent_s)}


def _time_arrival(world: cluster.World, price: int, programs: int, *words: str) -> tuple[float, Callable[[], object]]:
    """Start a command. Return the time until this many more Python processes have a price, and a function that waits
    for the command's end.
    """

    def count() -> int:
        return (world.root / "prices").read_text(encoding="utf-8").split().count(str(price))

    wanted, began, running = count() + programs, time.monotonic(), world.begin(*words, is_timed=True)
    while count() < wanted:
        if time.monotonic() > began + branches.COMMAND_S or running.poll():
            story.good(world.ended(running, words, began))
        time.sleep(POLL_S)
    return time.monotonic() - began, functools.partial(world.ended, running, words, began)


def _time_python(world: cluster.World) -> _Times:
    def time_put(price: int, programs: int, *options: str) -> tuple[float, Callable[[], object]]:
        return _time_arrival(world, price, programs, "kv", "put", "python/price", str(price), *options)

    found = _time_put(world, "python", "three Python processes")
    first_s, end_typo = time_put(130, 1)
    correction_s, end_correction = time_put(13, 1)
    found["A correction, until the pilot has it; The first put"] = correction_s, first_s
    end_typo()
    end_correction()
    urgent_s, end_urgent = time_put(14, REPLICAS, "--urgent")
    end_urgent()
    revert_s, end_revert = _time_arrival(world, 13, REPLICAS, "kv", "revert", "python/price")
    end_revert()
    found["`kv revert`, until three Python processes have it; `--urgent`"] = revert_s, urgent_s
    unchanged_s = _apply(world, "python", price=13, pool=9)
    found["An apply that changes only the order; An unchanged file"] = (
        _apply(world, "python", pool=9, price=13),
        unchanged_s,
    )
    return found


def _time_all(world: cluster.World) -> _Times:
    with concurrent.futures.ThreadPoolExecutor() as pool:
        node = pool.submit(_time_put, world, "node", "three Node replicas under `kv exec`")
        shops = pool.submit(_time_put, world, "till", "five shops")
        python = _time_python(world)
        return shops.result() | node.result() | python


def measure(*, has_short_times: bool) -> list[measures.Measure]:
    """Return one sample of each wait. The short times of a development server only test the benchmark."""
    if not shutil.which("node"):
        raise errors.UsageError("Node.js is not installed", hint="install the package nodejs")
    places = {one.name: one for one in (HEAD_OFFICE, *SHOPS)}
    with cluster.World(places, branches.COMMAND_S, has_short_times=has_short_times) as world:
        _start(world)
        time.sleep(0 if has_short_times else WARM_UP_S)
        used, children_s = load.Used([one.pid for one in cleanup.belonging(world.root)]), sum(os.times()[2:4])
        times = _time_all(world)
        foreign = used.foreign(sum(os.times()[2:4]) - children_s)
    return [
        measures.Measure(bench="kv", case=case, figure=figure, value=round(1000 * seconds, 1), foreign=foreign)
        for case, pair in times.items()
        for figure, seconds in zip(("work_ms", "baseline_ms"), pair, strict=True)
    ]
