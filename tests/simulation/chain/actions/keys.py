"""The operator publishes keys, and a server renders them into a file."""

import pathlib

from tests.simulation.chain import registry
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux.kernel import KERNEL

KEY = "flags/sale"


@registry.action(weight=4, needs=lambda draw: draw.chain.keys)
def publish_key(world):
    """P4: a server that `kv put --wait` does not name has the value. P7: in the end, every server has it."""
    value = f"{KERNEL.now:.0f}"
    result = world.tiercast("kv", "put", KEY, value, "--wait", "--timeout", "10s", "-o", "json")
    world.notes[KEY] = value if result.status == 0 else None
    if result.status == 0 and "b9" not in world.branches:
        lacking = [name for name in _without(world, value) if f'"{name}"' not in result.output]
        if lacking:
            raise BrokenPromiseError("P4", f"`kv put --wait` does not name {lacking}, which lack the value")
        world.final_checks.append(
            lambda: world.notes[KEY] == value and [f"{name} lacks {KEY}" for name in _without(world, value)]
        )


@registry.action(weight=2, needs=lambda draw: draw.chain.keys, server=registry.server)
def render_file(world, server):
    """P7: `kv render --local` writes the value of the server's copy, or fails and keeps the old file."""
    host = world.servers[server]
    template, file = (pathlib.Path(f"flags.{suffix}") for suffix in ("j2", "conf"))
    template.write_text(f"{{{{ key('{KEY}', '') }}}} {{{{ keys('flags/').sale | default('') }}}}", encoding="utf-8")
    file.write_text("old", encoding="utf-8")
    before = host.tiercast("kv", "get", "--local", KEY).output.strip()
    result = host.tiercast("kv", "render", "--local", template, file)
    after = host.tiercast("kv", "get", "--local", KEY).output.strip()
    text = file.read_text(encoding="utf-8")
    first, _, second = text.partition(" ")
    is_current = first == second and (first == before or before != after)
    if text != "old" if result.status else not is_current:
        raise BrokenPromiseError(
            "P7", f"`kv render` exits with {result.status} and leaves {text!r} for the value {after!r}"
        )


def _without(world, value):
    """Return the undisturbed servers that do not have the value."""
    since = KERNEL.now - 15
    names = [
        one for one in world.document["servers"] if not world.records.disturbed(since, server=one, ignoring={"cut"})
    ]
    return [one for one in names if world.servers[one].tiercast("kv", "get", "--local", KEY).output.strip() != value]
