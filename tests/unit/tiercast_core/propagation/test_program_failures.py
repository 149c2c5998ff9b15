"""Which reports count as the failure of a program."""

import itertools

import pytest

from tiercast.api import readers
from tiercast_core.propagation.keys import program_hosts, reader_table

FOLDER = "/kv/shop/"


class Processes:
    def __init__(self):
        self.table, self.now, self._numbers = reader_table.Table(), 0.0, itertools.count()

    def report(self, name, host="a", **fields):
        self.now += 1
        fields = {"revision": 0 if fields.get("closed") else 7, "keys": 1} | fields
        ack = readers.Ack(prefix=FOLDER, id=name, number=next(self._numbers), host=host, program="shop", **fields)
        return self.table.report("team", ack, self.now, name)

    def end(self, name, how="last report", host="a"):
        if how == "last report":
            self.report(name, host, closed=True)
        elif how == "connection":
            self.table.disconnect(name, by_client=True, now=self.now)
        else:
            self.table.end(("team", FOLDER, name), self.now)

    def listed(self):
        found = self.table.find({FOLDER: reader_table.FolderSummary(7, 7, 1)}, self.now)
        return [one.describe(self.now) for one in found]

    def counts(self):
        """Return the highest numbers of failures and of replacements on any host."""
        found = [*self.listed(), *self.table.find_ended(FOLDER, self.now)]
        return max(len(one.failed_ago_s) for one in found), max(len(one.replaced_ago_s) for one in found)


@pytest.fixture
def processes():
    return Processes()


@pytest.mark.parametrize("how", ["last report", "connection", "agent"])
def test_each_successor_on_the_same_host_is_a_failure_which_stays_known_without_a_process(processes, how):
    for name in "abc":
        processes.report(name)
        processes.end(name, how)
    assert processes.counts() == (2, 0)
    assert [one.state for one in processes.table.find_ended(FOLDER, processes.now)] == ["failed"]
    processes.table.expire(processes.now + reader_table.FORGET_S)
    assert not list(processes.table.find_ended(FOLDER, processes.now))


@pytest.mark.parametrize("how", ["last report", "connection", "agent"])
def test_a_failure_dates_from_the_end_of_the_process_and_not_from_its_successor(processes, how):
    processes.report("a")
    processes.now += 10
    processes.end("a", how)
    processes.now += 29
    processes.report("b")
    assert [one.failed_ago_s for one in processes.listed() if one.running_s == 0] == [(30.0,)]


def test_the_last_report_tells_an_exit_from_an_exception_and_from_a_signal(processes):
    for name, last in {"a": {}, "b": {"callback_error": "KeyError"}, "c": None}.items():
        processes.report(name)
        processes.end(name, "connection")  # which can overtake the last report
        if last is not None:
            processes.report(name, closed=True, **last)
    processes.report("d")
    exited, raised, killed = processes.listed()[-1].failure_causes
    assert ("exited by itself" in exited, raised.endswith("with KeyError"), "killed" in killed) == (True, True, True)


def test_the_usual_ends_of_a_worker_do_not_displace_its_crashes(processes):
    for number in range(60):
        processes.report(str(number))
        processes.end(str(number), "agent" if number in {5, 30} else "last report")
    (ended,) = processes.table.find_ended(FOLDER, processes.now)
    assert ["killed" in one for one in ended.failure_causes] == [True] * 2 + [False] * 8


def test_a_new_connection_or_a_pod_with_another_name_is_no_failure(processes):
    processes.report("a")
    processes.end("a", "connection")
    processes.report("a")
    processes.report("second")
    processes.report("b", "pod-1")
    processes.end("b", host="pod-1")
    processes.report("c", "pod-2")
    assert processes.counts() == (0, 0)


def test_a_restart_of_all_workers_is_one_failure_and_recycling_them_is_none(processes):
    for name in "abcd":
        processes.report(name)
    for name in "abcd":
        processes.end(name)
    for name in "efgh":
        processes.report(name)
    assert processes.counts() == (1, 0)
    for old, new in zip("efghi", "ijklm", strict=True):
        processes.end(old)
        processes.report(new)
    assert processes.counts() == (1, 2)


