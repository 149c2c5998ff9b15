"""The operator rotates the passwords of all branches at once, and lets the coordinator generate a secret."""

from tests.simulation.chain import document, registry
from tiercast_core.trust import secret_values


def _generate(number):
    """Let the next generated passwords show the number of their change, as the operator's own passwords do."""
    secret_values.password = lambda _key, _name, _occasion: f"password {number}".encode()


@registry.action(weight=1, needs=lambda draw: draw.chain.secrets, program=("shop", "db"), options=registry.options)
def rotate_all(world, program, options):
    listed = world.tiercast("secret", "list", f"{program}/", "-o", "name")
    if listed.status == 0 and listed.output:
        _generate(world.number)
        words = ("secret", "rotate", f"{program}/*", "--wait", "none", *options.split())
        world.request("rotate", words, secrets=dict.fromkeys(listed.output.split(), world.number))


@registry.action(weight=1, site=registry.site, options=registry.options)
def generate_secret(world, site, options):
    """The shops of a site begin to use a secret that nobody has set. They start only when its value has arrived."""

    def edit(wanted):
        for role in document.roles_like(wanted, "shop", site):
            entry = {"from": f"token/{site}", "generate": True}
            wanted["roles"][role].setdefault("params", {})["secrets"] = {"token": entry}

    if document.roles_like(world.document, "shop", site):
        _generate(0)
        world.apply(edit, options, secrets={f"token/{site}": 0})
