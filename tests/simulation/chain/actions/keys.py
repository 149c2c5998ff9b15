"""The operator publishes keys, and a server renders them into a file or gives them to a program as its settings."""

import contextlib
import dataclasses
import pathlib

import tiercast
from tests.simulation.chain import registry
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux import kernel, standard_library
from tests.simulation.linux.kernel import KERNEL

KEY = "flags/sale"
FOLDER = "flags/till/"
CATCH_UP_S = 10.0


@dataclasses.dataclass
class Till:
    price: int = 0
    gross: int = 0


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


@registry.action(weight=2, needs=lambda draw: draw.chain.keys, server=registry.server)
def follow_local_settings(world, server):
    """A local program never has a mixture of two revisions or an invalid one, and gets what its server has stored."""
    host, started, seen = world.servers[server], [], []
    if not host.machine.is_on:
        return

    def program():
        with contextlib.suppress(tiercast.TiercastError):
            started.append(
                tiercast.Local(host.directory).settings(FOLDER, Till, on_change=seen.append, allow_empty=True)
            )
            seen.append(started[0].current)
            KERNEL.sleep(None)

    process = kernel.Process(host.machine, "till")
    process.streams = standard_library.Streams()
    KERNEL.start(process, program)
    KERNEL.run(CATCH_UP_S, lambda: started or not process.is_alive)
    for price, gross in (("free", 1), (world.number, world.number)):
        file = pathlib.Path("till.yaml")
        file.write_text(f"{{price: {price}, gross: {gross}}}", encoding="utf-8")
        world.tiercast("kv", "apply", file, FOLDER, "--yes", "--urgent", "--wait", "--timeout", "10s")
    is_stored = host.tiercast("kv", "get", "--local", f"{FOLDER}price").output.strip() == str(price)
    has_followed = KERNEL.run(CATCH_UP_S, lambda: Till(price, price) in seen or not (is_stored and process.is_alive))
    KERNEL.end(process, 0)
    world.tell(f"the program has had {seen}")
    if any(till.price != till.gross for till in seen) or not (has_followed or started[0].error):
        raise BrokenPromiseError("keys", f"the server has the price {price}, but its program has had {seen}")


def _without(world, value):
    """Return the undisturbed servers that do not have the value."""
    since = KERNEL.now - 15
    names = [
        one for one in world.document["servers"] if not world.records.disturbed(since, server=one, ignoring={"cut"})
    ]
    return [one for one in names if world.servers[one].tiercast("kv", "get", "--local", KEY).output.strip() != value]
