"""The registry of the drill's actions and faults.

A step is a name and some words, such as `release north staged`. Its `choices` lists the words that make sense in the
chain's present state, and the generator picks one of them.
"""

import dataclasses
from collections.abc import Callable


@dataclasses.dataclass(frozen=True)
class Kind:
    perform: Callable
    choices: Callable
    weight: int


KINDS = {}


def step(choices, weight=1):
    """Register a function as a step. The step's name is the function's name, with hyphens."""

    def register(perform):
        KINDS[perform.__name__.replace("_", "-")] = Kind(perform, choices, weight)
        return perform

    return register


def always(_chain):
    return [()]


def branches(chain):
    return [(name,) for name in chain.branches]


def site_of(server):
    return server.rpartition("-")[0]
