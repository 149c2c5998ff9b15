"""Runs a chain of real branches with Tiercast. Each branch has one server with a relay and one program."""

import concurrent.futures
import json
import os
import pathlib
from collections.abc import Sequence

from bench.chain import branches, counters, servers, table
from bench.demo import addresses, cluster, observe, story
from tiercast_core.host import procfs

_SHOP = {
    "command": branches.PROGRAM,
    "artifacts": {"app": "shop/{var:version}"},
    "files": {branches.SETTINGS_FILE: "tax={var:tax}\n"},
    "environment": {"SHOP_FILES": "{files}", "SHOP_RELEASE": "{artifact:app}"},
    "reload": "SIGCONT",
    "ready": {"after": "0s"},
}
FOLDER = "till/"
_READER = f"""
import dataclasses, signal, sys, tiercast
settings = tiercast.Local(sys.argv[1]).settings("{FOLDER}", dataclasses.make_dataclass("Till", [("tax", int)]))
signal.pause()
"""


def document(
    places: Sequence[addresses.ServerAddress],
    wanted: branches.DesiredState,
    *,
    publishes: bool = False,
    has_applied: bool = True,
) -> str:
    """Return the document of the chain."""
    sites: dict[str, dict[str, object]] = {
        place.site: {"like": "branch", "servers": {"a": {"address": place.address, "roles": ["shop"]}}}
        for place in places
    }
    sites[places[0].site]["variables"] = {"tax": str(wanted.first_tax)}
    shop = {**_SHOP, "applied": ["true"]} if has_applied else _SHOP
    return json.dumps(
        {
            "schema": "tiercast/2",
            "variables": {"version": str(wanted.version), "tax": str(wanted.tax)},
            "site_templates": {"branch": {"roles": {"shop": {"type": "process", "params": shop}}}},
            "sites": sites,
            **({"keys": {"publish": [FOLDER]}} if publishes else {}),
        }
    )


class Tiercast:
    """The `branches.System` that is Tiercast."""

    name = table.TIERCAST

    def __init__(self, world: cluster.World, count: int) -> None:
        self._world, self._count = world, count
        self._wanted, self._tax = branches.DesiredState(), 0

    @property
    def central_pid(self) -> int:
        return self._world.shells[branches.HEAD_OFFICE.name].pid

    def start(self, release: pathlib.Path) -> None:
        servers.start_first_server(self._world, branches.HEAD_OFFICE)
        self.upload(0, release)
        self._apply(branches.DesiredState(), "reachable")
        with concurrent.futures.ThreadPoolExecutor(os.cpu_count()) as pool:
            for place in pool.map(self._join, branches.places(self._count)):
                self._world.start(place.name)
        servers.until(self._is_ready, "the branches did not start", branches.COMMAND_S)

    def _join(self, place: addresses.ServerAddress) -> addresses.ServerAddress:
        servers.join(self._world, branches.HEAD_OFFICE, place)
        return place

    def _is_ready(self) -> bool:
        return f"{self._count + 1}/{self._count + 1} servers ready" in self._world.run("status").out

    def upload(self, version: int, release: pathlib.Path) -> None:
        story.good(self._world.run("artifact", "put", str(release), "--name", f"shop/{version}", is_timed=True))

    def apply(self, wanted: branches.DesiredState, *, only_first: bool) -> None:  # noqa: ARG002 Tiercast finds that out
        self._apply(wanted, "all")

    def _apply(self, wanted: branches.DesiredState, wait: str, *, publishes: bool = False) -> None:
        self._wanted, path = wanted, self._world.root / "chain.json"
        path.write_text(document(branches.places(self._count), wanted, publishes=publishes), encoding="utf-8")
        timeout = f"{branches.COMMAND_S - 60:g}s"
        options = ("--yes", "--keep", "0", "--wait", wait, "--timeout", timeout)  # the peers take no turns either
        story.good(self._world.run("apply", str(path), *options, is_timed=True))

    def start_readers(self) -> None:
        """Publish an owned folder, and start a Python program at each branch that follows it."""
        self._apply(self._wanted, "all", publishes=True)
        self._apply_settings(0)
        python = str(pathlib.Path(cluster.command()).with_name("python"))
        for place in branches.places(self._count):
            self._world.launch("readers", [python, "-c", _READER, str(self._world.directory(place.name))])
        self.change_settings()

    def change_settings(self) -> None:
        """Change a setting at once, and wait until the program of every branch has confirmed it."""
        self._apply_settings(self._count)

    def _apply_settings(self, programs: int) -> None:
        values, schema = self._world.root / "till.json", self._world.root / "till.schema.json"
        self._tax += 1
        values.write_text(json.dumps({"tax": self._tax}), encoding="utf-8")
        schema.write_text(json.dumps({"properties": {"tax": {"type": "integer"}}}), encoding="utf-8")
        wait = ("--urgent", "--wait", "--min-programs", str(programs), "--timeout", f"{branches.COMMAND_S - 60:g}s")
        words = ("kv", "apply", str(values), FOLDER, "--schema", str(schema), "--yes", *wait)
        story.good(self._world.run(*words, is_timed=True))

    def files(self, branch: addresses.ServerAddress) -> tuple[pathlib.Path, pathlib.Path]:
        """Return the files that the environment of the branch's running program names."""
        for pid in counters.descendants(self._world.shells[branch.name].pid):
            variables = dict(os.fsdecode(entry).partition("=")[::2] for entry in procfs.environment(pid))
            if "SHOP_FILES" in variables:
                settings = pathlib.Path(variables["SHOP_FILES"], branches.SETTINGS_FILE)
                return settings, pathlib.Path(variables["SHOP_RELEASE"], branches.RELEASE_FILE)
        raise observe.UnseenError(f"the program of {branch.site} is not running")
