"""The operator freezes changes, and puts servers into maintenance."""

from tests.simulation.chain import registry


@registry.action(site=registry.site, scope=("site", "site", "all"))
def freeze(world, site, scope):
    where = ("--site", site) if scope == "site" else ()
    world.tiercast("freeze", *where, "--until", "480h", "-m", "stocktaking")
    world.at_end(lambda: world.tiercast("thaw", *where))


@registry.action(weight=1, site=registry.site)
def thaw(world, site):
    world.tiercast("thaw")
    world.tiercast("thaw", "--site", site)


@registry.action(weight=1, server=registry.server)
def maintain(world, server):
    world.disturb("maintenance", world.servers[server], 1000)
    world.tiercast("maintenance", server, "--until", "480h", "-m", "new disk")
    world.at_end(lambda: world.tiercast("maintenance", server, "--end"))
