"""A real ServerShell with real nodes and no parent anywhere: it boots from its own verified copy."""

import contextlib
import json
import os
import pathlib
import queue
import shutil
import signal
import socket
import subprocess
import threading
from collections.abc import Callable, Iterator

import pytest

from bench.demo import cleanup
from nodeagent.main import control_client, run_server
from nodeagent.servershell import shell
from nodeagent.servershell.local import view_socket
from nodeagent.supervision import orphans
from tests.integration.servers.lone_agent import ADDRESS, Server, ask_to_stop, until
from tests.support import conditions, files_in_use
from tiercast import errors
from tiercast.common import settings
from tiercast_core.host import disk, lock, procfs, unix_socket
from tiercast_core.trust import authority

DEADLINE_S = 60.0


def greeting(port: int) -> str:
    with socket.create_connection((ADDRESS, port), timeout=DEADLINE_S) as connected:
        return connected.makefile().readline().strip()


@pytest.fixture
def server(tmp_path: pathlib.Path) -> Iterator[Server]:
    made = Server(tmp_path / "c1")
    made.start()
    try:
        until(lambda: made.status()["level"] == "ready", "ready from its own copy")
        yield made
    finally:
        if made.process is not None and made.process.poll() is None:
            control_client.request_with_code(made.layout, made.cluster, "stop")
            made.process.wait(DEADLINE_S)
        cleanup.sweep(made.layout.root)  # the workers of a failed test would keep their ports


def alive(pid: int) -> bool:
    found = procfs.stat(pid)
    return found is not None and found.is_running


def test_a_server_boots_from_its_own_copy_without_any_parent(server: Server) -> None:
    assert greeting(9601) == "hi 1 from hello1 revision 1"
    assert server.status()["parent"] == ""
    assert len(server.pids()) == 2


def test_a_killed_servershell_adopts_its_healthy_nodes(server: Server) -> None:
    before = server.pids()
    server.kill()
    assert greeting(9602) == "hi 2 from hello2 revision 1"
    server.start()
    until(lambda: server.status()["level"] == "ready", "ready again")
    assert server.pids() == before


def test_sockets_that_a_cleaner_removed_come_back_and_commands_wait_for_them(server: Server) -> None:
    before = server.pids()
    view = server.layout.socket(view_socket.SOCKET)
    until(lambda: pathlib.Path(view).exists(), "programs may look")
    gone = server.layout.run.rename(server.layout.root / "gone")  # at once, or a socket may come back meanwhile
    shutil.rmtree(gone)
    assert server.pids() == before
    with socket.socket(socket.AF_UNIX) as watcher:
        unix_socket.connect(watcher, view, server.layout.root)
        watcher.sendall(b'{"get": "view"}\n')
        assert json.loads(watcher.makefile().readline())["server"] == "c1"
    victim = next(name for name in before if name.startswith("hello1"))
    os.kill(before[victim], signal.SIGKILL)  # the next one must find the ServerShell
    until(lambda: server.pids()[victim] not in (0, before[victim]), "another process of the node")
    until(lambda: server.status()["level"] == "ready", "ready again")


def test_a_killed_node_comes_back_and_is_counted(server: Server) -> None:
    before = server.pids()
    victim = next(name for name in before if name.startswith("hello1"))
    os.kill(before[victim], signal.SIGKILL)
    until(lambda: server.pids()[victim] not in (0, before[victim]), "another process of the node")
    until(lambda: server.status()["level"] == "ready", "ready again")
    assert greeting(9601) == "hi 1 from hello1 revision 1"
    others = {name: pid for name, pid in server.pids().items() if name != victim}
    assert others.items() <= before.items()


def test_a_node_that_ended_while_its_servershell_was_away_is_started_again(server: Server) -> None:
    before = server.pids()
    server.kill()
    for pid in before.values():
        os.kill(pid, signal.SIGKILL)
    server.start()
    until(lambda: server.status()["level"] == "ready", "ready again")
    assert not set(server.pids().values()) & set(before.values())


