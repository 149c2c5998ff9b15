"""What a server does with the orders of `tiercast exec` and `tiercast cp`, with real processes and files."""

import hashlib
import os
import pathlib

import anyio
import pytest

from coordinator import errors, limits
from coordinator.host import clock, settings
from coordinator.propagation import operations
from coordinator.propagation.protocol import exec_orders, orders
from coordinator.support import exec_messages
from nodeagent.servershell.requests import exec_requests
from nodeagent.supervision import launcher

pytestmark = pytest.mark.anyio
HEAD = ("id", 1, orders.Number())


class Server:
    def __init__(self, root):
        self.root, self.state = root, root / "state" / "backup"
        self.state.mkdir(parents=True)
        self.terms = exec_requests.Terms("n1", "north", str(os.geteuid()), frozenset({"backup"}))
        self.requests = exec_requests.ExecRequests(
            settings.Layout(root), launcher.LinuxLauncher(), clock.SystemRandom(), lambda: self.terms
        )

    async def start(self, *command, ticket="", timeout_s=60, terminal=None):
        ticket = ticket or await self.requests.ticket(None)
        await self.requests.start(exec_orders.Start(*HEAD, ticket, command, timeout_s, terminal))
        return ticket

    async def open(self, path, role="backup"):
        ticket = await self.requests.ticket(None)
        await self.requests.open(exec_orders.Open(*HEAD, ticket, role, path))
        return ticket

    async def read(self, ticket, offset=0):
        return await self.requests.read(exec_orders.Read(*HEAD, ticket, offset, 4096, 30))

    async def finish(self, ticket, data=b""):
        while (piece := await self.read(ticket, len(data))).data or piece.outcome is None:
            data += piece.data
        return data, piece.outcome


@pytest.fixture
async def server(tmp_path, monkeypatch):
    monkeypatch.setattr(exec_requests, "CHECK_S", 0.01)
    one = Server(tmp_path)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(one.requests.run)
        await anyio.wait_all_tasks_blocked()
        yield one
        tasks.cancel_scope.cancel()


async def rejection(request):
    with pytest.raises((operations.RejectedError, errors.TiercastError)) as raised:
        await request
    return raised.value.code


def is_running(pid):
    try:
        return ") Z " not in pathlib.Path(f"/proc/{int(pid)}/stat").read_text(encoding="utf-8")
    except (FileNotFoundError, ProcessLookupError):
        return False


async def test_no_shell_interprets_the_arguments_and_excess_output_is_counted(server, monkeypatch):
    monkeypatch.setattr(limits, "EXEC_OUTPUT_BYTES", 8)
    output, outcome = await server.finish(await server.start("echo", "$HOME;", "*", "more"))
    assert (output, outcome.state, outcome.dropped_bytes) == (b"$HOME; *", "succeeded", 6)
    assert (await server.finish(await server.start("no-such-program")))[1].state == "failed"
    assert (await server.finish(await server.start("sleep", "60", timeout_s=0.01)))[1].state == "timed-out"


async def test_an_order_starts_nothing_twice_late_or_after_the_coordinator_has_asked_about_it(
    server, monkeypatch
):
    used = await server.start("true")
    assert await rejection(server.start("true", ticket=used)) == "not_started"
    withheld = await server.requests.ticket(None)
    assert await rejection(server.read(withheld)) == "not_started"
    assert await rejection(server.start("true", ticket=withheld)) == "not_started"
    monkeypatch.setattr(limits, "EXEC_ORDER_S", -1)
    assert await rejection(server.start("true")) == "not_started"


@pytest.mark.parametrize("who", ["document", "owner"])
async def test_a_withdrawn_permission_ends_every_process_and_rejects_earlier_tickets(server, who):
    ticket, earlier = (
        await server.start("sh", "-c", "setsid sleep 60 & echo $!; wait"),
        await server.requests.ticket(None),
    )
    daemon = (await server.read(ticket)).data
    if who == "owner":
        (server.root / "no-exec").touch()
    else:
        server.terms = server.terms._replace(user="")
    assert (await server.finish(ticket, daemon))[1].state == "stopped"
    assert not is_running(daemon)
    assert await rejection(server.start("true", ticket=earlier)) == "forbidden"
    assert await rejection(server.open("dump")) == "forbidden"


async def test_a_command_ends_when_the_coordinator_falls_silent(server, monkeypatch):
    ticket = await server.start("sh", "-c", "echo $$; exec sleep 600")
    pid = (await server.read(ticket)).data
    monkeypatch.setattr(limits, "EXEC_SILENT_S", 0)
    with anyio.fail_after(60):
        while is_running(pid):  # noqa: ASYNC110 a process gives no event
            await anyio.sleep(0.01)
    assert await rejection(server.read(ticket)) == "no_session"


async def test_a_terminal_has_the_callers_size_and_gets_repeated_keystrokes_once(server):
    terminal = exec_messages.Terminal(40, 100)
    ticket = await server.start(
        "sh", "-c", 'printf ">"; read a; echo "[$a]"; stty size </dev/tty', terminal=terminal
    )
    await server.read(ticket)
    for keys in (b"ab", b"abc\n"):
        assert await server.requests.input(exec_orders.Input(*HEAD, ticket, 0, keys, terminal)) == len(keys)
    assert (await server.finish(ticket))[0].endswith(b"[abc]\r\n40 100\r\n")


async def test_only_regular_files_within_the_state_directory_are_read(server):
    (server.root / "key").write_bytes(b"private")
    (server.state / "dump").write_bytes(b"data")
    (server.state / os.fsdecode(b"\xff")).touch()
    for name, target in (("latest", "dump"), ("out", server.root / "key"), ("up", "../.."), ("loop", "loop")):
        (server.state / name).symlink_to(target)
    os.mkfifo(server.state / "pipe")
    data, outcome = await server.finish(await server.open("latest"))
    assert (data, outcome.digest) == (b"data", hashlib.sha256(b"data").hexdigest())
    for path in ("out", "up/key", "../../key", str(server.root / "key"), "loop", "pipe", "", "x" * 300):
        assert await rejection(server.open(path)) == "refused", path
    assert await rejection(server.open("dump/x")) == "not_found"
    assert await rejection(server.open("key", role="..")) == "not_found"


@pytest.mark.parametrize(
    ("later", "state"), [(b"a" * 9000, "succeeded"), (b"a" * 4500, "changed")], ids=["grows", "shrinks"]
)
async def test_a_file_is_read_up_to_its_size_at_the_start(server, later, state):
    (server.state / "log").write_bytes(b"a" * 5000)
    ticket = await server.open("log")
    first = (await server.read(ticket)).data
    (server.state / "log").write_bytes(later)
    data, outcome = await server.finish(ticket, first)
    assert (data, outcome.state) == (later[:5000], state)
