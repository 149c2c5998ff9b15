"""`kv lock`, `kv watch -- COMMAND`, `kv export` and `kv import`: what programs receive, and what an import may
overwrite.
"""

import base64
import json
import os
import pathlib
import signal
import subprocess
import sys
import termios

import pytest

from tests.support import conditions, fake_mic_kv, terminal
from tiercast import errors, leases, transport
from tiercast.api import base, kv
from tiercast.common import limits
from tiercast_cli.keys import kv_programs, user_command
from tiercast_core.host import procfs

Verb = base.Verb
Item = kv.Item
OWN = Item(key="/kv/job/7", create_revision=45, mod_revision=45, lease=7)
PUT = kv.Done(revision=45, responses=(kv.Response(op="put"),), is_followed=False)


@pytest.fixture
def cli(tmp_path: pathlib.Path) -> terminal.Terminal:
    return terminal.Terminal(tmp_path)


def script(code: str) -> tuple[str, ...]:
    return ("--", sys.executable, "-c", code)


def coded(data: bytes) -> str:
    return base64.b64encode(data).decode()


# --- watch ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("form", ["plain", "json"])
def test_a_command_gets_each_change_as_data(cli: terminal.Terminal, tmp_path: pathlib.Path, form: str) -> None:
    value = b"$(touch never)\xff\0"
    item = Item(key=coded(b"/kv/`a`\xfe"), value=coded(value), encoding="base64", mod_revision=43)
    gone = Item(key="/kv/b", mod_revision=44)
    cli.system.answers[Verb.KV_WATCH] = [
        kv.Watched(revision=42),
        kv.Watched(revision=44, events=(kv.Event(type="put", item=item), kv.Event(type="delete", item=gone))),
        KeyboardInterrupt(),
    ]
    code = (
        "import os, sys; file = open(sys.argv[1], 'ab'); e = os.environb;"
        "file.write(b'|'.join([e[b'TIERCAST_EVENT'], e[b'TIERCAST_KEY'], e[b'TIERCAST_REVISION'], "
        "sys.stdin.buffer.read()]) + b';')"
    )
    seen = tmp_path / "seen"
    done = cli.run("kv", "watch", "--prefix", "-o", form, *script(code), str(seen))
    assert done.exit == 130
    first, second = seen.read_bytes().split(b";")[:2]
    assert first.startswith(b"put|/kv/`a`\xfe|43|")
    assert second.startswith(b"delete|/kv/b|44|")
    reported = first.split(b"|", 3)[3]
    assert reported == value if form == "plain" else json.loads(reported)["item"]["value"] == coded(value)


def test_a_command_that_fails_ends_the_watch_and_names_where_to_go_on(cli: terminal.Terminal) -> None:
    cli.system.answers[Verb.KV_WATCH] = [
        kv.Watched(revision=43, events=(kv.Event(type="put", item=Item(key="/kv/a", mod_revision=43)),))
    ]
    done = cli.run("kv", "watch", "a", *script("raise SystemExit(7)"))
    assert (done.exit, "--rev 43" in done.stderr) == (7, True)
    assert cli.run("kv", "watch", "a", "--").exit == 64
    missing = cli.run("kv", "watch", "a", "--", "/no/such/program")
    assert (missing.exit, "cannot be run" in missing.stderr) == (64, True)


def test_a_command_gets_the_keys_as_they_are_where_changes_are_not_kept(cli: terminal.Terminal) -> None:
    cli.system.answers[Verb.KV_WATCH] = [kv.Watched(revision=90, reset=True), KeyboardInterrupt()]
    cli.system.answers[Verb.KV_GET] = kv.Ranged(revision=91, items=())
    code = "import os; raise SystemExit(7 if os.environ['TIERCAST_EVENT'] == 'delete' else 1)"
    assert cli.run("kv", "watch", "a", "--rev", "5", *script(code)).exit == 7


def listing(revision: int, *names: str) -> kv.Ranged:
    return kv.Ranged(revision=revision, items=tuple(Item(key=f"/kv/{one}", value="1", mod_revision=3) for one in names))


