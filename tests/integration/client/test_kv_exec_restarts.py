"""How `kv exec --restart` stops its program, tries new values and reports the result, with a real coordinator."""

import contextlib
import itertools
import json
import os
import signal
import subprocess
import sys
import termios

import pytest

from tests.support import conditions, direct_world, terminal
from tiercast.api import base, readers, secrets
from tiercast_cli.console import exits

pytestmark = pytest.mark.integration
FOLDERS = (f"till{number}/" for number in itertools.count())
COMMAND = """if True:
    import fcntl, os, sys, termios
    from tiercast_cli import main
    from tiercast_cli.keys.settings import program_runs
    from tiercast_core.settings import settings_fallback
    from tiercast.common import backoff, limits
    from tiercast.settings import reports, sources
    if os.isatty(0):
        fcntl.ioctl(0, termios.TIOCSCTTY, 0)
    program_runs.STARTUP_S = program_runs.CHECK_PAUSE_S = settings_fallback.SETTLE_S = settings_fallback.MARGIN_S = 0.05
    program_runs.RECHECK_S = 0.05
    program_runs._POLL_S = float(os.environ.get("POLL_S", program_runs._POLL_S))
    program_runs.random.uniform = max
    limits.PROBATION_S = float(os.environ.get("PROBATION_S", 3600))
    if "MARGIN_S" in os.environ:
        backoff.slow_start_s = lambda longest_s: 2 * longest_s + float(os.environ["MARGIN_S"])
    reports.EXIT_S, sources.SECRETS_S = 60, 0.1
    main.main()
"""
SERVER = """echo $URL
case $URL in good*) touch ready-$URL;; hangs) ;; *) until [ -e crash ]; do sleep 0.05; done; exit 9;; esac
exec sleep 600"""
READY = ("--ready", "sh -c 'test -e ready-$URL'")
OUTAGE = {"TIERCAST_SERVER": "https://127.0.0.1:1"}
LOGIN = ("sh", "-c", "echo $URL $PASSWORD; [ $URL != wrong ] && exec sleep 600")


@pytest.fixture(scope="module")
def system(tmp_path_factory):
    with direct_world.running(tmp_path_factory.mktemp("restarts")) as running:
        yield running


class Till:
    """A folder with the key `url`, and the commands that read it."""

    def __init__(self, system, client, directory, stack):
        self.system, self.client, self.directory, self.stack = system, client, directory, stack
        self.folder, self.revisions = next(FOLDERS), [0]

    def put(self, url):
        self.revisions.append(self.client.put(f"{self.folder}url", url))
        return self.revisions[-1]

    def start(self, *options, program=("sh", "-c", SERVER), stdin=subprocess.DEVNULL, mode=("--restart",), **variables):
        system = self.system
        login = {
            "TIERCAST_SERVER": system.url,
            "TIERCAST_CA": str(system.ca),
            "TIERCAST_TOKEN": system.world.token.text,
        }
        words = ["kv", "exec", self.folder, "--env-prefix=", *mode, *options, "--", *program]
        process = subprocess.Popen(
            [sys.executable, "-c", COMMAND, *words], env=os.environ | login | variables, cwd=self.directory, text=True,
            stdin=stdin, stdout=subprocess.PIPE, stderr=subprocess.PIPE, start_new_session=True,
        )  # fmt: skip
        self.stack.enter_context(process)
        self.stack.callback(process.terminate)
        return process

    def listed(self):
        """Return the reports. A report has the revision of a read, which other writes to the store advance too, so
        each revision is replaced by that of the put whose value was read.
        """
        found = self.system.request(base.Verb.KV_READERS, readers.ListReaders(prefix=self.folder))["readers"]
        for report, field in itertools.product(found, ("revision", "rejected")):
            if field in report:
                report[field] = max(one for one in self.revisions if one <= report[field])
        return found

    def await_report(self, **fields):
        def check():
            found[:] = self.listed()
            return len(found) == 1 and fields.items() <= found[0].items()

        found = []
        conditions.until(check, lambda: f"the report has {fields}, not {found}")
        return found[0]

    def rotate(self, password):
        self.system.request(base.Verb.SECRET_PUT, secrets.Put(name=f"{self.folder}password", value=password.encode()))

    def cached(self):
        return json.loads((self.directory / "cache").read_text())["keys"]["url"]


