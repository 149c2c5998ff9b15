"""What a suite of `make soak` is: a function that plays one seed and says what it counted and what was wrong.

Law: a round is whole or was not played; whole numbers of all rounds add up, of names that begin with `worst` the
largest counts; of times, the median and the worst.
"""

import statistics
from collections.abc import Callable, Iterable, Mapping

import msgspec

WORST = "worst "
TIME = "time of "
CPU_S = "CPU s"
FAULTS = "faults"


class Round(msgspec.Struct, frozen=True):
    """One seed, played to its end."""

    seed: int
    seconds: float
    counts: Mapping[str, float]
    violations: tuple[str, ...] = ()


class Suite(msgspec.Struct, frozen=True):
    """`play` gets a seed and an empty directory on a real disk, which is kept where something was wrong."""

    what: str
    play: Callable[..., Round]
    is_one_round: bool = False
    """Whether `play` also gets the remaining seconds, because what it looks for needs one long-lived system."""


def total(rounds: Iterable[Round]) -> dict[str, float]:
    """Of all rounds together."""
    found: dict[str, float] = {}
    times: dict[str, list[float]] = {}
    for one in rounds:
        for name, count in one.counts.items():
            if name.startswith(TIME):
                times.setdefault(name.removeprefix(TIME), []).append(count)
                continue
            before = found.get(name, 0)
            found[name] = max(before, count) if name.startswith(WORST) else before + count
    if found.get(CPU_S) and FAULTS in found:
        found["faults per CPU hour"] = round(found[FAULTS] / found[CPU_S] * 3600)
    for name, taken in times.items():
        found |= {f"{name}, median s": statistics.median(taken), f"{name}, worst s": max(taken)}
    return found
