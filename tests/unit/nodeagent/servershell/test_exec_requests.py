"""What a server does with the orders of `tiercast exec` and `tiercast cp`, with real processes and files."""

import errno
import hashlib
import os
import pathlib
import random
import socket

import anyio
import anyio.to_thread
import pytest

from nodeagent.servershell.requests import exec_requests, exec_stream
from nodeagent.supervision import launcher
from tests.support import conditions
from tiercast import errors
from tiercast.api import exec_messages
from tiercast.common import clock, limits, settings
from tiercast_core.document import exec_policy
from tiercast_core.propagation import operations
from tiercast_core.propagation.protocol import exec_orders, orders

pytestmark = pytest.mark.anyio
HEAD = ("id", 1, orders.CommandSequenceNumber())
CONSENT = exec_policy.SiteExecPermissions(str(os.geteuid()), upload=True)


class Server:
    def __init__(self, root):
        self.root, self.state = root, root / "state" / "backup"
        self.state.mkdir(parents=True)
        self.terms = exec_requests.ExecPolicy("n1", "north", CONSENT, {"backup": "backup"})
        self.requests = exec_requests.ExecRequests(
            settings.ServerDirectoryLayout(root),
            launcher.LinuxLauncher(),
            clock.SystemRandom(),
            lambda: self.terms,
        )

    async def start(self, *command, ticket="", timeout_s=60, terminal=None, **more):
        ticket = ticket or await self.requests.issue_ticket(None)
        await self.requests.start(exec_orders.RunCommand(*HEAD, ticket, command, timeout_s, terminal, **more))
        return ticket

    async def open(self, path, role="backup"):
        ticket = await self.requests.issue_ticket(None)
        await self.requests.open(exec_orders.OpenFile(*HEAD, ticket, role, path))
        return ticket

    async def put(self, path, content, role="backup", **more):
        ticket, digest = await self.requests.issue_ticket(None), hashlib.sha256(content).hexdigest()
        await self.requests.put(exec_orders.Put(*HEAD, ticket, role, path, "prices.csv", len(content), digest, **more))
        return ticket

    async def connect(self, port, **more):
        ticket = await self.requests.issue_ticket(None)
        await self.requests.connect(exec_orders.ConnectToLocalPort(*HEAD, ticket, port, **more))
        return ticket

    async def write(self, ticket, data, *, is_last=True):
        """Send data in pieces that overlap, as after lost responses."""
        offset = 0
        while True:
            start = max(0, offset - 10)
            piece = data[start : start + 50_000]
            order = exec_orders.Write(*HEAD, ticket, start, piece, is_last and start + len(piece) == len(data), 30)
            written = await self.requests.write(order)
            offset = written.offset
            if written.is_closed or (offset == len(data) and not is_last):
                return

    async def read(self, ticket, offset=0):
        return await self.requests.read(
            exec_orders.ReadOutput(*HEAD, ticket, offset, 4096 if offset < 65536 else 65536, 30)
        )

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
    except FileNotFoundError, ProcessLookupError:
        return False


async def test_no_shell_interprets_the_arguments_and_excess_output_is_counted(server, monkeypatch):
    monkeypatch.setattr(limits, "EXEC_OUTPUT_BYTES", 8)
    output, outcome = await server.finish(await server.start("echo", "$HOME;", "*", "more"))
    assert (output, outcome.state, outcome.dropped_bytes) == (b"$HOME; *", "succeeded", 6)
    assert (await server.finish(await server.start("no-such-program")))[1].state == "failed"
    assert (await server.finish(await server.start("sleep", "60", timeout_s=0.01)))[1].state == "timed-out"


async def test_an_order_starts_nothing_twice_late_or_after_the_coordinator_has_queried_it(server, monkeypatch):
    used = await server.start("true")
    assert await rejection(server.start("true", ticket=used)) == "not_started"
    withheld = await server.requests.issue_ticket(None)
    assert await rejection(server.read(withheld)) == "not_started"
    assert await rejection(server.start("true", ticket=withheld)) == "not_started"
    monkeypatch.setattr(limits, "EXEC_ORDER_S", -1)
    assert await rejection(server.start("true")) == "not_started"


@pytest.mark.parametrize("who", ["document", "owner"])
async def test_a_withdrawn_permission_ends_every_process_and_rejects_earlier_tickets(server, who):
    ticket, earlier = (
        await server.start("sh", "-c", "setsid sleep 60 & echo $!; wait"),
        await server.requests.issue_ticket(None),
    )
    daemon = (await server.read(ticket)).data
    if who == "owner":
        (server.root / "no-exec").touch()
    else:
        server.terms = server.terms._replace(consent=exec_policy.SiteExecPermissions())
    assert (await server.finish(ticket, daemon))[1].state == "stopped"
    assert not is_running(daemon)
    assert await rejection(server.start("true", ticket=earlier)) == "forbidden"
    assert await rejection(server.open("dump")) == "forbidden"


