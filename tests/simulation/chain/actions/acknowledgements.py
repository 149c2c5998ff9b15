"""Programs on the servers acknowledge an owned folder, and `kv apply --wait` must tell the truth about them."""

import contextlib
import dataclasses
import json
import pathlib

import tiercast
from tests.simulation.chain import registry
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux import kernel, standard_library
from tests.simulation.linux.kernel import KERNEL

FOLDER = "flags/acknowledged/"
CALLBACK_S = 2.0  # so that a wait which overlooks a program ends too early
START_S = 10.0
OK, FAILED = 0, 5  # exit codes


@dataclasses.dataclass
class Till:
    price: int = 1

    def __post_init__(self):
        if self.price < 0:
            raise ValueError("the price must not be negative")


@dataclasses.dataclass
class Program:
    server: str
    process: kernel.Process
    price: int | None = None

    def adopt(self, till):
        KERNEL.sleep(CALLBACK_S)
        self.price = till.price


@registry.action(weight=2, needs=lambda draw: draw.chain.keys, server=registry.server)
def start_acknowledging_program(world, server):
    """The program runs until its machine loses power, or until the end."""
    host = world.servers[server]
    if not host.machine.is_on:
        return
    program = Program(server, kernel.Process(host.machine, "till"))

    def run():
        with contextlib.suppress(tiercast.TiercastError):
            local = tiercast.Local(host.directory)
            program.price = local.settings(FOLDER, Till, on_change=program.adopt, allow_empty=True).current.price
            KERNEL.sleep(None)

    program.process.streams = standard_library.Streams()
    KERNEL.start(program.process, run)
    KERNEL.run(START_S, lambda: program.price is not None or not program.process.is_alive)
    world.notes.setdefault(FOLDER, []).append(program)
    world.at_end(lambda: program.process.is_alive and KERNEL.end(program.process, 0))


@registry.action(weight=2, needs=lambda draw: draw.chain.keys, value=("good", "wrong"))
def wait_for_programs(world, value):
    """A successful wait names the server of every program with other values, and only a wrong value is rejected."""
    price = 2 + int(100 * KERNEL.now) if value == "good" else -1
    file, schema = pathlib.Path("acknowledged.yaml"), pathlib.Path("acknowledged.json")
    file.write_text(f"price: {price}", encoding="utf-8")
    schema.write_text('{"properties": {"price": {"type": "integer"}}}', encoding="utf-8")
    result = world.tiercast(
        "kv", "apply", file, FOLDER, "--schema", schema, "--yes", "--urgent", "--wait", "-o", "json"
    )
    if result.status not in {OK, FAILED}:
        return
    found = json.loads(result.output)["readers"]
    unknown = {*found["offline_servers"], *found["waiting_servers"]}
    running = [one for one in world.notes.get(FOLDER, ()) if one.process.is_alive and one.server not in unknown]
    if result.status == OK and (behind := [one.server for one in running if one.price != price]):
        raise BrokenPromiseError("keys", f"`kv apply --wait` has succeeded, but {behind} lack the price {price}")
    if result.status == FAILED and value == "good":
        raise BrokenPromiseError("keys", f"`kv apply --wait` reports that a valid price is rejected: {found}")
    rejecting = {one["server"] for one in found["readers"] if one["state"] == "rejected"}
    is_complete = not (found["waiting"] or found["collecting_s"])
    if value == "wrong" and is_complete and (missed := {one.server for one in running} - rejecting):
        raise BrokenPromiseError("keys", f"`kv apply --wait` does not name the rejections on {sorted(missed)}")
