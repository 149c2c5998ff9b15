"""An instance replaces another one only if it has shown data, and older files start only if no standby is ahead."""

import math

import pytest
from msgspec.structs import replace

from nodeagent.roles import process_params
from tiercast_core.document import standby
from tiercast_core.propagation.failover import comparison, coordinating, holders, protection, records, voting
from tiercast_core.propagation.failover.comparison import Verdict
from tiercast_core.propagation.protocol import activity

R1, R2 = standby.Instance("n1", "r1"), standby.Instance("n2", "r2")
MARKER = standby.Marker("a", 3)
RECORD = records.Record(
    "group:g", holder=R1, fence=1, alone=True, started=True, synced=(R2,), copies=(records.DataCopy(R1, "", MARKER),),
    settings=records.Settings((records.Member(R1, "10.2.0.11"), records.Member(R2, "10.2.0.12")), lease_s=15.0),
)  # fmt: skip
ACTIVE = activity.InstanceReport("r1", activity.ACTIVE, size_bytes=1000, marker=MARKER)
UNCHECKED = activity.InstanceReport("r2", activity.STANDBY, 0.5, unchecked=True)


@pytest.mark.parametrize("unchecked", [True, False])
def test_a_standby_without_the_synced_command_is_not_synced_whatever_its_data(unchecked):
    report = replace(UNCHECKED, position=14, size_bytes=1000, unchecked=unchecked)
    assert comparison.with_verified_sync_state(report).is_synced != unchecked


@pytest.mark.parametrize(("unchecked", "candidates"), [(True, []), (False, [R2])])
def test_a_standby_without_the_synced_command_does_not_take_over_even_if_the_record_lists_it(unchecked, candidates):
    report = replace(UNCHECKED, unchecked=unchecked)
    view = participant("n1", "n2", report).view(0.0)
    view = replace(view, seen={R2: replace(view.seen[R2], electable=True)})
    assert holders.takeover_candidates(RECORD, view) == candidates


def test_a_missing_synced_command_rejects_a_change():
    params = process_params.ProcessParams(command=("/bin/run",), standby=("/bin/follow",))
    assert [(one.path, one.rejects_change) for one in process_params.find_warnings(params)] == [(("standby",), True)]
    assert not process_params.find_warnings(replace(params, synced=("true",)))


@pytest.mark.parametrize(
    ("own", "other", "is_listed", "at_first", "in_the_end"),
    [
        ((40, 9.0), 41, True, Verdict.OUTDATED, Verdict.OUTDATED),
        ((40, 9.0), 41, False, Verdict.OUTDATED, Verdict.OUTDATED),
        ((41, 9.0), 41, True, Verdict.CURRENT, Verdict.CURRENT),
        ((41, math.inf), 41, True, Verdict.OUTDATED, Verdict.OUTDATED),
        ((-1, 9.0), 41, True, Verdict.OUTDATED, Verdict.OUTDATED),
        ((40, 9.0), 0, True, Verdict.OUTDATED, Verdict.OUTDATED),
        ((-1, 0.1), 0, False, Verdict.CURRENT, Verdict.CURRENT),
        ((40, 9.0), None, True, Verdict.PENDING, Verdict.OUTDATED),  # its worker process has not started
        ((40, 9.0), "offline", True, Verdict.PENDING, Verdict.OUTDATED),
        ((40, 0.1), "offline", True, Verdict.PENDING, Verdict.CURRENT),
        ((40, 9.0), "offline", False, Verdict.PENDING, Verdict.CURRENT),
        ((None, 0.1), None, True, Verdict.OUTDATED, Verdict.OUTDATED),
    ],
)
def test_a_holder_whose_data_has_regressed_is_compared_with_its_standby(own, other, is_listed, at_first, in_the_end):
    report = activity.InstanceReport("r1", activity.STOPPED, position=own[0], setback_s=own[1])
    others = (
        {}
        if other == "offline"
        else {R2: activity.InstanceReport("r2", activity.STANDBY, position=other, size_bytes=9)}
    )
    record = RECORD if is_listed else replace(RECORD, synced=())
    verdicts = [
        comparison.evaluate_regressed_holder(record, report, others, waited_s) for waited_s in (0, comparison.WAIT_S)
    ]
    assert verdicts == [at_first, in_the_end]


def participant(me, sender, reports):
    one = voting.Participant(me, 1, records.Vote(RECORD), 0.0)
    one.receive(sender, records.Report(records.Vote(RECORD), (1, 0.0), (reports,), current=True), 0.0)
    return one


@pytest.mark.parametrize(("position", "has_data"), [(41, False), (40, True)])
def test_the_voters_see_an_outdated_holder_as_one_without_its_data(position, has_data):
    report = activity.InstanceReport("r1", activity.STOPPED, position=40, setback_s=9.0, marker=MARKER)
    assert participant("n2", "n1", report).orders(0.0).items[0].handover
    holder = participant("n1", "n2", activity.InstanceReport("r2", activity.STANDBY, position=position))
    holder.observe(holder.orders(0.0), (report,), 0.0)
    assert holder.view(0.0).seen[R1].has_data == has_data


@pytest.mark.parametrize(("unchecked", "state"), [(True, "unprotected"), (False, "protected")])
def test_a_group_without_the_synced_command_is_never_protected(unchecked, state):
    one = participant("n1", "n2", replace(UNCHECKED, position=14, unchecked=unchecked))
    one.observe(one.orders(0.0), (ACTIVE,), 0.0)
    assert protection.describe(RECORD, one.view(0.0), "north").state == state


def test_a_server_that_responds_without_a_report_is_not_shown_as_offline():
    machine = coordinating.Coordinator(1, {RECORD.name: records.Vote(RECORD)}, 0.0)
    machine.sets_of = {"n1": [RECORD.name]}
    machine.receive("n1", machine.reports_for("n1", 0.0), (), 0.0)
    voter = machine.participants[RECORD.name]
    assert [voter.view(now).unwritable for now in (1.0, 60.0)] == [{"n1"}, set()]