@pytest.fixture
def till(system, tmp_path):
    with contextlib.closing(system.client()) as client, contextlib.ExitStack() as stack:
        yield Till(system, client, tmp_path, stack)


def read_lines(process, count):
    return [process.stdout.readline().strip() for _ in range(count)]


@pytest.mark.parametrize("options", [(), ("--cache", "cache")], ids=["from memory", "with a cache"])
def test_a_program_that_fails_twice_after_a_restart_returns_to_the_last_good_values(till, options):
    good = till.put("good")
    process = till.start(*options)
    till.await_report(state="current")
    wrong = till.put("wrong")
    till.await_report(state="current", revision=wrong)
    (till.directory / "crash").touch()
    assert read_lines(process, 4) == ["good", "wrong", "wrong", "good"]
    assert "code 9" in till.await_report(state="rejected", revision=good, rejected=wrong)["reason"]
    assert not options or till.cached() == "good"
    till.await_report(state="current", revision=till.put("good-2"), pid=process.pid)


def test_without_ready_the_exit_code_0_ends_the_command_also_after_a_restart(till):
    till.put("good")
    process = till.start(program=("sh", "-c", "echo $URL; [ $URL = done ] || exec sleep 600"))
    assert read_lines(process, 1) == ["good"]
    till.await_report(state="current")
    till.put("done")
    assert (process.wait(), read_lines(process, 2)) == (0, ["done", ""])


def test_values_that_were_cached_only_for_lack_of_others_are_rejected_at_each_start(till):
    till.put("wrong")
    (till.directory / "crash").touch()
    for _ in range(2):
        process = till.start("--cache", "cache")
        assert (process.wait(), till.folder in process.stderr.read(), till.cached()) == (9, True, "wrong")


def test_the_cache_takes_values_that_have_lasted_and_a_later_failure_is_no_rejection(till):
    till.put("good")
    process = till.start("--cache", "cache", PROBATION_S="0")
    till.await_report(state="current")
    till.put("lasting")
    conditions.until(lambda: till.cached() == "lasting")
    (till.directory / "crash").touch()
    assert process.wait() == 9
    again = till.start("--cache", "cache")
    assert (again.wait(), again.stderr.read()) == (9, "")
    conditions.until(lambda: not till.listed())


def test_with_ready_the_program_returns_to_the_last_good_values_also_after_a_fresh_start(till):
    good = till.put("good")
    process = till.start("--cache", "cache", *READY)
    till.await_report(state="current")
    wrong = till.put("wrong")
    assert read_lines(process, 2) == ["good", "wrong"]
    till.await_report(state="waiting", revision=good)
    (till.directory / "crash").touch()
    till.await_report(state="rejected", revision=good, rejected=wrong)
    process.terminate()
    assert (read_lines(process, 3), process.wait()) == (["wrong", "good", ""], 143)
    process = till.start("--cache", "cache", *READY)
    assert read_lines(process, 3) == ["wrong", "wrong", "good"]
    till.await_report(state="rejected", revision=good, pid=process.pid)
    till.await_report(state="current", revision=till.put("good-2"))
    assert till.cached() == "good"


def test_with_ready_a_program_that_has_failed_once_says_so_until_its_second_attempt_has_worked(till):
    till.put("good")
    script = "echo $URL; [ $URL = unlucky ] && mkdir failed && exit 9; exec sleep 600"
    (till.directory / "ready-good").touch()
    process = till.start("--ready-timeout", "10m", *READY, program=("sh", "-c", script))
    till.await_report(state="current")
    unlucky = till.put("unlucky")
    assert read_lines(process, 3) == ["good", "unlucky", "unlucky"]
    conditions.until(lambda: "code 9" in str(till.listed()))
    till.await_report(state="waiting", revision=0, rejected=0, restarts=True)
    (till.directory / "ready-unlucky").touch()
    till.await_report(state="current", revision=unlucky, reason="")


def test_without_ready_a_run_that_succeeds_proves_its_values(till):
    for url, code, cached in (("one", 0, "one"), ("two", 0, "two"), ("three", 1, "two")):
        till.put(url)
        process = till.start("--cache", "cache", program=("sh", "-c", f"exit {code}"))
        assert (process.wait(), till.cached()) == (code, cached)