def test_a_node_that_was_never_recorded_is_ended_before_another_is_started(server: Server) -> None:
    before = server.pids()
    victim = next(name for name in before if name.startswith("hello1"))
    server.kill()
    (server.layout.nodes / victim / shell.PROCESS_FILE).unlink()
    server.start()
    until(lambda: server.status()["level"] == "ready", "ready again")
    after = server.pids()
    assert after[victim] not in (0, before[victim])
    assert not alive(before[victim])
    marked = orphans.find_processes(server.layout.nodes / victim)
    assert [process.pid for process in marked] == [after[victim]]


def test_a_node_that_cannot_be_recorded_does_not_run(server: Server) -> None:
    before = server.pids()
    victim = next(name for name in before if name.startswith("hello1"))
    directory = server.layout.nodes / victim
    blocked = directory / f"{shell.PROCESS_FILE}.new"
    blocked.mkdir()
    os.kill(before[victim], signal.SIGKILL)
    until(lambda: server.status()["outcome"] == "failed", "it is said")
    until(lambda: not orphans.find_processes(directory), "nothing of it runs")
    blocked.rmdir()
    until(lambda: server.status()["level"] == "ready", "ready once it can be recorded")


def test_a_frozen_node_is_killed_and_started_again(server: Server) -> None:
    before = server.pids()
    victim = next(name for name in before if name.startswith("hello1"))
    assert server.process is not None
    conditions.stopped([before[victim]])
    server.process.send_signal(signal.SIGUSR1)
    until(lambda: "node_silent" in str(server.status()["detail"]), "it is named")
    server.process.send_signal(signal.SIGUSR2)  # a start on a busy machine may take longer
    until(lambda: server.status()["level"] == "ready", "ready again")
    assert server.pids()[victim] != before[victim]
    assert not alive(before[victim])


def test_sigterm_leaves_the_nodes_running_and_stop_ends_them(server: Server) -> None:
    before = server.pids()
    assert server.process is not None
    server.process.terminate()
    assert server.process.wait(DEADLINE_S) == 0
    assert greeting(9601) == "hi 1 from hello1 revision 1"
    server.start()
    until(lambda: server.pids() == before, "adopted")
    control_client.request_with_code(server.layout, server.cluster, "stop")
    assert server.process.wait(DEADLINE_S) == 0
    assert not [pid for pid in before.values() if alive(pid)]


@contextlib.contextmanager
def service_manager(path: pathlib.Path) -> Iterator[queue.SimpleQueue[str]]:
    """Receive notifications all the time, as systemd does. The kernel may queue only ten, and the agent drops a
    notification that does not fit within a second.
    """
    messages: queue.SimpleQueue[str] = queue.SimpleQueue()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(path))

        def receive() -> None:
            while message := manager.recv(4096):
                messages.put(message.decode())

        reader = threading.Thread(target=receive)
        reader.start()
        try:
            yield messages
        finally:
            manager.shutdown(socket.SHUT_RD)
            reader.join()


def test_its_service_manager_hears_how_it_is_and_a_restart_keeps_the_nodes(
    server: Server, tmp_path: pathlib.Path
) -> None:
    before = server.pids()
    with service_manager(tmp_path / "notify") as messages:

        def hears(word: str) -> Callable[[], bool]:
            return lambda: any(word in messages.get() for _ in range(messages.qsize()))

        for is_announced in (False, True):  # as systemd restarts a service with KillMode=process
            assert server.process is not None
            server.process.terminate()
            assert server.process.wait(DEADLINE_S) == 0
            if is_announced:
                until(hears("STOPPING=1"), "it says that it stops")
            server.start(NOTIFY_SOCKET=str(tmp_path / "notify"), WATCHDOG_USEC="300000")
            until(hears("READY=1"), "it says that it serves")
            assert server.pids() == before
        until(hears("STATUS=c1 (site central): revision 1 ready, 2 worker processes"), "it says how it is")
        for _ in range(5):
            until(hears("WATCHDOG=1"), "it says that it lives")


