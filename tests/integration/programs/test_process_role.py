"""Roles hosted by a node, with real programs: started, reloaded, restarted, refused, looping, stopped, left over."""

import pathlib
import signal
import socket
import subprocess
import sys
import time
from typing import Any

import anyio
import pytest

from bench import ports
from nodeagent import testing
from nodeagent.roles import greeter_params, process_type
from nodeagent.roles.programs import activity
from nodeagent.supervision import active_state, exits, orphans
from tests.integration import nodes, processes
from tests.integration.programs.process_roles import SERVICE, asynchronous, plain, service, sh
from tests.support import conditions
from tiercast_core import names, role
from tiercast_core.host import procfs

pytestmark = pytest.mark.integration

FAMILY = """
import subprocess, time
subprocess.Popen(["sleep", "1000"])
subprocess.Popen(["sleep", "1000"], start_new_session=True)
print("up", flush=True)
time.sleep(1000)
"""
STUBBORN = """
import signal, time
signal.signal(signal.SIGTERM, signal.SIG_IGN)
print("up", flush=True)
while True:
    time.sleep(1000)
"""


def script(text: str) -> dict[str, Any]:
    return {"command": ["{files}/run"], "files": {"run": {"text": text, "mode": "0700"}}}


def shown(node: nodes.Node) -> list[tuple[str, str]]:
    """(pid, configuration) each time the service read its file."""
    lines = [line.split(" ", 3) for line in node.output("web1").splitlines() if line.startswith("pid ")]
    return [(words[1], words[3].removeprefix("config ")) for words in lines]


@asynchronous
async def test_files_alone_are_taken_hot_and_anything_else_restarts(tmp_path: pathlib.Path) -> None:
    port = ports.free()
    async with nodes.Node(tmp_path).life() as node:
        node.take(service(port, "on {server} at {address} {as it is}"))
        await node.reaches("ready")
        node.take(service(port, "two"))
        await node.reaches("ready")
        await conditions.eventually(lambda: len(shown(node)) == 2)
        (first, one), (second, two) = shown(node)
        assert (one, two) == ("on c1 at 127.0.0.1 {as it is}", "two")
        assert first == second
        node.take(service(port, "two", environment={"ROLE": "{role}"}))
        await node.reaches("ready")
        await conditions.eventually(lambda: len(shown(node)) == 3)
        assert shown(node)[2][0] != first


@asynchronous
async def test_new_files_are_not_blamed_for_the_crash_loop_before_them(tmp_path: pathlib.Path) -> None:
    run = 'echo >> runs; [ "$(wc -l < runs)" -gt 3 ] || exit 7; trap "" HUP; echo up; exec sleep 1000'
    async with nodes.Node(tmp_path).life() as node:
        node.take(sh(run, files={"conf": "one"}, reload="SIGHUP"))
        await node.reaches("accepted", "failed", "crash_loop")
        await conditions.eventually(lambda: "up" in node.output("web1"))
        node.take(sh(run, files={"conf": "two"}, reload="SIGHUP"))
        await node.reaches("ready")
        await conditions.eventually(lambda: node.output("web1").split().count("up") == 2)


@asynchronous
async def test_a_new_revision_with_the_same_parameters_touches_nothing(tmp_path: pathlib.Path) -> None:
    port = ports.free()
    async with nodes.Node(tmp_path).life() as node:
        for _ in range(3):
            node.take(service(port, "one"))
            await node.reaches("ready")
        assert len(shown(node)) == 1


@asynchronous
async def test_a_crash_loop_goes_back_to_the_last_good_parameters_and_says_so(tmp_path: pathlib.Path) -> None:
    port = ports.free()
    async with nodes.Node(tmp_path).life() as node:
        node.take(service(port, "good"))
        await node.reaches("ready")
        node.take(service(port, "bad", command=["/bin/sh", "-c", "echo fatal: bad word; exit 7"]))
        ack = await node.reaches("accepted", "failed", "crash_loop")
        assert "exited with status 7" in ack.detail
        assert "fatal: bad word" in ack.detail
        await conditions.eventually(lambda: node.acks[-1].detail.endswith("the last good parameters are running"))
        await conditions.eventually(lambda: [config for _, config in shown(node)] == ["good", "good"])
        node.take(service(port, "better"))
        await node.reaches("ready")


@asynchronous
async def test_last_good_parameters_outlive_the_node(tmp_path: pathlib.Path) -> None:
    port = ports.free()
    node = nodes.Node(tmp_path)
    bad = service(port, "bad", command=["/no/such/program"])
    async with node.life():
        node.take(service(port, "good"))
        await node.reaches("ready")
        node.take(bad)
        await node.reaches("accepted", "refused", "command_missing")
    async with node.life():
        node.take(bad)
        await node.reaches("accepted", "refused", "command_missing")
        await conditions.eventually(lambda: node.acks[-1].detail.endswith("the last good parameters are running"))


