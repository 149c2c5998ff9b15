"""`python -m tests.simulation [--outages] WORLD`: plays one world of `test_world.py` again and prints all
of its events; with `--outages`, one of `test_outages.py`.

Exits with 1 where an invariant does not hold.
"""

import sys
from collections.abc import Sequence

from tests.simulation import faults, outages, runs
from tests.support import world_seeds

KINDS = {"--outages": outages.Outages}


def main(words: Sequence[str]) -> int:
    kind = next((KINDS[word] for word in words if word in KINDS), faults.Faults)
    numbers = [word for word in words if word not in KINDS]
    if len(numbers) != 1 or not numbers[0].isdecimal():
        print(__doc__)
        return 64
    one = runs.Run(int(numbers[0]))
    wrong = ""
    try:
        text = f"converged {runs.live(one, kind=kind):.1f} s after the last fault; digest {one.stage.engine.digest}"
    except AssertionError as problem:
        text = wrong = f"VIOLATION {problem}"
    print("\n".join([*world_seeds.story(one.stage.engine.story), text]))
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