def test_the_cache_forgets_withdrawn_values_even_if_the_next_run_fails(till):
    for url, code in (("good", 0), ("withdrawn", 0), ("good", 1)):
        till.put(url)
        assert till.start("--cache", "cache", program=("sh", "-c", f"exit {code}")).wait() == code
        assert till.cached() == url
    assert "withdrawn" not in (till.directory / "cache").read_text()


def test_the_cache_returns_to_the_earlier_values_and_their_revision_although_another_key_has_changed(till):
    revisions = []
    for url in ("good", "withdrawn"):
        revisions.append(till.put(url))
        assert till.start("--cache", "cache", program=("true",)).wait() == 0
    till.client.put(f"{till.folder}price", "666")
    till.put("good")
    assert till.start("--cache", "cache", program=("false",)).wait() == 1
    cached = json.loads((till.directory / "cache").read_text())
    assert (till.cached(), len(cached["keys"])) == ("good", 1)
    assert revisions[0] <= cached["revision"] < revisions[1]


def test_a_program_that_twice_stops_being_ready_without_exiting_has_rejected_the_values(till):
    good, ready = till.put("good"), till.directory / "ready-hangs"
    till.client.put("elsewhere", "")  # the coordinator's event log can be written at this moment too
    process = till.start("--cache", "cache", "--ready-timeout", "10m", *READY)
    till.await_report(state="current")
    wrong = till.put("hangs")
    assert read_lines(process, 1) == ["good"]
    for _ in range(2):
        assert read_lines(process, 1) == ["hangs"]
        ready.touch()
        till.await_report(state="current", revision=wrong)
        ready.unlink()
        conditions.until(lambda: "no longer ready" in str(till.listed()))
    till.await_report(state="rejected", revision=good, rejected=wrong)
    assert (read_lines(process, 1), till.cached()) == (["good"], "good")


def test_a_program_without_other_values_is_restarted_if_it_stops_being_ready(till):
    till.put("good")
    process = till.start(*READY)
    till.await_report(state="current")
    (till.directory / "ready-good").unlink()
    assert (read_lines(process, 2), "no longer ready" in process.stderr.readline()) == (["good", "good"], True)


def test_a_program_that_does_not_become_ready_is_started_with_the_last_good_values(till):
    good = till.put("good")
    till.start("--ready-timeout", "2s", *READY)
    till.await_report(state="current")
    till.put("hangs")
    assert "not ready" in till.await_report(state="rejected", revision=good)["reason"]


def test_the_cache_keeps_the_longest_start_from_which_the_timeout_follows(till):
    till.put("good")
    process = till.start("--cache", "cache", *READY)
    till.await_report(state="current")
    process.terminate()
    process.wait()
    longest_s = json.loads((till.directory / "cache").read_text())["longest_start"]["seconds"]
    till.put("hangs")
    till.start("--cache", "cache", *READY)
    till.await_report(state="waiting", ready_timeout_s=2 * longest_s + 30)


LISTENS = """if True:
    import os, socket, time
    server = os.environ["URL"] != "hangs" and socket.create_server(("127.0.0.1", 0))
    print(os.environ["URL"], flush=True)
    time.sleep(600)
"""


def test_without_ready_a_program_that_has_listened_must_listen_again_on_any_port(till):
    till.put("good")
    process = till.start(program=("sh", "-c", '"$@"; exit', "sh", sys.executable, "-S", "-c", LISTENS), MARGIN_S="2")
    assert read_lines(process, 1) == ["good"]
    till.await_report(state="current")
    till.await_report(state="current", revision=(good := till.put("good-2")))
    till.put("hangs")
    assert "listens on none" in till.await_report(state="rejected", revision=good)["reason"]


@pytest.mark.parametrize("options", [(), READY], ids=["without a check", "with a check"])
def test_a_program_that_fails_with_all_values_ends_the_command_with_its_exit_code(till, options):
    till.put("good")
    program = ("sh", "-c", "echo $URL; test -e ready-good && exit 7; touch ready-good; exec sleep 600")
    process = till.start(*options, program=program)
    conditions.until((till.directory / "ready-good").exists)
    till.await_report(state="current")
    newest = till.put("other")
    assert (process.wait(), read_lines(process, 5)) == (7, ["good", "other", "other", "good", ""])
    assert "older settings too" in till.await_report(state="rejected", rejected=newest)["reason"]


