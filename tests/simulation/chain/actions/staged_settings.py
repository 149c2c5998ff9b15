"""A staged change of settings runs while the other steps happen, and no command follows it.

A wrong or crashing value is used only in the first stage, every change ends, and a good one goes back only after a
fault or another write. Every connected program then has the folder's values.
"""

import contextlib
import dataclasses
import pathlib
import signal

import tiercast
from tests.simulation.chain import document, registry
from tests.simulation.chain.actions import kiosks
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux import kernel, standard_library
from tests.simulation.linux.kernel import KERNEL

FOLDER, STAGES = "flags/staged/", ("--stages", "1,rest", "--stage-time", "10s")
START_S, END_S = 20.0, 800.0  # the latter covers a timeout before a stage, and one during it
CRASHING, CRASH_S = 10**12, 3.0  # from this price on, a program accepts its settings, and crashes after this time


@dataclasses.dataclass
class Program:
    server: str
    process: kernel.Process
    price: int | None = None


@dataclasses.dataclass
class Notes:
    programs: list = dataclasses.field(default_factory=list)
    rejections: dict = dataclasses.field(default_factory=dict)
    """The sites that have received each wrong price."""
    first_sites: dict = dataclasses.field(default_factory=dict)


def _notes(world):
    return world.notes.setdefault(FOLDER, Notes())


def _has_programs(world, **_arguments):
    return bool(_notes(world).programs)


def _words(folder, text, *options):
    file, schema = pathlib.Path("staged.yaml"), pathlib.Path("staged.json")
    file.write_text(text, encoding="utf-8")
    schema.write_text('{"properties": {"price": {"type": "integer"}, "mode": {"type": "string"}}}', encoding="utf-8")
    return "kv", "apply", file, folder, "--schema", schema, "--yes", *(options or ("--urgent", "--no-wait"))


@registry.action(weight=2, needs=lambda draw: draw.chain.keys, server=registry.server)
def start_staged_program(world, server):
    """The program runs until its machine loses power, or until the end. After a crash, it is started again."""
    host, notes = world.servers[server], _notes(world)
    if not host.machine.is_on or (not notes.programs and world.tiercast(*_words(FOLDER, "price: 1")).status):
        return
    if not notes.programs:
        world.at_end(lambda: _finish(world))
    program = _start_program(world, server)
    KERNEL.run(START_S, lambda: program.price is not None or not program.process.is_alive)


def _start_program(world, server):
    host, notes = world.servers[server], _notes(world)
    program = Program(server, kernel.Process(host.machine, "till"))

    @dataclasses.dataclass
    class Till:
        price: int

        def __post_init__(self):
            if self.price < 0:
                notes.rejections.setdefault(self.price, set()).add(server)
                raise ValueError("the price must not be negative")

    def adopt(till):
        program.price = till.price
        if till.price >= CRASHING:
            notes.rejections.setdefault(till.price, set()).add(server)
            KERNEL.after(CRASH_S, crash, process=program.process)

    def crash():
        if program.price >= CRASHING:
            KERNEL.end(program.process, -signal.SIGSEGV)
            _start_program(world, server)

    def run():
        with contextlib.suppress(tiercast.TiercastError):
            adopt(tiercast.Local(host.directory).settings(FOLDER, Till, on_change=adopt).current)
            KERNEL.sleep(None)

    program.process.streams = standard_library.Streams()
    KERNEL.start(program.process, run)
    notes.programs.append(program)
    return program


def _price(value):
    price = 2 + int(100 * KERNEL.now)
    return {"good": price, "wrong": -price, "crashing": CRASHING + price}[value]


@registry.action(
    weight=4,
    when=_has_programs,
    often=registry.together_with("start_staged_program"),
    value=("good", "wrong", "crashing"),
)
def stage_settings(world, value):
    """The command names its pilot, which is then never replaced. It is killed as soon as the change has started."""
    if not _has_programs(world):
        return
    price, programs = _price(value), _notes(world).programs
    servers = sorted(one.server for one in programs if one.process.is_alive) or [programs[0].server]
    stages = ("--stages", f"site:{document.site_of(world.document, servers[0])},rest", *STAGES[2:])
    command = world.start(_words(FOLDER, f"price: {price}", *stages), world.desk)
    KERNEL.run(2 * START_S, lambda: "stage 1 of" in command.streams.output or not command.is_alive)
    if command.is_alive:
        KERNEL.end(command, -signal.SIGKILL)
    world.tell(f"kv apply with the price {price}: {command.streams.output}{command.streams.errors}")
    first = next((line for line in command.streams.output.splitlines() if line.startswith("stage 1 of 2 (")), None)
    if first:
        _notes(world).first_sites[price] = first.rpartition("(")[2].removesuffix(")")


