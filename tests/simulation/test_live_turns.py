"""Python clients take a staged change in virtual time, with the real table of reports and the real rule."""

import itertools
import math
import random

import pytest

from coordinator.keys import followers
from tiercast.api import readers
from tiercast_core.propagation.keys import live_turns, reader_table

OLD, NEW, STAGE_S = 1, 2, 30.0


class Process:
    def __init__(self, replica, pid, revision):
        self.replica, self.pid, self.revision = replica, pid, revision
        self.has_waited, self.ends_at, self.reports_at = False, math.inf, 0.0


class Service:
    """Each step is one second. A process that has the change ends after `lifetime_s`."""

    def __init__(self, replicas=3, *, lifetime_s=math.inf, restart_s=2.0, is_observed=True, seed=0, **terms):
        self.terms, self.rng = live_turns.Terms(NEW, STAGE_S, **terms), random.Random(seed)
        self.lifetime_s, self.restart_s, self.is_observed, self.exception = lifetime_s, restart_s, is_observed, ""
        self.now, self.pids, self.starts, self.rejection = 0.0, itertools.count(1), {}, ""
        self.taken_at, self.ending = {}, ""
        self.processes = [Process(replica, next(self.pids), OLD) for replica in range(replicas)]
        self.elect(collecting_s=0.0)
        for one in self.processes:
            self.report(one)

    def elect(self, collecting_s=followers.COLLECTING_S):
        self.table, self.queue = reader_table.Table(), live_turns.Queue(self.terms)
        self.complete_at = self.now + collecting_s

    def report(self, one, **fields):
        ack = readers.Ack(prefix="/kv/a/", id=str(one.pid), host="h", pid=one.pid, revision=one.revision, **fields)
        one.reports_at = self.now + readers.REPORT_S
        return self.table.report("shop", ack, self.now, str(one.pid) if self.is_observed else "")

    def end(self, one, how=""):
        self.processes.remove(one)
        if self.exception or how or self.ending:
            self.report(one, closed=True, callback_error=self.exception, end=how or self.ending)
        self.table.disconnect(str(one.pid), by_client=True, now=self.now)
        self.starts[one.replica] = self.now + self.restart_s

    def ask(self, one):
        key = self.report(one, staged=NEW, has_waited=one.has_waited)
        decision = self.queue.decide(self.table, key, self.now, is_collecting=self.now < self.complete_at)
        if decision and decision.is_granted:
            one.revision, one.ends_at = NEW, self.now + self.lifetime_s
            self.taken_at.setdefault(one.replica, self.now)
            self.end(one) if not self.lifetime_s else self.report(one)
        elif decision:
            one.revision = OLD
            one.has_waited, self.rejection = True, decision.reason if decision.is_rejected else self.rejection

    def run(self, duration_s=300):
        """Stop as the change goes back."""
        for _ in range(duration_s):
            if self.rejection:
                break
            self.now += 1
            for replica in [replica for replica, at in self.starts.items() if at <= self.now]:
                del self.starts[replica]
                self.processes.append(Process(replica, next(self.pids), 0))
            for one in self.rng.sample(self.processes, len(self.processes)):
                if one.ends_at <= self.now:
                    self.end(one)
                elif one.revision != NEW:
                    self.ask(one)
                elif one.reports_at <= self.now:
                    self.report(one)
        return self

    @property
    def first(self):
        return next(one for one in self.processes if one.revision == NEW)


@pytest.mark.parametrize(("is_observed", "latest_s"), [(True, 32), (False, 42)])
def test_the_others_follow_together_after_the_stage_time(is_observed, latest_s):
    first, *others = Service(20, is_observed=is_observed).run().taken_at.values()
    assert (first, len(others)) == (1, 19)
    assert first + STAGE_S <= min(others) <= max(others) <= latest_s


@pytest.mark.parametrize("lifetime_s", [0, 1, 15, 29])
@pytest.mark.parametrize("restart_s", [1, 10, math.inf])
@pytest.mark.parametrize("is_observed", [True, False])
@pytest.mark.parametrize("exception", ["", "SystemExit"])
def test_a_fatal_value_reaches_one_replica_even_through_a_failover(lifetime_s, restart_s, is_observed, exception):
    """Only a process that a signal has ended, and that nobody restarts, cannot be told from a scale-down."""
    most = 2 if lifetime_s and restart_s == math.inf and not exception else 1
    for seed in range(20):
        service = Service(5, lifetime_s=lifetime_s, restart_s=restart_s, is_observed=is_observed, seed=seed)
        service.exception = exception
        service.run(2 + seed)
        if seed % 2 and not service.rejection:
            service.elect()
        assert len(service.run().taken_at) <= most, seed
        assert "has ended with these values" in service.rejection, seed


@pytest.mark.parametrize(("replicas", "how"), [(2, readers.FINISHED), (2, readers.STOPPED), (3, "")])
@pytest.mark.parametrize("is_observed", [True, False])
def test_after_a_scale_down_the_next_process_takes_the_turn(replicas, how, is_observed):
    service = Service(replicas, restart_s=math.inf, is_observed=is_observed).run(5)
    service.end(service.first, how)
    assert not (how and service.queue.has_lost_first(service.table, service.now))
    assert (len(service.run().taken_at), service.rejection) == (replicas, "")


def test_the_last_process_does_not_try_values_with_which_another_one_was_killed():
    service = Service(2, lifetime_s=15, restart_s=math.inf).run()
    assert (len(service.taken_at), "has not been restarted" in service.rejection) == (1, True)


