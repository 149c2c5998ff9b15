"""`tiercast secret`: where a value comes from, and what is printed."""

import msgspec
import pytest

from tests.support import fake_mic, terminal
from tiercast.api import base, secrets
from tiercast.common import limits
from tiercast_cli.console import exits

PUT = base.Verb.SECRET_PUT


@pytest.fixture
def cli(tmp_path):
    return terminal.Terminal(tmp_path)


@pytest.mark.parametrize(
    ("piped", "stored"),
    [
        (b"word", b"word"),
        (b"word\n", b"word"),
        (b" two w\xc3\xb6rds \r\n", b" two w\xc3\xb6rds "),
        (b"\xef\xbb\xbfword\r\n", b"word"),
        (b"\xef\xbb\xbfword", b"word"),
        (b"open\xc2\xa0sesame\n", b"open\xc2\xa0sesame"),
        (b"first\nsecond\n", b"first\nsecond\n"),
        (b"word\n\n", b"word\n\n"),
        (b"\xff\xfe\n", b"\xff\xfe\n"),
        (b"\0\n", b"\0\n"),
    ],
)
def test_only_the_ending_of_a_single_line_of_text_is_removed(cli, piped, stored):
    assert cli.run("secret", "put", "db/b001", stdin=piped).exit == 0
    assert cli.system.request(PUT).value == stored


@pytest.mark.parametrize("piped", ["größe\n".encode("latin-1"), "word\r\n".encode("utf-16"), b"word\n\n"])
def test_a_line_ending_that_is_kept_is_reported(cli, piped):
    done = cli.run("secret", "put", "db/b001", stdin=piped)
    assert (cli.system.request(PUT).value, "ends with a line break" in done.stderr) == (piped, True)


def test_a_file_is_stored_unchanged(cli, tmp_path):
    (tmp_path / "value").write_bytes(b"\xef\xbb\xbfword\r\n")
    assert cli.run("secret", "put", "db/b001", "--from-file", str(tmp_path / "value")).exit == 0
    assert cli.system.request(PUT).value == b"\xef\xbb\xbfword\r\n"


def test_a_generated_value_is_not_printed(cli):
    done = cli.run("secret", "put", "db/b001", "--generate", "-o", "json")
    value = cli.system.request(PUT).value
    assert (len(value), value.isalnum(), done.json()["version"]) == (32, True, 1)
    assert value.decode() not in done.out + done.stderr


@pytest.mark.parametrize(
    ("words", "piped"),
    [
        (("db/b001", "hunter2"), b""),
        (("db/b001=hunter2",), b""),
        (("db/b001", "--from-file", "/missing"), b""),
        (("db/b001", "--generate", "--from-file", "-"), b""),
        (("db/b001",), b"x" * (limits.SECRET_BYTES + 1)),
    ],
    ids=range(5),
)
def test_bad_input_is_rejected_before_anything_is_sent(cli, words, piped):
    done = cli.run("secret", "put", *words, stdin=piped)
    assert done.exit != 0
    assert not cli.system.requests
    assert "hunter2" not in done.stderr


def test_the_status_groups_servers_by_version(cli):
    rows = [line.split() for line in cli.run("secret", "status", "db/").out.splitlines()[1:]]
    assert rows == [["db/b001", "2", "current", "n1"], ["db/b001", "1", "outdated,", "offline", "n2"]]


@pytest.mark.parametrize("words", [("secret", "put", "db/b001", "--generate"), ("rollback", "--yes")])
def test_a_failed_rotation_is_undone_by_an_abort_because_a_rollback_keeps_the_value(cli, words):
    applied = fake_mic.GOOD[base.Verb.APPLY]
    failure = base.Blocking("n2", "north", "failed", "role web2 exited with 1", 1.5)
    cli.system.answers |= {
        PUT: secrets.Stored("db/b001", 2, False, applied, 1),
        base.Verb.ROLLBACK: msgspec.structs.replace(applied, unchanged=True, plan_text=""),
        base.Verb.ROLLOUT: fake_mic.rollout("failed", ready=5, blocking=(failure,)),
    }
    done = cli.run(*words)
    assert done.exit == exits.Exit.FAILED
    assert "`tiercast rollout abort`" in done.stderr
    assert "tiercast rollback" not in done.stderr
    assert ("nothing was rolled back" in done.stderr) == (words[0] == "rollback")


PROGRAMS = secrets.Programs((secrets.ProgramUse("db/b001", "shop", 1, 2, "outdated", 4, ("web1", "web2"), 2),))
NAMED = "the program shop on web1, web2 (4 processes) uses db/b001"


@pytest.mark.parametrize(
    ("words", "verb"),
    [
        (("put", "db/b001", "--generate", "--no-wait"), PUT),
        (("rotate", "db/*", "--yes", "--no-wait"), base.Verb.SECRET_ROTATE),
        (("rm", "db/b001", "--yes"), base.Verb.SECRET_REMOVE),
    ],
)
def test_a_change_names_the_programs_and_still_succeeds(cli, words, verb):
    cli.system.answers[verb] = msgspec.structs.replace(fake_mic.GOOD[verb], programs=PROGRAMS)
    done = cli.run("secret", *words)
    assert (done.exit, NAMED in done.stderr) == (0, True)