@pytest.mark.parametrize("start", [(), ("--initial",), ("--rev", "41")])
def test_a_watch_of_a_prefix_reports_the_keys_that_were_deleted_during_a_gap(cli, start):
    binary = Item(key=coded(b"/kv/\xfe"), encoding="base64", mod_revision=41)
    events = (kv.Event(type="put", item=binary), kv.Event(type="delete", item=Item(key="/kv/cy", mod_revision=41)))
    cli.system.answers[Verb.KV_GET] = [listing(40, "ann", "bob", "cy"), listing(95, "ann", "eve"), listing(99, "ann")]
    gaps = [kv.Watched(revision=revision, reset=True) for revision in (90, 98)]
    cli.system.answers[Verb.KV_WATCH] = [kv.Watched(revision=41, events=events), *gaps, KeyboardInterrupt()]
    done = cli.run("kv", "watch", "--prefix", *start)
    assert [" ".join(line.split()[:3]) for line in done.out.splitlines()[-8:]] == [
        *("41 put /kv/\\xfe", "41 delete /kv/cy"),
        *("95 delete /kv/bob", "95 delete /kv/\\xfe", "3 put /kv/ann", "3 put /kv/eve"),
        *("99 delete /kv/eve", "3 put /kv/ann"),
    ]
    assert [one.revision for verb, one in cli.system.requests if verb == Verb.KV_WATCH] == [41, 42, 96, 100]


def test_a_plain_watch_of_one_key_prints_its_state_after_each_gap(cli):
    cli.system.answers[Verb.KV_GET] = [listing(90, "a"), listing(91), listing(92)]
    cli.system.answers[Verb.KV_WATCH] = [*[kv.Watched(revision=90, reset=True)] * 3, KeyboardInterrupt()]
    assert cli.run("kv", "watch", "a").out == "3  put     /kv/a  1\n91  delete  /kv/a\n"


def test_a_watch_fails_if_it_cannot_know_which_keys_were_deleted(cli):
    cli.system.answers[Verb.KV_GET] = [base.Problem("conflict", "revision 4 is compacted"), listing(90, "ann")]
    cli.system.answers[Verb.KV_WATCH] = [kv.Watched(revision=90, reset=True), KeyboardInterrupt()]
    done = cli.run("kv", "watch", "--prefix", "--rev", "5")
    assert (done.exit, done.out, "--initial" in done.stderr) == (4, "3  put     /kv/ann  1\n", True)


# --- lock -------------------------------------------------------------------------------------------------------------


def test_a_command_runs_once_every_older_key_of_the_lock_is_gone(cli: terminal.Terminal) -> None:
    older = Item(key="/kv/job/3", create_revision=40, lease=3)
    younger = Item(key="/kv/job/9", create_revision=50)
    queue = [
        kv.Ranged(revision=50, items=(older, OWN, younger)),
        kv.Ranged(revision=50, items=(OWN,)),  # its own key still stands
        kv.Ranged(revision=51, items=(OWN, younger)),
        kv.Ranged(revision=51, items=(OWN,)),
    ]
    cli.system.answers |= {Verb.KV_TXN: PUT, Verb.KV_GET: queue, Verb.KV_WATCH: kv.Watched(revision=51)}
    code = "import os; raise SystemExit(int(os.environ['TIERCAST_LOCK_REVISION']))"
    done = cli.run("kv", "lock", "job", *script(code))
    assert done.exit == 45
    assert "position 1" in done.stderr
    watched = cli.system.request(Verb.KV_WATCH)
    assert (watched.key, watched.revision) == ("/kv/job/3", 51)
    assert cli.system.requests[-1][0] == Verb.KV_REVOKE


def test_a_lock_that_is_not_had_in_time_is_given_up_with_its_lease(cli: terminal.Terminal) -> None:
    older = Item(key="/kv/job/3", create_revision=40, lease=3)
    cli.system.answers |= {Verb.KV_TXN: PUT, Verb.KV_GET: kv.Ranged(revision=50, items=(older, OWN))}
    done = cli.run("kv", "lock", "job", "--timeout", "0s", *script("raise SystemExit(3)"))
    assert (done.exit, "still locked" in done.stderr) == (6, True)
    assert "the lock's lease, 3" in done.stderr
    assert cli.system.requests[-1][0] == Verb.KV_REVOKE


