"""When a stage of a change of settings begins, passes, waits or fails."""

import msgspec
import pytest

from coordinator.keyspace.stages import baselines, observations, record, selection, starts, verdicts
from tiercast.api import readers, staged_changes
from tiercast_core.propagation.keys import program_hosts, reader_table

WAIT, PASS, FAIL, TIME_OUT, STAY, ABSENT = verdicts.Kind
FOLDER, WALL = "/kv/till/", 1e9
TILL = readers.Reader(
    prefix=FOLDER, host="b1-a", server="b1-a", site="b1", program="till", pid=1, state="current", running_s=9999.0
)
ROLE = msgspec.structs.replace(TILL, role="till", role_health="healthy", ready_s=9999.0)
POD = readers.Reader(
    prefix=FOLDER, host="pod-1", program="shop", account="shop", pid=1, state="current", running_s=9999.0
)
DIFFERENCES = {site: frozenset({selection.Difference(b"tax", b"7", "")}) for site in ("", "b1", "b2", "b3")}
ROLES = {(f"b{number}-a", "till"): observations.Role("till", 600.0, "till") for number in (1, 2, 3)}


def changed(one, **fields):
    return msgspec.structs.replace(one, **fields)


def at_site(site, one=ROLE, **fields):
    return changed(one, site=site, server=f"{site}-a", host=f"{site}-a", **fields)


def crashed(now, *times, one=ROLE):
    """Return a program that has started again after each of its failures."""
    up_s, ages = now - times[-1], tuple(now - at for at in times)
    return changed(one, failed_ago_s=ages, running_s=up_s, ready_s=up_s if one.role else None)


class Stage:
    """A stage of 10 s that begins at the time 0. `sites` has the sites of all stages so far."""

    def __init__(self, *before, is_last=False, sites=("b1",), earlier=(), tries_once=False, **servers):
        stages = [staged_changes.Stage(selector="1", sites=tuple(one.split())) for one in sites]
        stages[1:] = (changed(one, is_brief=tries_once) for one in stages[1:])
        stages += [staged_changes.Stage(selector="rest")] * (not is_last)
        change = staged_changes.Change(prefix=FOLDER, stages=tuple(stages), stage=0, stage_s=10.0, earlier=earlier)
        change = changed(change, tries_once=tries_once)
        self.record, seen = record.Record(change, 1, 0, False), observations.Observation(0.0, before, **servers)
        for number in range(1, len(sites) + 1):
            self.record = self.record.with_change(stage=number, is_delivered=False)
            start = starts.StageStart(self.record, DIFFERENCES, -starts.SETTLE_S, WALL - starts.SETTLE_S)
            self.record = start.observe(seen, 0.0, WALL).with_change(is_delivered=True)
        self.fail_over(0.0)

    def fail_over(self, now):
        self._evaluator = verdicts.StageEvaluator(self.record, now, WALL + now)

    def at(self, now, *programs, roles=ROLES, **servers):
        self.verdict = self._evaluator.observe(observations.Observation(now, programs, roles=roles, **servers), now)
        return self.verdict.kind

    @property
    def notes(self):
        return "\n".join(self.verdict.notes)


def test_a_program_whose_variable_overrides_a_changed_key_is_a_poor_pilot_and_confirms_nothing():
    programs = at_site("b1", overridden=(("tax", None),)), at_site("b2", overridden=(("other", 0),))
    baseline = baselines.take(observations.Observation(0.0, programs), FOLDER, DIFFERENCES)
    assert (baseline.sites(*baselines.IMPAIRED), baseline.sites(baselines.Condition.READY)) == ({"b1"}, {"b2"})
    stage, overriding = Stage(POD, is_last=True), changed(POD, overridden=(("tax", 9),))
    assert [stage.at(now, overriding) for now in (0, 10)] == [WAIT, PASS]
    assert stage.verdict.text == "no program has confirmed the change"
    assert "has no effect there: shop on pod-1" in stage.notes


def test_the_stage_time_counts_from_the_acceptance():
    stage = Stage(TILL)
    kinds = [stage.at(0, changed(TILL, state="waiting")), *(stage.at(now, TILL) for now in (5, 14, 15))]
    assert kinds == [WAIT, WAIT, WAIT, PASS]


