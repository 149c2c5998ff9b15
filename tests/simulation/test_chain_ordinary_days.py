"""The promises hold during everyday work. The soak suite `ordinary-days` plays longer stories with new seeds."""

import pytest

from tests.simulation.chain import command_runs, ordinary_days, records

# This test may have to wait for all other system tests; see scripts/test. `play.CPU_S` ends a run that spins.
pytestmark = [pytest.mark.system, pytest.mark.extended, pytest.mark.timeout(7200)]

SEEDS, DAYS = (1, 13), 2


def test_the_promises_hold_on_ordinary_days_and_the_delays_are_checked():
    assert any(f"wait seconds={ordinary_days.LONG_NIGHT_S}" in ordinary_days.story(seed, DAYS) for seed in SEEDS)
    outcomes = command_runs.simulate(*SEEDS, "--days", DAYS)
    command_runs.expect_kept(outcomes)
    assert [bool(one["checks"].get(records.DELAYS)) for one in outcomes] == [True, True]
