"""Worker processes that are forked from a fork server behave like those that were started directly."""

import os
import pathlib
import signal
import socket
import sys

import anyio
import pytest

from bench.demo import cleanup
from nodeagent.main import preload
from nodeagent.supervision import fork_client, fork_protocol, launcher, orphans
from tests.integration import two_site_cluster
from tests.integration.servers.process_facts import descriptors, words
from tiercast_core import effects
from tiercast_core.host import procfs

USAGE_ERROR = 64


@pytest.fixture
def processes():
    return launcher.LinuxLauncher()


@pytest.fixture
def forks(processes, tmp_path, monkeypatch):
    monkeypatch.setenv("TIERCAST_TOKEN", "only for the agent")
    client = fork_client.ForkClient(processes, tmp_path)
    yield client
    client.close()
    cleanup.sweep(tmp_path)


def command(root, name, *arguments):
    """Without arguments, the worker process blocks on its settings file, which is a pipe."""
    directory = root / name
    directory.mkdir()
    os.mkfifo(directory / "blocking.json")
    argv = fork_protocol.argv(*(arguments or ("node", str(directory / "blocking.json"))))
    environment = {**fork_protocol.ENVIRONMENT, **orphans.marker_variables(directory)}
    return effects.Command(argv, environment, str(directory), str(root / f"{name}.log"))


def fork_servers(root):
    return [process.pid for process in cleanup.belonging(root) if cleanup.is_fork_server(process.pid)]


def test_a_forked_worker_has_its_own_identity_and_outlives_the_fork_server(forks, processes, tmp_path):
    async def story():
        first = command(tmp_path, "n" * 200)
        worker = await forks.spawn(first)
        (server,) = fork_servers(tmp_path)
        assert len(list(pathlib.Path(f"/proc/{server}/task").iterdir())) == 1
        assert words(worker.pid, "cmdline") == first.argv
        assert dict(word.split("=", 1) for word in words(worker.pid, "environ")) == first.environment
        assert pathlib.Path(f"/proc/{worker.pid}/cwd").samefile(first.directory)
        stat = procfs.stat(worker.pid)
        assert (stat.parent, stat.session) == (os.getpid(), worker.pid)
        expected = {"0": os.devnull, "1": first.log_path, "2": first.log_path}
        two_site_cluster.until(lambda: descriptors(worker.pid) == expected, "only its log is open")
        assert orphans.find_processes(pathlib.Path(first.directory)) == (worker,)

        os.kill(server, signal.SIGKILL)
        second = await forks.spawn(command(tmp_path, "second", "unknown"))
        assert (await processes.wait(second)).status == USAGE_ERROR
        assert (tmp_path / "second.log").read_text().startswith("usage: ")
        (replacement,) = fork_servers(tmp_path)
        assert replacement != server

        forks.close()
        assert fork_servers(tmp_path) == []
        assert processes.alive(worker)
        processes.kill(worker, signal.SIGKILL, group=True)
        assert (await processes.wait(worker)).status == -signal.SIGKILL

    anyio.run(story)


def test_an_idle_fork_server_is_stopped_and_a_later_worker_gets_a_new_one(forks, processes, tmp_path):
    async def story():
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(forks.close_when_idle, 0.01)  # the time runs out while the worker is starting
            first = await forks.spawn(command(tmp_path, "first"))
        assert fork_servers(tmp_path) == []
        assert processes.alive(first)
        second = await forks.spawn(command(tmp_path, "second"))
        assert len(fork_servers(tmp_path)) == 1
        for worker in (first, second):
            processes.kill(worker, signal.SIGKILL, group=True)
            assert (await processes.wait(worker)).status == -signal.SIGKILL

    anyio.run(story)


def test_a_worker_is_started_directly_if_the_fork_server_fails(forks, processes, tmp_path, monkeypatch):
    monkeypatch.setattr(forks, "_start_server", lambda: socket.socket(fileno=1_000_000))
    direct = effects.Command(("sh", "-c", "exit 3"), {}, str(tmp_path), str(tmp_path / "direct.log"))

    async def story():
        return await processes.wait(await forks.spawn(direct))

    assert anyio.run(story).status == 3


def test_loaded_code_is_outdated_after_an_upgrade_or_a_new_package(tmp_path):
    module, packages = tmp_path / "module.py", tmp_path / "packages"
    module.write_text("old")

    def loaded(since=sys.float_info.max):
        return preload.LoadedCodeSnapshot([str(module)], [str(packages)], since)

    code = loaded()
    assert not code.is_outdated()
    module.write_text("newer")
    assert code.is_outdated()
    code = loaded()
    packages.mkdir()
    assert code.is_outdated()
    assert not loaded().is_outdated()
    assert loaded(since=0.0).is_outdated(), "the file was written while the code was being loaded"
