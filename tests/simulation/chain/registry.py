"""The steps from which scenarios are made. Importing a file of `actions` adds its steps."""

import importlib
import math
import pkgutil

import msgspec

from tests.simulation.chain import document, vocabulary

STEPS = {}
FOUNDING = []
OPTIONS = [
    "--stages 1,rest --stage-time 3s",
    "--stages 1,rest --stage-time 3s --auto-revert",
    "--by site --keep 1 --stage-time 3s",
    "--auto-revert --stage-time 10s",
    "--window 22:00-05:00",
    "--window 22:00-05:00 --auto-revert --stage-time 3s",
    "--stages 1,50%,rest --keep 2 --stage-time 3s",
    "--stages label:ring=pilot,rest --keep-per system --stage-time 3s",
    "--stages site:b1,rest --keep 2 --keep-per site --window 22:00-05:00 --stage-time 3s",
    "--confirm 30s",
    "--confirm 15s",
    "--now",
    "--replace --now",
]
"""Usual combinations of rollout options. `options` also combines those of `vocabulary` freely."""
CHANGE, FAULT, UNDO = "change", "fault", "undo"
"""The parts of a short sequence. An operation that interrupts a program or a machine counts as a fault."""


class Kind(msgspec.Struct, frozen=True):
    function: object
    part: str
    weight: int
    needs: object
    when: object
    often: object
    arguments: dict


class Draw(msgspec.Struct):
    """What the arguments of the next step are drawn from."""

    rng: object
    chain: object
    branches: list
    """The branches that the document has now."""
    options: list
    """The rollout options that the steps so far have used."""
    enabled: list
    """The kinds of the steps so far."""
    world: object


def any_chain(_draw):
    return True


def _always(_world, **_arguments):
    return True


def action(weight=2, needs=any_chain, when=_always, often=lambda _draw: 0.0, part=CHANGE, **arguments):
    """Register a function as something that the operator does. It gets the world and one value for each argument.

    An argument is a tuple of values with the simplest first, or a function of the `Draw`, such as `site`. The values
    of an argument named `what` count as different steps. `needs` says whether the step makes sense for the chain, and
    `when`, which is called like the function, says whether the step can have an effect now. Neither may run a command.
    Shrinking removes other steps and branches, so the function must do nothing if what it needs is missing. A step
    whose `site` or `server` does not exist is skipped for it.

    `often` returns a number from 0 to 1 that raises the weight. It is for steps that many others need.
    """

    def register(function):
        assert function.__name__ not in STEPS
        STEPS[function.__name__] = Kind(function, part, weight, needs, when, often, arguments)
        return function

    return register


def fault(weight=2, part=FAULT, **how):
    """Like `action`, for something that goes wrong. The function calls `world.disturb` and does not wait."""
    return action(weight, part=part, **how)


def at_founding(function):
    """Register a function that the operator calls once the chain runs, before the first step."""
    FOUNDING.append(function)
    return function


def load():
    package = importlib.import_module("tests.simulation.chain.actions")
    for module in pkgutil.iter_modules(package.__path__):
        importlib.import_module(f"{package.__name__}.{module.name}")


# --- arguments ------------------------------------------------------------------------------------------------------


def site(draw):
    """A branch. Larger branches have more that can go wrong."""
    return draw.rng.choices(draw.branches, [branch.servers for branch in draw.branches])[0].name


def server(draw):
    """A server of a branch, and often the one of an active database."""
    servers = list(draw.world.document["structure"][site(draw)])
    active = [run.server for run in draw.world.records.running() if run.is_active and run.server in servers]
    return draw.rng.choice(servers + active * 2)


def any_server(draw):
    share = draw.rng.random()
    return f"hq{1 + int(share / 0.2 * draw.chain.coordinators)}" if share < 0.2 else server(draw)


def database_server(draw):
    wanted = draw.world.document
    return document.places(wanted)[draw.rng.choice(document.roles_like(wanted, "db", database_site(draw)))][1]


def database_site(draw):
    return draw.rng.choice([branch.name for branch in draw.branches if branch.databases])


def options(draw):
    """No option, a usual combination, or independently drawn ones. Most include what the situation calls for."""
    rng, share, chosen = draw.rng, draw.rng.random(), {}
    if share < 0.15:
        return rng.choice(OPTIONS)
    for name, values in vocabulary.drawn(vocabulary.OPTIONS).items() if share > 0.5 else ():
        if rng.random() < (0.5 if name == "--keep" else 0.15):
            chosen[name] = rng.choice(values)
    if is_frozen(draw.world) and rng.random() < 0.8:
        chosen["--skip-frozen"] = True
    if has_open_rollout(draw.world) and rng.random() < 0.4:
        chosen[rng.choice(("--replace", "--urgent"))] = True
    if chosen.keys() & {"--stages", "--by", "--auto-revert"}:
        chosen["--stage-time"] = "3s"
    return " ".join(name if value is True else f"{name} {value}" for name, value in chosen.items())


def together_with(*names, probability=1.0):
    """For `often`: a step that is of use together with one of these steps or options."""
    return lambda draw: probability * any(name in " ".join((*draw.enabled, *draw.options)).split() for name in names)


def has_windows(draw):
    return is_waiting(draw.world)


def has_databases(draw):
    return any(branch.databases for branch in draw.branches)


# --- for `when` -----------------------------------------------------------------------------------------------------


def has_changed(world, **_arguments):
    return len(world.records.accepted()) > 1


def has_open_rollout(world, **_arguments):
    return world.sight.rollout.get("state", "done") not in {"done", "aborted"}


def is_waiting(world, **_arguments):
    """Whether a server holds a revision back, or may do so while it is offline."""
    states = {row["sync"] for row in world.sight.servers}
    return "held" in states or (has_changed(world) and bool(states & {"pending", "lost"}))


def is_frozen(world, **_arguments):
    return any(freeze.ended_at == math.inf for freeze in world.records.freezes)


def has_standby(world, site, **_arguments):
    return any(instance.follows for instance in world.databases.running(site))
