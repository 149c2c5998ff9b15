"""The promises hold in the simulation of a chain, and the simulation is able to show when they do not."""

import subprocess
import sys

import pytest

from tests.simulation.chain import command_runs, records, registry, scenario, shrink
from tests.support import packages

QUICK_STORIES = (
    "offline_boot",
    "urgent_standby_for_a_staged_group",
    "lease_grows_shrinks_and_grows",
    "adoption_with_default_stages",
    "adoption_keeps_the_window_of_the_command_line",
    "new_standby_wipes_the_database",
    "offline_revert_hands_the_database_back",
    "restores_fail_and_a_late_site_is_overwritten",
)
QUICK_BUGS = ("unconfirmed_change_stays", "workers_run_the_active_revision", "empty_instance_becomes_active")


def test_the_promises_hold_and_a_seed_always_gives_the_same_story():
    first, second, again = outcomes = command_runs.simulate(17, 18, 17)
    command_runs.expect_kept(outcomes)
    assert first["digest"] == again["digest"] != second["digest"]


@pytest.mark.extended  # test_chain_stories.py plays the same stories and bugs with the release's Python
@pytest.mark.timeout(7200)  # it may have to wait for all other system tests; see scripts/test
def test_the_promises_hold_in_some_stories_and_planted_bugs_break_them():
    outcomes = command_runs.simulate(
        "--plant", "own", *(command_runs.STORIES / f"{name}.txt" for name in QUICK_STORIES), *QUICK_BUGS
    )
    command_runs.expect_kept(outcomes[: len(QUICK_STORIES)])
    command_runs.expect_found(outcomes[len(QUICK_STORIES) :], QUICK_BUGS)


def test_each_search_draws_a_new_seed_although_the_random_numbers_are_simulated():
    script = (
        "from tests.simulation.linux import standard_library; standard_library.install(); "
        "from tests.support import seeds; import os; os.write(1, repr((seeds.draw(), seeds.draw())).encode())"
    )
    first, second = (subprocess.check_output([sys.executable, "-c", script], cwd=command_runs.ROOT) for _ in range(2))
    assert first != second


def test_a_failing_scenario_is_shrunk_to_the_steps_that_matter():
    registry.load()
    failing = scenario.parse(
        "chain keys=1; branch name=b1 servers=3; branch name=b2; abort; release options=--now; cut_line site=b1 "
        "seconds=4; abort"
    )

    def play(one):
        names = [step.name for step in one.steps]
        fails = {"release", "cut_line"} <= set(names) and any(branch.servers > 1 for branch in one.branches)
        return records.Outcome("P2" if fails else "", steps=len(names))

    shrunk, _ = shrink.shrink(failing, play(failing), play)
    assert str(shrunk).splitlines() == [
        "chain seed=0",
        "branch name=b1 servers=2",
        "release options=''",
        "cut_line site=b1 seconds=1000 way=both",
    ]
    assert scenario.parse(str(shrunk)) == shrunk


@pytest.mark.parametrize(("needed", "credited"), [("a", "a"), ("e", "e"), ("", ""), ("ae", None)])
def test_a_failure_is_credited_only_to_a_planted_bug_that_causes_it_alone(needed, credited):
    assert shrink.culprit(list("abcde"), lambda planted: set(needed) <= set(planted)) == credited


def test_the_checker_imports_nothing_from_the_product():
    script = "import sys, tests.simulation.chain.promises.status; print(*sys.modules)"
    loaded = subprocess.run(
        [sys.executable, "-c", script], cwd=command_runs.ROOT, capture_output=True, text=True, check=True
    )
    assert not {name.partition(".")[0] for name in loaded.stdout.split()} & set(packages.PRODUCT)
