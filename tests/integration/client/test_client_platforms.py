"""The clients without the names that Windows and macOS lack, and with credentials on a read-only mount."""

import subprocess
import sys

import pytest

import tiercast
from tests.support import direct_world
from tiercast.connection import contexts

HIDE = """
import asyncio, concurrent.futures, errno, logging, mmap, os, pathlib, secrets, select, shutil, socket, ssl, subprocess
import sys, tempfile, time
import msgspec

def hide(module, names):
    for name in names.split():
        vars(module).pop(name, None)

class Proactor(asyncio.SelectorEventLoop):  # like the default loop of Windows, it cannot watch a socket
    add_reader, add_writer = asyncio.AbstractEventLoop.add_reader, asyncio.AbstractEventLoop.add_writer

sys.platform = sys.argv[1]
runner = asyncio.Runner(loop_factory=Proactor if sys.platform == "win32" else asyncio.SelectorEventLoop)
runner.get_loop()
hide(os, "O_PATH O_TMPFILE pipe2 fdatasync sched_getaffinity")
hide(select, "epoll")
hide(socket, "TCP_KEEPIDLE TCP_USER_TIMEOUT SO_PEERCRED")
hide(time, "CLOCK_BOOTTIME")
if sys.platform == "win32":
    sys.modules.update(dict.fromkeys(("fcntl", "pwd", "grp", "resource", "termios")))
    hide(os, "fork register_at_fork getuid geteuid fchmod fchown statvfs ST_RDONLY")
    hide(os, "O_NOFOLLOW O_CLOEXEC O_DIRECTORY O_NONBLOCK")
    hide(mmap, "MAP_PRIVATE")
    hide(select, "poll POLLIN POLLOUT")
    hide(socket, "AF_UNIX")
    hide(time, "clock_gettime CLOCK_MONOTONIC")
"""
CALLS = """
import importlib, pkgutil, tiercast
from tiercast import aio, testing
for module in pkgutil.walk_packages(tiercast.__path__, "tiercast."):
    importlib.import_module(module.name)

client = tiercast.Client(retry=60)
with client.lock("lock", ttl=600) as lock, client.register("up", "1", ttl=600), client.watch("a") as watch:
    next(watch)
    assert client.txn([lock.condition], [tiercast.Put("a", "1")]).succeeded
    assert next(watch).events[0].item.text == client.get("a").text == "1"
assert client.status().sites

async def use(client):
    async with client.lock("lock", ttl=600), client.watch("a") as watch:
        await anext(watch)
        changes, _ = await asyncio.gather(anext(watch), client.put("a", "2"))
        assert changes.events[0].item.text == "2"
        waiting = asyncio.ensure_future(anext(watch, None))
        client.close(watches=True)
        assert await waiting is None
runner.run(use(aio.Client(client)))

for call in (lambda: tiercast.Local().get("a"), lambda: runner.run(aio.Local().get("a")), testing.server().__enter__):
    try:
        call()
    except tiercast.TiercastError as error:
        print(error.message)
runner.close()
"""


@pytest.fixture(scope="module")
def system(tmp_path_factory):
    with direct_world.running(tmp_path_factory.mktemp("platforms")) as running:
        yield running


def save_context(system, place, mode):
    context = system.client()._system
    contexts.write_context(place, "test", context.server, context.ca.encode(), context.token)
    place.chmod(mode)


@pytest.mark.parametrize(
    ("platform", "name", "variable", "mode"),
    [("win32", "Windows", "USERPROFILE", 0o666), ("darwin", "macOS", "HOME", 0o600)],
)
def test_the_clients_work_on_another_platform_and_the_local_parts_say_why_not(
    system, tmp_path, platform, name, variable, mode
):
    save_context(system, tmp_path / ".config/tiercast/contexts.yaml", mode)
    variables = {variable: str(tmp_path), "TIERCAST_DIR": str(tmp_path)}
    command = [sys.executable, "-c", HIDE + CALLS, platform]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    assert [name in line and "Linux" in line for line in done.stdout.splitlines()] == [True] * 3


@pytest.mark.root
@pytest.mark.parametrize("mode", [0o444, 0o440, 0o644, 0o666], ids=oct)
def test_a_readable_contexts_file_works_only_on_a_read_only_mount(system, tmp_path, monkeypatch, mode):
    save_context(system, place := tmp_path / "secret", mode)
    monkeypatch.setenv(contexts.VARIABLE, str(place))
    with pytest.raises(tiercast.UsageError, match="readable by other users"):
        tiercast.Client()
    subprocess.run(["mount", "--bind", "--read-only", place, place], check=True)
    system.cleanups.callback(subprocess.run, ["umount", place], check=True)
    with system.cleanups:
        if mode == 0o666:  # another mount could let anybody replace the CA
            with pytest.raises(tiercast.UsageError, match="readable by other users"):
                tiercast.Client()
        else:
            system.cleanups.callback((client := tiercast.Client()).close)
            assert client.put("mounted", "yes")