@pytest.mark.parametrize(("last", "counts"), [({"callback_error": "KeyError"}, [1, 2, 3]), (None, [0, 1, 2])])
def test_each_round_of_workers_that_die_under_a_living_parent_is_one_failure(processes, last, counts):
    """The first round of ends by a signal could be a rolling restart."""
    found = []
    for name in ("parent", "a0", "b0"):
        processes.report(name)
    for number in range(3):
        for name in (f"a{number}", f"b{number}"):
            processes.report(name, closed=True, **last) if last else processes.end(name, "connection")
        for name in "ab":
            processes.report(f"{name}{number + 1}")
        found.append(processes.counts()[0])
    assert found == counts


def test_crashed_workers_that_their_parent_does_not_replace_are_failures(processes):
    for name in ("parent", "a", "b"):
        processes.report(name)
    for name in "ab":
        processes.report(name, closed=True, callback_error="KeyError")
    assert processes.counts() == (1, 0)
    processes.now += program_hosts.SUCCESSOR_S
    assert processes.counts() == (2, 0)


def test_a_process_that_crashes_while_it_awaits_its_turn_has_not_failed(processes):
    for name in "abc":
        processes.report(name, revision=6, staged=7)
        processes.report(name, closed=True, callback_error="ImportError")
    processes.report("d")
    assert processes.counts()[0] == 0


def test_a_process_that_has_closed_its_connection_is_not_current_until_it_reports_again(processes):
    processes.report("a")
    processes.end("a", "connection")
    assert [one.state for one in processes.listed()] == ["silent"]
    processes.report("a")
    assert [one.state for one in processes.listed()] == ["current"]


@pytest.mark.parametrize(("pause_s", "cause"), [(5, program_hosts.COMPLETED), (60, program_hosts.RAN_AGAIN)])
def test_the_next_run_of_a_job_differs_from_the_restart_of_a_service(processes, pause_s, cause):
    processes.report("a")
    processes.report("a", closed=True, end=readers.FINISHED)
    processes.now += pause_s
    (left,) = processes.table.find_departures(FOLDER, processes.now)
    assert (left.end, left.program.age_s, left.program.account) == (readers.FINISHED, pause_s, "team")
    processes.report("b")
    assert (processes.listed()[0].failure_causes, [*processes.table.find_departures(FOLDER, 0)]) == ((cause,), [])


def test_kv_exec_fails_only_when_it_says_so(processes):
    for name in "ab":
        processes.report(name, restarts=True)
        processes.report(name, restarts=True, closed=True)
    for _ in range(2):
        processes.report("c", restarts=True, revision=0, reason="exited with code 1")
    assert processes.counts() == (1, 2)
    processes.report("c", restarts=True)
    processes.report("c", restarts=True, closed=True, reason="exited with code 1")
    assert processes.counts() == (2, 2)


def test_the_second_failed_first_start_is_a_rejection_and_a_clean_end_clears_it(processes):
    states = []
    for name, fields in zip("abcd", [{"rejected": 7}, {"rejected": 7}, {}, {"rejected": 7}], strict=True):
        processes.report(name, restarts=True)
        processes.report(name, restarts=True, closed=True, **fields)
        states.append([one.state for one in processes.listed()])
    assert states == [["failed"], ["rejected"], [], ["failed"]]


def test_a_failure_after_a_restart_for_a_change_is_a_rejection(processes):
    processes.report("a", restarts=True, revision=5)
    processes.report("a", restarts=True)
    processes.report("a", restarts=True, closed=True, rejected=7)
    assert [one.state for one in processes.listed()] == ["rejected"]


@pytest.mark.parametrize(
    ("turn", "is_postponed"),
    [
        (readers.Turn(phase="holding", ready_s=9.0), False),
        (readers.Turn(phase="holding"), True),
        (readers.Turn(ready_s=9.0), True),
    ],
)
def test_a_replica_that_has_just_been_granted_its_turn_postpones_nothing(processes, turn, is_postponed):
    processes.report("one", revision=6, turn=turn, postponed="its turn comes after the restart of b")
    assert [bool(one.postponed) for one in processes.listed()] == [is_postponed]