async def test_a_command_ends_when_the_coordinator_falls_silent(server, monkeypatch):
    ticket = await server.start("sh", "-c", "echo $$; exec sleep 600")
    pid = (await server.read(ticket)).data
    monkeypatch.setattr(limits, "EXEC_SILENT_S", 0)
    await conditions.eventually(lambda: not is_running(pid))
    assert await rejection(server.read(ticket)) == "no_session"


async def test_a_terminal_has_the_callers_size_and_gets_repeated_keystrokes_once(server):
    terminal = exec_messages.Terminal(40, 100)
    ticket = await server.start("sh", "-c", 'printf ">"; read a; echo "[$a]"; stty size </dev/tty', terminal=terminal)
    await server.read(ticket)
    for keys in (b"ab", b"abc\n"):
        assert await server.requests.input(exec_orders.TerminalInput(*HEAD, ticket, 0, keys, terminal)) == len(keys)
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


DATA = random.Random(0).randbytes(1_500_000)


async def test_input_and_unlimited_output_are_exact(server):
    ticket = await server.start("cat", is_unlimited=True, has_input=True)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(server.write, ticket, DATA)
        output, outcome = await server.finish(ticket)
    assert (output == DATA, outcome.dropped_bytes, outcome.input_bytes) == (True, 0, len(DATA))
    assert not list((server.root / "exec").iterdir())


async def test_a_command_waits_for_its_reader(server):
    piece = await server.read(await server.start("yes", is_unlimited=True, timeout_s=0.3), offset=0)
    (ticket,) = server.requests._sessions
    while piece.outcome is None:
        piece = await server.requests.read(exec_orders.ReadOutput(*HEAD, ticket, 0, 0, 30))
    assert piece.size <= exec_stream.BUFFER_BYTES + 2 * exec_stream.READ_BYTES


async def test_standard_error_has_frames_of_its_own_and_unread_input_is_counted(server):
    ticket = await server.start("sh", "-c", "read a; echo $a >&2", has_input=True, separates_errors=True)
    await server.write(ticket, b"one\ntwo\n")
    output, outcome = await server.finish(ticket)
    assert (output, outcome.input_bytes) == (exec_messages.frame(2, b"one\n"), 4)


async def test_a_stopped_command_never_sees_the_end_of_its_input(server, monkeypatch):
    monkeypatch.setattr(exec_requests.exec_command, "STOP_S", 0.3)
    ticket = await server.start("sh", "-c", "trap '' TERM; cat; echo commit", has_input=True)
    await server.write(ticket, b"half", is_last=False)
    first = (await server.read(ticket)).data
    (server.root / "no-exec").touch()
    output, outcome = await server.finish(ticket, first)
    assert (output, outcome.state) == (b"half", "stopped")


@pytest.mark.parametrize(("script", "count"), [("setsid sleep 60 &", 1), ("true | true", 0)])
async def test_the_outcome_counts_the_processes_that_were_left_running(server, script, count):
    _, outcome = await server.finish(await server.start("sh", "-c", script))
    assert (outcome.state, outcome.stopped_processes, bool(outcome.detail)) == (
        "succeeded",
        count,
        bool(count),
    )


async def test_a_user_alone_allows_no_role_upload_or_port(server):
    server.terms = server.terms._replace(consent=exec_policy.SiteExecPermissions(CONSENT.user))
    assert await rejection(server.start("id", role="backup")) == "forbidden"
    assert await rejection(server.put("x", b"")) == "forbidden"
    assert await rejection(server.connect(8080)) == "forbidden"


@pytest.mark.parametrize("is_mounted", [False, True])
async def test_an_upload_resumes_and_replaces_its_destination_only_when_it_is_complete(server, monkeypatch, is_mounted):
    target, rename = server.state / "import" / "prices.csv", os.rename
    target.parent.mkdir()
    target.write_bytes(b"old")
    target.chmod(0o640)

    def within_one_file_system(source, destination, **folders):
        if "src_dir_fd" not in folders:
            raise OSError(errno.EXDEV, "another file system")
        rename(source, destination, **folders)

    if is_mounted:
        monkeypatch.setattr(os, "rename", within_one_file_system)
    first = await server.put("import", DATA)
    await server.write(first, DATA[:1_000_000], is_last=False)
    second = await server.put("import", DATA)
    assert (await server.requests.write(exec_orders.Write(*HEAD, second, 0, b""))).offset > 500_000
    assert {one.name: one.read_bytes() for one in target.parent.iterdir()} == {"prices.csv": b"old"}
    await server.write(second, DATA)
    assert [(await server.finish(one))[1].state for one in (first, second)] == ["stopped", "succeeded"]
    assert (target.read_bytes() == DATA, target.stat().st_mode & 0o777) == (True, 0o640)
    assert [*target.parent.iterdir(), *(server.root / "uploads").iterdir()] == [target]


