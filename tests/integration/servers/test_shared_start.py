"""The server agent and its fork server come from one interpreter, and still look like separate programs."""

import contextlib
import os
import pathlib
import re
import signal
import subprocess
import sys

import pytest

from bench.chain import counters
from bench.demo import cleanup, cluster
from nodeagent.main import immortal
from tests.integration import two_site_cluster
from tests.integration.servers import process_facts
from tests.support import release_builds
from tiercast_core.host import procfs

ADDRESS = "127.0.58.1"
PRIVATE = "only-the-agent-knows-\udcff"
MARK = """
import gc, runpy, sys
def function():
    return "a constant that is not interned"
table = {str(2**70): []}
runpy.run_path(sys.argv[1])["mark_all"]()
print(*(sys.getrefcount(one) > 2**30 for one in (function, function.__code__, function(), *table, *table.values())))
print(sys.getrefcount([function]) > 2**30, gc.collect() >= 0)
"""


@pytest.fixture(scope="module")
def directory():
    with cluster.World({}) as world:
        root = world.root / "c1"
        names = ("--name", "c1", "--address", ADDRESS, "--site", "central", "--master-domain", "acme")
        assert world.run("server", "init", *names, "--dir", str(root)).code == 0
        yield root


@contextlib.contextmanager
def running(directory, inherited=(), **variables):
    """Yield the agent, its fork server and its worker processes."""
    words = [cluster.command(), "server", "run", "--dir", str(directory), "--stop-nodes"]
    log = directory.with_name("agent.log")
    with log.open("wb") as output:
        agent = subprocess.Popen(words, stdout=output, stderr=output, env=variables, pass_fds=inherited)
    try:
        two_site_cluster.until(lambda: log.read_text().count("node started") == 2, log.read_text)
        children = [stat.pid for stat in procfs.processes() if stat.parent == agent.pid]
        workers = [pid for pid in children if "node" in process_facts.words(pid, "cmdline")]
        (fork_server,) = filter(cleanup.is_fork_server, children)
        yield agent, fork_server, workers
    finally:
        agent.kill()
        agent.wait()
        cleanup.sweep(directory)


def stack(pid):
    """Return the address of the stack, which is the same only in processes that were forked from one another."""
    return re.search(r"-(\w+) .*\[stack\]", pathlib.Path(f"/proc/{pid}/maps").read_text())[1]


def test_the_agent_keeps_its_identity_and_passes_nothing_on(directory):
    with (
        pathlib.Path(__file__).open("rb") as inherited,
        running(directory, [inherited.fileno()], LANG="C.UTF-8", PRIVATE=PRIVATE) as (
            agent,
            fork_server,
            workers,
        ),
    ):
        assert {stack(pid) for pid in (fork_server, *workers)} == {stack(agent.pid)}
        assert process_facts.words(agent.pid, "cmdline")[-len(agent.args) :] == tuple(agent.args)
        assert set(procfs.environment(agent.pid)) == {b"LANG=C.UTF-8", os.fsencode(f"PRIVATE={PRIVATE}"), b""}
        assert pathlib.Path(f"/proc/{agent.pid}/comm").read_text() == "tiercast\n"
        for pid in (fork_server, *workers):
            assert not any(b"PRIVATE" in variable for variable in procfs.environment(pid))
        assert "SigBlk:\t0000000000000000" in pathlib.Path(f"/proc/{fork_server}/status").read_text()
        opened = [name.partition(":")[0] for name in process_facts.descriptors(fork_server).values()]
        assert sorted(opened) == [os.devnull] * 3 + ["socket"]

        agent.send_signal(signal.SIGTERM)
        assert agent.wait(two_site_cluster.WAIT_S) == 0
        two_site_cluster.until(lambda: not cleanup.belonging(directory), "all processes have exited")


def test_the_agent_replaces_a_fork_server_that_was_killed(directory):
    with running(directory) as (agent, fork_server, workers):
        for pid in (fork_server, workers[0]):
            os.kill(pid, signal.SIGKILL)
        log = directory.with_name("agent.log")
        two_site_cluster.until(lambda: log.read_text().count("node started") == 3, log.read_text)
        assert "the fork server failed" not in log.read_text()
        assert workers[1] in counters.descendants(agent.pid)


def test_an_agent_with_settings_for_python_keeps_its_interpreter(directory):
    with running(directory, PYTHONPATH=str(directory)) as (agent, fork_server, _):
        assert stack(fork_server) != stack(agent.pid)


def test_an_error_of_the_agent_has_its_hint_and_exit_code(directory, tmp_path):
    def start(root):
        words = [cluster.command(), "server", "run", "--dir", str(root)]
        return subprocess.run(words, capture_output=True, text=True, env={}, check=False)

    missing = start(tmp_path / "nowhere")
    assert (missing.returncode, missing.stdout) == (1, "")
    assert re.fullmatch(r"error: no server found in \S+\n  hint: .*\n", missing.stderr)
    with running(directory):
        assert start(directory).returncode == 10


def marked(python):
    return subprocess.check_output([python, "-Ic", MARK, immortal.__file__], text=True).split()


def test_objects_become_immortal_only_if_the_interpreter_supports_it():
    assert marked(sys.executable) == [str(immortal.is_supported())] * 5 + ["False", "True"]


@pytest.mark.system
def test_the_python_of_a_release_makes_loaded_objects_immortal():
    python, _ = release_builds.pinned()
    assert marked(python.prefix / "bin" / f"python{python.version}") == ["True"] * 5 + ["False", "True"]