def test_an_ordinary_key_that_blocks_a_lock_is_named(cli: terminal.Terminal) -> None:
    data = Item(key="/kv/job/host", create_revision=40)
    cli.system.answers |= {Verb.KV_TXN: PUT, Verb.KV_GET: kv.Ranged(revision=50, items=(data, OWN))}
    done = cli.run("kv", "lock", "job", "--timeout", "0s", "--", "true")
    assert (done.exit, "/kv/job/host" in done.stderr) == (6, True)


@pytest.mark.parametrize(
    ("key", "named"), [("/kv/job/sub/1f", "other locks"), ("/kv/job/job/31", "other locks"), ("/kv/job/host", "lease")]
)
def test_a_live_lock_or_leased_key_that_blocks_a_lock_is_not_recommended_for_deletion(cli, key, named):
    live = Item(key=key, create_revision=40, lease=31)
    cli.system.answers |= {Verb.KV_TXN: PUT, Verb.KV_GET: kv.Ranged(revision=50, items=(live, OWN))}
    done = cli.run("kv", "lock", "job", "--timeout", "0s", "--", "true")
    assert (done.exit, named in done.stderr and key in done.stderr, "delete" in done.stderr) == (6, True, False)


@pytest.mark.parametrize(("command", "signalled"), [("lock", True), ("watch", True), ("lock", False)])
def test_the_processes_that_a_command_started_are_stopped_with_it(cli, tmp_path, command, signalled):
    """A daemon in its own session survives only if the command exits on its own."""
    change = kv.Watched(revision=43, events=(kv.Event(type="put", item=OWN),))
    cli.system.answers |= {
        Verb.KV_TXN: PUT,
        Verb.KV_GET: kv.Ranged(revision=50, items=(OWN,)),
        Verb.KV_WATCH: change,
    }
    code = f"""if True:
        import os, subprocess, time
        pids = [subprocess.Popen(["sleep", "60"], start_new_session=own).pid for own in (False, True)]
        open({str(tmp_path / "pids")!r}, "w").write(str(pids))
        if {signalled}:
            os.kill(os.getppid(), 15)
            time.sleep(60)
    """
    assert cli.run("kv", command, "job", *script(code)).exit == (143 if signalled else 0)
    job, daemon = json.loads((tmp_path / "pids").read_text())
    running = (procfs.stat(job) is not None, procfs.stat(daemon) is not None)
    if running[1]:
        os.kill(daemon, signal.SIGKILL)
        os.waitpid(daemon, 0)
    assert running == (False, not signalled)


def test_a_release_is_repeated_until_it_succeeds_or_the_lease_expires(cli, monkeypatch):
    monkeypatch.setattr(leases, "time", cli.clock)
    outage, ended = base.Problem("no_coordinator", "no coordinator responds"), kv.Ended(lease=7)
    cli.system.answers |= {Verb.KV_TXN: PUT, Verb.KV_GET: kv.Ranged(revision=50, items=(OWN,))}
    cli.system.answers[Verb.KV_REVOKE] = [outage, outage, ended]
    done = cli.run("kv", "lock", "job", "--timeout", "0s", "--", "true")
    assert (done.exit, "retrying" in done.stderr, "could not release" in done.stderr) == (0, True, False)
    assert [verb for verb, _ in cli.system.requests].count(Verb.KV_REVOKE) == 3
    cli.system.answers[Verb.KV_REVOKE] = outage
    done = cli.run("kv", "lock", "job", "--", "true")
    assert (done.exit, "could not release lease 7" in done.stderr) == (0, True)
    assert 25 < sum(cli.clock.slept) < 35


def test_the_timeout_of_a_lock_also_ends_the_wait_during_an_outage(cli):
    outage = base.Problem("no_coordinator", "no coordinator responds")
    cli.system.answers |= {Verb.KV_TXN: PUT} | dict.fromkeys((Verb.KV_GET, Verb.KV_KEEPALIVE, Verb.KV_REVOKE), outage)
    done = cli.run("kv", "lock", "job", "--timeout", "3s", "--", "true")
    assert (done.exit, "could not release" in done.stderr) == (6, True)
    waiting = [ask for ask in cli.system.asks if not ask.path.endswith("/keepalive")]  # other threads send those
    assert all(ask.limit_s < 4 for ask in waiting)
    assert [verb for verb, _ in cli.system.requests].count(Verb.KV_REVOKE) == 1


