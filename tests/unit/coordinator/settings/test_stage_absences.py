"""What becomes of an early stage whose sites fall silent or shut down."""

import msgspec
import pytest

from coordinator.keyspace.stages import absences, record, selection, verdicts
from tiercast.api import staged_changes
from tiercast_core.propagation.keys import messages

SITES = "b1", "b2", "b3", "b4", "b5", "b6"
WAIT, FAIL = verdicts.Kind.WAIT, verdicts.Kind.FAIL


def differences(**values):
    return {site: frozenset({selection.Difference(b"tax", values.get(site, b"7"), "")}) for site in SITES}


def change_in(*early, is_delivered=True):
    """Return a change in the last of these early stages."""
    stages = [staged_changes.Stage(selector="1", sites=tuple(one.split())) for one in early]
    rest = staged_changes.Stage(selector="rest", sites=tuple(one for one in SITES if one not in " ".join(early)))
    return staged_changes.Change(
        prefix="/kv/till/", stages=(*stages, rest), stage=len(early), is_delivered=is_delivered
    )


def decide(change, silent="", stopped="", offline=(), **values):
    sites = *silent.split(), *stopped.split()
    absence = verdicts.Verdict(verdicts.Kind.ABSENT, "text", "silence", sites=sites, silent=tuple(silent.split()))
    return absences.decide(change, absence, differences(**values), {*sites, *offline})


def on_trial(change, *deliveries):
    found = record.Record(
        msgspec.structs.replace(change, watch_s=600.0), 1, 0, False, deliveries=deliveries
    ).trial_sites
    return {site: one.first for site, one in found.items() if one.phase == messages.ON_TRIAL}


def sites(change):
    return [" ".join(one.sites) for one in change.stages]


@pytest.mark.parametrize(("early", "silent"), [(["b1"], "b1"), (["b1", "b2"], "b2"), (["b1", "b2 b3 b4"], "b2 b3")])
def test_a_stage_fails_if_most_of_its_sites_fall_silent(early, silent):
    assert decide(change_in(*early), silent)[:2] == (FAIL, "silence")


def test_a_stage_passes_without_a_silent_site_if_another_one_has_confirmed_the_same_values():
    following = decide(change_in("b1 b2"), silent="b2")
    assert (sites(following), following.stage, following.stages[0].left) == (["b1 b2", "b3 b4 b5 b6"], 2, ("b2",))


def test_no_further_site_gets_a_value_whose_only_pilot_has_fallen_silent():
    assert decide(change_in("b1 b2"), silent="b2", b2=b"20", b6=b"20").kind is FAIL
    assert decide(change_in("b1 b2"), silent="b2", b2=b"20").stage == 2


def test_a_pilot_that_shuts_down_is_replaced_once_and_stays_on_trial():
    second = msgspec.structs.replace(decide(change_in("b1"), stopped="b1"), is_delivered=True)
    assert (sites(second), second.stage) == (["b1", "b2", "b3 b4 b5 b6"], 2)
    assert on_trial(second, 7, 9) == {"b1": 7, "b2": 9}
    assert decide(second, stopped="b2").kind is WAIT


@pytest.mark.parametrize("is_delivered", [False, True])
def test_the_first_stage_waits_if_no_other_site_can_try_the_change(is_delivered):
    assert decide(change_in("b1", is_delivered=is_delivered), stopped="b1", offline=SITES).kind is WAIT


def test_a_later_stage_is_left_out_if_all_other_sites_are_offline_before_it():
    following = decide(change_in("b1", "b2", is_delivered=False), stopped="b2", offline=SITES)
    assert (sites(following), following.is_in_last_stage) == (["b1", "b2 b3 b4 b5 b6"], True)


def test_only_the_sites_of_an_early_stage_that_has_not_passed_are_on_trial():
    assert on_trial(change_in("b1", "b2"), 7, 9) == {"b2": 9}
    assert on_trial(change_in("b1", "b2", is_delivered=False), 7) == {}
    assert on_trial(msgspec.structs.replace(change_in("b1"), stage=2), 7, 9) == {}
