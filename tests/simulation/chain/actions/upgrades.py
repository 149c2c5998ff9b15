"""The operator upgrades Tiercast itself."""

import hashlib
import json
import pathlib
import signal

from coordinator.store import commands
from tests.simulation.chain import records, registry
from tests.simulation.linux import versions
from tests.simulation.linux.kernel import KERNEL
from tiercast_core.propagation.protocol import messages

OPTIONS = ("", "--by site", "--stages 1,50%,rest", "--now", "--window 22:00-05:00", "--replace")


def _upload(world, version):
    folder = pathlib.Path(f"tiercast-{version}")
    folder.mkdir(exist_ok=True)
    (folder / "install.py").write_text(version)
    files = [("install.py", len(version), hashlib.sha256(version.encode()).hexdigest())]
    described = {
        "protocol": messages.PROTOCOL,
        "store_level": commands.LEVEL,
        "platforms": [versions.PLATFORM],
    }
    (folder / "release.json").write_text(json.dumps({"version": version, **described, "files": files}))
    return world.tiercast("upgrade", "upload", folder).status == 0


def _convert(world):
    """Run every server from a release, as the line of `token create --install` does."""
    unmanaged = [server for server in world.servers.values() if not hasattr(server.machine, "versions")]
    for server in unmanaged:
        server.machine.versions = versions.Versions()
        if server.agent is not None and server.agent.is_alive:
            KERNEL.send(server.agent, signal.SIGTERM)
            world.wait(4.0)
    if "releases of Tiercast" not in world.notes:
        world.notes["releases of Tiercast"] = []
        world.at_end(lambda: _roll_back_if_broken(world))
        world.final_checks.append(lambda: _behind(world))


def _status(world):
    result = world.tiercast("upgrade", "status", "-o", "json")
    return None if result.status else result.json()


def _roll_back_if_broken(world):
    for _ in range(3):
        if (status := _status(world)) is not None and not status["version"].endswith(versions.BROKEN):
            return
        roll_back_upgrade(world)
        world.wait(10.0)


def replace_if_broken(world):
    """If the release before a broken one is broken too, the operator builds a new one."""
    status = _status(world) if "releases of Tiercast" in world.notes else None
    if status is not None and status["version"].endswith(versions.BROKEN):
        upgrade(world, "working", "--replace --now")


def _behind(world):
    """After the faults, every managed server runs the release of the system, and the status says so."""
    if (status := _status(world)) is None:
        return ["the coordinator does not respond"]
    rows = {row["server"]: row for row in status["servers"]}
    wanted, problems = status["version"] or versions.SOURCE, []
    for name, server in world.servers.items():
        if name in rows and hasattr(server.machine, "versions") and server.agent is not None and server.agent.is_alive:
            runs = (server.machine.versions.state.current, rows[name]["version"], rows[name]["state"])
            problems += [f"{name} has {runs} instead of {wanted}"] if runs != (wanted, wanted, "current") else []
    return problems


@registry.action(weight=2, quality=("working", "working", "broken"), options=OPTIONS)
def upgrade(world, quality, options):
    _convert(world)
    built = world.notes["releases of Tiercast"]
    version = f"{versions.SOURCE}+{len(built) + 1}{versions.BROKEN if quality == 'broken' else ''}"
    built.append(version)
    if _upload(world, versions.SOURCE) and _upload(world, version):
        if quality == "broken":
            world.disturb("upgrade", "nowhere")
        words = ("upgrade", version, "--yes", "--wait", "none", "--stage-time", "3s", *options.split())
        world.request("apply", words)


@registry.action(
    weight=0,
    options=("", "--window 22:00-05:00"),
    when=lambda world, **_: "releases of Tiercast" in world.notes,
)
def refresh_workers(world, options):
    world.request("apply", ("upgrade", "refresh", "--yes", "--wait", "none", *options.split()))


@registry.action(weight=4, part=registry.UNDO, when=lambda world: "releases of Tiercast" in world.notes)
def roll_back_upgrade(world):
    if (status := _status(world)) is not None and (status["revision"] or status["previous"]):
        world.request("abort" if status["revision"] else "apply", ("upgrade", "rollback", "--yes", "--wait", "none"))


@registry.action(weight=0, site=registry.site)
def use_new_key(world, site):
    """For stories: the document gets a key that only upgraded servers can read."""
    world.apply(lambda document: document["sites"][site].setdefault("labels", {}).update({versions.NEW_KEY: "1"}), "")


@registry.action(weight=0, server=registry.any_server, build=(0, 1))
def expect_release(world, server, build):
    """For stories: the server runs the release with this number, where 0 is the one that it was installed with."""
    runs = world.servers[server].machine.versions.state.current
    if runs != (world.notes["releases of Tiercast"][build - 1] if build else versions.SOURCE):
        raise records.BrokenPromiseError("story", f"{server} runs Tiercast {runs}")


@registry.action(weight=0, site=registry.site, count=(0, 1, 2))
def expect_old_workers(world, site, count):
    """For stories: this many worker processes of a site run another version than their server agent."""
    workers = [name for row in _status(world)["servers"] if row["site"] == site for name in row["old_workers"]]
    if len(workers) != count:
        raise records.BrokenPromiseError("story", f"{site} has the outdated worker processes {workers}")
