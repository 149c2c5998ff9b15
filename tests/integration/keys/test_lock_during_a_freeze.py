"""`kv lock` and the Python client against a real server, when one of them freezes or dies."""

import os
import pathlib
import subprocess
import sys
import tempfile
import time

import pytest

from bench.demo import cleanup
from tests.support import conditions, installation
from tiercast_core.host import process_tree, procfs

pytestmark = pytest.mark.system
HOLDER = "trap '' TERM; echo $$; read line"
FIRST_CALLS = """if True:
    import os, sys, tiercast
    before = set(sys.modules)
    client = tiercast.Client()
    with client.lock("job"):
        revision = client.put("key", "value")
        assert client.get("key").text == "value"
        with client.watch("key", revision=revision) as watch:
            assert next(watch).events
    assert set(sys.modules) == before, set(sys.modules) - before
"""


class Server:
    def __init__(self, process):
        self.process, self.started = process, []
        self.environment = dict(one.split("=", 1) for one in iter(lambda: process.stdout.readline().strip(), "end"))
        self.pids = [one.pid for one in process_tree.descendants([process.pid], procfs.processes())]

    def lock(self, name, script):
        argv = [installation.command(), "kv", "lock", name, "--ttl", "10s", "--", "sh", "-c", script]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        self.started.append(subprocess.Popen(argv, env=self.environment, text=True, **pipes))
        return self.started[-1]

    def freeze(self, duration_s):
        with conditions.frozen(*(pid for pid in self.pids if procfs.stat(pid) is not None)):
            time.sleep(duration_s)  # the length of the fault


@pytest.fixture
def server():
    script = "env | grep -E '^(TIERCAST_|PATH=)'; echo end; read line"
    argv = [installation.command(), "dev", "--no-discovery", "--", "sh", "-c", script]
    with tempfile.TemporaryDirectory() as root:
        options = {"env": {"PATH": os.environ["PATH"], "TMPDIR": root}, "text": True}
        with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, **options) as process:
            running = Server(process)
            yield running
            for command in running.started:
                with command:
                    command.kill()
        cleanup.sweep(pathlib.Path(root))


@pytest.mark.alone
def test_a_command_survives_a_freeze_of_half_its_ttl_and_is_dead_before_the_next_holder_after_a_longer_one(server):
    holders = []
    for phase in range(3):
        holders.append(server.lock(f"job-{phase}", HOLDER))
        pid = int(holders[-1].stdout.readline())
        time.sleep(1.1)  # the freeze finds each lease at another age
    server.freeze(5)
    waiter = server.lock("job-2", f"! kill -0 {pid} 2>/dev/null")
    assert "waiting at position 1" in waiter.stderr.readline()
    for holder in holders[:2]:
        assert (holder.communicate("\n")[1], holder.returncode) == ("", 0)
    assert holders[2].poll() is None

    server.freeze(12)
    assert procfs.stat(pid) is None
    assert (holders[2].wait(), waiter.wait()) == (4, 0)


@pytest.mark.parametrize("is_nested", [False, True], ids=["one lock", "nested locks"])
def test_a_killed_lock_leaves_no_process_of_its_job(server, is_nested):
    inner = f"{installation.command()} kv lock inner --" if is_nested else ""
    holder = server.lock("job", f"{inner} sh -c 'setsid env -i sleep 600 & echo $$ $!; wait'; true")
    pids = [int(word) for word in holder.stdout.readline().split()]
    assert len(pids) == 2
    holder.kill()
    waiter = server.lock("job", "true")
    assert waiter.wait() == 0
    assert not [stat for stat in map(procfs.stat, pids) if stat is not None and stat.is_running]


def test_the_first_calls_of_the_client_import_nothing(server):
    for python in {sys.executable, str(installation.python())}:
        subprocess.run([python, "-P", "-c", FIRST_CALLS], env=server.environment, check=True)
