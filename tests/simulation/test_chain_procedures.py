"""The cluster can be repaired during each of its other procedures, and during a release.

The first tier plays a few overlaps. The second tier plays every pair of procedures, at each moment of the first one.
"""

import itertools

import pytest

from tests.simulation.chain import command_runs, interpreter
from tests.simulation.chain.actions import procedures

pytestmark = [pytest.mark.system, pytest.mark.timeout(7200)]

RELEASES = {
    "window": "release options='--window 22:00-05:00'; wait seconds=8",
    "stages": "release options='--stages 1,rest --stage-time 1h'; wait seconds=8",
}


def overlap(first, moment, fault, second):
    chain = f"chain coordinators={1 if first in {'grow', 'cancel'} else 3}; branch name=b1"
    return f"{chain}; overlap_procedures first={first} moment={moment} fault={fault} second={second}"


def during_release(release, step, coordinators=3, applications=0):
    chain = f"chain coordinators={coordinators} applications={applications}"
    return f"{chain}; branch name=b1 servers=2 shops=2 signs={applications}; {RELEASES[release]}; {step}"


def expect_promises_to_hold(*stories):
    outcomes = command_runs.simulate(*stories, python=interpreter.command())
    command_runs.expect_kept(outcomes)
    assert len(outcomes) == len(stories)


def test_a_member_that_is_lost_at_the_switchover_can_be_replaced_or_removed():
    expect_promises_to_hold(*(overlap("grow", "middle", "loss", second) for second in ("replace", "shrink")))


def test_a_member_that_is_lost_while_it_copies_the_store_can_be_replaced():
    pairs = (("change_address", "cancel"), ("grow", "replace_elsewhere"))
    expect_promises_to_hold(*(overlap(first, "beginning", "loss", second) for first, second in pairs))


def test_an_urgent_repair_passes_a_staged_release():
    expect_promises_to_hold(during_release("stages", "repair_during_release procedure=replace_elsewhere"))


def test_a_change_is_accepted_with_each_option_that_was_offered_for_it():
    step = "try_offered_options server=b1b"
    expect_promises_to_hold(*(during_release(one, step, 1, count) for count in (0, 1) for one in RELEASES))


@pytest.mark.extended
@pytest.mark.parametrize("second", procedures.PROCEDURES)
@pytest.mark.parametrize("first", procedures.PROCEDURES)
def test_the_hints_lead_to_a_complete_cluster_after_two_procedures_have_overlapped(first, second):
    faults = ("loss",) if second.startswith("replace") else procedures.FAULTS  # a replacement ends a pause anyway
    cases = itertools.product(procedures.MOMENTS, faults)
    expect_promises_to_hold(*(overlap(first, moment, fault, second) for moment, fault in cases))


@pytest.mark.extended
@pytest.mark.parametrize("applications", [0, 1])
@pytest.mark.parametrize("release", RELEASES)
def test_each_urgent_repair_passes_a_release(release, applications):
    steps = (f"repair_during_release procedure={one}" for one in procedures.REPAIRS)
    expect_promises_to_hold(*(during_release(release, step, applications=applications) for step in steps))


@pytest.mark.extended
@pytest.mark.parametrize("applications", [0, 1])
def test_a_release_keeps_its_window_through_the_loss_of_a_majority(applications):
    expect_promises_to_hold(during_release("window", "recover_during_release", applications=applications))