@pytest.mark.parametrize(
    ("change", "code"),
    [
        ({"command": ["/no/such/command"]}, "command_missing"),
        ({"command": ["no-such-command"]}, "command_missing"),
        ({"command": ["/etc/passwd"]}, "command_not_executable"),
        ({"directory": "/no/such/directory"}, "directory_missing"),
        ({"user": "nobody-here"}, "user_missing"),
        (script("#!/no/such/interpreter\n"), "command_missing"),
        (script("#!/bin/sh\r\necho hi\r\n"), "command_missing"),
        (script("echo hi\n"), "command_not_executable"),
        ({"ready": {"exec": ["/no/such/probe"]}}, "command_missing"),
        ({"files": {"../../evil": "x"}}, "params"),
        ({"command": 7}, "params"),
    ],
)
def test_what_cannot_run_here_is_refused_before_anything_is_touched(
    tmp_path: pathlib.Path, change: dict[str, Any], code: str
) -> None:
    async def story() -> None:
        port = ports.free()
        async with nodes.Node(tmp_path).life() as node:
            node.take(service(port, "good"))
            await node.reaches("ready")
            node.take(service(port, "good", **change))
            await node.reaches("accepted", "refused", code)
            assert len(shown(node)) == 1
            assert len(processes.marked(tmp_path)) == 1

    anyio.run(story)


@asynchronous
async def test_a_taken_port_is_refused_and_tried_again_until_it_is_free(tmp_path: pathlib.Path) -> None:
    port = ports.free()
    with socket.create_server(("127.0.0.1", port)) as taken:
        node = nodes.Node(tmp_path)
        async with node.life():
            node.take(service(port, "one"), ("g1", "greeter", {"port": port}))
            ack = await node.reaches("accepted", "refused", "port_taken")
            assert {one.code for one in ack.roles} <= {"port_taken", ""}
            taken.close()
            await conditions.eventually(lambda: any(one.level.label == "ready" for one in node.acks[-1].roles))


def test_a_program_that_has_no_standby_any_more_follows_no_decision(tmp_path: pathlib.Path) -> None:
    """Also not the end of its last lease, which MIC does not renew then."""
    plain = {"command": ["sleep", "1000"], "ready": {"after": "20ms"}}
    with testing.Node(process_type.TYPE, tmp_path) as node:
        active_state.write_grant(
            node.layout.nodes,
            testing.ROLE,
            active_state.ModeGrant(active_state.Mode.ACTIVE, boot_id=procfs.boot_id()),
        )
        node.start({**plain, "standby": ["sleep", "2000"], "lease": "20s"})
        assert node.change(plain) == "hot"
        active_state.write_grant(node.layout.nodes, testing.ROLE, active_state.ModeGrant(active_state.Mode.STOPPED))
        time.sleep(3 * activity.POLL_INTERVAL_S)  # in which it would have ended
        assert node.report().health is role.Health.HEALTHY


def test_a_switchover_is_not_attributed_to_the_parameters_of_the_instance(tmp_path: pathlib.Path) -> None:
    with testing.Node(process_type.TYPE, tmp_path) as node:

        def grant(mode: active_state.Mode) -> None:
            active_state.write_grant(
                node.layout.nodes, testing.ROLE, active_state.ModeGrant(mode, boot_id=procfs.boot_id())
            )

        def reasons() -> list[str]:
            return [one.why for one in exits.read(str(node.log)).exits]

        grant(active_state.Mode.ACTIVE)
        node.start({"command": ["sleep", "1000"], "standby": ["sleep", "2000"], "ready": {"after": "20ms"}})
        grant(active_state.Mode.STOPPED)
        anyio.run(conditions.eventually, reasons)
        assert reasons() == [exits.FAILOVER]


@asynchronous
async def test_a_program_that_ignores_the_stop_signal_is_killed_and_named(tmp_path: pathlib.Path) -> None:
    async with nodes.Node(tmp_path).life() as node:
        node.take(plain(STUBBORN, stop={"timeout": "200ms"}))
        await node.reaches("ready")
        await conditions.eventually(lambda: "up" in node.output("web1"))
        node.take(plain("import time; time.sleep(1000)"))
        ack = await node.reaches("ready")
        assert [one.code for one in ack.roles] == ["stop_ignored"]
        node.take(plain("import time; time.sleep(1001)"))
        ack = await node.reaches("ready")
        assert [one.code for one in ack.roles] == [""]


@asynchronous
async def test_a_program_ends_with_all_that_it_started(tmp_path: pathlib.Path) -> None:
    async with nodes.Node(tmp_path).life() as node:
        node.take(plain(FAMILY))
        await node.reaches("ready")
        await conditions.eventually(lambda: len(processes.marked(tmp_path)) == 3)


@asynchronous
async def test_leftovers_of_a_killed_node_are_ended_before_anything_is_started(
    tmp_path: pathlib.Path,
) -> None:
    port = ports.free()
    (tmp_path / "service.conf").write_text("left over", encoding="utf-8")
    left = subprocess.Popen(
        [*processes.python(SERVICE), str(port), str(tmp_path / "service.conf")],
        env=orphans.marker_variables(tmp_path, "web1"),
        stdout=subprocess.DEVNULL,
    )
    try:
        async with nodes.Node(tmp_path).life() as node:
            node.take(service(port, "fresh"))
            await node.reaches("ready")
            assert left.wait(timeout=processes.WAIT_S) == -signal.SIGTERM
    finally:
        left.kill()
        left.wait()