@pytest.mark.parametrize("programs", [(), (changed(TILL, state="silent"),), (changed(TILL, program="other"),)])
@pytest.mark.parametrize("offline", [(), ("b1-a",)])
def test_silence_ends_an_early_stage_and_is_named_in_the_last(programs, offline):
    early, last = Stage(TILL), Stage(TILL, POD, is_last=True)
    kinds = [early.at(0, TILL), *(early.at(now, *programs, offline=offline) for now in (5, 34, 35))]
    assert kinds == [WAIT, WAIT, WAIT, ABSENT if offline else FAIL]
    assert early.verdict.silent == ("b1",) * bool(offline)
    assert [last.at(now, POD, *programs, offline=offline) for now in (0, 10)] == [WAIT, PASS]
    assert "b1-a" in last.notes


def test_a_server_that_has_rescued_itself_counts_as_silent_at_once():
    stage = Stage(TILL)
    assert stage.at(1, offline=("b1-a",), rescued={"b1-a": "crashed"}) == ABSENT
    assert (stage.verdict.silent, stage.verdict.reason) == (("b1",), "b1-a crashed with the change")


def test_a_pilot_that_has_shut_down_is_offered_for_replacement_until_the_deadline():
    stage, away = Stage(TILL), {"offline": ("b1-a",), "stopped": ("b1-a",)}
    assert [stage.at(now, **away) for now in (1, 10, 11, 12, 21)] == [WAIT, WAIT, ABSENT, WAIT, ABSENT]
    assert (stage.verdict.sites, stage.verdict.silent) == (("b1",), ())
    assert stage.at(310, **away) == TIME_OUT


@pytest.mark.parametrize(("stopped", "times", "end"), [((), (1, 30, 31), FAIL), (("b1-a",), (1, 309, 310), TIME_OUT)])
def test_a_change_without_an_early_stage_does_not_pass_while_all_its_sites_are_offline(stopped, times, end):
    stage = Stage(TILL, is_last=True)
    assert [stage.at(now, offline=("b1-a",), stopped=stopped) for now in times] == [WAIT, WAIT, end]


def test_an_outage_at_the_head_office_does_not_take_back_a_change_that_a_pilot_has_passed():
    stage = Stage(TILL, at_site("b2", TILL), is_last=True, sites=("b1", "b2"))
    assert stage.at(40, offline=("b1-a", "b2-a")) == PASS
    assert "went offline during the change, and may or may not have it: b1-a, b2-a" in stage.notes


@pytest.mark.parametrize("state", ["current", "waiting", "down"])
def test_a_role_that_is_still_starting_must_show_that_the_change_works(state):
    starting = changed(ROLE, state=state, role_health="progressing", ready_s=None)
    assert baselines.take(observations.Observation(0.0, (starting,)), FOLDER, DIFFERENCES).has_working_program
    good, wrong = Stage(starting), Stage(starting)
    assert [good.at(1, starting), *(good.at(now, changed(ROLE, ready_s=now - 2)) for now in (2, 62))] == [
        WAIT,
        WAIT,
        PASS,
    ]
    assert wrong.at(9, crashed(9, 4, 8)) == FAIL


@pytest.mark.parametrize("fields", [{"failed_ago_s": (9.0, 3.0)}, {"is_presumed": True}, {"role_health": "failed"}])
def test_a_role_that_is_down_for_good_or_may_not_read_the_folder_is_not_awaited(fields):
    down = changed(ROLE, **{"state": "down", "role_health": "progressing", "ready_s": None} | fields)
    assert not baselines.take(observations.Observation(0.0, (down,)), FOLDER, DIFFERENCES).has_working_program


def test_the_last_stage_times_out_if_its_only_program_shows_no_sign_of_life():
    stage, pod = Stage(POD, is_last=True), changed(POD, is_unobserved=True)
    assert [stage.at(now, changed(pod, age_s=now)) for now in (0, 40, 309)] == [WAIT] * 3
    assert stage.at(310, changed(pod, state="silent")) == TIME_OUT


@pytest.mark.parametrize("programs", [(), (changed(POD, state="silent"),)])
def test_the_change_goes_back_soon_if_nobody_restarts_its_only_program(programs):
    stage = Stage(POD, is_last=True)
    assert [stage.at(now, *programs) for now in (1, 30, 31)] == [WAIT, WAIT, FAIL]
    assert stage.verdict.text == "shop ended or fell silent, and did not return within 30s"