def test_a_program_starts_during_an_outage_with_its_cached_secret(till):
    till.put("good")
    till.rotate("correct horse")
    options = ("--secrets", till.folder, "--cache", "cache", "--secret-cache", "secrets")
    for outage in ({}, OUTAGE):
        process = till.start(*options, program=("printenv", "URL", "PASSWORD"), **outage)
        assert (process.stdout.read(), process.wait()) == ("good\ncorrect horse\n", 0)
    assert (till.directory / "secrets").stat().st_mode & 0o777 == 0o600
    assert "horse" not in (till.directory / "cache").read_text()


def test_a_rotation_does_not_retry_rejected_keys_and_outlasts_a_power_cut(till):
    good, options = till.put("good"), ("--secrets", till.folder, "--secret-cache", "cache")
    till.rotate("one")
    process = till.start(*options, program=LOGIN)
    till.await_report(state="current")
    wrong = till.put("wrong")
    assert read_lines(process, 4) == ["good one", "wrong one", "wrong one", "good one"]
    till.await_report(state="rejected", revision=good)
    till.rotate("two")
    assert read_lines(process, 1) == ["good two"]
    conditions.until(
        lambda: not till.system.request(base.Verb.SECRET_STATUS, secrets.Query())["programs"]["unconfirmed"]
    )
    till.await_report(state="rejected", revision=good, rejected=wrong)
    process.kill()
    assert read_lines(till.start(*options, program=LOGIN, **OUTAGE), 1) == ["good two"]


def test_after_a_power_cut_a_service_returns_to_the_values_that_it_ran_last(till):
    till.put("good")
    process = till.start("--cache", "cache", program=LOGIN)
    till.await_report(state="current")
    till.await_report(state="current", revision=till.put("cheaper"))
    process.kill()
    till.put("wrong")
    assert read_lines(till.start("--cache", "cache", program=LOGIN), 3) == ["wrong", "wrong", "cheaper"]


def test_a_new_replica_without_a_cache_returns_to_the_values_that_the_others_keep(till):
    good = till.put("good")
    till.start(program=LOGIN)
    till.await_report(state="current")
    till.put("wrong")
    till.await_report(state="rejected", revision=good)
    assert read_lines(till.start(program=LOGIN), 3) == ["wrong", "wrong", "good"]
    conditions.until(lambda: [(one["state"], one["revision"]) for one in till.listed()] == [("rejected", good)] * 2)


def test_a_rotation_reaches_a_replica_that_has_not_tried_the_rejected_keys(till, monkeypatch):
    for name in ("PROOF_S", "ASK_S"):
        monkeypatch.setattr(f"tiercast_core.propagation.keys.turns.{name}", 0.1)
    good = till.put("good")
    till.rotate("one")
    replicas = [till.start("--secrets", till.folder, program=LOGIN) for _ in range(2)]
    conditions.until(lambda: [one["state"] for one in till.listed()] == ["current"] * 2)
    till.put("wrong")
    conditions.until(lambda: [(one["state"], one["revision"]) for one in till.listed()] == [("rejected", good)] * 2)
    till.rotate("two")
    starts = [line for one in replicas for line in iter(one.stdout.readline, "good two\n")]
    assert sorted(starts) == ["good one\n"] * 3 + ["wrong one\n"] * 2


def test_a_batch_job_that_fails_is_not_repeated_with_earlier_values(till):
    for url, code in (("one", 0), ("two", 1), ("three", 1)):
        till.put(url)
        process = till.start("--cache", "cache", program=("sh", "-c", f"echo $URL; sleep 0.5; exit {code}"))
        assert (process.stdout.read(), process.wait()) == (f"{url}\n", code)


@pytest.mark.parametrize("has_secrets", [False, True])
def test_a_one_off_command_keeps_the_good_values_and_saves_its_own_separately(till, has_secrets):
    options = ("--secrets", till.folder, "--secret-cache", "cache") if has_secrets else ("--cache", "cache")

    def run(mode=(), **variables):
        return till.start(*options, program=("printenv", "URL"), mode=mode, **variables).stdout.read().strip()

    for url in ("first", "second"):
        till.put(url)
        assert (run(), till.cached()) == (url, url)
    till.put("good")
    assert run(["--restart"]) == "good"
    till.put("wrong")
    assert (run(), till.cached(), run(**OUTAGE), run(["--restart"], **OUTAGE)) == ("wrong", "good", "wrong", "good")


