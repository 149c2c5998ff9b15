"""The steps from which scenarios are made. Importing a file of `actions` adds its steps."""

import importlib
import pkgutil

import msgspec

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
"""The rollout options. A file of actions may add more."""


class Kind(msgspec.Struct, frozen=True):
    function: object
    is_fault: bool
    weight: int
    needs: object
    often: object
    arguments: dict


class Draw(msgspec.Struct):
    """What the arguments of a seed's steps are drawn from."""

    rng: object
    chain: object
    branches: list
    options: list
    enabled: list = []
    """The kinds of step that the seed has chosen at random."""


def any_chain(_draw):
    return True


def action(weight=2, needs=any_chain, often=lambda _draw: 0.0, **arguments):
    """Register a function as something that the operator does. It gets the world and one value for each argument.

    An argument is a tuple of values with the simplest first, or a function of the `Draw`, such as `site`. `needs` says
    whether the step makes sense for a generated chain. Shrinking removes other steps and branches, so the function
    must do nothing if what it needs is missing. A step whose `site` or `server` does not exist is skipped for it.

    `often` gives the chance that a seed uses the step besides its random choice. It is for steps that many others need.
    """
    return _register(False, weight, needs, often, arguments)


def fault(weight=2, needs=any_chain, often=lambda _draw: 0.0, **arguments):
    """Like `action`, for something that goes wrong. The function calls `world.disturb` and does not wait."""
    return _register(True, weight, needs, often, arguments)


def at_founding(function):
    """Register a function that the operator calls once the chain runs, before the first step."""
    FOUNDING.append(function)
    return function


def _register(is_fault, weight, needs, often, arguments):
    def register(function):
        assert function.__name__ not in STEPS
        STEPS[function.__name__] = Kind(function, is_fault, weight, needs, often, arguments)
        return function

    return register


def load():
    package = importlib.import_module("tests.simulation.chain.actions")
    for module in pkgutil.iter_modules(package.__path__):
        importlib.import_module(f"{package.__name__}.{module.name}")


# --- arguments ------------------------------------------------------------------------------------------------------


def site(draw):
    return draw.rng.choice(draw.branches).name


def server(draw):
    """A server of a branch."""
    return draw.rng.choice([name for branch in draw.branches for name in branch.server_names])


def any_server(draw):
    share = draw.rng.random()
    return f"hq{1 + int(share / 0.2 * draw.chain.coordinators)}" if share < 0.2 else server(draw)


def database_server(draw):
    return draw.rng.choice(
        [name for one in draw.branches for name in one.server_names[::-1][: one.databases]]
    )


def database_site(draw):
    return draw.rng.choice([branch.name for branch in draw.branches if branch.databases])


def options(draw):
    return draw.rng.choice(draw.options)


def beside(*names, chance=1.0):
    """For `often`: a step that is of use together with one of these steps or options."""
    return lambda draw: (
        chance * any(name in " ".join((*draw.enabled, *draw.options)).split() for name in names)
    )


def has_windows(draw):
    return bool(draw.chain.window) or any("--window" in one for one in draw.options)


def has_databases(draw):
    return any(branch.databases for branch in draw.branches)
