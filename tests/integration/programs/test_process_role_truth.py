"""Real programs in situations in which a supervisor easily reports the wrong state or waits for the wrong thing."""

import glob
import os
import re
import shutil
import signal
import socket
import struct
import subprocess
import sys
import threading
import types

import anyio
import anyio.to_thread
import pytest

from bench import ports
from coordinator.request import program_output
from nodeagent.roles import probe_params, process_params, process_type
from nodeagent.roles.programs import finished, notify_socket, probes
from nodeagent.supervision import control_group, exits, ready_marks
from tests.integration import nodes, processes
from tests.integration.programs.process_roles import QUICK, asynchronous, plain, sh
from tests.support import conditions, timers
from tiercast_core import names

pytestmark = pytest.mark.integration

PHP_FPM = next(iter(glob.glob("/usr/sbin/php-fpm*")), None)  # noqa: PTH207 an absolute pattern
SEND = """
import os, socket, time
channel = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
channel.connect(os.environ["NOTIFY_SOCKET"].replace("@", chr(0), 1))
"""


def levels(node):
    return [ack.level.label for ack in node.acks if ack.version.revision == node.revision]


def open_parents(folder):
    for parent in folder.parents:
        if parent.name.startswith(("pytest-", "popen-", "test_")):
            parent.chmod(0o755)


@asynchronous
async def test_a_program_that_has_exited_is_not_ready_during_its_cleanup(tmp_path, monkeypatch):
    monkeypatch.setattr("nodeagent.roles.process.HOOK_TIMEOUT_S", 3600.0)
    cleanup = ["sh", "-c", "while [ ! -e proceed ]; do sleep 0.02; done"]
    async with nodes.Node(tmp_path).life() as node:
        node.take(sh("exit 1", ready={"after": "5m"}, start_timeout="10m", post_stop=cleanup))
        await conditions.eventually(lambda: node.acks and node.acks[-1].roles[0].code == "exited")
        await timers.skip(300)
        assert "ready" not in levels(node)
        (node.state_of("web1") / "proceed").touch()


@asynchronous
async def test_notifications_are_read_after_ready_and_barriers_are_answered(tmp_path):
    script = (
        SEND
        + """
channel.send(b"READY=1")
for number in range(2000):
    channel.send(b"STATUS=busy")
reading, writing = os.pipe()
socket.send_fds(channel, [b"BARRIER=1"], [writing])
os.close(writing)
os.read(reading, 1)
print("passed", flush=True)
time.sleep(1000)
"""
    )
    async with nodes.Node(tmp_path).life() as node:
        node.take(plain(script, ready={"notify": True}))
        await node.reaches("ready")
        await conditions.eventually(lambda: "passed" in node.output("web1"))


@asynchronous
async def test_a_notification_from_before_the_run_does_not_count(tmp_path):
    early = list(processes.python(SEND + 'channel.send(b"READY=1")'))
    script = SEND + 'channel.send(b"STATUS=loading"); time.sleep(1000)'
    async with nodes.Node(tmp_path).life() as node:
        node.take(plain(script, ready={"notify": True}, pre_start=early))
        await conditions.eventually(lambda: node.acks and node.acks[-1].roles[0].detail.endswith(": loading"))
        assert "loading" not in program_output.without_output(node.acks[-1].roles[0].detail, "detail")
        assert "ready" not in levels(node)


def fastcgi_ping(port):
    """Request php-fpm's ping page: a begin record, the parameters, and the empty records that end the request."""
    pairs = ((b"SCRIPT_NAME", b"/ping"), (b"SCRIPT_FILENAME", b"/ping"), (b"REQUEST_METHOD", b"GET"))
    params = b"".join(bytes((len(name), len(value))) + name + value for name, value in pairs)
    records = ((1, struct.pack(">HB5x", 1, 0)), (4, params), (4, b""), (5, b""))
    with (
        socket.create_connection(("127.0.0.1", port), 10) as connection,
        connection.makefile("rb") as response,
    ):
        connection.sendall(b"".join(struct.pack(">BBHH2x", 1, kind, 1, len(body)) + body for kind, body in records))
        return response.read()


@pytest.mark.skipif(PHP_FPM is None, reason="needs php-fpm")
@asynchronous
async def test_php_fpm_keeps_serving_after_100_status_messages(tmp_path, monkeypatch):
    """php-fpm reports its status once a second at most, and on every reload."""
    port, messages = ports.free(), []
    real = notify_socket._parse
    monkeypatch.setattr(notify_socket, "_parse", lambda data: messages.append(data) or real(data))
    config = (
        "[global]\nerror_log = {state}/fpm.log\nsystemd_interval = 1\n"
        f"[www]\nlisten = 127.0.0.1:{port}\npm = static\npm.max_children = 1\nping.path = /ping\n"
    )
    command = [PHP_FPM, "--nodaemonize", "--allow-to-run-as-root", "-n", "--fpm-config", "{files}/fpm.conf"]
    params = {
        "command": command,
        "files": {"fpm.conf": config},
        "ready": {"notify": True},
        "reload": "SIGUSR2",
    }
    async with nodes.Node(tmp_path).life() as node:
        while sum(b"STATUS=" in message for message in messages) <= 100:
            node.take(("web1", "process", {**params, "files": {"fpm.conf": f"{config}; {node.revision}\n"}}))
            await node.reaches("ready")
        assert b"pong" in await anyio.to_thread.run_sync(fastcgi_ping, port)
        assert exits.read(str(node.log("web1"))).exits == ()