@pytest.mark.parametrize("verb", [Verb.KV_GRANT, Verb.KV_TXN])
def test_a_lock_whose_request_gets_no_response_says_that_the_command_was_not_run(cli, tmp_path, verb):
    cli.system.answers[verb] = errors.UnknownOutcomeError("the change may or may not have been made")
    done = cli.run("kv", "lock", "job", "--timeout", "3s", "--", "touch", str(tmp_path / "ran"))
    assert (done.exit, (tmp_path / "ran").exists()) == (6, False)
    assert "the command was not run" in done.stderr


def test_a_command_with_a_limit_runs_once_any_holder_has_left(cli):
    first, second, own = (Item(key=f"/kv/job/limit=2/{n}", create_revision=38 + n, lease=n) for n in (1, 2, 7))
    queue = [kv.Ranged(revision=50, items=items) for items in ((first, second, own), (own,), (second, own), (own,))]
    left = kv.Watched(revision=51, events=(kv.Event(type="delete", item=first),))
    cli.system.answers |= {Verb.KV_TXN: PUT, Verb.KV_GET: queue, Verb.KV_WATCH: left}
    done = cli.run("kv", "lock", "job", "--limit", "2", *script("raise SystemExit(7)"))
    assert (done.exit, "position 1" in done.stderr) == (7, True)
    assert cli.system.request(Verb.KV_TXN).success[0].key == coded(b"job/limit=2/7")
    cli.system.answers[Verb.KV_GET] = kv.Ranged(revision=50, items=(first, own))
    for options in (("--limit", "3"), ()):
        assert cli.run("kv", "lock", "job", *options, "--", "true").exit == 4
        assert cli.system.requests[-1][0] == Verb.KV_REVOKE


def test_a_lock_whose_key_is_refused_leaves_no_lease(cli: terminal.Terminal) -> None:
    cli.system.answers[Verb.KV_TXN] = base.Problem("not_allowed", "this token may not write that key")
    assert cli.run("kv", "lock", "job", "--", "true").exit == 9
    assert cli.system.requests[-1][0] == Verb.KV_REVOKE


def test_a_command_is_ended_once_its_lock_is_lost(cli: terminal.Terminal) -> None:
    held = kv.Ranged(revision=50, items=(OWN,))
    cli.system.answers |= {
        Verb.KV_TXN: PUT,
        Verb.KV_GET: [held, held, kv.Ranged(revision=60, items=())],
    }
    ended = "import time; time.sleep(60)"
    done = cli.run("kv", "lock", "job", "--ttl", "5s", *script(ended))
    assert (done.exit, "the lock's key was deleted" in done.stderr) == (4, True)
    assert cli.run("kv", "lock", "job").exit == 64
    assert cli.run("kv", "lock", "job", "--ttl", "2s", "--", "true").exit == 64


def test_a_command_is_killed_as_soon_as_a_suspended_machine_resumes_after_the_ttl(cli, tmp_path, monkeypatch):
    cli.system.answers |= {Verb.KV_TXN: PUT, Verb.KV_GET: kv.Ranged(revision=50, items=(OWN,))}
    started, now = tmp_path / "started", leases._now
    monkeypatch.setattr(leases, "_now", lambda: now() + 3600 * started.exists())
    done = cli.run("kv", "lock", "job", "--ttl", "20m", "--", "sh", "-c", f"trap '' TERM; : >{started}; sleep 600")
    assert (done.exit, "no coordinator renewed its lease in time" in done.stderr) == (4, True)


@pytest.mark.parametrize("command", [("lock", "job"), ("lock", "job", "--timeout", "0s"), ("take", "sales/")])
def test_without_a_server_at_the_start_the_exit_code_is_8(cli, command):
    cli.system.answers[Verb.KV_GRANT] = errors.UnreachableError("connection refused")
    assert cli.run("kv", *command, "--", "true").exit == 8
    assert [ask.patient for ask in cli.system.asks] == [True]