@pytest.mark.parametrize(("restart_s", "reached"), [(2, 1), (math.inf, 2)])
def test_values_with_which_two_processes_have_exited_with_code_0_go_no_further(restart_s, reached):
    service = Service(5, lifetime_s=5, restart_s=restart_s)
    service.ending = readers.FINISHED
    assert (len(service.run().taken_at), ", as had " in service.rejection) == (reached, True)


@pytest.mark.parametrize("how", ["", readers.FINISHED])
@pytest.mark.parametrize("pause_s", [1, 8, 25])
def test_a_rolling_update_rejects_nothing(how, pause_s):
    for seed in range(10):
        service = Service(4, seed=seed).run(5)
        for old in service.rng.sample(service.processes, 4):
            service.end(old, how)
            service.run(pause_s)
        assert ({one.revision for one in service.run(120).processes}, service.rejection) == ({NEW}, ""), seed


def test_the_jobs_of_a_batch_may_finish_one_after_the_other():
    service = Service(5, restart_s=math.inf).run(5)
    for is_first in (True, False, True):
        service.end(next(one for one in service.processes if (one.revision == NEW) == is_first), readers.FINISHED)
        service.run(18)
    assert ({one.revision for one in service.run().processes}, service.rejection) == ({NEW}, "")


def test_each_run_of_a_cron_job_gets_the_change_at_once():
    service = Service(1, lifetime_s=5, restart_s=55)
    service.ending = readers.FINISHED
    for _ in range(4):
        assert [one.revision for one in service.run(3).processes] == [NEW]
        service.run(57)
    assert not service.rejection


@pytest.mark.parametrize(("begins_s", "failures"), [(5, 0), (35, 1)], ids=["during the trial", "after it"])
@pytest.mark.parametrize("lifetime_s", [2, 20])
def test_a_broken_image_fails_at_most_once_with_the_change(begins_s, failures, lifetime_s):
    service = Service(restart_s=1).run(begins_s)
    service.starts["broken"], service.exception = service.now, "ImportError"
    for _ in range(60 // lifetime_s):
        service.end(broken := service.run(lifetime_s + 1).processes[-1])
    host = service.table.get(("shop", "/kv/a/", str(broken.pid))).host
    assert (len(host.list_failures(service.now)), service.rejection) == (failures, "")


def test_a_successor_that_fails_with_the_previous_values_rejects_nothing():
    service = Service().run(5)
    service.end(service.first, readers.STOPPED)
    service.exception = "ImportError"
    for _ in range(12):
        service.end(service.run(4).processes[-1])
    assert (len(service.run(60).taken_at), service.rejection) == (3, "")


@pytest.mark.parametrize("is_observed", [True, False])
def test_a_good_change_survives_one_crash_of_the_first_process(is_observed):
    service = Service(is_observed=is_observed).run(10)
    service.end(service.first)
    assert (len(service.run(35).taken_at), len(service.run().taken_at), service.rejection) == (1, 3, "")


def test_the_successor_of_a_failed_process_starts_with_the_previous_values():
    service = Service(lifetime_s=1).run(4)
    successor = service.processes[-1]
    assert (successor.pid, service.run(9).processes[-1].revision, service.rejection) == (4, OLD, "")
    assert (", as had h (pid " in service.run(3).rejection, successor.revision) == (True, NEW)


@pytest.mark.parametrize("last_report", [None, "KeyError", ""])
def test_the_end_of_the_only_process_is_known_although_nobody_asks_for_a_turn(last_report):
    service = Service(1, restart_s=math.inf).run(5)
    assert not service.queue.has_lost_first(service.table, service.now)
    if last_report is not None:
        service.report(service.first, closed=True, callback_error=last_report)
    service.end(service.first)
    assert service.queue.has_lost_first(service.table, service.now)


def test_a_new_leader_finds_the_first_process():
    service = Service().run(10)
    service.elect()
    assert (len(service.run(25).taken_at), len(service.run().taken_at), service.rejection) == (1, 3, "")


def test_a_new_leader_does_not_claim_to_know_that_the_first_process_has_ended():
    service = Service(lifetime_s=15, restart_s=math.inf).run(20)
    service.elect()
    assert service.run().rejection.endswith("has not been restarted, or has not confirmed them")


def test_a_lost_connection_is_no_failure():
    service = Service().run(5)
    service.table.disconnect(str(service.first.pid), by_client=True, now=service.now)
    service.table.connections.clear()
    assert (len(service.run().taken_at), service.rejection) == (3, "")


def test_a_process_that_starts_while_the_first_one_runs_does_not_take_its_place():
    service = Service(lifetime_s=15, restart_s=math.inf).run(5)
    service.starts[3], service.exception = service.now, "KeyError"
    assert (len(service.run().taken_at), "has not been restarted" in service.rejection) == (1, True)


@pytest.mark.parametrize(("exception", "is_rejected"), [("", False), ("KeyError", True)])
def test_recycled_workers_fail_only_with_an_exception(exception, is_rejected):
    service = Service(lifetime_s=8, is_restless=True)
    service.exception = exception
    assert (len(service.run().taken_at), "(KeyError)" in service.rejection) == (1 if is_rejected else 3, is_rejected)


def test_a_program_without_a_veto_never_rejects():
    assert not Service(lifetime_s=1, has_veto=False).run().rejection