def test_the_status_and_the_question_before_a_removal_name_the_programs(cli):
    cli.system.answers[base.Verb.SECRET_STATUS] = secrets.Status((), msgspec.structs.replace(PROGRAMS, collecting_s=9))
    done = cli.run("secret", "status")
    assert done.out.splitlines()[1].split()[:5] == ["db/b001", "1", "outdated", "shop", "on"]
    assert "does not know all programs yet" in done.stderr
    printed = cli.run("secret", "rm", "db/b001", typed="n\n").stderr
    assert printed.index(NAMED) < printed.index("permanently?") < printed.index("nothing was changed")
    assert "shop" not in cli.run("secret", "rm", "db/b", typed="n\n").stderr


def test_an_empty_list_does_not_deny_the_secrets_that_a_token_may_not_see(cli):
    cli.system.answers[base.Verb.SECRETS] = secrets.Listing(secrets=())
    assert "that you may list" in cli.run("secret", "list").stderr


STATUS = base.Verb.SECRET_STATUS


def programs(version, state, **fields):
    return secrets.Programs((secrets.ProgramUse("db/b001", "shop", version, 2, state, 1, ("web1",), 1),), **fields)


def wait_through(cli, lists, *words):
    """Run a change whose polls get these lists, the last of them repeatedly. Return the result and the unused lists."""
    left = [secrets.Status((), one) for one in lists]
    cli.system.answers[PUT] = secrets.Stored("db/b001", 2, False, None, 1, programs(1, "current"))
    rotated = secrets.Rotated((secrets.NewVersion("db/b001", 2, False),), None, programs(1, "current"))
    cli.system.answers[base.Verb.SECRET_ROTATE] = rotated
    cli.system.answers[STATUS] = left
    return cli.run("secret", *(words or ("put", "db/b001", "--generate", "--wait", "--timeout", "5s"))), left


@pytest.mark.parametrize("options", [(), ("--wait",), ("--wait", "all"), ("--wait", "programs")])
@pytest.mark.parametrize("words", [("put", "db/b001", "--generate"), ("rotate", "db/*", "--yes")])
def test_a_wait_lasts_through_a_stage_a_restart_and_a_failover(cli, words, options):
    lists = [programs(1, "current"), programs(1, "outdated"), programs(0, "unknown"), secrets.Programs(collecting_s=9)]
    done, left = wait_through(cli, [*lists, programs(2, "current")], *words, *options)
    assert (done.exit, len(left), "confirmed by shop on web1" in done.stderr) == (0, 1, True)


@pytest.mark.parametrize(("state", "code"), [("waiting", 6), ("rejected", 5), ("callback_failed", 5)])
def test_a_wait_fails_with_the_name_of_a_process_that_has_not_confirmed(cli, state, code):
    unconfirmed = (secrets.Unconfirmed("db/b001", "shop", "web2", state),)
    done, _ = wait_through(cli, [programs(2, "current", unconfirmed=unconfirmed)])
    assert (done.exit, "shop on web2" in done.stderr) == (code, True)


def test_a_program_whose_variable_overrides_the_secret_is_named_and_confirms_nothing(cli):
    use = secrets.ProgramUse("db/b001", "shop", 2, 2, "current", 1, ("web1",), 1, is_overridden=True)
    done, _ = wait_through(cli, [secrets.Programs((use,))])
    assert (done.exit, "confirmed by" in done.stderr) == (0, False)
    assert "warning: no effect on shop on web1, where a variable overrides db/b001" in done.stderr


@pytest.mark.parametrize("has_confirmed", [True, False])
def test_a_wait_names_the_programs_that_it_cannot_await_and_fails_if_all_have_left(cli, has_confirmed):
    old = secrets.ProgramUse("db/b001", "report", 0, 2, "unknown", 1, ("web3",), 1)
    new = secrets.ProgramUse("db/b001", "till", 2, 2, "current", 1, ("web4",), 1)
    done, _ = wait_through(cli, [secrets.Programs((old, *[new] * has_confirmed))])
    assert (done.exit, "versions: report on web3" in done.stderr) == (0 if has_confirmed else 5, True)
    assert ("secret: shop" if has_confirmed else "shop left") in done.stderr


@pytest.mark.parametrize("options", [("--no-wait",), ("--wait=none",), ("--wait", "--dry-run")])
def test_no_wait_and_a_dry_run_await_no_program(cli, options):
    done, left = wait_through(cli, [programs(1, "outdated")] * 2, "put", *options, "db/b001", "--generate")
    assert (done.exit, len(left), "shop on web1" in done.stderr) == (0, 2, True)


def test_a_secret_without_programs_needs_no_further_request(cli):
    cli.system.answers[PUT] = secrets.Stored("db/b001", 2, False, programs=secrets.Programs())
    cli.system.answers[STATUS] = base.Problem("internal", "not expected")
    assert cli.run("secret", "put", "db/b001", "--generate").exit == exits.Exit.OK
