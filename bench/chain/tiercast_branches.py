"""Runs a chain of real branches with Tiercast. Each branch has one server with a relay and one program."""

import concurrent.futures
import json
import os
import pathlib

from bench.chain import branches, counters, servers, table
from bench.demo import addresses, cluster, observe, story
from coordinator.host import procfs

_SHOP = {
    "command": branches.PROGRAM,
    "artifacts": {"app": "shop/{var:version}"},
    "files": {branches.SETTINGS_FILE: "tax={var:tax}\n"},
    "environment": {"SHOP_FILES": "{files}", "SHOP_RELEASE": "{artifact:app}"},
    "reload": "SIGCONT",
    "ready": {"after": "0s"},
}


def document(count: int, wanted: branches.DesiredState) -> str:
    """Return the document of the chain."""
    places = branches.places(count)
    sites: dict[str, dict[str, object]] = {
        place.site: {"like": "branch", "servers": {"a": {"address": place.address, "roles": ["shop"]}}}
        for place in places
    }
    sites[places[0].site]["variables"] = {"tax": str(wanted.first_tax)}
    return json.dumps(
        {
            "schema": "tiercast/2",
            "variables": {"version": str(wanted.version), "tax": str(wanted.tax)},
            "site_templates": {"branch": {"roles": {"shop": {"type": "process", "params": _SHOP}}}},
            "sites": sites,
        }
    )


class Tiercast:
    """The `branches.System` that is Tiercast."""

    name = table.TIERCAST

    def __init__(self, world: cluster.World, count: int) -> None:
        self._world, self._count = world, count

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

    def _apply(self, wanted: branches.DesiredState, wait: str) -> None:
        path = self._world.root / "chain.json"
        path.write_text(document(self._count, wanted), encoding="utf-8")
        timeout = f"{branches.COMMAND_S - 60:g}s"
        story.good(self._world.run("apply", str(path), "--yes", "--wait", wait, "--timeout", timeout, is_timed=True))

    def files(self, branch: addresses.ServerAddress) -> tuple[pathlib.Path, pathlib.Path]:
        """Return the files that the environment of the branch's running program names."""
        for pid in counters.descendants(self._world.shells[branch.name].pid):
            variables = dict(os.fsdecode(entry).partition("=")[::2] for entry in procfs.environment(pid))
            if "SHOP_FILES" in variables:
                settings = pathlib.Path(variables["SHOP_FILES"], branches.SETTINGS_FILE)
                return settings, pathlib.Path(variables["SHOP_RELEASE"], branches.RELEASE_FILE)
        raise observe.UnseenError(f"the program of {branch.site} is not running")
