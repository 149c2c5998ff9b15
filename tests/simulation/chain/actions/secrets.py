"""The operator rotates passwords."""

from nodeagent.supervision import secret_cache
from tests.simulation.chain import document, registry


@registry.action(
    weight=3,
    often=lambda _draw: 0.3,
    needs=lambda draw: draw.chain.secrets,
    site=registry.site,
    program=("shop", "shop", "db"),
    options=registry.options,
    kilobytes=(0, 0, 70),
)
def rotate(world, site, program, options, kilobytes):
    """A large value is fetched in several pieces."""
    name, number = document.password_name(world.document, program, site), world.number
    if name in world.secrets:
        words = ("secret", "put", name, "--yes", "--wait", "none", *options.split())
        world.request("rotate", words, secrets={name: number}, given=f"password{'x' * 1000 * kilobytes} {number}")


@registry.at_founding
def _expect_only_current_secrets(world):
    if world.chain.secrets:
        world.final_checks.append(lambda: _wrong_stocks(world))


def _wrong_stocks(world):
    """P5: in the end, a server has one version of each secret that its roles use, and no other secret."""
    problems = []
    for server in world.document["servers"]:
        used = document.secret_names(world.document, server)
        stored = secret_cache.Cache(world.servers[server].directory).pins()
        if len(stored) != len(used):
            problems.append(f"{server} uses {used}, but stores {sorted(stored)}")
    return problems
