"""A database loses its data while its server keeps its identity and its configuration."""

import shutil

from tests.simulation.chain import registry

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
        (damaged.directory / "state" / f"db-{server}" / "data").unlink(missing_ok=True)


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
