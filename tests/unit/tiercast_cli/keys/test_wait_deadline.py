"""When `--wait` gives up on programs."""

from tiercast.api import readers
from tiercast_cli.keys.settings import wait_deadline


def listing(*programs):
    return readers.Readers(revision=1, readers=programs)


def program(pid=1, state=readers.WAITING, **fields):
    return readers.Reader(prefix="/kv/shop/", host="web", program="java", pid=pid, state=state, **fields)


def queued(pid):
    return program(pid, awaits_turn=True, postponed="its turn comes later", ready_timeout_s=30)


def test_the_default_covers_one_start_of_the_slowest_program_that_does_not_postpone_its_restart():
    deadline = wait_deadline.Deadline(100, 60, is_default=True)
    frozen = program(3, ready_timeout_s=900, postponed="the site is frozen")
    deadline.observe(listing(program(1, ready_timeout_s=20), program(2, ready_timeout_s=90), frozen), 101)
    deadline.observe(listing(program(1, ready_timeout_s=20)), 126)
    assert (deadline.at, deadline.total_s) == (250, 150)


def test_each_turn_renews_the_default_once_for_each_replica():
    deadline, ends = wait_deadline.Deadline(0, 60, is_default=True), []
    for now, pids in ((1, [2]), (26, [2, 3]), (51, [3]), (76, [2, 3]), (101, [3]), (126, [])):
        deadline.observe(listing(*map(queued, pids)), now)
        ends.append(deadline.at)
    assert ends == [90, 90, 141, 141, 141, 216]


def test_a_second_attempt_renews_the_default_once():
    deadline = wait_deadline.Deadline(0, 60, is_default=True)
    deadline.observe(listing(program(1, readers.REJECTED, reason="exited")), 10)
    assert deadline.at == 60
    for now in (40, 65):
        deadline.observe(listing(program(now, reason="exited")), now)
    assert deadline.at == 100


def test_a_given_timeout_never_grows():
    deadline = wait_deadline.Deadline(0, 0.5, is_default=False)
    deadline.observe(listing(queued(1)), 0.1)
    deadline.observe(listing(program(1, reason="exited")), 0.2)
    assert (deadline.at, deadline.total_s) == (0.5, 0.5)