def test_a_program_is_not_lost_while_a_new_leader_collects_reports_or_after_it_has_returned():
    stage = Stage(POD, is_last=True)
    assert [stage.at(now, lacks_clients=now < 30) for now in (0, 30, 59)] == [WAIT] * 3
    assert [stage.at(60, changed(POD, state="waiting")), stage.at(61), stage.at(90), stage.at(91)] == [WAIT] * 3 + [
        FAIL
    ]


def departed(one, age_s, end=readers.FINISHED):
    return reader_table.Departure(changed(one, age_s=age_s), end)


@pytest.mark.parametrize("is_last", [False, True])
@pytest.mark.parametrize("end", [readers.FINISHED, readers.STOPPED])
def test_a_program_that_ends_in_an_orderly_way_is_named_and_another_one_confirms(is_last, end):
    service = changed(POD if is_last else TILL, restarts=True)
    job = changed(service, program="report")
    stage = Stage(service, job, is_last=is_last, sites=("",) if is_last else ("b1",))
    kinds = [stage.at(now, service, departures=[departed(job, now - 1, end)]) for now in (1, 40, 61)]
    assert (kinds, "orderly way, and not awaited: report" in stage.notes) == ([WAIT, WAIT, PASS], True)


@pytest.mark.parametrize(
    ("ends", "times", "kind"),
    [
        ([readers.FINISHED], (30, 31), FAIL),
        ([readers.STOPPED], (309, 310), TIME_OUT),
        ([readers.STOPPED, ""], (30, 31), FAIL),
    ],
)
def test_a_change_does_not_pass_if_nobody_is_left_to_confirm_it(ends, times, kind):
    stage = Stage(POD, is_last=True, sites=("",))
    kinds = [stage.at(now, departures=[departed(POD, now - 1, end) for end in ends]) for now in (1, *times)]
    assert kinds == [WAIT, WAIT, kind]


def test_the_stage_passes_to_another_site_if_the_only_program_of_its_pilot_has_finished():
    stage = Stage(TILL)
    assert [stage.at(now, departures=[departed(TILL, now - 1)]) for now in (1, 30, 31)] == [WAIT, WAIT, ABSENT]
    assert (stage.verdict.sites, stage.verdict.silent) == (("b1",), ())


def test_the_later_runs_of_a_job_are_no_failures():
    job = changed(POD, program="report")
    again = changed(job, failed_ago_s=(70.0, 10.0), failure_causes=(program_hosts.RAN_AGAIN,) * 2, state="failed")
    stage = Stage(POD, job, is_last=True)
    assert [stage.at(now, POD, again, departures=[departed(job, 1)]) for now in (80, 90)] == [WAIT, PASS]


def test_a_parent_does_not_pass_just_after_its_worker_has_vanished():
    stage, worker = Stage(POD, is_last=True), changed(POD, pid=2, state="silent")
    assert [stage.at(now, POD, changed(worker, age_s=now)) for now in (0, 44, 45)] == [WAIT, WAIT, PASS]


def test_a_slow_start_extends_the_deadline():
    stage, starting = Stage(POD, is_last=True), changed(POD, state="waiting", ready_timeout_s=630.0)
    assert [stage.at(now, starting) for now in (0, 639, 640)] == [WAIT, WAIT, TIME_OUT]


def test_a_role_without_a_report_has_until_the_deadline():
    stage = Stage(ROLE)
    assert [stage.at(now) for now in (0, 309, 310)] == [WAIT, WAIT, TIME_OUT]


def test_a_client_that_has_ended_on_its_turn_takes_the_change_back_although_another_program_has_passed():
    other, ended = changed(POD, program="other"), {observations.digest("", "shop", "shop")}
    stage = Stage(POD, other, is_last=True)
    assert [stage.at(now, other, ended_clients=ended) for now in (0, 29, 30)] == [WAIT, WAIT, FAIL]


def test_a_process_without_a_connection_passes_with_its_next_report():
    stage, pod = Stage(POD, is_last=True), changed(POD, is_unobserved=True)
    assert [stage.at(now, changed(pod, age_s=now % 20)) for now in (0, 19, 20)] == [WAIT, WAIT, PASS]


@pytest.mark.parametrize(
    "at", [lambda now: changed(ROLE, ready_s=now - 1), lambda now: changed(TILL, running_s=now - 1),
           lambda _now: changed(TILL, restarts=True)],
)  # fmt: skip
def test_a_restarted_program_must_last_for_a_minute(at):
    stage = Stage(at(999))
    assert [stage.at(now, at(now)) for now in (1, 60, 61)] == [WAIT, WAIT, PASS]
    assert stage.verdict.text.endswith("healthy for 1m")


