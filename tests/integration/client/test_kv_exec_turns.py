"""Replicas under `kv exec --restart`, with a real coordinator. A replica becomes ready when the test opens its gate."""

import contextlib
import http.client
import itertools
import os
import shlex
import signal
import subprocess
import sys

import pytest

from bench import ports
from coordinator.keys import followers
from tests.support import conditions, direct_world, terminal
from tiercast.api import base, readers, secrets
from tiercast_cli.console import exits
from tiercast_cli.keys.settings import program_turns

pytestmark = pytest.mark.integration
FOLDERS = (f"web{number}/" for number in itertools.count())
COMMAND = """if True:
    from tiercast_cli import main
    from tiercast_cli.keys.settings import program_runs
    from tiercast_core.settings import settings_fallback
    from tiercast.common import limits
    from tiercast.settings import reports, sources
    program_runs.STARTUP_S = program_runs.CHECK_PAUSE_S = settings_fallback.SETTLE_S = 0.05
    program_runs.UNCHECKED_S, reports.EXIT_S = 1, 60
    program_runs.RECHECK_S, program_runs.RECHECKS, sources.SECRETS_S = 0.2, 1, 0.2
    limits.PROBATION_S = %r
    main.main()
"""
SERVER = """trap 'rm -f up-$NAME; exit' TERM
echo $NAME $URL$PASSWORD >> starts
[ $URL != wrong ] || exit 9
until [ -e gate-$URL$PASSWORD ]; do sleep 0.05; done
touch up-$NAME
sleep 600 & wait"""


