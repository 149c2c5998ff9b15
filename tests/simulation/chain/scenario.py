"""A scenario is a chain and a list of steps. Its text has one line for each part, such as `cut_line site=b1 seconds=40`."""

import random
import shlex

import msgspec

from tests.simulation.chain import registry, shapes

SEEDS_PER_CHAIN = 8  # setting up a chain takes about as long as one scenario


class Pace(msgspec.Struct, frozen=True):
    """How many kinds of action and of fault a seed chooses, and how closely its steps follow each other."""

    actions: tuple[int, int]
    faults: tuple[int, int]
    pauses_s: tuple[int, ...]
    companions: float
    """The factor for the chance that `often` gives."""
    features: int
    """The factor for the weight of the steps that only some chains allow."""


HECTIC = Pace((2, 4), (1, 3), (0, 0, 0, 1, 1, 3, 3, 8, 8, 15, 35), companions=1, features=1)
CALM = Pace((1, 2), (1, 1), (3, 8, 15, 15, 35), companions=2.5, features=3)
"""Several promises hold only if nothing else failed recently, and some bugs need a rollout that has ended."""


class Step(msgspec.Struct, frozen=True):
    name: str
    arguments: dict

    def __str__(self):
        return " ".join(
            [self.name, *(f"{key}={shlex.quote(str(value))}" for key, value in self.arguments.items())]
        )


class Scenario(msgspec.Struct, frozen=True):
    seed: int
    """Decides what the steps leave open, such as keys, delays and start times."""
    chain: shapes.Chain
    branches: tuple[shapes.Branch, ...]
    steps: tuple[Step, ...]
    bug: str = ""
    """The bug of `planted` with which the product runs."""

    def __str__(self):
        head = Step("chain", {"seed": self.seed, **_chosen(self.chain)})
        return "\n".join(
            map(str, (head, *(Step("branch", _chosen(one)) for one in self.branches), *self.steps))
        )


def _chosen(shape):
    fields = msgspec.structs.fields(shape)
    return {one.name: getattr(shape, one.name) for one in fields if getattr(shape, one.name) != one.default}


def generate(seed, always=()):
    """Each seed uses only a few kinds of step and option, so that each combination of them is tried thoroughly.

    `always` names kinds of step that every seed uses if its chain allows them.
    """
    rng = random.Random(f"chain {seed // SEEDS_PER_CHAIN}")
    chain, branches = shapes.draw_chain(rng), shapes.draw_branches(rng)
    rng, pace = random.Random(seed), CALM if seed % 3 == 1 else HECTIC
    draw = registry.Draw(rng, chain, list(branches), ["", *rng.sample(registry.OPTIONS, rng.randint(1, 3))])
    possible = {
        name: kind for name, kind in sorted(registry.STEPS.items()) if kind.weight and kind.needs(draw)
    }
    enabled = [name for name in always if name in possible]
    for is_fault, count in ((False, rng.randint(*pace.actions)), (True, rng.randint(*pace.faults))):
        kinds = {name: kind for name, kind in possible.items() if kind.is_fault == is_fault}
        weights = [
            one.weight * (1 if one.needs is registry.any_chain else pace.features) for one in kinds.values()
        ]
        enabled += rng.choices(list(kinds), weights, k=count)
    draw.enabled = list(enabled)
    enabled += [name for name, kind in possible.items() if rng.random() < pace.companions * kind.often(draw)]
    steps = []
    for name in rng.choices(enabled, k=rng.randint(6, 14)):
        choices = possible[name].arguments
        steps.append(
            Step(name, {key: one(draw) if callable(one) else rng.choice(one) for key, one in choices.items()})
        )
        if pause_s := rng.choice(pace.pauses_s):
            steps.append(Step("wait", {"seconds": pause_s}))
    return Scenario(seed, chain, branches, tuple(steps))


def parse(text):
    """Read a scenario. Lines may also be separated by semicolons, and omitted arguments get their simplest value."""
    seed, chain, branches, steps = 0, shapes.Chain(), [], []
    for line in text.replace(";", "\n").splitlines():
        name, *words = shlex.split(line, comments=True) or [""]
        pairs = (word.split("=", 1) for word in words)
        arguments = {key: int(value) if value.isdecimal() else value for key, value in pairs}
        if name == "chain":
            seed, chain = arguments.pop("seed", 0), shapes.Chain(**arguments)
        elif name == "branch":
            branches.append(shapes.Branch(**arguments))
        elif name:
            choices = registry.STEPS[name].arguments
            simplest = {key: "" if callable(one) else one[0] for key, one in choices.items()}
            steps.append(Step(name, simplest | arguments))
    return Scenario(seed, chain, tuple(branches), tuple(steps))
