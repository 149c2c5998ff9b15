"""Everyday operations on settings have the same results as with the previous release. The soak plays more seeds."""

import pytest

from tests.released import test_upgrade

SEED = 2
BREAKS_OF_0_11 = (
    "child_takes_sigterm is",
    "run_batch_offline --cache batch.cache --restart`: variables is",
    "storage/kind`: exit is 64 instead of 0",
    "partner is \"'secret",
    'readers: batch is ["rejected"]',
    "logo is",
)


def test_a_sequence_differs_from_the_previous_release_only_by_corrections():
    code, out = test_upgrade.run("everyday.compare", SEED)
    assert code == 0, out


@pytest.mark.extended
def test_the_comparison_finds_what_0_11_has_broken():
    code, out = test_upgrade.run("everyday.compare", 1, 2, 3, "--old", "0.10.0", "--new", "0.11.0")
    assert (code, [one for one in BREAKS_OF_0_11 if one not in out]) == (1, []), out