@pytest.fixture(scope="module")
def system(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch, direct_world.running(tmp_path_factory.mktemp("turns")) as running:
        for name, seconds in {"PROOF_S": 0.1, "ASK_S": 0.1, "REPORT_S": 0.3}.items():
            patch.setattr(f"tiercast_core.propagation.keys.turns.{name}", seconds)
        yield running


class Service:
    def __init__(self, system, client, directory, stack):
        self.system, self.client, self.directory, self.stack = system, client, directory, stack
        self.folder, self.processes = next(FOLDERS), {}

    def put(self, url):
        return self.client.put(f"{self.folder}url", url)

    def open_gate(self, values):
        (self.directory / f"gate-{values}").touch()

    def start(self, names, *options, **more):
        system, scopes = self.system, (f"kv:{self.folder}:r", f"reveal:{self.folder}")
        token = system.new_token(self.folder[:-1], scopes=scopes)
        self.login = {"TIERCAST_SERVER": system.url, "TIERCAST_CA": str(system.ca), "TIERCAST_TOKEN": token}
        self.put("good")
        self.open_gate("good")
        for name in names:
            self.launch(name, *options, **more)
        self.await_readers(*["current"] * len(names))

    def launch(self, name, *options, probation_s=3600, has_check=True):
        words = [self.folder, "--env-prefix=", "--restart", *["--ready", f"test -e up-{name}"] * has_check]
        self.processes[name] = process = subprocess.Popen(
            [sys.executable, "-c", COMMAND % probation_s, "kv", "exec", *words, *options, "--", "sh", "-c", SERVER],
            env=os.environ | self.login | {"NAME": name, "TIERCAST_QUICK_READINESS": "0"}, cwd=self.directory,
            text=True, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE,
        )  # fmt: skip
        self.stack.enter_context(process)
        self.stack.callback(process.terminate)
        return process

    def await_readers(self, *texts):
        """Wait until each text is in the state or in the explanation of another reader, and return these readers."""

        def describe(one):
            return f"{one['state']}: {one['reason']}{one['postponed']}"

        def match():
            found[:] = self.system.request(base.Verb.KV_READERS, readers.ListReaders(prefix=self.folder))["readers"]
            orders = itertools.permutations(found) if len(found) == len(texts) else ()
            return next(
                (order for order in orders if all(map(str.__contains__, map(describe, order), texts, strict=False))),
                None,
            )

        found = []
        return conditions.until(match, lambda: f"the readers are {texts}, not {found}")

    def starts_with(self, values):
        lines = (self.directory / "starts").read_text().splitlines()
        return [name for name, used in map(str.split, lines) if used == values]


@pytest.fixture
def service(system, tmp_path):
    with contextlib.closing(system.client()) as client, contextlib.ExitStack() as stack:
        yield Service(system, client, tmp_path, stack)


def test_one_replica_tries_new_keys_or_a_rotated_secret_and_the_others_follow(service):
    def rotate(password):
        service.system.request(base.Verb.SECRET_PUT, secrets.Put(name=f"{service.folder}password", value=password))

    rotate(b"-1")
    service.open_gate("good-1")
    service.start("abc", "--secrets", service.folder, "--ready-timeout", "10m")
    for change, values in ((lambda: service.put("new"), "new-1"), (lambda: rotate(b"-2"), "new-2")):
        change()
        *queued, first = service.await_readers("after the restart of", "after the restart of", "waiting")
        assert all(one["awaits_turn"] and f"(pid {first['pid']})" in one["postponed"] for one in queued)
        assert (first["awaits_turn"], first["ready_timeout_s"]) == (False, 600)
        conditions.until(lambda values=values: service.starts_with(values))
        assert (len(service.starts_with(values)), len(list(service.directory.glob("up-*")))) == (1, 2)
        service.open_gate(values)
        service.await_readers("current", "current", "current")
        assert sorted(service.starts_with(values)) == list("abc")


def test_a_replica_reports_the_key_that_its_inherited_variable_overrides(service):
    service.start("a")
    written = service.client.put(f"{service.folder}name", "another")
    (found,) = conditions.until(lambda: [one for one in service.await_readers("current") if "overridden" in one])
    assert (found["overridden"], service.starts_with("good")) == ([["name", written]], ["a"])


def test_the_others_do_not_try_what_the_first_replica_has_rejected(service):
    service.start("abc")
    service.put("wrong")
    first, *others = service.await_readers("rejected: the program exited", "rejected: not tried", "rejected: not tried")
    assert all(one["awaits_turn"] and f"(pid {first['pid']}) has rejected" in one["reason"] for one in others)
    conditions.until(lambda: len(service.starts_with("good")) == 4)
    service.put("good")
    service.await_readers("current", "current", "current")
    assert service.starts_with("wrong") == service.starts_with("good")[3:] * 2


def test_a_replica_that_is_down_needs_no_turn_and_keeps_the_last_ready_one_up(service):
    service.start("ab", probation_s=0)
    (service.directory / "up-a").unlink()
    conditions.until(lambda: any(turn.ready_s is None for turn in reported_turns(service)))
    service.put("new")
    conditions.until(lambda: service.starts_with("new"))
    service.await_readers("its turn comes after", "waiting")
    assert service.starts_with("new") == ["a"]
    service.processes["a"].terminate()
    conditions.until(lambda: service.starts_with("new") == ["a", "b"])


def test_replicas_without_a_check_take_turns_too(service):
    service.start("ab", has_check=False)
    service.put("wrong")
    service.await_readers("rejected: the program exited", "rejected: not tried")
    assert len(set(service.starts_with("wrong"))) == 1


def test_the_coordinator_observes_the_connection_of_a_replica_that_takes_turns(service):
    service.start("a")
    conditions.until(lambda: not service.await_readers("current")[0]["is_unobserved"])


def test_replicas_can_restart_together(service):
    service.start("ab", "--together")
    service.put("new")
    conditions.until(lambda: len(service.starts_with("new")) == 2)


def test_a_holder_that_is_stopped_keeps_its_turn_and_has_failed_after_the_second_stop(service):
    service.start("ab", "--turns", "web")
    service.put("hangs")
    (name,) = conditions.until(lambda: service.starts_with("hangs"))
    first = service.processes[name]
    first.terminate()
    first.wait()
    service.await_readers(f"(pid {first.pid})")
    second = service.launch(name, "--turns", "web")
    conditions.until(lambda: sum(turn.is_starting for turn in reported_turns(service)) == 1)
    conditions.until(lambda: len(service.starts_with("hangs")) == 2)
    second.terminate()
    service.await_readers(f"has ended twice with these values, last on {os.uname().nodename} (pid {second.pid})")
    assert service.starts_with("hangs") == [name, name]


@pytest.mark.parametrize("delay", ["1s", "1h"])
def test_the_ready_file_disappears_while_the_program_still_serves(service, delay):
    ready = service.directory / "ready"
    service.start("a", "--ready-file", "ready", "--stop-delay", delay)
    conditions.until(ready.exists)
    service.put("new")
    conditions.until(lambda: not ready.exists())
    if delay == "1h":
        assert ((service.directory / "up-a").exists(), service.starts_with("new")) == (True, [])
    else:
        conditions.until(lambda: service.starts_with("new"))
        assert not ready.exists()
        service.open_gate("new")
        conditions.until(ready.exists)
    service.processes["a"].terminate()
    if delay == "1h":
        service.processes["a"].send_signal(signal.SIGINT)
    service.processes["a"].wait()
    assert not ready.exists()


def probe(port):
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
        connection.request("GET", "/ready")
        return connection.getresponse().status


@pytest.mark.parametrize("delay", ["0.2s", "1h"])
def test_sigterm_fails_the_probe_and_reaches_the_program_only_after_the_stop_delay(service, delay):
    port = ports.free("")
    service.start("a", "--ready-port", str(port), "--stop-delay", delay)
    conditions.until(lambda: probe(port) == 200)
    (process := service.processes["a"]).terminate()
    if delay == "1h":
        conditions.until(lambda: probe(port) == 503)
        conditions.until(lambda: all(turn.ready_s is None for turn in reported_turns(service)))
        assert ((service.directory / "up-a").exists(), process.poll()) == (True, None)
        process.terminate()
    process.wait()
    assert not (service.directory / "up-a").exists()


@pytest.mark.parametrize(
    ("command", "name"),
    [
        ("/opt/bin/shop --port 81", "shop"),
        ("python3.12 -u /srv/shop.py 81", "python shop.py"),
        ("python -X dev -m shop.web --port 81", "python shop.web"),
        ("java -Xmx1g -Dserver.port=81 -jar lib/shop.jar", "java shop.jar"),
        ("java -cp a.jar com.acme.Shop 81", "java com.acme.Shop"),
        ("node -r ./trace.js shop.js 81", "node shop.js"),
        ("node --inspect-port 9229 shop.js", "node"),
        ("python -u shop --config 81.py", "python"),
        ("sh -c 'PORT=81 exec node shop.js'", "sh"),
    ],
)
def test_the_name_of_a_set_has_the_script_but_nothing_that_differs_between_replicas(command, name):
    assert program_turns.name_program(shlex.split(command)) == name


def reported_turns(service):
    table = service.system.mic.ctx.component(followers.Reports).table
    return [entry.ack.turn for entry in list(table.by_folder[f"/kv/{service.folder}"].values())]


@pytest.mark.parametrize(
    "options",
    [
        "--turns web --ready true",
        "--together",
        "--restart --turns web --together",
        "--restart --ready-file missing/ready",
        "--restart --ready true --turns web --dir .",
        "--restart --ready true --turns=",
        "--restart --ready true --turns --stop-scope=main",
        f"--restart --ready true --turns {'x' * 500}",
    ],
)
def test_turns_that_cannot_have_their_effect_are_rejected(tmp_path, options):
    done = terminal.Terminal(tmp_path).run("kv", "exec", "web/", *options.split(), "--", "false")
    assert (done.exit, "--" in done.stderr) == (exits.Exit.USAGE, True)