@pytest.mark.parametrize(("sent", "state"), [(b"", "succeeded"), (b"other", "changed")])
async def test_an_upload_must_have_the_announced_digest(server, sent, state):
    ticket = await server.put("new/", b"")
    await server.write(ticket, sent)
    assert (await server.finish(ticket))[1].state == state
    assert (server.state / "new" / "prices.csv").exists() == (state == "succeeded")


async def test_an_upload_stays_in_the_programs_part_of_the_state_directory(server):
    (server.state / "out").symlink_to(server.root)
    os.mkfifo(server.state / "pipe")
    for path in ("out/", "out/key", "../other/", str(server.root), "files/", "files/.data", "pipe"):
        assert await rejection(server.put(path, b"x")) == "refused", path
    assert await rejection(server.put("missing/file", b"x")) == "not_found"
    ticket = await server.put("late/", b"x")
    (server.state / "late").symlink_to(server.root)
    await server.write(ticket, b"x")
    assert (await server.finish(ticket))[1].state == "failed"
    assert not (server.root / "prices.csv").exists()


async def test_a_connection_reaches_a_listed_port_and_passes_on_the_end_of_its_input(server):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        server.terms = server.terms._replace(consent=CONSENT._replace(ports=frozenset({port})))
        ticket = await server.connect(port)
        await server.write(ticket, b"request")
        with listener.accept()[0] as program, program.makefile("rb") as received:
            program.sendall((await anyio.to_thread.run_sync(received.read)).upper())
    output, outcome = await server.finish(ticket)
    assert (output, outcome.state) == (b"REQUEST", "succeeded")
    assert await rejection(server.connect(port)) == "refused"


@pytest.mark.parametrize(
    ("source", "replaced", "copy", "folder"),
    [
        (0o600, None, 0o600, 0o700),
        (0o640, None, 0o640, 0o750),
        (0o777, None, 0o644, 0o755),
        (0o600, 0o644, 0o600, None),
        (0o644, 0o775, 0o755, None),
        (0o400, 0o755, 0o700, None),
        (0o644, 0o600, 0o600, None),
    ],
)
async def test_an_upload_is_never_more_open_than_its_source(server, source, replaced, copy, folder):
    target = server.state / "import" / "prices.csv"
    if replaced is not None:
        target.parent.mkdir()
        target.touch()
        target.chmod(replaced)
    ticket = await server.put("import/", b"7", mode=source)
    await server.write(ticket, b"7")
    assert (await server.finish(ticket))[1].state == "succeeded"
    assert target.stat().st_mode & 0o777 == copy
    assert folder in {None, target.parent.stat().st_mode & 0o777}


@pytest.fixture
def listener(server):
    with socket.create_server(("127.0.0.1", 0)) as listening:
        server.terms = server.terms._replace(consent=CONSENT._replace(ports=frozenset({listening.getsockname()[1]})))
        yield listening


async def test_a_program_that_ends_its_output_first_still_gets_all_input(server, listener):
    ticket = await server.connect(listener.getsockname()[1], half_close=True)
    with listener.accept()[0] as program, program.makefile("rb") as received:
        program.shutdown(socket.SHUT_WR)
        assert await server.read(ticket) == exec_messages.OutputChunk(b"", 0, None, is_half_closed=True)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(server.write, ticket, DATA)
            assert await anyio.to_thread.run_sync(received.read) == DATA
    assert (await server.finish(ticket))[1].state == "succeeded"


async def test_input_that_was_accepted_is_delivered_after_the_caller_has_gone(server, listener):
    ticket = await server.connect(listener.getsockname()[1], half_close=True)
    data = DATA[: exec_stream.BUFFER_BYTES - 1]
    with listener.accept()[0] as program, program.makefile("rb") as received:
        await server.requests.write(exec_orders.Write(*HEAD, ticket, 0, data, is_last=True))
        await server.requests.read(exec_orders.ReadOutput(*HEAD, ticket, 0, 0, stop=True))
        assert await anyio.to_thread.run_sync(received.read) == data


async def test_idle_connections_do_not_lock_out_commands_and_copies(server, listener, monkeypatch):
    monkeypatch.setattr(limits, "EXEC_SERVER_CONNECTIONS", 2)
    monkeypatch.setattr(limits, "EXEC_SERVER_SESSIONS", 2)
    port = listener.getsockname()[1]
    for _ in range(2):
        await server.connect(port)
    assert await rejection(server.connect(port)) == "refused"
    await server.put("x", b"7")
    assert (await server.finish(await server.start("true")))[1].state == "succeeded"


async def test_a_terminal_erases_whole_characters_and_names_a_shell(server):
    ticket = await server.start("sh", "-c", 'test -x "$SHELL" && stty -a', terminal=exec_messages.Terminal())
    assert b"iutf8" in (await server.finish(ticket))[0].split()
