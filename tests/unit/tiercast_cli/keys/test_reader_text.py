"""What `kv apply --wait` and `kv readers` say about many programs, and with which code the wait ends."""

import collections

import pytest

from tests.support import fake_mic_kv, terminal
from tiercast.api import base, kv, readers
from tiercast_cli.keys.settings import reader_text

V = base.Verb
REASON = "the discount must be below the price"


def till(number, state="current", **fields):
    place = {"host": f"b{number:03}-a", "server": f"b{number:03}-a", "site": f"b{number:03}", "role": "till"}
    own = {"prefix": "/kv/till/", "program": "main", "pid": 7, "state": state, "revision": 50}
    return readers.Reader(**place | own | fields)


def listing(*programs, **fields):
    counts = collections.Counter(one.state for one in programs)
    return readers.Readers(revision=50, readers=programs, **{"servers": 1} | counts | fields)


@pytest.fixture
def cli(tmp_path):
    return terminal.Terminal(tmp_path)


def wait(cli, states, *words):
    cli.system.answers |= {
        V.KV_SCHEMAS: kv.FolderSchemas(schemas=(kv.FolderSchema(prefix="/kv/app/", text="{}", owned=True),)),
        V.KV_STAGE: fake_mic_kv.written(50),
        V.KV_READERS: list(states),
        V.KV_DELIVERY: kv.Delivery(revision=50, confirmed=1),
    }
    return cli.run("kv", "apply", "-", "app/", "--yes", "--wait", *words, stdin=b"a: 1")


def test_equal_reasons_share_a_line_and_offline_servers_are_unknown(cli):
    rejecting = [till(number, "rejected", revision=38, rejected=50, reason=REASON) for number in range(40)]
    other = till(40, "rejected", revision=38, rejected=50, reason="no printer")
    state = listing(other, *rejecting, *map(till, range(41, 199)), offline_servers=("b200-a",), offline_sites=("b200",))
    done = wait(cli, [state])
    assert (done.exit, done.out.splitlines()[-5:]) == (
        5,
        [
            "158 of 199 reporting programs use revision 50; 1 site is offline",
            f"rejected by till on b000-a, b001-a, b002-a and 37 more, which keep revision 38: {REASON}",
            "rejected by till on b040-a, which keeps revision 38: no printer",
            "unknown: the programs on b200-a (offline)",
            "stored on 1 of 1 server (an offline server counts if it already has these values)",
        ],
    )
    cli.system.answers[V.KV_READERS] = state
    table = cli.run("kv", "readers", "till/").out
    assert all(f"({count} programs)" in table for count in (40, 158))
    assert table.index("no printer") < table.index("current")
    assert len(table.splitlines()) < 10


@pytest.mark.parametrize(
    ("state", "code", "line"),
    [
        (listing(till(1, "callback_failed", callback_error="KeyError")), 5, "failed in till on b001-a: KeyError"),
        (listing(till(1, "waiting", postponed="the site is frozen")), 6, "postponed by till on b001-a"),
        (listing(till(1), waiting_servers=("b002-a",)), 6, "unknown: the programs on b002-a"),
        (listing(till(1, "failed", reason="region is missing")), 0, "b001-a: region is missing"),
        (listing(till(1, "down", pid=0)), 0, "not running: till on b001-a"),
        (listing(till(1, "unknown", pid=0)), 0, "no report from till on b001-a"),
    ],
)
def test_everything_that_is_not_confirmed_is_named(cli, state, code, line):
    done = wait(cli, [state])
    assert (done.exit, line in done.out) == (code, True), done


@pytest.mark.parametrize(
    ("program", "word"),
    [
        (till(1, "callback_failed", callback_error="KeyError"), "log"),
        (till(1, "rejected", rejected=50), "secret status"),
    ],
)
def test_no_revert_is_recommended_unless_earlier_keys_are_known_to_help(cli, program, word):
    hint = wait(cli, [listing(program)]).stderr.splitlines()[-1]
    assert (word in hint, "revert" in hint) == (True, False)


def test_min_programs_waits_for_enough_confirmations(cli):
    one, two = listing(till(1)), listing(till(1), till(2))
    assert wait(cli, [one, one, two], "--min-programs", "2").exit == 0
    assert wait(cli, [one], "--min-programs", "2").exit == 6
    cli.system.answers[V.KV_SCHEMAS] = kv.FolderSchemas()
    assert cli.run("kv", "apply", "-", "app/", "--yes", "--min-programs", "2", stdin=b"a: 1").exit == 6
    assert cli.run("kv", "put", "app/a", "1", "--no-wait", "--min-programs", "2").exit == 64


def test_a_wait_says_once_what_it_waits_for_and_for_how_long(cli):
    waiting = listing(till(1, "waiting", ready_timeout_s=60.0), waiting_servers=("b002-a",))
    done = wait(cli, [waiting, waiting, listing(till(1))])
    announced = [line for line in done.stderr.splitlines() if line.startswith("waiting")]
    assert (done.exit, announced) == (0, ["waiting for till on b001-a and 1 server (up to 2 m)"])