def test_ctrl_c_while_waiting_leaves_the_queue(cli):
    older = Item(key="/kv/job/3", create_revision=40, lease=3)
    cli.system.answers |= {Verb.KV_TXN: PUT, Verb.KV_GET: kv.Ranged(revision=50, items=(older, OWN))}
    cli.system.answers[Verb.KV_WATCH] = KeyboardInterrupt()
    assert cli.run("kv", "lock", "job", "--", "false").exit == 130
    assert cli.system.requests[-1][0] == Verb.KV_REVOKE


# --- conditions -------------------------------------------------------------------------------------------------------


def test_a_put_under_a_condition_changes_nothing_where_it_does_not_hold(cli: terminal.Terminal) -> None:
    done = cli.run("kv", "put", "k", "v", "--if-absent")
    assert (done.exit, "revision 42" in done.stderr) == (4, True)
    request = cli.system.request(Verb.KV_TXN)
    assert (request.compare[0].target, request.compare[0].number) == ("mod", 0)
    cli.system.answers[Verb.KV_TXN] = PUT
    assert cli.run("kv", "put", "k", "--if-revision", "9", stdin=b"\xff").out == "revision 45\n"
    request = cli.system.request(Verb.KV_TXN)
    assert (request.encoding, request.compare[0].number, request.success[0].value) == ("base64", 9, "/w==")
    assert cli.run("kv", "put", "k", "v", "--if-absent", "--if-revision", "9").exit == 64


def test_the_exit_code_gives_the_branch_of_a_transaction_only_on_request(
    cli: terminal.Terminal,
) -> None:
    request = b'{"failure": [{"op": "get", "key": "a"}]}'
    assert cli.run("kv", "txn", stdin=request).exit == 0
    assert cli.run("kv", "txn", "--detailed-exitcode", stdin=request).exit == 2
    cli.system.answers[Verb.KV_TXN] = PUT
    assert cli.run("kv", "txn", "--detailed-exitcode", stdin=request).exit == 0


# --- export and import ------------------------------------------------------------------------------------------------


def test_exported_keys_are_imported_byte_for_byte(cli: terminal.Terminal, tmp_path: pathlib.Path) -> None:
    pairs = {b"/kv/a": b"1\r\n", b"/kv/\xff": b"\0\xfe", "/kv/é".encode(): "ü\u2028".encode()}
    items = [Item(key=coded(key), value=coded(value), encoding="base64") for key, value in pairs.items()]
    leased = Item(key=coded(b"/kv/l"), encoding="base64", lease=7)
    cli.system.answers[Verb.KV_GET] = [
        kv.Ranged(revision=9, items=(*items[:2], leased), more=True),
        kv.Ranged(revision=9, items=(items[2],)),
    ]
    file = tmp_path / "keys"
    file.write_bytes(cli.written("kv", "export"))
    assert cli.system.request(Verb.KV_GET).after == leased.name
    absent = tuple(kv.Response(op="get") for _ in pairs)
    cli.system.answers[Verb.KV_TXN] = kv.Done(revision=9, responses=absent)
    done = cli.run("kv", "import", str(file))
    assert (done.exit, "3 new, 0 to be overwritten" in done.stderr) == (0, True)
    put = cli.system.request(Verb.KV_STAGE)
    assert {one.key: one.value for one in put.writes} == {coded(key): coded(pairs[key]) for key in pairs}
    assert {one.revision for one in put.writes} == {0}


@pytest.mark.parametrize(
    ("key", "code", "expected_text"),
    [("/config/a", 9, "line 2 is not below /kv/"), ("k" * 1021, 3, "line 2 is too long: 1025 bytes")],
)
def test_a_key_that_mic_would_refuse_is_refused_before_the_others_are_written(
    cli: terminal.Terminal, key: str, code: int, expected_text: str
) -> None:
    done = cli.run(
        "kv",
        "import",
        "--yes",
        stdin=json.dumps({"key": "a"}).encode() + b"\n" + json.dumps({"key": key}).encode(),
    )
    assert (done.exit, expected_text in done.stderr) == (code, True), done.stderr
    assert not cli.system.requests


