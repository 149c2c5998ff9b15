"""Draws the first seed of a random search. A search that always begins at the same seed repeats what it has covered."""

import secrets

LIMIT = 1_000_000  # some suites multiply a seed by the number of runs in a round


def draw():
    return 2 + secrets.randbelow(LIMIT)  # the seeds 0 and 1 are those of the deterministic tests
