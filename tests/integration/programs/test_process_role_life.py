"""Programs of a node from their start to their end: hooks, probes, reloads that are seen, users, limits, and being
done.
"""

import os
import pathlib
import pwd
import signal
import socket
import sys
from collections.abc import Iterator
from typing import Any

import pytest

from bench import ports
from nodeagent.roles import process
from nodeagent.roles.programs import captured, watching
from nodeagent.supervision import control_group, exits, orphans, ready_marks, reaping
from tests.integration import nodes, processes
from tests.integration.programs.process_roles import QUICK, SERVICE, asynchronous, plain, service, sh
from tests.support import conditions, timers
from tiercast_core import names
from tiercast_core.host import process_tree, procfs
from tiercast_core.settings import program_problems

pytestmark = pytest.mark.integration

NOTIFIES = """
import os, signal, socket, time
said = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
said.connect(os.environ["NOTIFY_SOCKET"].replace("@", chr(0), 1))
def ready(*_):
    while not os.path.exists("gate"):
        time.sleep(0.01)
    os.remove("gate")
    said.send(b"STATUS=works\\nREADY=1")
signal.signal(signal.SIGHUP, ready)
said.send(b"STATUS=replays its journal")
ready()
while True:
    time.sleep(1000)
"""
WEB = """
import http.server, pathlib, sys
class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(int(pathlib.Path("status").read_text()))
        self.end_headers()
    def log_message(self, *words):
        pass
print("begins", flush=True)
http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), Page).serve_forever()
"""


@asynchronous
async def test_new_files_are_judged_beside_the_old_ones_which_stay(tmp_path: pathlib.Path) -> None:
    port = ports.free()
    check = ["sh", "-c", 'cat "$0/service.conf"; grep -q good "$0/service.conf"', "{files}"]
    async with nodes.Node(tmp_path).life() as node:
        node.take(service(port, "good one", check=check))
        await node.reaches("ready")
        node.take(service(port, "bad {files}", check=check))
        ack = await node.reaches("accepted", "refused", "check_failed")
        files = node.state_of("web1") / "files" / "web1"
        assert f"sh exited with status 1: bad {files}; the last good parameters are running" in ack.detail
        assert (files / "service.conf").read_text(encoding="utf-8") == "good one"
        assert "bad" not in node.output("web1")
        node.take(service(port, "good two", check=check, environment={"A": "b"}))
        await node.reaches("ready")
        assert [path.name for path in files.parent.iterdir() if "trial" in path.name] == []


@asynchronous
async def test_a_crash_of_the_program_does_not_stop_the_check_of_a_change(tmp_path: pathlib.Path) -> None:
    crashes = "until test -e checking; do sleep 0.01; done; exit 1"
    check = ["sh", "-c", "touch checking; until test -e cleaned; do sleep 0.01; done"]
    async with nodes.Node(tmp_path).life() as node:
        node.take(sh(crashes, post_stop=["touch", "cleaned"]))
        await node.reaches("ready")
        node.take(sh("touch repaired; exec sleep 1000", check=check))
        await conditions.eventually((node.state_of("web1") / "repaired").exists)
        assert not [ack for ack in node.acks if ack.code == "check_failed"]


@asynchronous
async def test_a_reload_counts_once_the_program_has_taken_it_and_is_taken_back_otherwise(
    tmp_path: pathlib.Path,
) -> None:
    port = ports.free()
    seen = [
        "sh",
        "-c",
        'grep -q "config $(cat "$0/service.conf")$" "$1"',
        "{files}",
        str(tmp_path / "web1.log"),
    ]
    async with nodes.Node(tmp_path).life() as node:
        node.take(service(port, "one", applied=seen))
        await node.reaches("ready")
        node.take(service(port, "two", applied=seen))
        await node.reaches("ready")
        checks = tmp_path / "checks"
        node.take(service(port, "three", applied=["sh", "-c", f"echo >> {checks}; echo has two; exit 1"]))
        await conditions.eventually(lambda: checks.exists() and checks.stat().st_size > 1, "the first check has failed")
        await conditions.eventually(lambda: node.output("web1").strip().endswith("config three"))
        await timers.skip(process.RELOAD_TAKEN_S)
        ack = await node.reaches("accepted", "refused", "reload_not_taken")
        assert "has two" in ack.detail
        await conditions.eventually(lambda: node.output("web1").strip().endswith("config two"))


