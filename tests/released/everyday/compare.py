"""Plays the same seeded sequences with two versions of Tiercast, and lists their differences.

Usage: `python -m tests.released.everyday.compare SEED...`. The previous release is compared with the installation under
test. The exit code is 1 if a difference is not listed in `accepted.py`.
"""

import argparse
import collections
import concurrent.futures
import contextlib
import itertools
import pathlib
import sys
import tempfile
from collections.abc import Iterable, Iterator

from tests.released import releases, session, system
from tests.released.everyday import accepted, player, sequences
from tests.support import installation, released_program

ADDRESSES = ("127.0.71.1", "127.0.72.1")


class Result:
    def __init__(self) -> None:
        self.steps, self.corrections = 0, collections.Counter[str]()
        self.breaks: list[str] = []


def _play(
    pool: concurrent.futures.Executor, systems: list[system.System], seed: int
) -> Iterator[list[accepted.Difference]]:
    """Yield the differences after each step. If the keys differ, both versions continue with the same ones."""
    with contextlib.ExitStack() as stack:
        players = [stack.enter_context(contextlib.closing(player.Player(one, f"shop{seed}/"))) for one in systems]
        for step in sequences.generate(seed):
            old, new = pool.map(player.Player.play, players, itertools.repeat(step))
            yield [accepted.Difference(step, text, old, new) for text in session.differences(old, new)]
            if old["keys"] != new["keys"]:
                for one in players:
                    one.replace_keys(old["keys"])


def compare(new_program: str, seeds: Iterable[int], place: pathlib.Path) -> Result:
    """The previous release is installed in `place`, from the repository's history."""
    programs, result = (str(released_program.install(place, releases.PREVIOUS.commit)), new_program), Result()
    with contextlib.ExitStack() as stack, concurrent.futures.ThreadPoolExecutor(len(programs)) as pool:
        systems = list(pool.map(stack.enter_context, map(player.start_system, programs, ADDRESSES, strict=False)))
        for seed in seeds:
            reported: set[str] = set()
            for number, differences in enumerate(_play(pool, systems, seed), 1):
                result.steps += 1
                for one in differences:
                    if reason := next((each.reason for each in accepted.CORRECTIONS if each.explains(one)), ""):
                        result.corrections[reason] += 1
                    elif one.text not in reported:  # a wrong state usually lasts for several steps
                        reported.add(one.text)
                        result.breaks.append(f"seed {seed}, step {number}, `{one.step}`: {one.text}")
    return result


def main() -> int:
    system.isolate()
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seeds", type=int, nargs="+")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        result = compare(str(installation.command()), arguments.seeds, pathlib.Path(name))
    for reason, count in result.corrections.items():
        print(f"accepted {count} times: {reason}")
    print(*result.breaks, f"{result.steps} steps, {len(result.breaks)} other differences", sep="\n")
    return 1 if result.breaks else 0


if __name__ == "__main__":
    sys.exit(main())