@pytest.mark.parametrize(("tries_once", "times"), [(True, (4, 5)), (False, (4, 5, 64, 65))])
def test_a_program_that_a_pilot_has_tried_only_has_to_become_ready_by_default(tries_once, times):
    stage = Stage(ROLE, at_site("b2"), is_last=True, sites=("b1", "b2"), tries_once=tries_once)
    kinds = [stage.at(now, ROLE, at_site("b2", ready_s=now - 5 if now >= 5 else None)) for now in times]
    assert (kinds, "are ready" in stage.verdict.text) == ([WAIT] * (len(times) - 1) + [PASS], tries_once)


def test_a_program_that_no_pilot_runs_gets_a_whole_trial_in_a_later_stage():
    stage = Stage(ROLE, at_site("b2", TILL), POD, is_last=True, sites=("b1", "b2"), tries_once=True)
    assert [stage.at(now, ROLE, at_site("b2", TILL), POD) for now in (0, 9, 10)] == [WAIT, WAIT, PASS]


def test_the_replicas_that_follow_the_first_one_only_have_to_become_ready():
    first, second = (changed(POD, host=host, restarts=True) for host in "ab")
    stage, queued = (
        Stage(first, second, is_last=True, tries_once=True),
        changed(second, state="waiting", awaits_turn=True),
    )
    assert [stage.at(0, first, queued), stage.at(60, first, queued), stage.at(62, first, second)] == [WAIT, WAIT, PASS]


def test_only_a_stage_without_new_values_and_common_labels_is_brief():
    stages = [staged_changes.Stage(selector="1", sites=(site,)) for site in ("b1", "b2", "b3")]
    other = DIFFERENCES | {"b3": frozenset({selection.Difference(b"tax", b"20", "site:b3")})}
    for differences, labels, wanted in (
        (DIFFERENCES, {"b1": (), "b2": ("city=bonn",), "b3": ()}, [False, True, True]),
        (DIFFERENCES, {"b1": (), "b2": ("till=old",), "b3": ("till=old",)}, [False, False, True]),
        (other, {"b1": (), "b2": (), "b3": ()}, [False, True, False]),
    ):
        assert [one.is_brief for one in selection.mark_brief(stages, differences, labels)] == wanted


def test_a_program_that_ignores_every_changed_key_is_no_witness():
    def is_tried(*names):
        seen = observations.Observation(0.0, (changed(POD, uses=readers.UsedKeys(names=names)),))
        return baselines.take(seen, FOLDER, DIFFERENCES).has_working_program

    assert (is_tried("tax", "port"), is_tried("taxes", "port")) == (True, False)


def test_a_role_that_has_started_just_before_the_change_needs_only_the_stage_time():
    stage = Stage(changed(ROLE, ready_s=0.0))
    assert [stage.at(now, changed(ROLE, ready_s=now + 0.1)) for now in (0, 10)] == [WAIT, PASS]


@pytest.mark.parametrize(("one", "deadline"), [(ROLE, 910), (TILL, 310)])
@pytest.mark.parametrize(("is_last", "end"), [(False, TIME_OUT), (True, PASS)])
def test_a_postponed_restart_extends_the_deadline_by_at_most_give_up(one, deadline, is_last, end):
    stage, waiting = Stage(one, is_last=is_last), changed(one, state="waiting", postponed="the sale 4711 is open")
    assert [stage.at(now, waiting) for now in (0, deadline - 1, deadline)] == [WAIT, WAIT, end]
    assert "4711" not in stage.verdict.text + stage.notes
    assert "till on b1-a" in stage.verdict.text + stage.notes


@pytest.mark.parametrize(
    ("one", "fields", "ending"),
    [
        (ROLE, {"ready_s": None, "ready_timeout_s": 300.0}, "the readiness of till on b1-a (a start may take 5m)"),
        (ROLE, {"ready_s": None, "ready_timeout_s": 3600.0}, "(the stage times out after 30m10s)"),
        (POD, {}, "an answer from shop (the stage times out after 5m10s)"),
        (POD, {"state": "silent"}, "a report from shop (the change goes back after 30s without one)"),
        (POD, {"awaits_turn": True}, "(0 of 1 replica done; the first replica tries the change for 10s)"),
        (POD, {"awaits_turn": True, "restarts": True}, "the first replica tries the change for 1m)"),
    ],
)
def test_a_wait_says_how_long_it_can_last(one, fields, ending):
    stage = Stage(one, is_last=one is POD)
    assert stage.at(5, changed(one, **{"state": "waiting"} | fields)) is WAIT
    assert stage.verdict.text.endswith(ending)