@asynchronous
async def test_a_probe_command_decides_when_it_is_ready(tmp_path: pathlib.Path) -> None:
    flag = tmp_path / "flag"
    async with nodes.Node(tmp_path).life() as node:
        node.take(plain(STUBBORN, ready={"exec": ["test", "-e", str(flag)]}, stop={"signal": "SIGKILL"}))
        await node.reaches("applied")
        flag.touch()
        await node.reaches("ready")


@asynchronous
async def test_a_program_knows_its_place_and_nothing_else(tmp_path: pathlib.Path) -> None:
    script = "import os, time; print(sorted(os.environ.items()), flush=True); time.sleep(1000)"
    async with nodes.Node(tmp_path).life() as node:
        node.take(plain(script, environment={"MINE": "{site}"}))
        await node.reaches("ready")
        await conditions.eventually(lambda: node.output("web1").strip())
        environment = node.output("web1")
        for name in ("'MINE', 'central'", "'TIERCAST_SOCKET'", "'TIERCAST_ROLE', 'web1'", "'PATH'"):
            assert name in environment
        assert "TIERCAST_TEST_RUN" not in environment


@asynchronous
async def test_a_greeter_takes_a_greeting_hot_and_a_port_by_restart(tmp_path: pathlib.Path) -> None:
    one, two = ports.free(), ports.free()
    async with nodes.Node(tmp_path).life() as node:
        node.take(("g1", "greeter", {"port": one}))
        await node.reaches("ready")
        assert await nodes.fetch_greeting(one) == "hello from g1 revision 1"
        node.take(("g1", "greeter", {"port": one, "greeting": "good day"}))
        await node.reaches("ready")
        assert await nodes.fetch_greeting(one) == "good day from g1 revision 2"
        node.take(("g1", "greeter", {"port": two, "greeting": "good day", "delay": "50ms"}))
        await node.reaches("ready")
        assert await nodes.fetch_greeting(two) == "good day from g1 revision 3"
        with pytest.raises(OSError, match=r".*"):
            await nodes.fetch_greeting(one)


class Rough:
    """Breaks wherever its parameters say."""

    def __init__(self) -> None:
        self._where = ""

    async def start(self, params: greeter_params.GreeterParams, context: role.Context) -> None:
        self._where = params.greeting
        self.fail("start")
        context.background(self.work)

    async def apply(self, old: Any, new: greeter_params.GreeterParams) -> role.Applied:
        if new.greeting in ("start", "work"):
            return role.RestartNeeded()
        self._where = new.greeting
        self.fail("apply")
        return role.AppliedHot()

    async def configured(self, view: role.View) -> None:
        self.fail("configured")

    async def stop(self) -> None:
        self.fail("stop")

    def report(self) -> role.Report:
        self.fail("report")
        return role.Report(role.Health.HEALTHY)

    async def work(self) -> None:
        self.fail("work")

    def fail(self, where: str) -> None:
        if where == self._where:
            raise ValueError(f"broken in {where}")


@pytest.mark.parametrize("where", ["start", "apply", "work", "report", "configured"])
def test_a_role_that_breaks_is_reported_and_hurts_no_neighbour(tmp_path: pathlib.Path, where: str) -> None:
    rough = role.RoleType(names.RoleTypeName("rough"), greeter_params.GreeterParams, lambda: Rough)

    async def story() -> None:
        port = ports.free()
        async with nodes.Node(tmp_path, {**nodes.CATALOGUE, rough.name: rough}).life() as node:
            neighbour = ("g1", "greeter", {"port": port})
            node.take(neighbour, ("r1", "rough", {"port": 1, "greeting": "well"}))
            await node.reaches("ready")
            node.take(neighbour, ("r1", "rough", {"port": 1, "greeting": where}))
            await conditions.eventually(
                lambda: any(ack.code == "exception" and where in ack.detail for ack in node.acks)
            )
            await conditions.eventually(lambda: node.acks[-1].roles[0].level.label == "ready")
            assert await nodes.fetch_greeting(port) == "hello from g1 revision 2"

    anyio.run(story)


@asynchronous
async def test_an_unknown_type_is_refused(tmp_path: pathlib.Path) -> None:
    async with nodes.Node(tmp_path).life() as node:
        node.take(("x1", "nobody", {}))
        await node.reaches("accepted", "refused", "unknown_type")


def test_a_worker_node_imports_nothing_heavy() -> None:
    script = (
        "import sys; sys.argv[0] = 'tiercast'\n"
        "from nodeagent.basedrole import host; from tiercast_core.host import role_types; from "
        "nodeagent.roles import process, greeter\n"
        "print(sorted({'pydantic', 'yaml', 'aiohttp', 'pysyncobj'} & set(sys.modules)))"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"
