"""What the programs' metrics mean for the stages of a change."""

import msgspec
import pytest

from coordinator.keyspace.stages import baselines, observations, record, selection, starts, verdicts
from tiercast.api import readers, request_metrics, staged_changes

Kind, FOLDER, WALL = verdicts.Kind, "/kv/till/", 1e9
FIGURES = "28% of 61 requests failed, against 0.1% before"
DIFFERENCES = {site: frozenset({selection.Difference(b"tax", b"7", "")}) for site in ("", "b1", "b2", "b3", "b4")}


def program(place, state="current", reason="", **metrics):
    """Return a till at a site, or a pod that is a client of the coordinator."""
    where = {"account": "shop"} if place.startswith("pod") else {"server": place, "site": place[:2]}
    summary = request_metrics.Summary(**{"traffic": request_metrics.BUSY} | metrics)
    return readers.Reader(
        prefix=FOLDER, host=place, program="till", pid=1, state=state, reason=reason, running_s=9999.0, metrics=summary,
        **where,
    )  # fmt: skip


def worse(place):
    return program(place, "rejected", FIGURES, is_worse=True)


def untried(place):
    return msgspec.structs.replace(program(place, "rejected", "not tried"), awaits_turn=True)


def begin(sites, programs, *, is_last):
    """Return the evaluator of the last of these stages, which takes 10 s."""
    stages = [staged_changes.Stage(selector="1", sites=tuple(one.split())) for one in sites]
    stages += [staged_changes.Stage(selector="rest", sites=("b4",))] * (not is_last)
    stored = record.Record(staged_changes.Change(prefix=FOLDER, stages=tuple(stages), stage_s=10.0), 1, 0, False)
    before = observations.Observation(0.0, [program(one.host) for one in programs])
    for number in range(1, len(sites) + 1):
        stored = stored.with_change(stage=number, is_delivered=False)
        start = starts.StageStart(stored, DIFFERENCES, -starts.SETTLE_S, WALL - starts.SETTLE_S)
        stored = start.observe(before, 0.0, WALL).with_change(is_delivered=True)
    return verdicts.StageEvaluator(stored, 0.0, WALL)


def conclude(sites, *programs, is_last=True, at=10.0):
    evaluator = begin(sites, programs, is_last=is_last)
    return [evaluator.observe(observations.Observation(now, programs), now) for now in (0.0, at)][-1]


def test_the_pilot_alone_takes_a_change_back_with_its_figures():
    verdict = conclude(["b1"], worse("b1-a"), is_last=False)
    assert (verdict.kind, verdict.reason) == (Kind.FAIL, FIGURES)


def test_a_lone_later_site_fails_the_command_but_the_change_stays():
    verdict = conclude(["b1", "b2 b3"], program("b1-a"), worse("b2-a"), untried("b2-b"), program("b3-a"))
    assert (verdict.kind, verdict.reason) == (Kind.STAY, FIGURES)
    assert "worse only for till on b2-a" in verdict.notes[-1]


def test_a_lone_site_does_not_hold_up_a_middle_stage():
    verdict = conclude(["b1", "b2"], program("b1-a"), worse("b2-a"), is_last=False)
    assert verdict.kind is Kind.PASS
    assert len(verdict.notes) == 1


def test_the_announcement_of_one_site_is_no_veto():
    evaluator = begin(["b1", "b2"], [program("b1-a"), program("b2-a")], is_last=True)
    assert evaluator.find_veto(observations.Observation(1.0, [worse("b2-a")]), 1.0) is None


@pytest.mark.parametrize(
    "programs",
    [
        (program("b1-a"), worse("b2-a"), worse("b3-a")),
        (program("b1-a", traffic=request_metrics.IDLE), worse("b2-a"), program("b3-a")),
        (program("b1-a"), worse("b2-a"), program("b3-a", "rejected", "the program has exited")),
    ],
    ids=["two sites", "an idle pilot", "a crash elsewhere"],
)
def test_a_later_stage_goes_back_with_more_than_a_lone_rejection(programs):
    assert conclude(["b1", "b2 b3"], *programs).kind is Kind.FAIL


@pytest.mark.parametrize(
    ("programs", "kind"),
    [
        ((worse("pod1"), untried("pod2")), Kind.FAIL),
        ((program("pod1"), worse("pod2"), program("pod3", "waiting")), Kind.WAIT),
        ((program("pod1"), worse("pod2"), program("pod3")), Kind.STAY),
        ((program("pod1"), worse("pod2"), worse("pod3")), Kind.FAIL),
    ],
)
def test_in_a_system_of_one_site_a_veto_after_the_first_replica_needs_two(programs, kind):
    assert conclude([""], *programs).kind is kind


def test_a_comparison_extends_the_deadline_once():
    suspect = program("b1-a", "waiting", is_suspect=True)
    assert conclude(["b1"], suspect, is_last=False, at=400.0).kind is Kind.WAIT
    assert conclude(["b1"], suspect, is_last=False, at=700.0).kind is Kind.TIME_OUT


@pytest.mark.parametrize(
    ("metrics", "result", "note"),
    [
        ({"traffic": request_metrics.IDLE}, "the stage saw no request", "no request was seen by till on b1-a"),
        ({"traffic": "", "unknown": "status 404"}, "were not known", "till on b1-a were not known: status 404"),
    ],
)
def test_metrics_that_show_nothing_pass_and_are_named(metrics, result, note):
    early = conclude(["b1"], program("b1-a", **metrics), is_last=False)
    last = conclude(["b1", "b2"], program("b1-a", **metrics), program("b2-a"))
    assert (early.kind, last.kind) == (Kind.PASS, Kind.PASS)
    assert early.text.endswith(result)
    assert last.notes[-1].endswith(note)


def test_growing_memory_holds_an_early_stage_until_its_deadline_and_rejects_nothing():
    growing = program("b1-a", is_growing=True)
    kinds = [conclude(["b1"], growing, is_last=False, at=at).kind for at in (10.0, 309.0, 310.0)]
    assert kinds == [Kind.WAIT, Kind.WAIT, Kind.PASS]
    assert conclude(["b1"], growing).kind is Kind.PASS


def test_the_pilot_is_a_site_with_traffic():
    traffic = {"b1-a": request_metrics.IDLE, "b2-a": "", "b3-a": request_metrics.LIGHT, "b4-a": request_metrics.BUSY}
    seen = observations.Observation(0.0, [program(place, traffic=own) for place, own in traffic.items()])
    sites = {site: own for site, own in DIFFERENCES.items() if site}
    baseline = baselines.take(seen, FOLDER, sites)
    stages = selection.choose(["1", "2", "3"], dict.fromkeys(sites, ()), sites, set(sites), rank=baseline.rank)
    assert [one.sites for one in stages] == [("b4",), ("b3",), ("b2",), ("b1",)]
