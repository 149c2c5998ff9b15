"""Draws the first seed of a random search. A search that always begins at the same seed repeats what it has covered."""

import os

LIMIT = 1_000_000  # some suites multiply a seed by the number of runs in a round


def draw():
    """The simulation of a chain replaces `os.urandom`, on which `secrets` and `random` depend."""
    return 2 + int.from_bytes(os.getrandom(8)) % LIMIT  # the seeds 0 and 1 are those of the deterministic tests
