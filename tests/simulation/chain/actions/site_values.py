"""Several operators set and remove values at single sites at the same time, while the other steps happen.

No acknowledged change is lost, and a site's history ends with the value that the site has.
"""

import pathlib

from tests.simulation.chain import registry
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux.kernel import KERNEL

FOLDER, BASE = "flags/prices/", "1"
NAMES = ("bread", "milk")
LONGEST_S = 900.0


def _create_folder(world):
    file, schema = pathlib.Path("prices.yaml"), pathlib.Path("prices.json")
    file.write_text("".join(f"{name}: {BASE}\n" for name in NAMES), encoding="utf-8")
    schema.write_text('{"additionalProperties": {"type": "integer"}}', encoding="utf-8")
    return not world.tiercast("kv", "apply", file, FOLDER, "--schema", schema, "--yes", "--no-wait").status


def _check(world, site, name, price):
    found = world.tiercast("kv", "get", FOLDER + name, "--site", site, quiet=True)
    if not found.status and found.output.strip() != price:
        raise BrokenPromiseError("keys", f"site {site} has {found.output} for {name}, and not {price}")
    history = world.tiercast("kv", "history", FOLDER + name, "--site", site, "-o", "json", quiet=True)
    if not history.status and history.json()["entries"][0]["value"] != price:
        raise BrokenPromiseError("keys", f"the history of {name} at {site} does not end with {price}: {history}")


@registry.action(
    weight=2, needs=lambda draw: draw.chain.keys, site=registry.site, other=registry.site, how=("put", "del")
)
def change_site_values(world, site, other, how):
    """One command sets a price at `site`, while a second one sets or removes another price at `other`."""
    if not _create_folder(world):
        return
    price = str(2 + KERNEL.number())
    wanted = {(site, NAMES[0]): price, (other, NAMES[1]): price if how == "put" else BASE}
    commands = {}
    for (place, name), value in wanted.items():
        words = ("del", FOLDER + name) if value == BASE else ("put", FOLDER + name, value)
        commands[place, name] = world.start(("kv", *words, "--site", place, "--no-wait"), world.desk)
    if not KERNEL.run(LONGEST_S, lambda: not any(one.is_alive for one in commands.values())):
        raise BrokenPromiseError("P7", "the changes of values by site do not end")
    done = [place for place, command in commands.items() if not command.status]
    world.tell(f"{len(done)} of 2 changes by site are acknowledged")
    world.notes[FOLDER] = world.notes.get(FOLDER, 0) + len(done)
    for place in done:
        _check(world, *place, wanted[place])


@registry.action(weight=0, count=(2,))
def expect_site_changes(world, count):
    """For stories: so many changes have been acknowledged."""
    if world.notes.get(FOLDER) != count:
        raise BrokenPromiseError("story", f"{world.notes.get(FOLDER)} changes by site are acknowledged")