@pytest.mark.parametrize(
    ("last", "code"),
    [(listing(), 5), (listing(till(1, "silent")), 5), (listing(till(2)), 0), (listing(offline_servers=("b001-a",)), 0)],
)
def test_a_wait_fails_if_all_programs_leave_without_confirming_unless_their_server_is_offline(cli, last, code):
    done = wait(cli, [listing(till(1, "waiting")), last])
    assert (done.exit, "till on b001-a left" in done.stderr) == (code, bool(code))


@pytest.mark.parametrize("was_reporting", [True, False])
def test_a_client_that_has_ended_fails_a_write_only_if_it_was_reporting_at_the_time(cli, was_reporting):
    states = [listing(till(1, state, server="", is_unobserved=True)) for state in ("waiting", "silent")]
    written = fake_mic_kv.written(50, is_followed=True, has_clients=was_reporting)
    cli.system.answers |= {V.KV_STAGE: written, V.KV_READERS: states}
    assert cli.run("kv", "put", "till/a", "1").exit == (5 if was_reporting else 0)


def test_a_put_of_a_published_key_names_an_offline_server_and_keeps_its_output(cli):
    cli.system.answers[V.KV_STAGE] = fake_mic_kv.written(50, is_followed=True)
    cli.system.answers[V.KV_READERS] = listing(till(1, "unknown"), offline_servers=("n2",))
    done = cli.run("kv", "put", "flags/a", "1")
    assert (done.exit, done.out) == (0, "revision 50\n")
    assert done.stderr == "stored on 3 of 4 servers\noffline, will catch up after reconnecting: n2\n"


def test_an_offline_server_that_lacks_the_change_needs_no_explanation():
    delivery = kv.Delivery(revision=50, confirmed=1, offline=("n2",))
    assert list(reader_text.describe_delivery(listing(offline_servers=("n2",)), delivery, 1.0)) == [
        "stored on 1 of 2 servers"
    ]


def test_a_put_waits_only_on_request_if_the_coordinator_cannot_say_whether_programs_read_the_key(cli):
    cli.system.answers |= {V.KV_STAGE: fake_mic_kv.written(50), V.KV_READERS: listing(till(1, "rejected"))}
    done = cli.run("kv", "put", "till/a", "1")
    assert (done.exit, "not waiting for programs" in done.stderr) == (0, True)
    assert cli.run("kv", "put", "till/a", "1", "--wait").exit == 5


@pytest.mark.parametrize("verb", [V.KV_READERS, V.KV_DELIVERY])
def test_a_write_succeeds_although_the_token_may_not_ask_who_has_it(cli, verb):
    cli.system.answers |= {
        V.KV_STAGE: fake_mic_kv.written(50, is_followed=True),
        verb: base.Problem("not_allowed", "no"),
    }
    done = cli.run("kv", "put", "till/a", "1")
    assert (done.exit, "could not be checked" in done.stderr) == (0, verb == V.KV_READERS)


@pytest.mark.parametrize(("age_s", "changes", "code"), [(30.0, False, 0), (0.0, False, 5), (30.0, True, 5)])
def test_a_wait_outlasts_a_replaced_pod_unless_its_failure_followed_the_command(cli, age_s, changes, code):
    def failed(age_s):
        return listing(till(1, "rejected", revision=0, rejected=50, age_s=age_s, expires_s=10.0), till(2))

    stored = kv.Item(key="/kv/app/a", value="2" if changes else "1", create_revision=1, mod_revision=1, version=1)
    cli.system.answers[V.KV_GET] = kv.Ranged(revision=50, items=(stored,))
    assert wait(cli, [failed(30.0), failed(age_s), listing(till(1, "failed"), till(2))]).exit == code


def test_a_program_in_its_second_attempt_is_listed_with_its_failure(cli):
    cli.system.answers[V.KV_READERS] = listing(till(1, "waiting", revision=0, reason="the program exited with code 9"))
    assert "trying them again (the program exited with code 9)" in cli.run("kv", "readers", "till/").out


def test_the_replica_that_has_rejected_the_values_comes_before_those_that_have_not_tried_them(cli):
    untried = (till(number, "rejected", rejected=50, reason="not tried", awaits_turn=True) for number in (1, 2))
    done = wait(cli, [listing(*untried, till(3, "rejected", rejected=50, reason=REASON))])
    lines = [line.partition(",")[0] for line in done.out.splitlines() if " by till" in line]
    assert (done.exit, lines) == (5, ["rejected by till on b003-a", "skipped by till on b001-a"])


def test_a_wait_says_how_many_replicas_are_done_and_which_has_the_turn(cli):
    def replicas(done):
        states = ["current"] * done + ["waiting"] * (3 - done)
        return listing(
            *(till(1, one, role=f"web{index}", awaits_turn=index > done) for index, one in enumerate(states))
        )

    done = wait(cli, [replicas(0), replicas(1), replicas(1), replicas(3)])
    assert (done.exit, [line for line in done.stderr.splitlines() if "done" in line]) == (
        0,
        ["0 of 3 replicas done, web0 has the turn", "1 of 3 replicas done, web1 has the turn"],
    )
