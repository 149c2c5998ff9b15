"""The operator rotates passwords."""

from tests.simulation.chain import registry


@registry.action(
    weight=3,
    often=lambda _draw: 0.3,
    needs=lambda draw: draw.chain.secrets,
    site=registry.site,
    program=("shop", "shop", "db"),
    options=registry.options,
)
def rotate(world, site, program, options):
    name, number = f"{program}/{site}", world.number
    if name in world.secrets:
        words = ("secret", "put", name, "--yes", "--wait", "none", *options.split())
        world.request("rotate", words, secrets={name: number}, given=f"password {number}")
