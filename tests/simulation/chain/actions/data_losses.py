"""A database loses its data while its server keeps its identity and its configuration."""

import math
import shutil

from tests.simulation.chain import document, registry
from tests.simulation.chain.actions import changes
from tests.simulation.linux.kernel import KERNEL

RECENT_S = 10.0
"""An image of this age lacks no more writes than a failover may lose."""
FOR_DATABASES = {"needs": registry.has_databases, "server": registry.database_server}


def _reboot(world, server):
    server.power_off()
    world.disturb("power", server, 3, server.power_on)


@registry.fault(weight=1, **FOR_DATABASES)
def delete_data_file(world, server):
    """The state directory keeps its marker."""
    damaged = world.servers[server]
    if damaged.machine.is_on:
        _reboot(world, damaged)
        world.disturb("wipe", damaged, 3)
        for file in (*damaged.directory.glob("state/*/data"), damaged.data_disk / "data"):
            file.unlink(missing_ok=True)


@registry.fault(weight=1, **FOR_DATABASES)
def restore_old_state(world, server):
    """The state directories go back to a copy from before the server's last restart."""
    restored = world.servers[server]
    state, image = restored.directory / "state", restored.directory.with_suffix(".image")
    if not restored.machine.is_on or not state.is_dir():
        return
    shutil.copytree(state, image, symlinks=True)
    _reboot(world, restored)
    world.wait(60)
    _reboot(world, restored)
    world.disturb("wipe", restored, 3)
    restored.delete("state")
    image.rename(state)


def _data_folder(world, server):
    return server.data_disk if world.chain.directory else server.directory / "state"


def _always_has(world, site, key):
    """Return whether the databases of a site have had a parameter in every revision since they first had it."""
    has = [
        any(key in one["roles"][role].get("params", {}) for role in document.roles_like(one, "db", site))
        for one in (request.document for request in world.records.accepted())
        if site in one["sites"]
    ]
    return any(has) and all(has[has.index(True) :])


def _is_recognisable(world, server):
    taken_at, site = world.notes["images"][server], server.site
    runs = [run for run in world.records.runs if run.site == site and run.is_active]
    others = [run.activated_at for run in runs if run.server != server.name and run.ended_at > taken_at]
    has_taken_over = bool(others) and any(
        run.server == server.name and run.activated_at > max(taken_at, others[0]) for run in runs
    )
    if has_taken_over and not world.chain.directory:
        return True
    is_replicating = KERNEL.now - world.records.replicated_at.get(site, -math.inf) < 2
    is_comparable = _always_has(world, site, "position") or _always_has(world, site, "data_directory")
    return is_replicating and is_comparable and KERNEL.now - taken_at > RECENT_S


@registry.action(weight=1, needs=registry.has_databases)
def name_data_directory(world):
    """Give every database the parameter `data_directory`, which restarts nothing."""

    def edit(wanted):
        for site in wanted["sites"]:
            for role in document.roles_like(wanted, "db", site):
                params = wanted["roles"][role].setdefault("params", {})
                params["data_directory"] = params.get("directory", "{state}")

    changes.apply(world, edit, "--now")


@registry.at_founding
@registry.action(weight=1, needs=registry.has_databases)
def take_image(world):
    """Copy the disk on which each database keeps its data."""
    for name in sorted({run.server for run in world.records.running() if run.program == "db"}):
        server = world.servers[name]
        image = server.directory.with_suffix(".data")
        shutil.rmtree(image, ignore_errors=True)
        shutil.copytree(_data_folder(world, server), image, symlinks=True)
        world.notes.setdefault("images", {})[server] = KERNEL.now


@registry.fault(
    weight=5,
    when=lambda world, server, **_: world.servers[server] in world.notes.get("images", {}),
    **FOR_DATABASES,
    outage=("server", "site"),
)
def restore_image(world, server, outage):
    """After a power failure, the disk with the data returns to its image.

    An image that P1 promises to recognise is no worse than an empty disk.
    """
    restored = world.servers[server]
    if restored not in world.notes.get("images", {}) or not restored.machine.is_on:
        return
    for one in world.servers_of(restored.site) if outage == "site" else [restored]:
        if one.machine.is_on:
            _reboot(world, one)
    if _is_recognisable(world, restored):
        world.disturb("wipe", restored, 3)
        restored.disk = restored.disk if world.chain.directory else KERNEL.number()
    else:
        world.disturb("image", restored, 3)
    shutil.rmtree(_data_folder(world, restored))
    shutil.copytree(restored.directory.with_suffix(".data"), _data_folder(world, restored), symlinks=True)
