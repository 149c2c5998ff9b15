"""The command as its user meets it: a process of its own, mutual distrust by TLS, a terminal, Ctrl-C, a WS that
restarts.
"""

import contextlib
import os
import pathlib
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator

import anyio
import anyio.abc
import anyio.from_thread
import anyio.streams.tls
import anyio.to_thread
import pytest
from aiohttp import web

from coordinator.api.http import connections
from tests.support import conditions, fake_mic, terminal
from tests.support.cli_process import RUNNING, WITHIN_S, Screen, System, ended, system
from tiercast import errors
from tiercast.api import base
from tiercast.common import clock
from tiercast.connection import api_client, contexts, https
from tiercast_cli import start
from tiercast_core import names
from tiercast_core.trust import authority

pytestmark = [pytest.mark.anyio, pytest.mark.integration]

ROLLOUT = base.Verb.ROLLOUT
NOT_NEEDED = (
    "aiohttp", "anyio", "asyncio", "cryptography", "ctypes", "difflib", "hashlib", "importlib.abc",
    "importlib.metadata", "logging", "pydantic", "random", "tempfile", "traceback",
    "typing_extensions", "yaml", "tiercast_cli.keys.kv_copy", "tiercast_cli.keys.kv_render",
)  # fmt: skip


@contextlib.contextmanager
def held_port() -> Iterator[int]:
    """A port that the kernel gives nobody else meanwhile; nobody listens there, until a server of the test does."""
    with socket.socket() as holding:
        holding.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holding.bind(("127.0.0.1", 0))
        yield holding.getsockname()[1]


@pytest.mark.parametrize(
    ("words", "needed", "own_modules"),
    [
        ("kv get key", set(), 75),
        ("kv put key value", set(), 75),
        ("status", set(), 85),
        ("servers", set(), 85),
        ("secret list", {"importlib.abc", "importlib.metadata"}, 80),
        ("plan system.yaml", set(), 135),
    ],
)
async def test_a_short_command_imports_only_what_it_needs(tmp_path, words, needed, own_modules):
    """Each further module costs a command about half a percent of its time."""
    entry = "import sys; print('START', file=sys.stderr); from tiercast_cli.start import main; main()"
    (tmp_path / "system.yaml").write_text("schema: tiercast/2\n")
    async with system(tmp_path) as running:
        command = [sys.executable, "-vc", entry, *words.split()]
        done = await anyio.run_process(command, env=running.environment, cwd=tmp_path)
    imported = set(re.findall(r"^import '(.+)' #", done.stderr.decode().partition("\nSTART\n")[2], re.MULTILINE))
    own = {name for name in imported if name.startswith(("coordinator", "tiercast"))}
    assert imported.intersection(NOT_NEEDED) == needed
    assert 0 < len(own) <= own_modules, sorted(own)


async def test_kv_apply_does_not_import_the_compiler_of_documents(tmp_path):
    entry = "from tiercast_cli.start import main; main()"
    command = [sys.executable, "-vc", entry, "kv", "apply", "-", "shop/", "--dry-run"]
    async with system(tmp_path) as running:
        done = await anyio.run_process(command, input=b"port: 1", env=running.environment)
    imported = set(re.findall(r"^import 'tiercast_core\.(.+)' #", done.stderr.decode(), re.MULTILINE))
    assert "formats.merge" in imported
    assert imported.isdisjoint({"document.compiler", "document.validation", "document.expansion"})


@pytest.mark.parametrize(
    ("words", "is_long_running"),
    [
        ("server run", True),
        ("builtin:dev", True),
        ("kv lock a -- true", True),
        ("kv watch a", True),
        ("kv exec shop/ --restart -- true", True),
        ("kv render a --watch", True),
        ("kv exec shop/ -- true", False),
        ("kv get watch", False),
        ("describe server", False),
        ("", False),
    ],
)
def test_a_command_that_may_outlive_an_upgrade_is_not_lazy(words, is_long_running):
    assert start.is_long_running(words.split()) is is_long_running


def test_no_import_of_the_client_is_pending_when_the_code_of_a_user_runs():
    program = """
import sys, types
sys.argv[0] = "tiercast"
from tiercast_core.host import lazy_imports, own_packages
lazy_imports.begin()
from tiercast.connection import https
def count_pending():
    return sum(isinstance(one, types.LazyImportType) for one in vars(https).values())
assert count_pending()
own_packages.prepare_for("shop.commands")
assert (count_pending(), sys.get_lazy_imports()) == (0, "normal")
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")


async def test_a_context_is_enough_to_ask_a_system(tmp_path: pathlib.Path) -> None:
    async with system(tmp_path) as running:
        code, out, stderr = await running.run("status")
    assert (code, stderr) == (0, "")
    assert out.startswith("revision 42")
    assert running.mic.calls[0][1].token == "token"


REQUESTS_AROUND_A_FORK = """
import os
from tiercast_cli.console import session
from tiercast_cli.keys import kv_requests
from tiercast.connection import https
https.HttpsClient.__init__.__kwdefaults__["idle_s"] = 600
console = session.here()
def put():
    for _ in range(5):
        kv_requests.post(console, "put", {"key": "a", "value": "b"})
