"""A scenario is a chain and a list of steps. Its text has one line for each part, such as
`cut_line site=b1 seconds=40`.
"""

import shlex

import msgspec

from tests.simulation.chain import registry, shapes

SEEDS_PER_CHAIN = 8  # setting up a chain takes about as long as one scenario


class Step(msgspec.Struct, frozen=True):
    name: str
    arguments: dict

    def __str__(self):
        return " ".join([self.name, *(f"{key}={shlex.quote(str(value))}" for key, value in self.arguments.items())])


class Scenario(msgspec.Struct, frozen=True):
    seed: int
    """Decides what the steps leave open, such as keys, delays and start times."""
    chain: shapes.Chain
    branches: tuple[shapes.Branch, ...]
    steps: tuple[Step, ...]
    bug: str = ""
    """The bugs of `planted` with which the product runs, separated by commas."""
    favoured: tuple[str, ...] | None = None
    """If it is set, `generator` chooses the steps."""

    @property
    def setup(self):
        """What decides the state before the first step. Consecutive scenarios that agree in it share one chain."""
        return self.seed // SEEDS_PER_CHAIN, self.chain, self.branches

    def __str__(self):
        head = Step("chain", {"seed": self.seed, **_chosen(self.chain)})
        return "\n".join(map(str, (head, *(Step("branch", _chosen(one)) for one in self.branches), *self.steps)))


def _chosen(shape):
    fields = msgspec.structs.fields(shape)
    return {one.name: getattr(shape, one.name) for one in fields if getattr(shape, one.name) != one.default}


def generate(seed, favoured=()):
    """Return the chain of a seed. Its steps are chosen while it runs, and `favoured` names kinds to choose often."""
    return Scenario(seed, *shapes.draw(seed // SEEDS_PER_CHAIN), (), favoured=tuple(favoured))


def step(name, arguments):
    """Return a step in which omitted arguments have their simplest value."""
    choices = registry.STEPS[name].arguments
    return Step(name, {key: "" if callable(one) else one[0] for key, one in choices.items()} | arguments)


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
            steps.append(step(name, arguments))
    return Scenario(seed, chain, tuple(branches), tuple(steps))