def test_an_import_names_what_it_would_overwrite_and_asks(cli: terminal.Terminal) -> None:
    lines = b'\xef\xbb\xbf{"key": "a", "value": "1"}\r\n\r\n{"key": "b", "value": "2"}\r\n'
    found = [Item(key="/kv/a", value="1", mod_revision=3), Item(key="/kv/b", value="old", mod_revision=4)]
    looked = kv.Done(revision=9, responses=tuple(kv.Response(op="get", items=(one,)) for one in found))
    cli.system.answers |= {Verb.KV_TXN: looked, Verb.KV_STAGE: [fake_mic_kv.written(10), fake_mic_kv.CONFLICT]}
    result = cli.run("kv", "import", stdin=lines)
    assert (result.exit, "0 new, 1 to be overwritten, 1 unchanged\n  b\n" in result.stderr) == (64, True)
    assert cli.run("kv", "import", "--dry-run", stdin=lines).exit == 0
    assert Verb.KV_STAGE not in dict(cli.system.requests)
    assert cli.run("kv", "import", "--yes", stdin=lines).exit == 0
    put = cli.system.request(Verb.KV_STAGE)
    assert [(one.key, one.revision) for one in put.writes] == [(coded(b"/kv/b"), 4)]
    changed = cli.run("kv", "import", "--yes", stdin=lines)
    assert (changed.exit, "changed a key during the import" in changed.stderr) == (4, True)


@pytest.mark.parametrize(
    ("data", "expected_text"),
    [
        (b'{"key": "a"}\nnothing\n', "line 2"),
        (b"n: 1\n", "line 1 of the file is invalid: it is not a JSON object"),
        (b'{"key": "a"}\n{"key": "a"}\n', "line 2 of the file repeats the key"),
        (b'{"key": "a"}\n{"key": "/kv/a"}\n', "line 2 of the file repeats the key"),
        (
            b'{"key": "_", "encoding": "base64"}',
            "line 1 of the file is invalid: its key or value is not base64",
        ),
        (b'{"key": "/kv/"}', "empty key"),
        (b'{"key": ""}', "empty key"),
        (b'{"key": "a", "value": "\xff"}', "UTF-8"),
        (b'{"key": "a", "value": "' + b"v" * (limits.STORE_VALUE_BYTES + 1) + b'"}', "too large"),
    ],
)
def test_the_whole_file_is_checked_before_any_request(cli: terminal.Terminal, data: bytes, expected_text: str) -> None:
    done = cli.run("kv", "import", stdin=data)
    assert done.exit == 64
    assert expected_text in done.stderr, done.stderr
    assert not cli.system.requests


def test_a_signal_that_arrives_while_a_command_starts_is_forwarded(monkeypatch):
    spawn = user_command.spawn

    def spawn_and_signal(*arguments, **options):
        process = spawn(*arguments, **options)
        signal.raise_signal(signal.SIGTERM)
        return process

    monkeypatch.setattr(user_command, "spawn", spawn_and_signal)
    starting = user_command.start(["sleep", "600"], os.environ)
    with kv_programs.start_forwarding_signals(starting, terminal=False) as (command, received):
        assert (command.wait(), received) == (-signal.SIGTERM, [signal.SIGTERM])


COUNTING = """if True:
    import os, signal, subprocess, sys
    number = int(sys.argv[1])
    child = subprocess.Popen(["sleep", "600"])
    signal.pthread_sigmask(signal.SIG_BLOCK, {number})
    os.kill(os.getppid(), number)
    sender = signal.sigwaitinfo({number}).si_pid
    is_untouched = child.poll() is None
    child.kill()
    sys.exit(7 if is_untouched and sender == os.getppid() else 1)
"""


@pytest.mark.parametrize("number", kv_programs.RELAYED, ids=lambda number: number.name)
def test_a_control_signal_reaches_only_the_main_process_and_is_no_stop(number, monkeypatch):
    monkeypatch.setattr(user_command, "_shares_foreground", lambda _pid: False)  # pytest may run on a terminal
    starting = user_command.start([sys.executable, "-S", "-c", COUNTING, str(number.value)], os.environ)
    with kv_programs.start_forwarding_signals(starting, terminal=False) as (command, received):
        assert (command.wait(), received, command.stopping) == (7, [], False)


