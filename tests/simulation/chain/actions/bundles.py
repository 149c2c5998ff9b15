"""A technician carries the configuration to a branch."""

from tests.simulation.chain import registry
from tests.simulation.linux.kernel import KERNEL


@registry.action(weight=2, part=registry.UNDO, when=registry.is_waiting, site=registry.site)
def carry_bundle(world, site):
    carry_to(world, world.servers_of(site)[0])


def carry_to(world, server):
    name = f"{server.site}-{KERNEL.number()}.bundle"
    if world.tiercast("bundle", "create", "--site", server.site, "-o", name).status:
        return
    if server.tiercast("server", "import", name, "--timeout", "10s").status in {0, 5, 6}:
        world.tiercast("bundle", "receipt", f"{name}.receipt")