def test_no_replica_is_named_for_the_first_turn_while_several_have_not_answered():
    stage, waiting = Stage(POD, is_last=True), changed(POD, state="waiting")
    stage.at(0, waiting, changed(waiting, pid=2), changed(waiting, pid=3, awaits_turn=True))
    assert "(0 of 3 replicas done; " in stage.verdict.text


def test_each_finished_turn_renews_the_deadline_once_and_a_stuck_queue_goes_back():
    first, second = (changed(POD, host=host, state="waiting", awaits_turn=True, postponed="x") for host in "ab")
    stage, done = Stage(POD, is_last=True), changed(POD, host="a")
    steps = (0, first), (200, done), (300, first), (400, done), (509, done), (510, done)
    assert [stage.at(now, one, second) for now, one in steps] == [WAIT] * 5 + [TIME_OUT]


def test_a_failed_role_or_callback_fails_the_stage():
    assert Stage(ROLE).at(1, changed(ROLE, state="down", program="", role_health="failed", ready_s=None)) == FAIL
    assert Stage(TILL).at(1, changed(TILL, state="callback_failed")) == FAIL


@pytest.mark.parametrize("one", [ROLE, TILL])
@pytest.mark.parametrize("is_last", [False, True])
def test_one_failure_costs_a_run_of_two_minutes_and_a_second_one_takes_the_change_back(one, is_last):
    lucky, unlucky = (Stage(one, is_last=is_last) for _ in range(2))
    assert [lucky.at(now, crashed(now, 290, one=one)) for now in (291, 409, 410)] == [WAIT, WAIT, PASS]
    assert unlucky.at(50, crashed(50, -20, 5, one=one)) == WAIT
    unlucky.fail_over(60)
    assert unlucky.at(101, crashed(101, -20, 5, 100, one=one)) == FAIL
    assert unlucky.verdict.text == "till on b1-a has failed twice"


def test_a_program_that_fails_twice_goes_back_although_it_has_no_process_at_the_moment():
    stage, other = Stage(POD, TILL, is_last=True), changed(POD, state="failed", failed_ago_s=(5.0,))
    assert [stage.at(now, TILL, changed(other, failed_ago_s=(now - 1,))) for now in (1, 20, 200)] == [WAIT] * 3
    assert stage.at(201, TILL, changed(other, failed_ago_s=(200.0, 1.0))) == FAIL


def test_a_suspect_pilot_holds_a_later_stage_but_an_offline_one_does_not():
    second = at_site("b2")
    held, passed = (Stage(ROLE, second, sites=("b1", "b2")) for _ in range(2))
    assert [held.at(now, crashed(now, 5), second) for now in (6, 124, 125)] == [WAIT, WAIT, PASS]
    assert [passed.at(now, second, offline=("b1-a",)) for now in (0, 10)] == [WAIT, PASS]


def test_no_stage_begins_while_an_earlier_witness_is_suspect():
    def observe(now, pilot):
        return start.observe(observations.Observation(now, (pilot, at_site("b2")), roles=ROLES), now, WALL + now)

    stored = Stage(ROLE).record.with_change(stage=2, is_delivered=False)
    start = starts.StageStart(stored, DIFFERENCES, 70.0, WALL + 70)
    assert observe(71, crashed(71, 70)).kind == WAIT
    assert observe(100, crashed(100, 70, 99)).kind == FAIL
    assert isinstance(observe(190, crashed(190, 70)), record.Record)


def test_the_last_stage_names_a_failure_that_comes_after_the_others_have_passed():
    stage, other = Stage(ROLE, at_site("b2"), is_last=True, sites=("b1 b2",)), at_site("b2")
    assert [stage.at(now, crashed(now, 1), other) for now in (1, 11)] == [WAIT, WAIT]
    assert stage.at(121, crashed(121, 1), crashed(121, 100, one=other)) == PASS
    assert "failed once near the end of the stage, and not awaited: till on b2-a" in stage.notes


def test_later_replicas_delay_nothing_and_earlier_ones_may_leave():
    stage = Stage(POD, other := changed(POD, host="pod-2"), is_last=True)
    new = changed(POD, host="pod-3", state="waiting", running_s=1.0)
    assert [stage.at(0, POD, other), stage.at(10, POD, new)] == [WAIT, PASS]