put()
if not os.fork():
    put()
    os._exit(0)
assert os.wait()[1] == 0
put()
"""


async def test_a_command_opens_one_connection_for_all_requests_and_its_child_another(tmp_path):
    handshakes = []
    async with system(tmp_path) as made:
        made.tls.sni_callback = lambda *_: handshakes.append(None)
        await anyio.run_process([sys.executable, "-c", REQUESTS_AROUND_A_FORK], env=made.environment)
    assert len(handshakes) == 2


async def test_the_token_is_not_sent_to_an_unverified_system(tmp_path: pathlib.Path) -> None:
    outsider = authority.create_authority(names.ClusterId("other"), clock.SystemClock().wall())
    async with system(tmp_path) as running:
        running.known_as(running.url, ca_pem=outsider.ca_pem)
        code, _, stderr = await running.run("status")
    assert code == 9
    assert "could not be verified for this context" in stderr
    assert running.mic.calls == []


async def test_the_next_server_is_tried_if_the_first_is_down(tmp_path: pathlib.Path) -> None:
    async with system(tmp_path) as running:
        running.known_as("https://127.0.0.1:1", running.url)
        code, out, _ = await running.run("whoami")
        assert (code, out) == (0, "admin, administrator, cluster cluster\n")
        running.known_as("https://127.0.0.1:1")
        code, _, stderr = await running.run("whoami")
    assert code == 8
    assert "no answer from https://127.0.0.1:1: connection refused, tried for" in stderr


@pytest.mark.parametrize(
    "ask",
    [
        api_client.Ask(path=f"{api_client.CFG}/status"),
        api_client.post(f"{api_client.CFG}/withdraw", b"", "key"),
    ],
)
async def test_a_restarting_server_is_awaited_and_gets_the_request_once(
    tmp_path: pathlib.Path, ask: api_client.Ask
) -> None:
    running, clock, runners = System(tmp_path), terminal.Clock(), list[web.AppRunner]()

    def sleep(span_s: float) -> None:
        clock.sleep(span_s)
        if len(clock.slept) == 3:
            runners.append(anyio.from_thread.run(running.start))

    with held_port() as running.port:
        try:
            await anyio.to_thread.run_sync(running.client_with_clock(clock, sleep).call, ask)
        finally:
            for runner in runners:
                await runner.cleanup()
    assert (len(clock.slept), len(running.mic.calls)) == (3, 1)


async def test_a_server_that_stops_closes_a_connection_that_its_client_has_kept(tmp_path):
    running, clock = System(tmp_path), terminal.Clock()
    runner = await running.start()
    caller = running.client_with_clock(clock, clock.sleep)
    await anyio.to_thread.run_sync(caller.call, api_client.Ask(path=f"{api_client.CFG}/status"))
    (connection,) = runner.app[connections.CLIENT_CONNECTIONS]._all.values()
    await runner.cleanup()
    assert connection.lost.is_set()


async def test_patience_with_nobody_ends_and_says_so(tmp_path: pathlib.Path) -> None:
    running, clock = System(tmp_path), terminal.Clock()
    with held_port() as running.port:
        caller = running.client_with_clock(clock, clock.sleep)
        with pytest.raises(errors.UnreachableError, match=r": connection refused, tried for [45]\.\d s$"):
            await anyio.to_thread.run_sync(caller.call, api_client.post("/x", b"{}", "key"))
        before = len(clock.slept)
        with pytest.raises(errors.UnreachableError, match=r": connection refused$"):
            await anyio.to_thread.run_sync(caller.call, api_client.Ask(path="/x", patient=False))
    assert len(clock.slept) == before


async def test_an_unverified_server_is_not_retried(tmp_path: pathlib.Path) -> None:
    clock = terminal.Clock()
    other = System(tmp_path)
    async with system(tmp_path) as running:
        other.port = running.port
        with pytest.raises(errors.IdentityError):
            await anyio.to_thread.run_sync(
                other.client_with_clock(clock, clock.sleep).call,
                api_client.Ask(path=f"{api_client.CFG}/status"),
            )
    assert clock.slept == []


async def test_waiting_outlives_the_restart_of_whoever_answers(tmp_path: pathlib.Path) -> None:
    running = System(tmp_path)
    running.mic.answers[ROLLOUT] = RUNNING
    with held_port() as running.port:
        runner = await running.start()
        running.known_as(running.url)
        with ended(running.popen("apply", "d-7f3a", "--yes")) as process:
            await conditions.eventually(lambda: any(verb == ROLLOUT for verb, _ in running.mic.calls))
            await runner.cleanup()
            text = await anyio.to_thread.run_sync(_read_until, process, "retrying")
            running.mic.answers[ROLLOUT] = fake_mic.rollout()
            runner = await running.start()
            try:
                out, stderr = await anyio.to_thread.run_sync(lambda: process.communicate(timeout=WITHIN_S))
            finally:
                await runner.cleanup()
    assert process.returncode == 0
    assert out == "converged: revision 42, 2 sites, 6 servers, 14 roles, 412 ms (6/6 servers ready)\n"
    assert f"no answer from {running.url}: " in text + stderr
    assert ", retrying" in text + stderr


def _read_until(process: subprocess.Popen[str], word: str) -> str:
    """What it says up to the line with the word."""
    assert process.stderr is not None
    text = ""
    while word not in text and (line := process.stderr.readline()):
        text += line
    return text


async def test_ctrl_c_at_a_terminal_detaches_and_aborts_nothing(tmp_path: pathlib.Path) -> None:
    async with system(tmp_path) as running:
        running.mic.answers[ROLLOUT] = RUNNING
        screen = Screen()
        with ended(running.popen("apply", "d-7f3a", stdin=screen.theirs, stderr=screen.theirs)) as process:
            os.close(screen.theirs)
            await conditions.eventually(lambda: screen.shows("apply on top of revision 41? [y/N]"))
            screen.type("y\n")
            await conditions.eventually(
                lambda: screen.shows("n2 (north) and 1 more: applying, role web2 is not ready yet")
            )
            process.send_signal(signal.SIGINT)
            await conditions.eventually(
                lambda: screen.shows("detached; the rollout continues; follow it with `tiercast status ro-7 -w`")
            )
            out = await anyio.to_thread.run_sync(lambda: process.communicate(timeout=WITHIN_S)[0])
        screen.close()
    assert process.returncode == 130
    assert out.startswith("running: revision 42")
    assert {verb for verb, _ in running.mic.calls} == {base.Verb.WHOAMI, base.Verb.PLAN, base.Verb.APPLY, ROLLOUT}


async def test_ctrl_c_at_the_question_changes_nothing(tmp_path: pathlib.Path) -> None:
    async with system(tmp_path) as running:
        screen = Screen()
        with ended(running.popen("apply", "d-7f3a", stdin=screen.theirs, stderr=screen.theirs)) as process:
            os.close(screen.theirs)
            await conditions.eventually(lambda: screen.shows("[y/N]"))
            process.send_signal(signal.SIGINT)
            await conditions.eventually(lambda: screen.shows("interrupted"))
            await anyio.to_thread.run_sync(lambda: process.wait(timeout=WITHIN_S))
        screen.close()
    assert process.returncode == 130
    assert [verb for verb, _ in running.mic.calls] == [base.Verb.WHOAMI, base.Verb.PLAN]


async def test_an_answer_that_is_lost_leaves_a_change_unknown_and_a_question_unanswered(
    tmp_path: pathlib.Path,
) -> None:
    made = System(tmp_path)
    listener = await anyio.create_tcp_listener(local_host="127.0.0.1", local_port=0)
    address = listener.extra(anyio.abc.SocketAttribute.local_address)
    made.tls.check_hostname = False
    client = https.HttpsClient(contexts.Context(f"https://127.0.0.1:{address[1]}", made.authority.ca_pem.decode()))

    async def hangs_up(stream: anyio.abc.SocketStream) -> None:
        secure = await anyio.streams.tls.TLSStream.wrap(
            stream, server_side=True, ssl_context=made.tls, standard_compatible=False
        )
        await secure.receive()
        await secure.aclose()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(listener.serve, hangs_up)
        for path, hint in {
            "cfg/apply": "tiercast history",
            "kv/txn": "read the keys",
            "kv/leases": "kv lease list",
            "secrets": "whether the change was made",
        }.items():
            change = api_client.post(f"{api_client.ADMIN}/{path}", b"{}", "key")
            with pytest.raises(errors.UnknownOutcomeError, match="may or may not have been made") as caught:
                await anyio.to_thread.run_sync(client.call, change)
            assert hint in caught.value.hint
        with pytest.raises(errors.UnreachableError, match="no answer from"):
            await anyio.to_thread.run_sync(client.call, api_client.Ask(path="/x"))
        with pytest.raises(errors.UnreachableError, match=r"127\.0\.0\.1"):
            await anyio.to_thread.run_sync(next, client.follow(api_client.Ask(path="/x")))
        tasks.cancel_scope.cancel()
    await listener.aclose()


async def test_a_pipe_that_nobody_reads_any_more_is_no_stack_trace(tmp_path: pathlib.Path) -> None:
    async with system(tmp_path) as running:
        with ended(running.popen("schema")) as process:
            assert process.stdout is not None
            assert process.stderr is not None
            process.stdout.close()
            await anyio.to_thread.run_sync(lambda: process.wait(timeout=WITHIN_S))
            assert "Traceback" not in process.stderr.read()
