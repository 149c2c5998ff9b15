"""A technician carries the configuration to a branch."""

from tests.simulation.chain import registry


@registry.action(weight=3, site=registry.site)
def carry_bundle(world, site):
    name = f"{site}.bundle"
    if world.tiercast("bundle", "create", "--site", site, "-o", name).status:
        return
    if world.servers_of(site)[0].tiercast("server", "import", name, "--timeout", "10s").status in {0, 5, 6}:
        world.tiercast("bundle", "receipt", f"{name}.receipt")