def test_pods_that_crash_and_return_under_new_names_never_pass():
    stage = Stage(POD, is_last=True)
    kinds = [stage.at(now, changed(POD, host=f"pod-{now // 20}", running_s=now % 20 - 1)) for now in range(1, 312, 5)]
    assert (set(kinds[:-1]), kinds[-1]) == ({WAIT}, TIME_OUT)


def test_a_program_that_failed_regularly_before_can_only_reject():
    worker = changed(POD, failed_ago_s=(100.0, 50.0))
    stage = Stage(worker, is_last=True)
    assert [stage.at(now, crashed(now, 1, 2, 3, one=POD)) for now in (4, 10)] == [WAIT, PASS]
    assert "ignored the exits of shop on pod-1" in stage.notes
    assert Stage(worker, is_last=True).at(1, changed(POD, state="rejected")) == FAIL


def with_causes(one, *causes):
    return changed(one, failure_causes=causes)


@pytest.mark.parametrize("one", [POD, ROLE])
def test_a_program_that_ends_regularly_keeps_its_veto_for_another_cause(one):
    stage = Stage(with_causes(changed(one, failed_ago_s=(100.0, 50.0)), "exit", "exit"), is_last=True)
    assert stage.at(10, with_causes(crashed(10, 1, 2, 3, one=one), "exit", "KeyError", "exit")) == WAIT
    assert stage.at(11, with_causes(crashed(11, 2, 3, 10, one=one), "KeyError", "exit", "KeyError")) == FAIL
    assert stage.verdict.reason == "KeyError"


def test_a_batch_worker_passes_after_one_unrelated_crash_unless_it_stays_down():
    good, down = (Stage(changed(POD, failed_ago_s=(100.0, 50.0)), is_last=True) for _ in range(2))
    kinds = [good.at(now, with_causes(crashed(now, 2, now - 1, one=POD), "SIGKILL", "")) for now in (10, 121, 122)]
    assert kinds == [WAIT, WAIT, PASS]
    gone = changed(POD, state="failed", failure_causes=("SIGKILL",))
    assert [down.at(now, crashed(now, 2, one=gone)) for now in (10, 489, 490)] == [WAIT, WAIT, TIME_OUT]


def test_a_batch_worker_between_two_runs_keeps_its_veto():
    stage = Stage(changed(POD, state="failed", failed_ago_s=(14.0, 7.0)), is_last=True)
    assert stage.at(9, with_causes(crashed(9, 4, 8, one=POD), "KeyError", "KeyError")) == FAIL


@pytest.mark.parametrize("cause", program_hosts.ORDINARY_ENDS)
def test_a_repaired_batch_worker_may_end_in_the_ordinary_way_again(cause):
    stage = Stage(with_causes(changed(POD, failed_ago_s=(6.0, 3.0)), "KeyError", "KeyError"), is_last=True)
    assert stage.at(10, with_causes(crashed(10, 4, 8, one=POD), cause, cause)) == PASS


def test_a_batch_worker_whose_runs_vary_keeps_its_habit_during_a_long_one():
    ages_s = 111.0, 104.0, 96.0, 80.0, 73.0, 56.0, 50.0, 43.0, 37.0, 22.0
    stage = Stage(changed(POD, failed_ago_s=ages_s), is_last=True)
    assert stage.at(10, crashed(10, 2, 9, one=POD)) == PASS


def test_no_exits_are_called_ignored_if_there_were_none():
    stage = Stage(changed(POD, failed_ago_s=(6.0, 3.0)), is_last=True)
    assert [stage.at(now, changed(POD, failed_ago_s=(now + 6.0, now + 3.0))) for now in (0, 10)] == [WAIT, PASS]
    assert "ignored" not in stage.notes


def test_two_earlier_failures_with_different_causes_are_no_habit():
    stage = Stage(with_causes(changed(POD, failed_ago_s=(100.0, 50.0)), "SIGKILL", "KeyError"), is_last=True)
    assert stage.at(3, with_causes(crashed(3, 1, 2, one=POD), "KeyError", "KeyError")) == FAIL