@asynchronous
async def test_a_one_off_program_is_ready_once_it_has_succeeded_and_not_before(tmp_path):
    script = "echo migrating; while [ ! -e status ]; do sleep 0.02; done; exit $(cat status)"
    async with nodes.Node(tmp_path).life() as node:
        node.take(sh("exit 3", ready={"done": True}, restart="never"))
        await node.reaches("accepted", "failed", "ended")
        assert "ready" not in levels(node)
        node.take(sh(script, ready={"done": True}))
        await conditions.eventually(lambda: "migrating" in node.output("web1"))
        assert "ready" not in levels(node)
        (node.state_of("web1") / "status").write_text("0")
        assert (await node.reaches("ready")).roles[0].code == "done"


def test_a_new_stop_delay_does_not_run_a_finished_program_again():
    before = process_params.ProcessParams(command=("migrate",), restart="on-failure")
    after = process_params.ProcessParams(
        command=("migrate",), restart="on-failure", stop=process_params.Stop(delay="5s")
    )
    digests = {finished._params_digest(types.SimpleNamespace(params=params)) for params in (before, after)}
    assert len(digests) == 1


def test_an_upgrade_does_not_run_a_finished_program_again():
    """The digest is the one that release 0.2.0 stored for these parameters."""
    params = process_params.ProcessParams(command=("migrate",), restart="on-failure")
    assert (
        finished._params_digest(types.SimpleNamespace(params=params))
        == b"05942c73d346704612c4a91260daa2ea0704fc5ae04483b5a326ac8fed3d574a"
    )


@asynchronous
async def test_a_run_that_hangs_before_it_is_ready_is_restarted(tmp_path):
    script = "[ -e hung ] && touch up; touch hung; exec sleep 1000"
    async with nodes.Node(tmp_path).life() as node:
        node.second_schema = True
        node.take(sh(script, ready={"exec": ["test", "-e", "up"], "restart_after": 2}, start_timeout="500ms"))
        await node.reaches("ready")
    assert exits.read(str(node.log("web1"))).exits[0].why == exits.PROBE


@asynchronous
async def test_in_the_first_schema_a_slow_start_is_reported_but_not_restarted(tmp_path):
    async with nodes.Node(tmp_path).life() as node:
        ready = {"exec": ["test", "-e", str(tmp_path / "up")], "restart_after": 2}
        node.take(sh("exec sleep 1000", ready=ready, start_timeout="300ms"))
        await node.reaches("applied", "failed", "ready_timeout")
        (tmp_path / "up").touch()
        await node.reaches("ready")
    assert [one.why for one in exits.read(str(node.log("web1"))).exits] == ["stop"]


