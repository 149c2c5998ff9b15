"""The operator freezes changes, and puts servers into maintenance."""

import math

from tests.simulation.chain import records, registry
from tests.simulation.chain.world import REFUSED
from tests.simulation.linux.kernel import KERNEL


@registry.action(site=registry.site, scope=("site", "site", "all"))
def freeze(world, site, scope):
    where = ("--site", site) if scope == "site" else ()
    if world.tiercast("freeze", *where, "--until", "480h", "-m", "stocktaking").status == 0:
        world.records.freezes.append(records.Freeze(site if where else "", KERNEL.now))
    world.at_end(lambda: _thaw(world, site if where else ""))


def _thaw(world, site):
    """Servers may restart before the command has returned, so the freeze is over unless the command is rejected."""
    ended = [one for one in world.records.freezes if one.site == site and one.ended_at == math.inf]
    for one in ended:
        one.ended_at = KERNEL.now
    if world.tiercast("thaw", *(("--site", site) if site else ())).status in REFUSED:
        for one in ended:
            one.ended_at = math.inf


def thaw_again(world):
    """A restored coordinator cannot end a freeze until a late site has notified it of that freeze."""
    for site in sorted({one.site for one in world.records.freezes if one.ended_at == math.inf}):
        _thaw(world, site)


@registry.action(weight=2, part=registry.UNDO, when=registry.is_frozen, site=registry.site)
def thaw(world, site):
    _thaw(world, "")
    _thaw(world, site)


@registry.action(weight=1, server=registry.server)
def maintain(world, server):
    world.disturb("maintenance", world.servers[server], 1000)
    world.tiercast("maintenance", server, "--until", "480h", "-m", "new disk")
    world.at_end(lambda: world.tiercast("maintenance", server, "--end"))
