"""A database loses its data while its server keeps its identity and its configuration."""

import shutil

from tests.simulation.chain import registry
from tests.simulation.linux.kernel import KERNEL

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
    world.disturb("image", restored, 3)
    restored.delete("state")
    image.rename(state)


def _data_folder(world, server):
    return server.data_disk if world.chain.directory else server.directory / "state"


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

    The manual says that an image is recognised if the instance has taken over since the image was taken. Such an
    image is no worse than an empty disk.
    """
    restored = world.servers[server]
    if restored not in world.notes.get("images", {}) or not restored.machine.is_on:
        return
    for one in world.servers_of(restored.site) if outage == "site" else [restored]:
        if one.machine.is_on:
            _reboot(world, one)
    taken_at = world.notes["images"][restored]
    runs = [run for run in world.records.runs if run.site == restored.site and run.is_active]
    others = [run.activated_at for run in runs if run.server != server and run.ended_at > taken_at]
    if others and any(run.server == server and run.activated_at > max(taken_at, others[0]) for run in runs):
        world.disturb("wipe", restored, 3)
        restored.disk = restored.disk if world.chain.directory else KERNEL.number()
    else:
        world.disturb("image", restored, 3)
    shutil.rmtree(_data_folder(world, restored))
    shutil.copytree(restored.directory.with_suffix(".data"), _data_folder(world, restored), symlinks=True)
