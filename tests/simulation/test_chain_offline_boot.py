"""One story of the chain, which is quick enough for `make test`. The system tests play all stories."""

from tests.simulation.chain import command_runs


def test_an_offline_branch_starts_its_programs_after_a_power_cut():
    (outcome,) = command_runs.simulate(command_runs.STORIES / "offline_boot.txt")
    command_runs.expect_kept([outcome])