@pytest.mark.parametrize(
    ("response", "problem"),
    [
        (b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 100 \r\n\r\nHTTP/1.1 200 OK\r\n\r\n", None),
        (b"HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 503 No\r\n\r\n", "status 503"),
        (b"HTTP/1.1 103 Early Hints\r\n\r\n", "no response"),
        (b"HTTP/1.0 204", None),
        (b"SSH-2.0\r\n", "not HTTP"),
        (None, "reset"),
    ],
)
def test_the_http_probe_skips_interim_responses_and_survives_a_reset(response, problem):
    def serve(listener):
        with listener.accept()[0] as connection:
            connection.recv(4096)
            if response is None:
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            else:
                connection.sendall(response)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = threading.Thread(target=serve, args=(listener,))
        server.start()
        probe = probe_params.Ready(http=probe_params.Http(port=listener.getsockname()[1]))
        target = types.SimpleNamespace(context=types.SimpleNamespace(address="127.0.0.1"))
        result = anyio.run(probes.run, target, probe)
        server.join()
    assert result is None if problem is None else problem in result


@pytest.mark.parametrize("slow", ["pre_start", "check"])
def test_a_rollback_cancels_the_command_that_it_makes_obsolete(tmp_path, slow):
    async def story():
        good = sh("exec sleep 1000")
        async with nodes.Node(tmp_path).life() as node:
            node.take(good)
            await node.reaches("ready")
            node.take(sh("exec sleep 1001", **{slow: ["sh", "-c", "sleep 1000 & touch began; wait"]}))
            await conditions.eventually((node.state_of("web1") / "began").exists)
            node.take(good)
            with anyio.fail_after(20):  # the check alone would take 30 s to time out
                await node.reaches("ready")
            assert len(processes.marked(tmp_path)) == 1

    anyio.run(story)


@asynchronous
async def test_roles_of_one_worker_process_stop_in_the_reverse_of_their_start_order(tmp_path):
    order = tmp_path / "order"

    def program(name, delay, **more):
        script = f"trap 'sleep {delay}; echo {name} >> {order}; exit' TERM; touch up; sleep 1000 & wait"
        return (
            name,
            "process",
            {"command": ["sh", "-c", script], "ready": {"exec": ["test", "-e", "up"]}, **more},
        )

    (tmp_path / "nodes" / "a").mkdir(parents=True)
    ready_marks.ReadyMarkWriter(tmp_path / "nodes" / "a").publish(["db"], ready_marks.Progress(names.Version(1, 1)))
    async with nodes.Node(tmp_path).life() as node:
        node.take(program("db", 0), program("shop", 0.3, start_after=["db"]))
        await node.reaches("ready")
    assert order.read_text().split() == ["shop", "db"]


@asynchronous
async def test_the_check_before_a_rollout_finds_commands_as_the_start_does(tmp_path):
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin" / "shop").symlink_to(shutil.which("sleep"))
    async with nodes.Node(tmp_path).life() as node:
        for place in (
            {"command": ["shop", "1000"], "environment": {"PATH": f"{tmp_path}/bin"}},
            {"command": ["shop", "1000"], "environment": {"PATH": "bin"}, "directory": str(tmp_path)},
            {"command": ["shop", "1000"], "environment": {"PATH": "{state}/../../bin"}},
            {"command": ["bin/shop", "1000"], "directory": str(tmp_path)},
        ):
            assert process_type.TYPE.check(process_type.TYPE.read(place)) == ()
            node.take(("web1", "process", {**place, "ready": QUICK}))
            await node.reaches("ready")
        missing = {"command": ["sleep", "1000"], "environment": {"PATH": f"{tmp_path}/bin"}}
        (problem,) = process_type.TYPE.check(process_type.TYPE.read(missing))
        node.take(("web1", "process", missing))
        assert problem in (await node.reaches("accepted", "refused", "command_missing")).detail


UNPRIVILEGED = """
import os, resource
from coordinator import role
from nodeagent.roles import process_params
from nodeagent.roles.programs import resource_limits
resource.setrlimit(resource.RLIMIT_NOFILE, (500, 500))
resource.setrlimit(resource.RLIMIT_NICE, (0, 0))
os.setpriority(os.PRIO_PROCESS, 0, 19)
if os.geteuid() == 0:
    os.setuid(65534)
for more in ({"nice": -5}, {"limits": process_params.Limits(open_files=65536)}, {"limits": process_params.Limits(open_files=500)}):
    try:
        resource_limits.check(process_params.ProcessParams(command=("a",), **more))
    except role.RoleRefusedError as refusal:
        print(refusal.code, refusal.detail)
print("lowered", resource_limits.open_files(process_params.Limits(open_files=65536), may_lower=True))
"""  # noqa: E501 verbatim text


def test_a_limit_that_the_server_may_not_set_is_rejected_with_both_numbers():
    result = subprocess.run([sys.executable, "-c", UNPRIVILEGED], capture_output=True, text=True, check=True)
    found = [(line.split()[0], re.findall(r"-?\d+", line)) for line in result.stdout.splitlines()]
    assert found == [
        ("limit_unavailable", ["-5", "19"]),
        ("limit_unavailable", ["65536", "500"]),
        ("lowered", ["500"]),
    ]


@asynchronous
async def test_limits_are_set_again_for_every_run(tmp_path, monkeypatch):
    """The cgroup is removed after each run, and a change without a restart replaces the parameters."""
    monkeypatch.setattr(control_group, "root", lambda: None)
    script = "ulimit -d; exec sleep 1000"
    async with nodes.Node(tmp_path).life() as node:
        for drift in ("report", "repair"):
            node.take(sh(script, limits={"memory": "100M"}, drift=drift))
            await node.reaches("ready")
        await conditions.eventually(lambda: node.output("web1"))
        os.kill(processes.marked(tmp_path)[0], signal.SIGKILL)
        await conditions.eventually(lambda: len(node.output("web1").split()) == 2)
        assert node.output("web1").split() == ["102400", "102400"]


@pytest.mark.root
@asynchronous
async def test_a_program_that_drops_its_privileges_reads_the_files_that_admit_it(tmp_path):
    open_parents(tmp_path)
    files = {
        "public": {"text": "a", "mode": "0644"},
        "owned": {"text": "b", "owner": "nobody"},
        "private": "c",
    }
    drop = ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups"]
    script = 'for name in public owned private; do cat "$0/$name" 2>/dev/null; done; echo; exec sleep 1000'
    params = {"command": [*drop, "sh", "-c", script, "{files}"], "check": [*drop, "cat", "{files}/owned"]}
    async with nodes.Node(tmp_path).life() as node:
        node.take(("web1", "process", {**params, "files": files, "ready": QUICK}))
        await node.reaches("ready")
        await conditions.eventually(lambda: "\n" in node.output("web1"))
        assert node.output("web1") == "ab\n"