@pytest.mark.root
def test_the_first_process_of_a_container_reaps_orphans_and_ends_its_nodes_before_itself(
    server: Server,
) -> None:
    ask_to_stop(server)
    inside = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc", *server.command()]
    with subprocess.Popen(inside, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE) as container:
        try:
            until(lambda: greeting(9601) == "hi 1 from hello1 revision 1", "it serves")
            (first,) = children(container.pid)
            leave = ["nsenter", "--pid", "--target", str(first), "sh", "-c", "sleep 1000 >&- 2>&- &"]
            subprocess.run(leave, check=True)
            until(lambda: "sleep" in map(called, children(first)), "there is an orphan")
            (orphan,) = (pid for pid in children(first) if called(pid) == "sleep")
            os.kill(orphan, signal.SIGKILL)
            until(lambda: orphan not in children(first), "it is reaped")
            os.kill(first, signal.SIGTERM)
            assert container.wait(DEADLINE_S) == 0
        finally:
            container.kill()
        assert container.stderr is not None
        text = container.stderr.read().decode()
    assert "stopping the worker processes, then" in text
    assert text.count("node ended") == 2


def children(pid: int) -> list[int]:
    return [int(word) for word in pathlib.Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def called(pid: int) -> str:
    """Its name; empty where it has ended."""
    with contextlib.suppress(OSError):
        return pathlib.Path(f"/proc/{pid}/comm").read_text().strip()
    return ""


def test_server_stop_returns_when_all_has_stopped(server: Server) -> None:
    before = server.pids()
    stopped = ask_to_stop(server)
    assert stopped.returncode == 0, stopped.stderr
    assert "waiting up to 105 s" in stopped.stderr
    assert not [pid for pid in before.values() if alive(pid)]
    lock.DirectoryLock(server.layout.root).release()
    assert server.process is not None
    assert server.process.wait(DEADLINE_S) == 0


def test_server_stop_need_not_wait_and_waits_no_longer_than_it_says(server: Server) -> None:
    assert server.process is not None
    with (
        conditions.frozen(server.process.pid),
        pytest.raises(errors.TimedOutError, match="did not stop within"),
    ):
        control_client.wait_for_exit(server.layout, 0.2)
    stopped = ask_to_stop(server, "--no-wait")
    assert stopped.returncode == 0
    assert "waits" not in stopped.stderr
    assert server.process.wait(DEADLINE_S) == 0


def test_a_second_servershell_on_the_same_directory_is_refused(server: Server) -> None:
    second = subprocess.run(server.command(), capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert second.returncode != 0
    assert "is in use by process" in second.stderr


def test_a_directory_without_a_server_is_named_and_left_as_it_is(tmp_path: pathlib.Path) -> None:
    for root in (tmp_path, tmp_path / "nowhere"):
        with pytest.raises(errors.NotFoundError, match="no server found in") as found:
            run_server.run(settings.ServerDirectoryLayout(root), None, "info")
        assert "server init" in found.value.hint
    assert list(tmp_path.iterdir()) == []


def test_a_damaged_body_is_set_aside_and_never_run(tmp_path: pathlib.Path) -> None:
    made = Server(tmp_path / "c1")
    (body,) = (made.layout.ledger / "bodies").iterdir()
    body.write_bytes(body.read_bytes()[:-7] + b"garbage")
    made.start()
    try:
        until(lambda: made.status()["accepted"] != "", "an answer")
        assert made.status()["nodes"] == []
        assert body.with_name(body.name + ".damaged").exists()
    finally:
        control_client.request_with_code(made.layout, made.cluster, "stop")
        assert made.process is not None
        made.process.wait(DEADLINE_S)


def test_private_files_are_for_their_owner_alone(server: Server) -> None:
    root = disk.DirectoryDisk(server.layout.root)
    assert authority.Identity.load(root).cluster == server.cluster
    assert files_in_use.open_to_others(server.layout.root, sockets=False) == []