def test_a_server_that_recycles_its_workers_needs_no_long_run_but_its_failures_count():
    good, wrong = (Stage(changed(POD, replaced_ago_s=(8.0, 4.0)), is_last=True) for _ in range(2))
    worker = changed(POD, replaced_ago_s=(5.0, 1.0), running_s=1.0)
    assert [good.at(now, worker) for now in (2, 10)] == [WAIT, PASS]
    assert [wrong.at(20, crashed(20, 1, one=worker)), wrong.at(30, crashed(30, 1, 29, one=worker))] == [WAIT, FAIL]


@pytest.mark.parametrize(
    ("one", "down"), [(POD, {"state": "failed"}), (ROLE, {"role_health": "failed", "ready_s": None})]
)
def test_a_program_that_the_previous_change_has_brought_down_keeps_its_veto(one, down):
    def begin():
        last = staged_changes.Outcome(id="1", author="ci", state="went_back", started=WALL - 40, ended=WALL - 2)
        return Stage(changed(one, failed_ago_s=(9.0, 6.0, 3.0), **down), is_last=True, earlier=(last,))

    stage = begin()
    assert stage.at(20, changed(crashed(20, -3, 19, one=one), **down)) == WAIT
    assert stage.at(40, crashed(40, -3, 19, 39, one=one)) == FAIL
    stage = begin()
    assert [stage.at(now, changed(crashed(now, -3, one=one), **down)) for now in (10, 310)] == [WAIT, TIME_OUT]


def test_two_failures_of_a_program_without_a_veto_fail_the_command():
    stage = Stage(is_last=True)
    assert (stage.at(10, crashed(10, 1, 9, one=POD)), "has failed twice" in stage.verdict.text) == (STAY, True)


def test_a_crash_loop_that_has_ended_is_no_habit():
    stage = Stage(changed(POD, failed_ago_s=(36.0, 33.0, 30.0)), is_last=True)
    assert stage.at(3, crashed(3, 1, 2, one=POD)) == FAIL


def test_a_program_that_restarted_often_is_awaited_during_its_run_and_its_second_attempt():
    pod = changed(POD, restarts=True)
    stage = Stage(changed(pod, failed_ago_s=(100.0, 50.0)), is_last=True)
    again = changed(pod, state="waiting", reason="exited with code 1", failed_ago_s=(1.0,))
    assert [stage.at(0, pod), stage.at(20, pod), stage.at(40, again)] == [WAIT] * 3
    assert stage.at(45, changed(pod, state="rejected")) == FAIL


def test_a_failed_start_that_has_been_replaced_does_not_cost_its_host_the_veto():
    stage = Stage(POD, changed(POD, pid=2, state="rejected", expires_s=30.0), is_last=True)
    assert stage.at(1, changed(POD, state="rejected")) == FAIL


@pytest.mark.parametrize(("state", "kind"), [("went_back", FAIL), ("passed", WAIT)])
def test_the_failures_of_a_change_that_went_back_do_not_excuse_its_repetition(state, kind):
    last = staged_changes.Outcome(id="1", author="ci", state=state, started=WALL - 110, ended=WALL - 49)
    stage = Stage(changed(POD, failed_ago_s=(100.0, 50.0)), is_last=True, earlier=(last,))
    assert stage.at(3, crashed(3, 1, 2, one=POD)) == kind


def test_a_renamed_role_stays_a_witness_and_a_removed_one_is_none():
    renamed, removed = Stage(ROLE), Stage(ROLE, TILL)
    roles, checkout = {("b1-a", "checkout"): observations.Role("till")}, changed(ROLE, role="checkout")
    assert [renamed.at(now, checkout, roles=roles) for now in (0, 10)] == [WAIT, PASS]
    assert [removed.at(now, TILL, roles={}) for now in (0, 10)] == [WAIT, PASS]
    assert Stage(ROLE).at(310, roles={}) == TIME_OUT


def test_a_new_role_takes_the_place_of_a_removed_witness_if_it_reads_the_whole_folder():
    good, wrong, partial = (Stage(ROLE) for _ in range(3))
    roles, new = {("b1-a", "new"): observations.Role("new")}, changed(ROLE, role="new")
    assert [good.at(now, changed(new, ready_s=now - 1.0), roles=roles) for now in (2, 60, 61)] == [WAIT, WAIT, PASS]
    assert wrong.at(9, crashed(9, 4, 8, one=new), roles=roles) == FAIL
    kinds = [partial.at(now, changed(new, prefix=f"{FOLDER}menu/"), roles=roles) for now in (0, 310)]
    assert kinds == [WAIT, TIME_OUT]