WORKER = """if True:
    import os, signal, subprocess, sys
    job = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    print(os.environ["URL"], flush=True)
    signal.sigwait({signal.SIGTERM})
    try:
        job.wait(0.3)
    except subprocess.TimeoutExpired:
        job.communicate()
    print("job", job.returncode, flush=True)
"""


@pytest.mark.parametrize("script", [(), ("sh", "-c", '"$@"; exit', "sh")], ids=["directly", "behind a script"])
def test_with_the_scope_main_a_worker_finishes_its_job(till, script):
    till.put("one")
    options = ("--stop-scope", "main", "--stop-timeout", "10m")
    process = till.start(*options, program=(*script, sys.executable, "-S", "-c", WORKER))
    assert read_lines(process, 1) == ["one"]
    till.put("two")
    assert read_lines(process, 2) == ["job 0", "two"]
    process.terminate()
    assert read_lines(process, 2) == ["job 0", ""]


def test_new_values_restart_the_program_without_polling(till):
    till.put("good")
    process = till.start(POLL_S="3600")
    till.stack.callback(process.kill)
    assert read_lines(process, 1) == ["good"]
    till.put("good-2")
    assert read_lines(process, 1) == ["good-2"]


def test_a_program_is_killed_after_its_stop_timeout(till):
    till.put("one")
    process = till.start("--stop-timeout", "0.1s", program=("sh", "-c", "trap '' TERM; echo $URL; exec sleep 600"))
    assert read_lines(process, 1) == ["one"]
    till.put("two")
    assert read_lines(process, 1) == ["two"]
    process.terminate()
    assert process.wait() == 137


def test_spread_delays_the_restart_and_the_acknowledgement(till):
    good = till.put("good")
    process = till.start("--spread", "1h")
    till.await_report(state="current")
    till.put("good-2")
    conditions.until(lambda: "--spread" in str(till.listed()))
    assert till.listed()[0]["revision"] == good
    process.terminate()
    assert read_lines(process, 2) == ["good", ""]


LISTENER = """if True:
    import signal
    numbers = {signal.SIGINT, signal.SIGQUIT, signal.SIGWINCH, signal.SIGTERM}
    print(len(signal.pthread_sigmask(signal.SIG_BLOCK, numbers)), flush=True)
    while (number := signal.sigwait(numbers)) != signal.SIGTERM:
        print(signal.Signals(number).name, flush=True)
"""


def test_on_a_terminal_the_program_gets_the_signals_of_other_processes_too(till):
    till.put("good")
    keyboard, device = os.openpty()
    till.stack.callback(os.close, keyboard)
    till.stack.callback(os.close, device)
    process = till.start(program=(sys.executable, "-S", "-c", LISTENER), stdin=device)
    assert read_lines(process, 1) == ["0"]
    for number in (signal.SIGQUIT, signal.SIGWINCH, signal.SIGINT):
        process.send_signal(number)
        assert read_lines(process, 1) == [number.name]
    with conditions.frozen(process.pid):  # a copy from the command could otherwise merge with the original
        os.write(keyboard, b"\x03")
        assert read_lines(process, 1) == ["SIGINT"]
        termios.tcsetwinsize(keyboard, (40, 100))
        assert read_lines(process, 1) == ["SIGWINCH"]
    process.send_signal(signal.SIGQUIT)
    assert read_lines(process, 1) == ["SIGQUIT"]
    process.terminate()
    assert (process.stdout.read(), process.wait()) == ("", 0)


@pytest.mark.parametrize(
    "options",
    [
        "--ready true",
        "--spread 0s",
        "--stop-scope all",
        "--restart --ready-timeout 5s",
        "--restart --ready true --ready-timeout 0s",
        "--restart --ready no-such-check",
        "--restart --ready=",
        "--secret-cache file --local",
    ],
)
def test_options_that_cannot_have_their_effect_are_rejected(tmp_path, options):
    done = terminal.Terminal(tmp_path).run("kv", "exec", "till/", *options.split(), "--", "false")
    assert (done.exit, "--" in done.stderr) == (exits.Exit.USAGE, True)