ON_A_TERMINAL = """if True:
    import fcntl, os, sys, termios
    from tiercast_cli.keys import kv_programs, user_command
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)
    starting = user_command.start([sys.executable, "-S", "-c", sys.argv[1]], os.environ)
    with kv_programs.start_forwarding_signals(starting, terminal=True) as (command, _):
        print("wrapper", flush=True)
        sys.exit(command.wait())
"""
LISTENING = """if True:
    import signal
    numbers = {signal.SIGQUIT, signal.SIGWINCH, signal.SIGTTIN}
    signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
    print("program", flush=True)
    for _ in range(3):
        print(signal.Signals(signal.sigwait(numbers)).name, flush=True)
    print(len(signal.sigpending()))
"""


def test_a_signal_from_the_terminal_arrives_once():
    keyboard, device = os.openpty()
    argv = [sys.executable, "-c", ON_A_TERMINAL, LISTENING]
    with subprocess.Popen(argv, stdin=device, stdout=subprocess.PIPE, text=True, start_new_session=True) as wrapper:
        assert {wrapper.stdout.readline(), wrapper.stdout.readline()} == {"wrapper\n", "program\n"}
        with conditions.frozen(wrapper.pid):  # a copy from the wrapper could otherwise merge with the original
            os.write(keyboard, b"\x1c")
            assert wrapper.stdout.readline() == "SIGQUIT\n"
            termios.tcsetwinsize(keyboard, (40, 100))
            assert wrapper.stdout.readline() == "SIGWINCH\n"
        wrapper.send_signal(signal.SIGTTIN)
        assert (wrapper.stdout.read().split(), wrapper.wait()) == (["SIGTTIN", "0"], 0)
    os.close(keyboard)
    os.close(device)


def test_an_entry_is_processed_again_if_its_command_exits_with_0_after_sigquit(cli, tmp_path, monkeypatch):
    monkeypatch.setattr(user_command, "_shares_foreground", lambda _pid: False)
    entry = kv.Taken(item=Item(key="/kv/sales/1"), id="1")
    cli.system.answers[Verb.KV_TAKE] = [entry, entry, kv.Taken()]
    mark = tmp_path / "once"
    once = f"test -e {mark} && exit; : >{mark}; trap 'exit 0' QUIT; kill -QUIT $PPID; while :; do sleep 0.05; done"
    assert cli.run("kv", "take", "sales/", "--", "sh", "-c", once).exit == 0
    assert [request.done for verb, request in cli.system.requests if verb == Verb.KV_TAKE][:3] == [
        "",
        "",
        "/kv/sales/1",
    ]


def test_the_wrapper_is_suspended_together_with_its_program():
    program = "import sys; print('program', flush=True); sys.stdin.readline()"
    wrapping = "\n".join(line for line in ON_A_TERMINAL.splitlines() if "TIOCSCTTY" not in line)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, "-c", wrapping, program], process_group=0, **pipes) as wrapper:
        assert {wrapper.stdout.readline(), wrapper.stdout.readline()} == {"wrapper\n", "program\n"}
        wrapper.send_signal(signal.SIGTTIN)
        assert os.WSTOPSIG(os.waitpid(wrapper.pid, os.WUNTRACED)[1]) == signal.SIGTTIN
        os.killpg(wrapper.pid, signal.SIGCONT)
    assert wrapper.returncode == 0


def test_the_key_of_a_lock_is_due_for_a_check_at_the_first_renewal(cli):
    with leases.Lease(transport.Transport(cli.system, 0.0), 30.0) as lease:
        lease.guard("job/7", 45)
        assert lease._check_due <= lease._next_renewal_at


@pytest.mark.parametrize("verb", [Verb.KV_GRANT, Verb.KV_TXN])
@pytest.mark.parametrize(("code", "status"), [("lost", 8), ("timed_out", 6)])
def test_a_lock_whose_request_the_web_role_gives_up_exits_with_the_code_of_that_response(cli, verb, code, status):
    cli.system.answers[verb] = base.Problem(code, "the coordinator has not responded")
    assert cli.run("kv", "lock", "job", "--timeout", "3s", "--", "true").exit == status
