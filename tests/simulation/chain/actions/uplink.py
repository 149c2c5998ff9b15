"""The operator limits the transfers of the head office."""

from tests.simulation.chain import registry


@registry.action(
    weight=1,
    when=lambda world, **_: world.chain.artifacts,
    limit=("2Mbit", "256kbit"),
    options=registry.options,
)
def limit_uplink(world, limit, options):
    def edit(wanted):
        master = next(site for site in wanted["sites"].values() if site.get("type", "").startswith("master"))
        master["uplink"] = limit

    world.apply(edit, options)