def test_a_role_that_does_not_report_can_still_reject_or_fail():
    quiet = changed(ROLE, role="menu", state="unknown")
    assert Stage(ROLE).at(1, ROLE, changed(quiet, state="rejected")) == FAIL
    assert Stage(ROLE, quiet).at(3, ROLE, crashed(3, 1, 2, one=quiet)) == FAIL


def test_a_frozen_site_is_not_awaited_in_the_last_stage():
    stage = Stage(ROLE, is_last=True)
    assert stage.at(10, changed(ROLE, state="waiting", postponed="frozen"), frozen=("b1",)) == PASS


def test_the_programs_of_an_invalid_site_are_not_counted():
    programs = ROLE, at_site("b2")
    stage = Stage(*programs, is_last=True, sites=("b1 b2",), invalid_sites=("b2",))
    assert [stage.at(now, *programs, invalid_sites=("b2",)) for now in (0, 10)] == [WAIT, PASS]
    assert (stage.verdict.text[:19], stage.notes) == (
        "1 program at 1 site",
        "invalid, and keeping their old values: b2",
    )


@pytest.mark.parametrize(
    ("later", "early_end", "last_end"),
    [
        ({}, PASS, PASS),
        ({"state": "rejected"}, TIME_OUT, STAY),
        ({"state": "callback_failed"}, TIME_OUT, STAY),
        ({"state": "waiting"}, TIME_OUT, PASS),
        ({"state": "silent"}, TIME_OUT, PASS),
        ({"state": "down", "role_health": "failed", "ready_s": None}, TIME_OUT, PASS),
    ],
)
def test_a_program_that_rejected_the_previous_values_must_accept_but_has_no_veto(later, early_end, last_end):
    early, last = (Stage(changed(ROLE, state="rejected"), is_last=is_last) for is_last in (False, True))
    for stage, end in ((early, early_end), (last, last_end)):
        assert [stage.at(now, changed(ROLE, **later)) for now in (0, 310)] == [WAIT, end]
    assert any("b1-a" in one for one in (last.verdict.text, *last.verdict.notes)) == bool(later)


def test_a_program_that_has_started_with_the_fix_is_mentioned():
    stage = Stage(is_last=True)
    assert (stage.at(10, POD), stage.verdict.text) == (PASS, "1 process uses the current settings")


def test_a_last_stage_without_programs_of_its_own_does_not_count_those_of_the_first_again():
    stage = Stage(TILL, is_last=True, sites=("b1", "b2"))
    assert (stage.at(0, TILL), stage.verdict.text) == (
        PASS,
        "only the programs of the earlier stages have confirmed the change",
    )
    assert (stage.at(10, TILL, POD), stage.verdict.text) == (PASS, "1 process uses the current settings")


def test_a_new_pod_of_a_confirming_program_has_a_veto_unlike_a_broken_pod_or_another_account():
    broken = changed(POD, host="pod-2", state="rejected")
    stage = Stage(POD, broken, is_last=True)
    assert stage.at(0, POD, broken, changed(broken, account="intern")) == WAIT
    assert stage.at(1, POD, changed(broken, host="pod-3")) == FAIL
    assert stage.verdict.text == "rejected by shop on pod-3 (account shop)"


@pytest.mark.parametrize(
    ("programs", "servers", "condition"),
    [
        ((ROLE,), {}, "READY"),
        ((ROLE, changed(TILL, failed_ago_s=(9.0, 3.0))), {}, "READY"),
        ((ROLE,), {"frozen": ("b1",)}, "FROZEN"),
        ((ROLE,), {"invalid_sites": ("b1",)}, "INVALID"),
        ((ROLE,), {"offline_sites": ("b1",)}, "OFFLINE"),
        ((TILL, changed(ROLE, ready_s=None)), {}, "UNHEALTHY"),
        ((TILL, changed(ROLE, state="silent")), {}, "UNHEALTHY"),
        ((changed(ROLE, state="unknown"),), {}, "UNREPORTED"),
        ((changed(ROLE, prefix=f"{FOLDER}printer/"),), {}, "UNREPORTED"),
        ((TILL, changed(ROLE, state="rejected")), {}, "REJECTING"),
        ((changed(ROLE, failed_ago_s=(9.0, 3.0)),), {}, "RESTLESS"),
    ],
)
def test_each_site_has_one_condition(programs, servers, condition):
    baseline = baselines.take(observations.Observation(0.0, programs, **servers), FOLDER, DIFFERENCES)
    assert baseline.conditions["b1"].name == condition