@asynchronous
async def test_a_reload_without_a_check_starts_no_command(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    port, commands, run = ports.free(), [], captured.run

    async def record(launcher: Any, command: Any, within_s: float) -> captured.Outcome:
        commands.append(command.argv)
        return await run(launcher, command, within_s)

    monkeypatch.setattr(captured, "run", record)
    async with nodes.Node(tmp_path).life() as node:
        for text, applied in (("one", ["true"]), ("two", ["true"]), ("three", ["true", "again"])):
            node.take(service(port, text, applied=applied))
            await node.reaches("ready")
            await conditions.eventually(lambda text=text: f"config {text}" in node.output("web1"))
    assert commands == [("true", "again")]


@asynchronous
async def test_a_program_says_itself_when_it_is_ready_and_again_after_a_reload(
    tmp_path: pathlib.Path,
) -> None:
    script = plain(NOTIFIES, ready={"notify": True}, files={"a": "1"}, reload="SIGHUP")
    async with nodes.Node(tmp_path).life() as node:
        gate = node.state_of("web1") / "gate"
        node.take(script)
        await conditions.eventually(
            lambda: any("replays its journal" in one.detail for ack in node.acks for one in ack.roles)
        )
        gate.touch()
        await node.reaches("ready")
        script[2]["files"] = {"a": "2"}
        node.take(script)
        await node.reaches("applied", "ok", "")
        gate.touch()
        await node.reaches("ready")


@asynchronous
async def test_a_sick_program_is_named_and_started_again_where_the_document_says_so(
    tmp_path: pathlib.Path,
) -> None:
    port = ports.free()
    probe = {"http": {"port": port, "path": "/health"}, "interval": "100ms", "failures": 2}
    status = tmp_path / "state" / "web1" / "status"
    status.parent.mkdir(parents=True)
    status.write_text("200", encoding="utf-8")
    command = [*processes.python(WEB), str(port)]
    async with nodes.Node(tmp_path).life() as node:
        node.take(("web1", "process", {"command": command, "ready": probe}))
        await node.reaches("ready")
        status.write_text("503", encoding="utf-8")
        await node.reaches("applied")
        (ill,) = node.acks[-1].roles
        assert (ill.health, ill.code, ill.detail) == (
            "degraded",
            "probe_failed",
            "GET /health returned status 503",
        )
        status.write_text("204", encoding="utf-8")
        await node.reaches("ready")
        node.take(("web1", "process", {"command": command, "ready": {**probe, "restart_after": 3}}))
        await node.reaches("ready")
        begun = node.output("web1").count("begins")
        status.write_text("500", encoding="utf-8")
        await conditions.eventually(lambda: node.output("web1").count("begins") > begun)
        status.write_text("200", encoding="utf-8")
        await node.reaches("ready")


@asynchronous
async def test_probes_say_nothing_in_the_log_of_the_program(tmp_path: pathlib.Path) -> None:
    ready = {"exec": ["sh", "-c", f"echo not yet; test -e {tmp_path}/flag"]}
    async with nodes.Node(tmp_path).life() as node:
        node.take(sh("echo begins; exec sleep 1000", ready=ready))
        await conditions.eventually(lambda: node.acks and "not yet" in node.acks[-1].roles[0].detail)
        (tmp_path / "flag").touch()
        await node.reaches("ready")
        await conditions.eventually(lambda: node.output("web1"))
        assert node.output("web1") == "begins\n"


@asynchronous
async def test_files_changed_by_hand_are_named_and_put_right(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(process, "DRIFT_INTERVAL_S", 0.1)
    port = ports.free()
    conf = tmp_path / "state" / "web1" / "files" / "web1" / "service.conf"
    async with nodes.Node(tmp_path).life() as node:
        node.take(service(port, "one"))
        await node.reaches("ready")
        conf.write_text("edited", encoding="utf-8")
        await conditions.eventually(lambda: node.acks[-1].roles[0].code == "drift")
        assert node.acks[-1].level.label == "ready"
        assert "service.conf" in node.acks[-1].roles[0].detail
        assert node.host is not None
        node.host.retry()
        await conditions.eventually(lambda: conf.read_text(encoding="utf-8") == "one")
        await conditions.eventually(lambda: node.acks[-1].roles[0].code == "")
        node.take(service(port, "one", drift="repair"))
        await node.reaches("ready")
        conf.write_text("edited", encoding="utf-8")
        await conditions.eventually(lambda: conf.read_text(encoding="utf-8") == "one")
        await conditions.eventually(lambda: "one" in node.output("web1").splitlines()[-1])


@asynchronous
async def test_a_lasting_problem_of_a_program_is_reported_until_it_ends_or_the_program_restarts(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(process, "PROBLEM_INTERVAL_S", 0.1)
    port, state = ports.free(), tmp_path / "state" / "web1"
    async with nodes.Node(tmp_path).life() as node:
        node.take(service(port, "one"))
        await node.reaches("ready")
        for end in (
            lambda: program_problems.report(state, "out", ""),
            lambda: node.take(service(port, "one", environment={"NEW": "1"})),
        ):
            program_problems.report(state, "out", "the check failed:\nits output")
            await conditions.eventually(lambda: node.acks[-1].roles[0].code == "program_problem")
            assert node.acks[-1].roles[0].detail.endswith("; it reports: the check failed:")
            end()
            await conditions.eventually(
                lambda: (node.acks[-1].level.label, node.acks[-1].roles[0].code) == ("ready", "")
            )


@asynchronous
async def test_a_program_that_is_done_is_ready_and_runs_once(tmp_path: pathlib.Path) -> None:
    migration = sh(
        "echo migrates",
        restart="on-failure",
        pre_start=["sh", "-c", "echo before"],
        post_stop=["sh", "-c", "echo after"],
    )
    node = nodes.Node(tmp_path)
    for _ in range(2):
        async with node.life():
            node.take(migration)
            await node.reaches("ready")
            await conditions.eventually(lambda: node.acks[-1].roles[0].code == "done")
    assert node.output("web1").split() == ["before", "migrates", "after"]
    async with node.life():
        node.take(sh("echo fails; exit 3", restart="never"))
        ack = await node.reaches("accepted", "failed", "ended")
        assert "exited with status 3; its log ends with: fails" in ack.detail


@asynchronous
async def test_a_hook_that_fails_keeps_the_program_from_starting(tmp_path: pathlib.Path) -> None:
    async with nodes.Node(tmp_path).life() as node:
        node.take(sh("echo runs; exec sleep 1000", pre_start=["sh", "-c", "echo no licence; exit 1"]))
        ack = await node.reaches("accepted", "refused", "cannot_start")
        assert "pre_start exited with status 1: no licence" in ack.detail
        assert "runs" not in node.output("web1")
        node.take(sh("echo runs; exec sleep 1000", pre_start=["sh", "-c", "exit 2"]))
        await conditions.eventually(lambda: "status 2" in node.acks[-1].detail)
        assert "no licence" not in node.acks[-1].detail, "a silent hook does not quote earlier output"


@pytest.mark.root
@asynchronous
async def test_a_program_runs_as_its_user_with_its_limits_and_may_write_its_own_folder(
    tmp_path: pathlib.Path,
) -> None:
    for parent in (tmp_path, *tmp_path.parents):
        if parent.name.startswith(("pytest-", "popen-", "test_")):
            parent.chmod(0o755)
    script = (
        'umask; id -un; id -gn; ulimit -n; nice; ionice; touch mine "$HOME/too"; cat "$0"; stat -c "%a '
        '%U" "$0"; exec sleep 1000'
    )
    files = {"a.conf": {"text": "{{site}} {site}\n", "mode": "0640", "placeholders": False}}
    more = {
        "user": "nobody",
        "umask": "0027",
        "nice": 5,
        "io_priority": "low",
        "limits": {"open_files": 99},
        "files": files,
    }
    async with nodes.Node(tmp_path).life() as node:
        node.take(("web1", "process", {"command": ["sh", "-c", script, "{files}/a.conf"], "ready": QUICK, **more}))
        await node.reaches("ready")
        await conditions.eventually(lambda: "nobody\n" in node.output("web1")[20:])
        reported = node.output("web1").splitlines()
        assert reported == [
            "0027",
            "nobody",
            "nogroup",
            "99",
            "5",
            "best-effort: prio 7",
            "{{site}} {site}",
            "640 nobody",
        ]
        mine = node.state_of("web1") / "mine"
        assert (mine.stat().st_uid, mine.stat().st_mode & 0o777) == (pwd.getpwnam("nobody").pw_uid, 0o640)
        node.take(sh("exec sleep 1000", user="no-such-user"))
        await node.reaches("accepted", "refused", "user_missing")


@asynchronous
async def test_a_whole_tree_gets_the_stop_signal_before_anything_is_killed(tmp_path: pathlib.Path) -> None:
    """A shell without `exec`, one that waits for its child, and a daemon in a session and environment of its own."""
    works = 'trap "echo $0 ends; exit" TERM; echo up; while :; do sleep 0.05; done'
    waits = f"trap 'echo shell ends' TERM; sh -c '{works}' child"
    daemon = f"setsid env -i PATH=/usr/bin:/bin sh -c '{works}' daemon & exec sleep 1000"
    cases = ((f"sh -c '{works}' child; true", "child"), (waits, "child"), (daemon, "daemon"))
    for number, (script, ends) in enumerate(cases):
        (directory := tmp_path / str(number)).mkdir()
        async with nodes.Node(directory).life() as node:
            node.take(sh(script))
            await conditions.eventually(lambda: "up" in node.output("web1"))
        assert f"{ends} ends" in node.output("web1")


@asynchronous
async def test_an_ignored_signal_is_not_inherited(tmp_path: pathlib.Path) -> None:
    """As of a server that was started by `nohup`."""
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        port = ports.free()
        async with nodes.Node(tmp_path).life() as node:
            script = "trap 'echo heard' HUP; echo up; while :; do sleep 0.05; done"
            node.take(sh(script, files={"a": "1"}, reload="SIGHUP"))
            await conditions.eventually(lambda: "up" in node.output("web1"))
            node.take(sh(script, files={"a": "2"}, reload="SIGHUP"))
            await conditions.eventually(lambda: "heard" in node.output("web1"))
            assert port
    finally:
        signal.signal(signal.SIGHUP, before)


@asynchronous
async def test_a_full_disk_refuses_a_change_and_the_program_runs_on(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    port, full, real = ports.free(), [True], os.fsync

    def fsync(descriptor: int) -> None:
        if full[0] and "files" in str(pathlib.Path(f"/proc/self/fd/{descriptor}").readlink()):
            raise OSError(28, "No space left on device")
        real(descriptor)

    async with nodes.Node(tmp_path).life() as node:
        node.take(service(port, "one"))
        await node.reaches("ready")
        monkeypatch.setattr(os, "fsync", fsync)
        for change in ({}, {"environment": {"A": "b"}}):
            node.take(service(port, "two", **change))
            await node.reaches("accepted", "refused", "disk_full")
            assert node.output("web1").count("pid ") == 1
        full[0] = False
        await node.reaches("ready")
        assert node.output("web1").splitlines()[-1].endswith("config two")


@asynchronous
async def test_a_slow_starter_has_the_time_that_it_was_given(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    port = ports.free()
    monkeypatch.setattr(watching, "PROBE_SLOWEST_S", 0.1)
    gate = tmp_path / "gate"
    slow = SERVICE.replace("show()  #", f"import os\nwhile not os.path.exists('{gate}'): time.sleep(0.01)\nshow()  #")
    command = [*processes.python(slow), str(port), "{files}/a"]
    params = {"command": command, "files": {"a": ""}, "ready": {"tcp": port}}
    async with nodes.Node(tmp_path).life() as node:
        node.take(("web1", "process", {**params, "start_timeout": "500ms"}))
        await node.reaches("applied", "failed", "ready_timeout")
        node.take(("web1", "process", {**params, "start_timeout": "10m"}))
        await node.reaches("applied")
        await timers.skip(60)
        gate.touch()
        await node.reaches("ready")
        assert not any(ack.code == "ready_timeout" for ack in node.acks if ack.version.revision == 2)


@asynchronous
async def test_a_port_that_another_role_gives_up_in_the_same_change_is_waited_for(
    tmp_path: pathlib.Path,
) -> None:
    one, two = ports.free(), ports.free()

    def named(name: str, port: int) -> tuple[str, str, dict[str, Any]]:
        return (name, "process", {**service(port, name)[2]})

    async with nodes.Node(tmp_path).life() as node:
        node.take(named("first", one))
        await node.reaches("ready")
        node.take(named("first", two), named("second", one))
        await node.reaches("ready")
        assert not any(ack.code == "port_taken" for ack in node.acks)


@pytest.fixture
def subreaper(tmp_path: pathlib.Path) -> Iterator[None]:
    """As the process of a node is."""
    reaping.become_subreaper(tmp_path)
    yield
    assert process_tree.set_subreaper(enabled=False)


@asynchronous
async def test_a_measurement_finds_children_and_daemons_without_reading_all_processes(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, subreaper: None
) -> None:
    daemon = "env -i PATH=/usr/bin:/bin setsid sh -c 'echo daemon $$; exec sleep 1000'"
    async with nodes.Node(tmp_path).life() as node:
        node.take(sh(f"(({daemon}) &) ; sleep 1000 & echo child $!; wait"))
        await conditions.eventually(lambda: len(node.output("web1").split()) == 4)
        pids = set(map(int, node.output("web1").split()[1::2]))
        await conditions.eventually(lambda: len(orphans.find_processes(tmp_path, "web1")) == 3)
        expected, read, stat = orphans.find_processes(tmp_path, "web1"), set(), procfs.stat
        monkeypatch.setattr(procfs, "stat", lambda pid: read.add(int(pid)) or stat(pid))
        assert orphans.find_for_measurement(tmp_path, "web1") == expected
        assert pids <= {one.pid for one in expected}
        assert os.getppid() not in read


@asynchronous
async def test_a_daemon_without_a_trace_is_found_by_its_subreaper_where_there_are_no_control_groups(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, subreaper: None
) -> None:
    monkeypatch.setattr(control_group, "root", lambda: None)
    clean = "env -i PATH=/usr/bin:/bin setsid sh -c 'echo daemon $$; exec sleep 1000'"
    async with nodes.Node(tmp_path).life() as node:
        node.take(sh(f"(({clean}) &) ; exec sleep 1000"))
        await conditions.eventually(lambda: "daemon" in node.output("web1"))
        pid = int(node.output("web1").split()[1])
        await conditions.eventually(lambda: getattr(procfs.stat(pid), "parent", 0) == os.getpid())
    assert not processes.runs(pid)
    waited: frozenset[int] = frozenset()
    for _ in range(2):  # who has ended and has no other parent is reaped in the second round
        assert procfs.stat(pid) is not None
        waited = reaping.reap_old_zombies(waited)
    assert procfs.stat(pid) is None


@asynchronous
async def test_a_stopped_program_leaves_no_zombie_that_a_pid_file_could_name(
    tmp_path: pathlib.Path, subreaper: None
) -> None:
    async with nodes.Node(tmp_path).life() as node:
        node.take(sh("sleep 1000 & echo child $!; exec sleep 1000"))
        await conditions.eventually(lambda: "child" in node.output("web1"))
        pid = int(node.output("web1").split()[1])
    assert procfs.stat(pid) is None


@asynchronous
async def test_a_program_waits_for_those_that_are_to_be_ready_before_it(tmp_path: pathlib.Path) -> None:
    (tmp_path / "nodes" / "db").mkdir(parents=True)
    marks, version = ready_marks.ReadyMarkWriter(tmp_path / "nodes" / "db"), names.Version(1, 1)
    async with nodes.Node(tmp_path).life() as node:
        node.take(sh("exec sleep 1000", start_after=["db"], start_timeout="300ms"))
        ack = await node.reaches("accepted", "refused", "waits_for")
        assert "db is not ready on this server" in ack.detail
        marks.publish(["db"], ready_marks.Progress(names.Version(1, 0)))
        assert not ready_marks.is_ready(tmp_path / "nodes", "db", version), "that was an earlier revision"
        marks.publish(["db"], ready_marks.Progress(version))
        await node.reaches("ready")
        marks.publish([], ready_marks.Progress(version))
        assert not ready_marks.is_ready(tmp_path / "nodes", "db", version)


@asynchronous
async def test_the_long_stop_of_a_dependency_does_not_count_against_a_start(tmp_path: pathlib.Path) -> None:
    folder, version, own = tmp_path / "nodes" / "db", names.Version(1, 1), procfs.stat("self")
    orphans.record_main_process(folder, "db", process_tree.identify(own))
    marks, checks = ready_marks.ReadyMarkWriter(folder), tmp_path / "checks"
    marks.publish([], ready_marks.Progress(version, draining=("db",)))
    check = ["sh", "-c", f"echo >> {checks}"]
    async with nodes.Node(tmp_path).life() as node:
        node.take(sh("exec sleep 1000", start_after=["db"], start_timeout="300ms", check=check))
        await conditions.eventually(lambda: checks.exists() and checks.stat().st_size > 2)
        assert {ack.code for ack in node.acks} == {""}
        marks.publish(["db"], ready_marks.Progress(version))
        await node.reaches("ready")


@asynchronous
async def test_a_program_that_goes_into_the_background_is_told_to_stay(tmp_path: pathlib.Path) -> None:
    async with nodes.Node(tmp_path).life() as node:
        node.take(sh("setsid sleep 1000 & exit 0"))
        ack = await node.reaches("accepted", "failed", "crash_loop")
        assert "run in the foreground" in ack.detail
        node.take(sh("setsid sleep 1000 & exit 0", restart="on-failure"))
        ack = await node.reaches("accepted", "failed", "ended")
        assert "run in the foreground" in ack.detail


@asynchronous
async def test_a_file_may_be_the_program_and_its_memory_is_bounded(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Where no control group can bound it, each of its processes is; what nothing can bound is refused."""
    monkeypatch.setattr(control_group, "root", lambda: None)
    script = (
        "#!/usr/bin/env python3\nimport time\ntry:\n  bytearray(200 << 20)\nexcept MemoryError:\n  print('bounded', "
        "flush=True)\ntime.sleep(1000)\n"
    )
    files = {"run": {"text": script, "mode": "0700"}}
    params = {"command": ["{files}/run"], "files": files, "ready": QUICK}
    async with nodes.Node(tmp_path).life() as node:
        node.take(("web1", "process", {**params, "limits": {"memory": "100M"}}))
        await node.reaches("ready")
        await conditions.eventually(lambda: node.output("web1") == "bounded\n")
        (note,) = tmp_path.rglob("web1.memory-limit")
        assert "100M for the data segment of each process" in note.read_text()
        node.take(("web1", "process", {**params, "limits": {"cpu": "50%"}}))
        ack = await node.reaches("accepted", "refused", "limit_unavailable")
        assert "cgroup v2 is required" in ack.detail


@asynchronous
async def test_each_end_of_a_program_is_noted_with_its_reason_and_its_last_words(
    tmp_path: pathlib.Path,
) -> None:
    script = "echo run; [ -e seen ] || { touch seen; echo fatal > /dev/stderr; exit 7; }; touch up; exec sleep 1000"
    async with nodes.Node(tmp_path).life() as node:
        ready = {"exec": ["test", "-e", "up"]}
        node.take(sh(script, ready=ready))
        await node.reaches("ready")
        node.take(sh(script, ready=ready, environment={"A": "b"}))
        await node.reaches("ready")
        await conditions.eventually(lambda: node.output("web1").count("run") == 3)  # `up` remains from the second run
        assert node.host is not None
        node.host.restart(names.RoleName("web1"))
        await conditions.eventually(lambda: node.output("web1").count("run") == 4)
        await node.reaches("ready")
    found = exits.read(str(node.log("web1")))
    assert [(one.why, one.status, one.signal, one.said) for one in found.exits] == [
        ("crash", 7, "", ("run", "fatal")),
        ("change", None, "SIGTERM", ("run",)),
        ("request", None, "SIGTERM", ("run",)),
        ("stop", None, "SIGTERM", ("run",)),
    ]
    assert found.restarts == {"crash": 1, "change": 1, "request": 1}


FORKS = """
import os, signal, time
signal.signal(signal.SIGTERM, lambda *_: os.write(1, b"asked to stop\\n"))
if os.fork() == 0:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    print("job begins", flush=True)
    while not os.path.exists("gate"):
        time.sleep(0.01)
    os._exit(0)
while not (ended := os.waitpid(-1, os.WNOHANG))[0]:  # a blocking call could delay the signal's handler
    time.sleep(0.01)
os.write(1, b"job ends with %d\\n" % os.waitstatus_to_exitcode(ended[1]))
"""


@pytest.mark.parametrize(("scope", "status"), [("all", -signal.SIGTERM), ("main", 0)])
@asynchronous
async def test_the_scope_of_a_stop_decides_whether_a_child_finishes_its_job(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, scope: str, status: int
) -> None:
    monkeypatch.setattr("nodeagent.roles.programs.process_tree.CHILDREN_DELAY_S", 0.0)
    async with nodes.Node(tmp_path).life() as node:
        node.take(plain(FORKS, stop={"scope": scope, "timeout": "30m"}))
        await conditions.eventually(lambda: "job begins" in node.output("web1"))
        await node.reaches("ready")
        node.take()
        await conditions.eventually(lambda: any(one.code == "draining" for ack in node.acks for one in ack.roles))
        if scope == "main":
            await conditions.eventually(lambda: "asked to stop" in node.output("web1"))
            (node.state_of("web1") / "gate").touch()
        await conditions.eventually(lambda: f"job ends with {status}" in node.output("web1"))
        assert ("stop: {scope: main}" in node.output("web1")) == (scope == "all")


@asynchronous
async def test_a_first_probe_may_name_the_programs_own_port_but_not_that_of_another(tmp_path: pathlib.Path) -> None:
    own = ports.free()
    script = f"import socket, time; s = socket.create_server(('', {own})); print('up', flush=True); time.sleep(1000)"
    params = {"command": [sys.executable, "-c", script]}
    async with nodes.Node(tmp_path).life() as node:
        node.take(("web1", "process", {**params, "ready": QUICK}))
        await conditions.eventually(lambda: "up" in node.output("web1"))
        await node.reaches("ready")
        with socket.create_server(("127.0.0.1", 0)) as other:
            node.take(("web1", "process", {**params, "ready": {"tcp": other.getsockname()[1]}}))
            await node.reaches("accepted", "refused", "port_taken")
        node.take(("web1", "process", {**params, "ready": {"tcp": own}}))
        await node.reaches("ready")


@asynchronous
async def test_a_probe_connects_to_its_own_address(tmp_path: pathlib.Path) -> None:
    port = ports.free()
    script = f"import socket, time; s = socket.create_server(('127.0.0.2', {port})); time.sleep(1000)"
    async with nodes.Node(tmp_path).life() as node:
        node.take(plain(script, ready={"tcp": port, "address": "127.0.0.2"}))
        await node.reaches("ready")