@registry.action(weight=2, when=_has_programs, often=registry.together_with("stage_settings"))
def fix_staged_settings(world):
    """An urgent fix is never overwritten, whatever becomes of the staged change."""
    price = _price("good")
    if (
        _has_programs(world)
        and not world.tiercast("kv", "put", f"{FOLDER}price", price, "--urgent", "--no-wait").status
    ):
        world.wait(START_S)
        if not (found := world.tiercast("kv", "get", f"{FOLDER}price")).status and int(found.output) != price:
            raise BrokenPromiseError("keys", f"the urgent price {price} has been replaced by {found.output}")


@registry.action(weight=0, value=("good", "wrong", "crashing"))
def write_untried_settings(world, value):
    """For stories: no program is running, so the command succeeds at once, and the folder has the price."""
    price = _price(value)
    result = world.tiercast("kv", "put", f"{FOLDER}price", price, must=True)
    _notes(world).first_sites[price] = "the first site that returns"
    stored, state = int(world.tiercast("kv", "get", f"{FOLDER}price", must=True).output), _open_change(world)["state"]
    if (stored, state) != (price, "untried"):
        raise BrokenPromiseError("story", f"the folder has {stored}, and the change is {state}: {result.errors}")


@registry.action(weight=0)
def stop_staged_programs(world):
    """For stories."""
    for program in (one for one in _notes(world).programs if one.process.is_alive):
        KERNEL.end(program.process, -signal.SIGTERM)


def _open_change(world):
    """Return the change if it is running or has a problem. Without a coordinator, it counts as running."""
    result = world.tiercast("kv", "readers", FOLDER, "-o", "json", quiet=True)
    return {"state": "running"} if result.status else next(iter(result.json().get("staged", ())), {"state": "closed"})


def _await_end(world, states=("running",)):
    def is_over():
        change = _open_change(world)
        return change["state"] not in states or change.get("waits_for") == "the end of the freeze"

    if not world.wait_for(END_S, is_over, pause_s=10.0):
        raise BrokenPromiseError("keys", f"a staged change does not end: {_open_change(world)}")
    notes = _notes(world)
    for price, first in notes.first_sites.items():
        places = {document.site_of(world.document, server) for server in notes.rejections.get(price, ())}
        if len(places - {None}) > 1:
            raise BrokenPromiseError("keys", f"the wrong price {price} has reached {places}, and not only {first}")


def _finish(world):
    """The chain must end without a warning."""
    _await_end(world)
    world.tiercast("kv", "abort", FOLDER)
    for program in _notes(world).programs:
        if program.process.is_alive:
            KERNEL.end(program.process, 0)


@registry.action(weight=0, state=("closed",), prices=(1,))
def expect_staged_end(world, state, prices):
    """For stories: the change ends in this way, and the folder and the programs then have so many different prices."""
    _await_end(world, ("running", "untried"))
    world.wait(3.0)
    found = {one.price for one in _notes(world).programs if one.process.is_alive}
    found.add(int(world.tiercast("kv", "get", f"{FOLDER}price", must=True).output))
    if (
        (change := _open_change(world))["state"] != state
        or len(found) != prices
        or not all(0 < one < CRASHING for one in found)
    ):
        raise BrokenPromiseError("story", f"the prices are {found} after the change {change}")


@registry.action(weight=0)
def expect_staged_replacement(world):
    """For stories: the running change has replaced the previous one."""
    change = _open_change(world)
    if [one["state"] for one in change.get("earlier", ())[:1]] != ["superseded"]:
        raise BrokenPromiseError("story", f"this change has replaced no other: {change}")


@registry.action(weight=0, stage=(1,))
def abort_staged_settings(world, stage):
    """For stories: the change is still in this stage, and the outcome names the offline servers."""
    output = world.tiercast("kv", "abort", FOLDER, must=True).output
    if not output.startswith(f"stage {stage} of") or "offline" not in output:
        raise BrokenPromiseError("story", f"`kv abort` has printed {output}")


@registry.action(weight=0, what=kiosks.BEHAVIOURS, status=(0,), sites=(1,))
def stage_kiosk_settings(world, what, status, sites):
    """For stories: a staged change of roles with `settings` ends with this exit code, and reaches so many servers."""
    current = world.tiercast("kv", "get", f"{kiosks.FOLDER}mode", must=True).output.strip()
    world.tiercast(*_words(kiosks.FOLDER, f"mode: {current}"), must=True)
    world.notes["kiosk values"].append(value := f"{what} {KERNEL.now:.1f}")
    command = world.start(_words(kiosks.FOLDER, f"mode: {value}", *STAGES), world.desk)
    if not KERNEL.run(END_S, lambda: not command.is_alive):  # a second attempt extends the deadline
        raise BrokenPromiseError("P7", f"a staged change does not end: {command.streams.errors}")
    reached = {run.server for run in world.notes[kiosks.KIOSK] if run.value == value}
    if (command.status, len(reached)) != (status, sites):
        output = f"{command.streams.output}{command.streams.errors}"
        raise BrokenPromiseError("story", f"the change has reached {reached}, with code {command.status}: {output}")
